//! Names the crashed servers that nothing has replaced, and says what each of them needs.

use std::collections::BTreeSet;

use ramkeep_wire::coordinator::ClusterStatus;

use super::capacity::is_small;
use super::evidence::Evidence;
use super::finding::Severity::Warning;
use super::finding::{Concern, Finding};
use crate::failures::{named_with_directory, without_successor};
use crate::ways_out::awaited_servers;

/// Runs after the other checks, because its advice depends on their findings.
pub(super) fn check(status: &ClusterStatus, evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    // A caller that expects a number of servers may have removed the others on purpose.
    let checkups = evidence.checkups.filter(|_| evidence.expected.servers.is_none());
    let absent = checkups.and_then(|report| report.absent);
    let also_absent = checkups.iter().flat_map(|report| &report.also_absent).copied();
    // A drain only makes the leader forget a dead server. It restores no copy, and makes no room.
    let drain_suffices = !found.iter().any(|finding| finding.concern.prevents_whole());
    let awaited = awaited_servers(status);
    let dead = without_successor(status).map(|server| server.entry.server);
    let dead = dead.filter(|id| awaited.contains(id));
    let remedy = |id| {
        if awaited.contains(&id) && status.settings.replicas > 0 {
            "start it with its directory (`ramkeep up` prints the command for its own servers), or \
             another server if that directory is lost"
                .to_owned()
        } else if drain_suffices {
            format!("start it, or run `ramkeep drain {id}` if it is gone for good")
        } else {
            "start it, or another server in its place; if it still runs, repair its network"
                .to_owned()
        }
    };
    for id in BTreeSet::from_iter(dead.chain(absent).chain(also_absent)) {
        let text = format!("{} is down", named_with_directory(status, evidence.directories, id));
        let finding = Finding::new(Concern::DeadServer, Warning, text);
        found.push(finding.remedy(&remedy(id)).of_server(id));
    }
    // `--wait-whole` prints only this finding, so it has the remedy too.
    if let Some(id) = absent.filter(|_| is_small(status) && !status.shortages.is_empty()) {
        let text = format!("without server {id}, the cluster cannot lose another server");
        let finding = Finding::new(Concern::ShortageAfterCrash, Warning, text)
            .remedy(&remedy(id))
            .effect("the cluster cannot lose another server")
            .repeating(&[Concern::ReadOnly, Concern::Unserved, Concern::NoMaster]);
        found.push(finding);
    }
}
