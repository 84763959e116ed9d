//! `(client, sequence) → result`: kept in the replicated state, so that a retried command runs
//! once. As the linearizable RPCs of RIFL (Lee et al., SOSP 2015, section 3).
//!
//! # Invariants
//! 1. A sequence number of a client that has a result never runs again.
//! 2. A result is dropped only when its client acknowledges it, or expires.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::MAX_RESULTS;

/// The result of checking a command for duplicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission<R> {
    /// The command is new: run it, then call [`Sessions::finish`].
    Run,
    /// The command has already run, with this result.
    Replay(R),
    /// The command has already run, and its client has acknowledged the result.
    Stale,
    /// The command is refused, because its client has too many unacknowledged results.
    Full,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct ClientResults<R> {
    /// The client has received the results of all lower sequence numbers.
    acked: u64,
    results: BTreeMap<u64, R>,
}

/// The results of all clients.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sessions<K: Ord, R> {
    clients: BTreeMap<K, ClientResults<R>>,
}

impl<K: Ord, R> Default for Sessions<K, R> {
    fn default() -> Self {
        let clients = BTreeMap::new();
        Self { clients }
    }
}

impl<K: Ord, R: Clone> Sessions<K, R> {
    /// Decides whether a command may run. The client has the results of all numbers below `acked`.
    pub fn admit(&mut self, client: K, sequence: u64, acked: u64) -> Admission<R> {
        planted::hook!(DOUBLE_APPLY => return Admission::Run);
        let empty = || ClientResults { acked: 0, results: BTreeMap::new() };
        let session = self.clients.entry(client).or_insert_with(empty);
        if acked > session.acked {
            session.acked = acked;
            // `acked` stays, so a late duplicate is still recognised without its result.
            session.results = session.results.split_off(&acked);
        }
        if let Some(result) = session.results.get(&sequence) {
            Admission::Replay(result.clone())
        } else if sequence < session.acked {
            Admission::Stale
        } else if session.results.len() >= MAX_RESULTS {
            Admission::Full
        } else {
            Admission::Run
        }
    }

    /// Keeps the result of a command that was admitted.
    pub fn finish(&mut self, client: &K, sequence: u64, result: R) {
        if let Some(session) = self.clients.get_mut(client) {
            session.results.insert(sequence, result);
        }
    }

    /// Drops all results of a client that will send no more requests.
    pub fn expire(&mut self, client: &K) {
        self.clients.remove(client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_runs_once_and_its_result_stays_until_acknowledged() {
        let mut sessions = Sessions::<u32, &str>::default();
        assert_eq!(sessions.admit(1, 5, 0), Admission::Run);
        sessions.finish(&1, 5, "five");
        assert_eq!(sessions.admit(1, 5, 0), Admission::Replay("five"));
        assert_eq!(sessions.admit(2, 5, 0), Admission::Run, "another client");
        assert_eq!(sessions.admit(1, 6, 6), Admission::Run);
        assert_eq!(sessions.admit(1, 5, 0), Admission::Stale, "acknowledged");
        sessions.expire(&1);
        assert_eq!(sessions.admit(1, 1, 0), Admission::Run);
    }

    #[test]
    fn a_client_that_acknowledges_nothing_is_refused_in_the_end() {
        let mut sessions = Sessions::<u32, u64>::default();
        for sequence in 0..MAX_RESULTS as u64 {
            assert_eq!(sessions.admit(1, sequence, 0), Admission::Run);
            sessions.finish(&1, sequence, sequence);
        }
        assert_eq!(sessions.admit(1, 1_000, 0), Admission::Full);
        assert_eq!(sessions.admit(1, 3, 0), Admission::Replay(3));
        assert_eq!(sessions.admit(1, 1_000, 10), Admission::Run);
    }
}
