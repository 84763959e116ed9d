//! The servers that do not count yet, and those that have left for good. Both need cluster version 16.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::{ProtocolVersion, ServerId};
use serde::{Deserialize, Serialize};

use super::State;
use crate::command::{Applied, CommandOutcome};
use crate::mutants;

/// The servers at the two ends of their service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Standing {
    probation: BTreeSet<ServerId>,
    retired: BTreeSet<ServerId>,
}

impl State {
    /// The joining servers that masters neither use nor count as backups (SAFETY 129).
    #[must_use]
    pub fn probation(&self) -> &BTreeSet<ServerId> {
        &self.standing.probation
    }

    /// The crashed servers that were drained of their tablets, and have no successor.
    pub(crate) fn retired(&self) -> &BTreeSet<ServerId> {
        &self.standing.retired
    }

    /// A crashed server whose place is empty. Each new server fills the place of one that crashed earlier.
    pub(crate) fn absent_server(&self) -> Option<ServerId> {
        let mut last_at = BTreeMap::new();
        let mut arrivals = Vec::new();
        for (id, server) in self.servers.iter() {
            if last_at.insert(&server.addresses, id).is_none() && server.replaces.is_none() {
                arrivals.push(server.enlisted_in);
            }
        }
        let away = self.servers.away();
        let gone = self.servers.iter().filter(|(id, server)| {
            away.contains(id) && last_at[&server.addresses] == *id && !self.retired().contains(id)
        });
        let crashes = BTreeSet::from_iter(gone.map(|(id, server)| (server.crashed_in, id)));
        crashes
            .into_iter()
            .rev()
            .find(|(crashed_in, _)| arrivals.pop() < *crashed_in)
            .map(|(_, id)| id)
    }

    pub(super) fn note_enlistment(&mut self, server: ServerId, replaces: Option<ServerId>) {
        if self.version >= ProtocolVersion::V16 && !mutants::NEWCOMERS_COUNT_AT_ONCE.is_planted() {
            self.standing.probation.insert(server);
        }
        self.standing
            .retired
            .retain(|id| Some(*id) != replaces && self.servers.by_id(*id).is_some());
    }

    /// Call it while the server's drain is still recorded.
    pub(super) fn note_crash(&mut self, server: ServerId) {
        self.standing.probation.remove(&server);
        if self.version >= ProtocolVersion::V16
            && self.moves.draining().contains(&server)
            && !self.tables.owners().contains(&server)
        {
            self.standing.retired.insert(server);
        }
    }

    /// Retires a crashed server whose data is recovered. Returns false for any other.
    pub(super) fn retire(&mut self, server: ServerId) -> bool {
        let is_gone = self.version >= ProtocolVersion::V16
            && self.servers.by_id(server).is_some_and(|found| found.recovered)
            && self.servers.away().contains(&server);
        if is_gone {
            self.standing.retired.insert(server);
        }
        is_gone
    }

    pub(super) fn end_probation(&mut self, server: ServerId) -> Applied {
        if self.standing.probation.remove(&server) {
            self.list_changed();
        }
        Applied::Done
    }

    /// Forgets a retired server, and the servers that ran in its directory or at its address before it.
    /// Those would otherwise count as absent.
    pub(super) fn forget_retired(&mut self, server: ServerId) -> CommandOutcome {
        let found = self.servers.by_id(server).filter(|found| found.recovered);
        let Some(last) = found.filter(|_| self.standing.retired.contains(&server)) else {
            return Ok(Applied::Done);
        };
        let former = |id: &ServerId| self.servers.by_id(*id)?.replaces;
        let in_directory = BTreeSet::from_iter(std::iter::successors(Some(server), former));
        let away = self.servers.away();
        let owners = self.tables.owners();
        let gone = self.servers.iter().filter(|(id, old)| {
            let was_there = *id < server && old.addresses == last.addresses && away.contains(id);
            (in_directory.contains(id) || was_there) && old.recovered && !owners.contains(id)
        });
        for id in Vec::from_iter(gone.map(|(id, _)| id)) {
            self.standing.retired.remove(&id);
            self.forget_server(id);
        }
        self.list_changed();
        Ok(Applied::Done)
    }
}
