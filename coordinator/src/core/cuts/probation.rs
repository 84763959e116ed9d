//! Keeps the successor of a server that was cut off from all work, until its links have proved good.
//!
//! # Invariants
//! 1. A server on probation stays joining, so it gets no tablets (SAFETY 89).
//! 2. The server lists name it as draining, so it gets no replicas while there are other backups.
//!    Its enlistment and its readiness both change the list's version, so all masters learn of both.

use ramkeep_wire::coordinator::{FailingLink, ListChanges, ServerState};
use ramkeep_wire::{ListVersion, ProtocolVersion, ServerId};

use super::LinkWatch;
use crate::core::Coordinator;
use crate::limits::PROBATION;
use crate::mutants;

impl Coordinator {
    /// Decides whether a server that the leader begins to watch is on probation. A new leader does
    /// not know who was cut off, so it tests every successor that it finds joining.
    pub(in crate::core) fn begin_probation(&mut self, server: ServerId, is_new_leader: bool) {
        let servers = self.state.servers();
        let (Some(found), Some(watch)) =
            (servers.by_id(server), self.leader.watches.get_mut(&server))
        else {
            return;
        };
        if found.state != ServerState::Joining
            || self.state.cluster_version() < ProtocolVersion::V14
            || mutants::NO_PROBATION.is_planted()
        {
            return;
        }
        let is_successor = found.replaces.is_some()
            || servers.iter().any(|(_, one)| one.is_crashed() && one.addresses == found.addresses);
        if self.leader.addresses.is_cut_off(found) {
            watch.links = LinkWatch::after_a_cut(self.now);
        } else if is_new_leader && is_successor {
            watch.links.probation = Some(self.now);
        } else {
            return;
        }
        tracing::info!(%server, "a server is on probation until its links work");
        self.look_at_links();
    }

    /// Ends the probation of the servers that have been fit for long enough.
    pub(super) fn review_probation(&mut self, failing: &[FailingLink]) {
        let now = self.now;
        for server in self.on_probation() {
            let Ok(found) = self.state.living(server) else { continue };
            // Back in service, it could make the other end of its link unfit too.
            let lacks_a_link = self.leader.addresses.needs_all_links(found)
                && failing.iter().any(|link| link.from == Some(server));
            let is_fit = !lacks_a_link && self.connectivity(failing).admits(server, found.roles);
            let Some(watch) = self.leader.watches.get_mut(&server) else { continue };
            let links = &mut watch.links;
            if !is_fit {
                links.probation = Some(now);
                // A new leader has no record yet, and a restart must not end the probation.
                self.leader.addresses.cut_off(found);
            }
            let fit_for = links.probation.map(|since| now.since(since));
            if fit_for.min(links.steady_for(now)) >= Some(PROBATION) {
                links.probation = None;
                self.leader.addresses.reconnected(found);
                tracing::info!(%server, "a server has passed its probation");
            }
        }
    }

    pub(in crate::core) fn on_probation(&self) -> Vec<ServerId> {
        let tested = self.leader.watches.iter().filter(|(_, one)| one.links.is_on_probation());
        tested.map(|(server, _)| *server).collect()
    }

    /// What a server lacks that has the list `known`. `None` in a cluster of version 12.
    pub(in crate::core) fn list_changes(&mut self, known: ListVersion) -> Option<ListChanges> {
        let mut changes = self.leader.lists.changes(&self.state, known)?;
        changes.draining.extend(self.on_probation());
        changes.draining.sort_unstable();
        changes.draining.dedup();
        Some(changes)
    }
}
