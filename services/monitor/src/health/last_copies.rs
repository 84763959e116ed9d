//! Warns of last copies, and keeps every remedy from giving one up (rule `keep-the-last-copy`).

use ramkeep_wire::ServerId;
use ramkeep_wire::copies::CopyCount;

use super::evidence::Evidence;
use super::finding::Severity::Problem;
use super::finding::{Concern, Finding};
use crate::Process;
use crate::last_copies::{last_copies, will_lose_replicas, without_backups};

pub(super) fn check(evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    let copies = &lasting_copies(evidence);
    for finding in found.iter_mut() {
        let Some(server) = finding.gives_up_directory else { continue };
        let last = evidence.status.map(|status| last_copies(server, status, copies));
        let what = match last {
            Some(last) if last.is_empty() => continue,
            Some(last) => last.to_string(),
            None => "some data".to_owned(),
        };
        finding.remedy = Some(format!(
            "it may have the last copy of {what}, so keep it running and keep its directory, until \
             `ramkeep status` advises otherwise. Bring back or add other servers"
        ));
    }
    for server in evidence.status.into_iter().flat_map(|status| without_backups(status, copies)) {
        let text =
            format!("no running backup has all data of server {server} in a sound directory");
        let remedy = "keep that server running, and bring back or add others";
        let effect = format!("{text}; keep that server running");
        found.push(Finding::new(Concern::LastCopy, Problem, text).remedy(remedy).effect(effect));
    }
    found.extend(awaited_directory(evidence));
}

/// Says why the leader does not declare the last server with a sound directory crashed.
fn awaited_directory(evidence: &Evidence<'_>) -> Option<Finding> {
    let is_backup = |process: &&Process| {
        let mut servers = evidence.status.iter().flat_map(|status| &status.servers);
        process.role == "server"
            && servers.any(|it| it.entry.server.0 == process.id && it.entry.roles.backup)
    };
    let backups = evidence.processes.iter().filter(is_backup);
    let (unsound, sound): (Vec<_>, Vec<_>) = backups.partition(|it| will_lose_replicas(it));
    let [last] = sound[..] else { return None };
    let text = format!(
        "{last} does not answer, and no other takes over from it, because none has a sound directory"
    );
    let remedy = "start it again, or start another server with a backup";
    (last.is_silent() && !unsound.is_empty())
        .then(|| Finding::new(Concern::LastCopy, Problem, text).remedy(remedy))
}

/// The masters' counts. A log has no copy that counts if all other backups would lose their replicas.
fn lasting_copies(evidence: &Evidence<'_>) -> Vec<(ServerId, CopyCount)> {
    let backups = evidence.processes.iter().filter(|process| process.disk().is_some());
    let (unsound, sound): (Vec<_>, Vec<_>) = backups.partition(|it| will_lose_replicas(it));
    let lasting = |&(master, count): &(ServerId, CopyCount)| {
        let is_other = |process: &&Process| process.id != master.0;
        let has_none = unsound.iter().any(is_other) && !sound.iter().any(is_other);
        (master, if has_none { CopyCount { backups: 0, ..count } } else { count })
    };
    evidence.domains.iter().flat_map(|domains| &domains.copies).map(lasting).collect()
}
