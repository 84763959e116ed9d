//! Checks what the leader and the processes tell of the cluster.

use ramkeep_monitor::{ClusterView, Process};
use ramkeep_wire::coordinator::{MasterStats, ServerReport, ServerState};
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::moves::Balancing;

use super::Severity::{Problem, Warning};
use super::{Finding, Severity};
use crate::commands::status::certificates::Certificates;
use crate::commands::status::indexes::WaitingIndexes;
use crate::commands::status::{INSECURE, disks, health};

/// A master with less than one part in so many left is nearly full.
const LOW_ROOM_PART: u64 = 10;

/// The lines of `status`, without their marks.
fn lines(severity: Severity, text: &str) -> impl Iterator<Item = Finding> {
    let lines =
        text.lines().map(|line| line.trim_start_matches("warning: ").trim_start_matches("note: "));
    lines.map(move |line| (severity, line.to_owned()))
}

fn up_servers(view: &ClusterView) -> impl Iterator<Item = &ServerReport> {
    let servers = view.status.servers.iter();
    servers.filter(|one| one.entry.state == ServerState::Up)
}

pub(super) fn processes(view: &ClusterView, processes: &[Process]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for one in processes.iter().filter(|one| one.report.is_none()) {
        findings.push(match one.version {
            None => {
                (Problem, format!("{one} does not answer: start it, or check the network to it"))
            }
            Some(_) => (
                Warning,
                format!(
                    "{one} gives no report, so it is not checked: see `ramkeep upgrade status`"
                ),
            ),
        });
    }
    let members = Vec::from_iter(view.status.coordinators.iter().filter(|one| one.member));
    let answers = |id: u64| {
        processes
            .iter()
            .any(|one| (one.role, one.id) == ("coordinator", id) && one.version.is_some())
    };
    for one in members.iter().filter(|one| !view.follows(one) && answers(one.peer.0.into())) {
        let text = format!("coordinator {} does not follow the leader: see its log", one.peer.0);
        findings.push((Problem, text));
    }
    if members.len() == 1 {
        let text = "there is one coordinator, and nothing is recovered while it is down: a cluster that matters needs three";
        findings.push((Warning, text.to_owned()));
    }
    for one in processes {
        let has_lost_files = one.report.as_ref().is_some_and(|report| report.has_lost_files);
        let severity = if has_lost_files { Problem } else { Warning };
        findings.extend(lines(severity, &health::warnings(std::slice::from_ref(one))));
    }
    findings.extend(lines(Warning, &health::upgrade(view.version, processes)));
    findings
}

pub(super) fn copies(view: &ClusterView) -> Vec<Finding> {
    let status = &view.status;
    let mut findings = Vec::new();
    if up_servers(view).next().is_none() {
        findings.push((Problem, "no server is up: start some".to_owned()));
    }
    if status.settings.replicas == 0 {
        let text = "there is one copy of the data, which a crash loses: for data that matters, make a cluster with --replicas 2";
        findings.push((Warning, text.to_owned()));
    }
    for one in &status.recoveries {
        let (severity, how) = match one.stuck {
            true => (Problem, "is stuck: `ramkeep status` says what it needs"),
            false => (Warning, "is under way: wait for it"),
        };
        findings.push((severity, format!("the recovery of server {} {how}", one.master)));
    }
    for one in up_servers(view) {
        let id = one.entry.server;
        let stats = one.heartbeat.as_ref().and_then(|one| one.master);
        let (lacking, corrupt) = stats.map_or((0, 0), |one| (one.under_replicated, one.rotten));
        if lacking > 0 {
            let text = format!(
                "{lacking} segments of server {id} lack a copy: if that stays, add servers"
            );
            findings.push((Warning, text));
        }
        if corrupt > 0 {
            let text = format!(
                "{corrupt} segments of server {id} are corrupt in its memory: check that machine's RAM"
            );
            findings.push((Problem, text));
        }
    }
    findings
}

