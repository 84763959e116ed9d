//! Decides when a server has completed its start, so that a rolling restart may go on.

use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::{ListVersion, ServerId, plural};

use super::copies::lacking_segments;
use crate::ClusterView;

/// Checks that a server is up, that its predecessors are recovered, and that all possible healing has
/// ended. `list` is the version of its own server list. An error says what it waits for.
pub fn has_started(view: &ClusterView, server: ServerId, list: ListVersion) -> Result<(), String> {
    let entry_of = |id| {
        view.status.servers.iter().map(|report| &report.entry).find(|entry| entry.server == id)
    };
    let own = entry_of(server)
        .filter(|entry| entry.state == ServerState::Up)
        .ok_or("this server is not up")?;
    let in_directory = std::iter::successors(Some(own), |entry| entry_of(entry.replaces?)).skip(1);
    // A server with a new directory replaces nobody.
    let all = view.status.servers.iter().map(|report| &report.entry);
    let at_address = all
        .filter(|entry| entry.server < server && entry.addresses.first() == own.addresses.first());
    let mut predecessors = in_directory.chain(at_address);
    if let Some(former) = predecessors.find(|entry| !entry.recovered) {
        return Err(format!(
            "the data of its predecessor, server {}, is still being copied",
            former.server
        ));
    }
    let lacking = lacking_segments(&view.status, list)
        .ok_or("some servers have not heard of this server yet")?;
    // A degraded cluster lacks copies until more servers start, and those may wait for this one.
    let has_all_possible = view.is_degraded()
        && view.domains.promise.survived.servers >= view.redundancy.of_new_writes.into();
    if lacking == 0 || has_all_possible {
        Ok(())
    } else {
        Err(format!("{} a copy", plural::count_with(lacking, "segment lacks", "segments lack")))
    }
}
