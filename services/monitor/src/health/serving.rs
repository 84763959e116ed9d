//! Checks whether the masters that are up serve their tablets, and with how many copies they write.

use ramkeep_wire::coordinator::{ClusterStatus, TabletState};
use ramkeep_wire::{ServerId, plural};

use super::evidence::Evidence;
use super::finding::Severity::{Detail, Problem, Warning};
use super::finding::{Concern, Finding};
use crate::availability::{Availability, MasterService, UnservedCause};

pub(super) fn check(
    status: &ClusterStatus,
    evidence: &Evidence<'_>,
    availability: &Availability,
    found: &mut Vec<Finding>,
) {
    for group in status.tablets.iter().filter(|group| group.state == TabletState::Normal) {
        let master = group.owner;
        match availability.of_master(master) {
            Some(MasterService::Unserved(cause)) => found.push(unserved(master, cause)),
            Some(MasterService::ReadOnly { working, required }) => {
                let minimum = evidence.redundancy.map(|known| usize::from(known.min_replicas));
                // A backup with a failed disk still counts as needed, whatever the minimum is.
                let has_bad_disk = evidence.checkups.is_some_and(|all| !all.disks.is_empty());
                let lower_minimum_helps = minimum == Some(required) && !has_bad_disk;
                found.push(read_only(master, working, required, lower_minimum_helps));
            }
            Some(MasterService::Full) | None => {}
        }
    }
    // Otherwise no write gets any copy.
    if availability.has_writer() {
        found.extend(degraded(status, evidence));
    }
}

fn unserved(master: ServerId, cause: UnservedCause) -> Finding {
    let text = format!("server {master} serves no reads and no writes, because it {cause}");
    let finding = match cause {
        // A process that does not answer has a finding of its own.
        UnservedCause::NoAnswer => Finding::new(Concern::Unserved, Detail, text),
        UnservedCause::NoBackup => Finding::new(Concern::Unserved, Problem, &text)
            .remedy("keep it running, and start another server with a backup")
            .effect(format!("{text}; keep it running")),
        UnservedCause::SilentBackup(backup) => Finding::new(Concern::Unserved, Problem, text)
            .remedy(&format!("if that lasts, check server {backup} and the link to it")),
    };
    finding.risk(format!("Server {master} serves nothing, because it {cause}."))
}

fn read_only(
    master: ServerId,
    working: usize,
    required: usize,
    lower_minimum_helps: bool,
) -> Finding {
    let needed = plural::count(required, "backup");
    let text = format!(
        "server {master} serves only reads, because a write needs {needed}, and it has {working}"
    );
    let mut remedy = format!("start {}", plural::count(required - working, "more server"));
    let mut effect = format!("writes fail, because they need {needed}, and find {working}");
    if lower_minimum_helps {
        let lower = format!("allow fewer copies with `ramkeep min-replicas {working}`");
        remedy += &format!(", or {lower}");
        effect += &format!("; to write meanwhile, {lower}");
    }
    Finding::new(Concern::ReadOnly, Problem, text)
        .remedy(&remedy)
        .effect(effect)
        .risk(format!("Server {master} has too few backups for writes."))
}

fn degraded(status: &ClusterStatus, evidence: &Evidence<'_>) -> Option<Finding> {
    let replicas = status.settings.replicas;
    let backups = Some(evidence.redundancy?.of_new_writes).filter(|backups| *backups < replicas)?;
    let copies = plural::count_with(backups + 1, "copy", "copies");
    let effect = format!("writes get at most {copies} instead of {}", replicas + 1);
    let text = format!("servers are down or sick, so the cluster is degraded, and {effect}");
    let finding =
        Finding::new(Concern::Degraded, Warning, text).remedy("bring them back, or add a server");
    Some(finding.risk(format!("Servers are down or sick, so {effect}.")).effect(effect))
}