pub(super) fn room(view: &ClusterView, processes: &[Process]) -> Vec<Finding> {
    let shortages = view.status.shortages.iter();
    let mut findings = Vec::from_iter(
        shortages.map(|one| (if one.is_now { Problem } else { Warning }, one.text.clone())),
    );
    for one in up_servers(view) {
        let stats = one.heartbeat.as_ref().and_then(|one| one.master);
        // A master's room is for recoveries. Clients cannot have what its sorted indexes take.
        let own = processes.iter().filter(|it| it.id == one.entry.server.0);
        let sorted: u64 = own.filter_map(Process::traffic).map(|it| it.indexes.bytes).sum();
        let is_low = |stats: MasterStats| {
            stats.room.saturating_sub(sorted) < (stats.live + stats.room) / LOW_ROOM_PART
        };
        if stats.is_some_and(is_low) {
            let text =
                format!("server {} is nearly full: add servers, or remove data", one.entry.server);
            findings.push((Warning, text));
        }
    }
    let waiting = WaitingIndexes::of(processes).warnings(&[]);
    findings.extend(lines(Warning, &waiting));
    findings
}

pub(super) fn disks(view: &ClusterView, processes: &[Process]) -> Vec<Finding> {
    let all = processes.iter().filter_map(|one| Some((one.id, one.disk()?)));
    let (in_memory, on_disk): (Vec<_>, Vec<_>) = all.partition(|(_, disk)| disk.is_in_memory);
    let note = disks::in_memory_note(&in_memory)
        .map(|note| note + ": put --data on a disk, unless the data can be made again");
    let mut findings = Vec::from_iter(lines(Warning, &note.unwrap_or_default()));
    for (id, disk) in on_disk {
        let severity = if disk.state == DiskState::Failed { Problem } else { Warning };
        findings.extend(lines(severity, &disks::problem(id, disk).unwrap_or_default()));
    }
    for one in up_servers(view) {
        if one.heartbeat.as_ref().and_then(|one| one.backup).is_some_and(|one| one.lacks_room) {
            findings.extend(lines(Problem, &disks::lacks_room(one.entry.server)));
        }
    }
    findings
}

pub(super) fn domains(view: &ClusterView) -> Vec<Finding> {
    let replicas = usize::from(view.status.settings.replicas);
    let Some(domains) = view.domains.as_ref().filter(|all| !all.servers.is_empty()) else {
        return Vec::new();
    };
    let promise = domains.promise;
    let few = (promise.possible.domains < replicas).then(|| {
        format!(
            "the data survives the loss of {} failure domains, where its copies would allow \
             {replicas}: spread the servers over {} machines, or name what fails together with --domain",
            promise.survived.domains,
            replicas + 1
        )
    });
    let misplaced = promise.shortfall.map(|why| {
        format!(
            "the data survives the loss of {} servers or {} failure domains, because {why}",
            promise.survived.servers, promise.survived.domains
        )
    });
    let texts = few.into_iter().chain(misplaced);
    texts.map(|text| (Warning, text)).collect()
}

pub(super) fn balance(view: &ClusterView) -> Vec<Finding> {
    let text = view.moves.as_ref().and_then(|moves| match &moves.obstacle {
        Some(obstacle) => Some(format!("{obstacle}: see `ramkeep balance status`")),
        None if moves.is_even => None,
        None if moves.balancing == Balancing::Off => Some(
            "the masters are uneven, and balancing is off: run `ramkeep balance on`".to_owned(),
        ),
        None => Some("the masters are uneven, and data is moving: wait for it".to_owned()),
    });
    Vec::from_iter(text.map(|text| (Warning, text)))
}

pub(super) fn certificates(certificates: &Certificates, is_insecure: bool) -> Vec<Finding> {
    let mut findings = Vec::from_iter(lines(Problem, &certificates.warnings()));
    if is_insecure {
        findings.push((Warning, format!("{}: use `ramkeep cert`", INSECURE.trim_end())));
    }
    findings
}
