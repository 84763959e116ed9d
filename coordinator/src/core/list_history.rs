//! Tracks when each part of the server list last changed, so that servers get incremental updates.
//!
//! The history is not replicated. Say that this leader first saw list 10, server 4 crashed in list 11,
//! and server 7 joined in list 12:
//!
//! ```text
//! a server that has list   9                10                11
//! gets                     the whole list   servers 4 and 7   server 7
//! ```
//!
//! # Invariants
//! 1. Every list that this leader sends comes from here. So a server has a version that was noted
//!    here, or one from before the first.
//! 2. A server whose list is older than what is remembered gets the whole list (rule `skip-no-list-change`).

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use ramkeep_wire::access::Access;
use ramkeep_wire::coordinator::{Domain, ListChanges, ServerEntry};
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::{ListVersion, ServerId};

use crate::limits::FORGOTTEN_KEPT;
use crate::state::State;

/// The list as this leader has last seen it.
#[derive(Debug, Default)]
pub(super) struct ListHistory {
    /// All changes after this version are known.
    first: ListVersion,
    version: ListVersion,
    /// Each server with the version in which it has last changed.
    servers: BTreeMap<ServerId, (ListVersion, (ServerEntry, Domain))>,
    /// The same servers by that version.
    changed: BTreeMap<ListVersion, Vec<ServerId>>,
    forgotten: VecDeque<(ListVersion, ServerId)>,
    access: (ListVersion, Access),
    indexes: (ListVersion, Indexes),
}

impl ListHistory {
    /// The changes to the server list since `known`.
    pub(super) fn changes(&mut self, state: &State, known: ListVersion) -> ListChanges {
        self.follow(state);
        let is_too_old = known < self.first;
        planted::hook!(CHANGES_ACROSS_A_GAP => let is_too_old = false);
        planted::hook!(ALWAYS_WHOLE_LISTS => let is_too_old = true);
        let since = if is_too_old { ListVersion(0) } else { known };
        let changed = self.changed.range((Excluded(since), Unbounded));
        let changed = changed.flat_map(|(_, ids)| ids);
        let mut servers: Vec<_> = changed.map(|id| self.servers[id].1.clone()).collect();
        servers.sort_by_key(|(entry, _)| entry.server);
        let forgotten = self.forgotten.iter().filter(|(at, _)| *at > since);
        ListChanges {
            since,
            version: self.version,
            servers,
            forgotten: forgotten.map(|(_, id)| *id).collect(),
            access: (self.access.0 > since).then(|| self.access.1.clone()),
            draining: state.moves().draining().iter().copied().collect(),
            is_balancing: state.moves().is_balancing(),
            indexes: (self.indexes.0 > since).then(|| self.indexes.1.clone()),
        }
    }

    fn follow(&mut self, state: &State) {
        let version = state.list_version();
        if std::mem::replace(&mut self.version, version) == version {
            return;
        }
        if self.first == ListVersion(0) {
            self.first = version;
            self.access.0 = version;
            self.indexes.0 = version;
        }
        if self.indexes.1 != *state.indexes() {
            self.indexes = (version, state.indexes().clone());
        }
        if self.access.1 != *state.access() {
            self.access = (version, state.access().clone());
        }
        for (id, server) in state.servers().iter() {
            let listed = (server.entry(id), state.domain_of(id, server));
            if self.servers.get(&id).is_none_or(|known| known.1 != listed) {
                self.servers.insert(id, (version, listed));
            }
        }
        let gone = self.servers.extract_if(.., |id, _| state.servers().by_id(*id).is_none());
        self.forgotten.extend(gone.map(|(id, _)| (version, id)));
        let beyond = self.forgotten.len().saturating_sub(FORGOTTEN_KEPT);
        if let Some((at, _)) = self.forgotten.drain(..beyond).next_back() {
            // A server with an older list would never hear of the removals that were dropped here.
            self.first = at;
        }
        self.changed.clear();
        for (id, (at, _)) in &self.servers {
            self.changed.entry(*at).or_default().push(*id);
        }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::coordinator::{Enlist, ServerList, Settings};
    use ramkeep_wire::{CertificateKey, ClusterId, Secrets};

    use super::*;
    use crate::command::{Applied, Command};
    use crate::limits::CRASHED_KEPT;

    fn cluster() -> State {
        let mut state = State::default();
        let bootstrap = Command::BootstrapAt {
            version: ramkeep_wire::ProtocolVersion::NEWEST,
            cluster: ClusterId([1; 16]),
            secrets: Secrets::default(),
            settings: Settings {
                replicas: 2,
                lease_us: 50_000,
                backup_wait_us: 500_000,
                heartbeat_us: 50_000,
                suspect_us: 400_000,
                segment_size: 1 << 21,
            },
        };
        state.apply(&bootstrap).unwrap();
        state
    }

    /// Enlists, crashes and fences one server, which is forgotten later.
    fn live_and_die(state: &mut State, number: usize, mut look: impl FnMut(&State)) {
        let enlist = Command::EnlistAt {
            version: ramkeep_wire::ProtocolVersion::NEWEST,
            request: Enlist::server((number as u128).to_le_bytes(), "somewhere:1"),
            key: CertificateKey([0; 32]),
        };
        let Ok(Applied::Server(server)) = state.apply(&enlist) else {
            panic!("not enlisted");
        };
        let name = format!("rack{}", number % 3);
        for command in [
            Command::SetDomain { server, name },
            Command::DeclareCrashed { server },
            Command::Fenced { server },
        ] {
            state.apply(&command).unwrap();
            look(state);
        }
    }

    fn whole(state: &State) -> ServerList {
        let mut list = state.server_list();
        let all = state.servers().iter();
        list.domains.extend(all.map(|(id, server)| (id, state.domain_of(id, server))));
        list
    }

    #[test]
    #[ignore = "long"]
    fn changes_give_the_whole_list_however_many_a_server_has_missed() {
        let mut state = cluster();
        let mut history = ListHistory::default();
        // Each server polls at its own interval, counted in changes.
        let mut servers =
            [1, 7, 100, 3 * (FORGOTTEN_KEPT + 9)].map(|every| (every, ServerList::default()));
        let mut step = 0;
        for number in 0..CRASHED_KEPT + 2 * FORGOTTEN_KEPT + 40 {
            live_and_die(&mut state, number, |state| {
                step += 1;
                for (every, list) in servers.iter_mut().filter(|server| step % server.0 == 0) {
                    let changes = history.changes(state, list.version);
                    assert!(*every > 1 || changes.servers.len() == 1);
                    *list = changes.applied_to(list).unwrap();
                    assert!(*list == whole(state), "a server that looks every {every} changes");
                }
            });
        }
        let stored = State::from_bytes(&state.to_bytes(), ramkeep_wire::ProtocolVersion::NEWEST);
        assert!(stored == Ok(state));
    }

    #[test]
    fn changes_apply_to_no_list_before_their_start() {
        let mut state = cluster();
        let mut history = ListHistory::default();
        let mut lists = Vec::new();
        live_and_die(&mut state, 0, |state| {
            history.follow(state);
            lists.push(whole(state));
        });
        let changes = history.changes(&state, lists[1].version);
        assert_eq!(changes.applied_to(&lists[0]), None);
        assert_eq!(changes.applied_to(&lists[1]).as_ref(), Some(&lists[2]));
    }

    planted::caught! {
        crate::mutants::CHANGES_ACROSS_A_GAP => changes_give_the_whole_list_however_many_a_server_has_missed,
    }
}
