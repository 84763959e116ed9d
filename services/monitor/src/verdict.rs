//! Summarises a cluster's health as an answer to "is the data safe?".

use ramkeep_wire::coordinator::{ServerReport, ServerState};
use ramkeep_wire::disk::DiskReport;

use crate::adoptions::may_be_adopted;
use crate::availability::MasterService;
use crate::health::{Concern, Evidence, Finding, Health, Severity, evaluate};
use crate::{ClusterView, Process};

/// The health level of a cluster or a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// All is served and has its copies.
    Good,
    /// As `Good`, but the cluster has lost data earlier.
    Lost,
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
            Self::Lost => "lost",
            Self::Risk => "risk",
            Self::Down => "down",
        }
    }
}

/// The answer, and the sentences that explain it.
#[derive(Debug)]
pub struct Verdict {
    pub level: Level,
    /// The answer to "is my data safe?".
    pub title: String,
    /// The reasons, as whole sentences.
    pub reasons: Vec<String>,
    /// The evaluation that it summarises.
    pub health: Health,
}

/// Summarises the cluster's health. `processes` are the live servers.
pub fn verdict(view: &ClusterView, processes: &[Process]) -> Verdict {
    let mut health = evaluate(&Evidence::of_view(view, processes));
    // This puts the most urgent first, and equal sentences side by side for `dedup`.
    health.findings.sort_by_key(|finding| finding.concern);
    let mut reasons = Vec::from_iter(health.findings.iter().filter_map(risk));
    reasons.dedup();
    if let (Err(why), true) = (health.readiness(), reasons.is_empty()) {
        reasons.push(format!("The cluster is not whole: {why}."));
    }
    let copies = view.status.settings.replicas + 1;
    let (level, title) = if health.has(Concern::StuckRecovery) {
        (Level::Down, "No: a recovery needs you".to_owned())
    } else if health.has(Concern::Recovery) {
        (Level::Down, "A crashed server is being recovered".to_owned())
    } else if health.has(Concern::LastingCut) {
        (Level::Down, "A sick server cannot be taken out".to_owned())
    } else if health.has(Concern::NoMaster) {
        (Level::Down, "No master is up".to_owned())
    } else if health.has(Concern::Unserved) {
        (Level::Down, "Some data is not served".to_owned())
    } else if health.has(Concern::ReadOnly) {
        (Level::Down, "Writes fail for lack of backups".to_owned())
    } else if health.has(Concern::SingleCopy) {
        (Level::Risk, "No: there is only one copy".to_owned())
    } else if !reasons.is_empty() {
        (Level::Risk, "Served, but at risk".to_owned())
    } else if !view.losses.is_empty() {
        (Level::Lost, format!("Data was lost; the rest has {copies} copies"))
    } else {
        (Level::Good, format!("Yes: {copies} copies of everything"))
    };
    if matches!(level, Level::Good | Level::Lost) {
        reasons.extend(limits(view, processes));
    }
    Verdict { level, title, reasons, health }
}

/// The sentence for a finding that endangers the data. Every problem of `doctor` has one.
pub(crate) fn risk(finding: &Finding) -> Option<String> {
    let is_problem = finding.severity == Severity::Problem;
    finding.risk.clone().or_else(|| is_problem.then(|| format!("Problem: {}.", finding.text)))
}

/// A server's state in one word. `process` is its own answer.
pub fn server_state(
    view: &ClusterView,
    health: &Health,
    report: &ServerReport,
    process: Option<&Process>,
) -> (&'static str, Level) {
    let id = report.entry.server;
    let backup = report.heartbeat.as_ref().and_then(|heartbeat| heartbeat.backup);
    let drains = view.moves.draining.contains(&id);
    let is_empty = backup.is_none_or(|backup| backup.used == 0)
        && view.status.tablets.iter().all(|tablets| tablets.owner != id);
    let service = health.availability.of_master(id);
    match report.entry.state {
        ServerState::Crashed if may_be_adopted(&view.status, &report.entry) => {
            ("crashed", Level::Risk)
        }
        ServerState::Crashed => ("crashed", Level::Down),
        ServerState::Joining => ("joining", Level::Risk),
        ServerState::Up if drains && is_empty => ("drained", Level::Good),
        ServerState::Up if process.is_none_or(|process| process.version.is_none()) => {
            ("silent", Level::Risk)
        }
        ServerState::Up if matches!(service, Some(MasterService::Unserved(_))) => {
            ("no lease", Level::Down)
        }
        ServerState::Up if matches!(service, Some(MasterService::ReadOnly { .. })) => {
            ("read-only", Level::Down)
        }
        ServerState::Up if drains => ("draining", Level::Risk),
        ServerState::Up if health.sickness_of(id).is_some() => ("sick", Level::Risk),
        ServerState::Up if backup.is_some_and(|backup| backup.lacks_room) => ("up", Level::Risk),
        ServerState::Up => ("up", Level::Good),
    }
}

/// Describes which failures a healthy cluster survives.
fn limits(view: &ClusterView, processes: &[Process]) -> Vec<String> {
    let domains = view.domains.sentence() + ".";
    let disks = Vec::from_iter(processes.iter().filter_map(Process::disk));
    let reboot = match disks.iter().any(|disk: &&DiskReport| disk.is_in_memory) {
        _ if disks.is_empty() => None,
        true => Some("Copies are in tmpfs, so they do not outlive a reboot."),
        false => Some("Copies are on disks, so they outlive a reboot."),
    };
    [domains].into_iter().chain(reboot.map(str::to_owned)).collect()
}
