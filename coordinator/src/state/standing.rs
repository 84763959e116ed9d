//! The servers that do not count yet, and those that have left for good.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;
use serde::{Deserialize, Serialize};

use super::{Changed, Moves, Servers, Tables};

/// The servers on probation, and the retired ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    probation: BTreeSet<ServerId>,
    retired: BTreeSet<ServerId>,
}

impl Standing {
    /// The joining servers that masters neither use nor count as backups (rule `check-new-servers`).
    pub(super) fn probation(&self) -> &BTreeSet<ServerId> {
        &self.probation
    }

    /// The crashed servers that were drained of their tablets, and have no successor.
    pub(crate) fn retired(&self) -> &BTreeSet<ServerId> {
        &self.retired
    }

    /// The crashed servers whose places are empty, the latest crash first. Each new server fills the place of
    /// one that crashed earlier.
    pub(crate) fn absent_servers(&self, servers: &Servers) -> impl Iterator<Item = ServerId> {
        // A restart at a known address, or with a known directory, fills only its own place.
        let mut last_at = BTreeMap::new();
        let mut arrivals = Vec::new();
        for (id, server) in servers.iter() {
            if last_at.insert(&server.addresses, id).is_none() && server.replaces.is_none() {
                arrivals.push(server.enlisted_in);
            }
        }
        let away = servers.away();
        let gone = servers.iter().filter(|(id, server)| {
            away.contains(id) && last_at[&server.addresses] == *id && !self.retired().contains(id)
        });
        let crashes = BTreeSet::from_iter(gone.map(|(id, server)| (server.crashed_in, id)));
        // Pair crashes with arrivals, the latest first. A crash without a later arrival is unfilled.
        crashes.into_iter().rev().filter_map(move |(crashed_in, id)| {
            let arrival = arrivals.pop_if(|enlisted_in| Some(*enlisted_in) >= crashed_in);
            arrival.is_none().then_some(id)
        })
    }

    pub(super) fn note_enlistment(
        &mut self,
        server: ServerId,
        replaces: Option<ServerId>,
        servers: &Servers,
    ) {
        self.probation.insert(server);
        planted::hook!(NEWCOMERS_COUNT_AT_ONCE => self.probation.remove(&server));
        self.retired.retain(|id| Some(*id) != replaces && servers.by_id(*id).is_some());
    }

    /// Retires a server that stops after a drain has taken all its tablets.
    pub(super) fn note_crash(&mut self, server: ServerId, moves: &Moves, tables: &Tables) {
        self.probation.remove(&server);
        if moves.draining().contains(&server) && !tables.owners().contains(&server) {
            self.retired.insert(server);
        }
    }

    /// Retires a crashed server whose data is recovered. Returns false for any other.
    pub(super) fn retire(&mut self, server: ServerId, servers: &Servers) -> bool {
        let is_gone = servers.by_id(server).is_some_and(|found| found.recovered)
            && servers.away().contains(&server);
        if is_gone {
            self.retired.insert(server);
        }
        is_gone
    }

    pub(super) fn end_probation(&mut self, server: ServerId) -> Changed {
        Changed::List.only_if(self.probation.remove(&server))
    }

    /// Forgets a retired server, and the servers that ran in its directory or at its address before it.
    /// Those would otherwise count as absent. Returns them all, or `None` if `server` must stay listed.
    pub(super) fn forget_retired(
        &mut self,
        server: ServerId,
        servers: &Servers,
        tables: &Tables,
    ) -> Option<Vec<ServerId>> {
        let found = servers.by_id(server).filter(|found| found.recovered);
        let last = found.filter(|_| self.retired.contains(&server))?;
        let former = |id: &ServerId| servers.by_id(*id)?.replaces;
        let in_directory = BTreeSet::from_iter(std::iter::successors(Some(server), former));
        let away = servers.away();
        let owners = tables.owners();
        let gone = servers.iter().filter(|(id, old)| {
            let was_there = *id < server && old.addresses == last.addresses && away.contains(id);
            (in_directory.contains(id) || was_there) && old.recovered && !owners.contains(id)
        });
        let gone = Vec::from_iter(gone.map(|(id, _)| id));
        self.retired.retain(|id| !gone.contains(id));
        Some(gone)
    }
}
