//! Answers "is the data safe?" for people.

use ramkeep_wire::coordinator::{MasterStats, ServerReport, ServerState};
use ramkeep_wire::disk::{DiskReport, DiskState};

use crate::figures::masters;
use crate::{ClusterView, Process};

/// How a cluster or a server is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// All is served and has its copies.
    Good,
    /// All is served, and something needs an operator or time.
    Risk,
    /// Something is not served.
    Down,
}

impl Level {
    /// The level in one word.
    pub fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Risk => "risk",
            Self::Down => "down",
        }
    }
}

/// The answer, and the sentences that explain it.
#[derive(Debug)]
pub struct Verdict {
    /// How bad it is.
    pub level: Level,
    /// The answer to "is my data safe?".
    pub title: String,
    /// Whole sentences.
    pub reasons: Vec<String>,
}

/// `processes` are the living servers.
pub fn verdict(view: &ClusterView, processes: &[Process]) -> Verdict {
    let status = &view.status;
    let outages = status.recoveries.iter().map(|one| {
        format!("The data of server {} is not served until it is recovered.", one.master)
    });
    let mut reasons = Vec::from_iter(outages.chain(risks(view, processes)));
    let (level, title) = if status.recoveries.iter().any(|one| one.stuck) {
        (Level::Down, "No: a recovery needs you".to_owned())
    } else if !status.recoveries.is_empty() {
        (Level::Down, "A crashed server is being recovered".to_owned())
    } else if !status.servers.iter().any(|one| one.entry.state == ServerState::Up) {
        (Level::Down, "No server is up".to_owned())
    } else if status.settings.replicas == 0 {
        (Level::Risk, "No: there is only one copy".to_owned())
    } else if !reasons.is_empty() {
        (Level::Risk, "Served, but at risk".to_owned())
    } else {
        let copies = status.settings.replicas + 1;
        (Level::Good, format!("Yes: {copies} copies of everything"))
    };
    if level == Level::Good {
        reasons.extend(limits(view, processes));
    }
    Verdict { level, title, reasons }
}

/// A server's state in one word. `process` is its own answer.
pub fn server_state(
    view: &ClusterView,
    report: &ServerReport,
    process: Option<&Process>,
) -> (&'static str, Level) {
    let id = report.entry.server;
    let backup = report.heartbeat.as_ref().and_then(|one| one.backup);
    let drains = view.moves.as_ref().is_some_and(|moves| moves.draining.contains(&id));
    let is_empty = backup.is_none_or(|backup| backup.used == 0)
        && view.status.tablets.iter().all(|some| some.owner != id);
    match report.entry.state {
        ServerState::Crashed => ("crashed", Level::Down),
        ServerState::Joining => ("joining", Level::Risk),
        ServerState::Up if drains && is_empty => ("drained", Level::Good),
        ServerState::Up if process.is_none_or(|one| one.version.is_none()) => {
            ("silent", Level::Risk)
        }
        ServerState::Up if drains => ("draining", Level::Risk),
        ServerState::Up => ("up", Level::Good),
    }
}

/// What an operator should look at.
fn risks(view: &ClusterView, processes: &[Process]) -> Vec<String> {
    let status = &view.status;
    let sum =
        |figure: fn(&MasterStats) -> u32| masters(status).map(|one| figure(&one)).sum::<u32>();
    let mut risks = Vec::new();
    for (count, what) in [
        (sum(|one| one.under_replicated), "Segments that lack a copy"),
        (sum(|one| one.rotten), "Segments with corrupt memory"),
    ] {
        risks.extend((count > 0).then(|| format!("{what}: {count}.")));
    }
    if let Some(domains) = &view.domains
        && let Some(why) = domains.promise.shortfall
    {
        risks.push(format!("{}, because {why}.", domains.sentence()));
    }
    risks.extend(status.shortages.iter().map(|one| format!("Short: {}.", one.text)));
    let silent = status.coordinators.iter().filter(|one| one.member && !view.follows(one));
    risks.extend(silent.map(|one| format!("Coordinator {} does not follow.", one.peer.0)));
    for process in processes {
        let trouble = match (&process.report, process.disk().map(|disk| disk.state)) {
            _ if process.version.is_none() => "does not answer",
            (_, Some(DiskState::Failed)) => "has a failed disk",
            (_, Some(DiskState::Slow)) => "has a slow disk",
            (Some(report), _) if report.has_lost_files => "has lost its data directory",
            _ => continue,
        };
        risks.push(format!("Server {} {trouble}.", process.id));
    }
    risks
}

/// What a healthy cluster survives, and what not.
fn limits(view: &ClusterView, processes: &[Process]) -> Vec<String> {
    let replicas = view.status.settings.replicas;
    let domains = match &view.domains {
        Some(domains) => domains.sentence() + ".",
        None => format!("Data survives the loss of any {replicas} of the servers."),
    };
    let disks = Vec::from_iter(processes.iter().filter_map(Process::disk));
    let reboot = match disks.iter().any(|disk: &&DiskReport| disk.is_in_memory) {
        _ if disks.is_empty() => None,
        true => Some("Copies are in tmpfs, so they do not outlive a reboot."),
        false => Some("Copies are on disks, so they outlive a reboot."),
    };
    [domains].into_iter().chain(reboot.map(str::to_owned)).collect()
}
