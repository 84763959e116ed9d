//! A table of connections by key, with their queued envelopes and pending outputs.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::{Micros, Party};

use super::{OutboundAction, OutboundId};

/// The limits of the connections in a table.
#[derive(Clone, Copy, Debug)]
pub struct OutboundRules {
    /// The delay before reconnecting.
    pub backoff: Duration,
    /// The maximum number of envelopes that are queued while connecting.
    pub max_waiting: usize,
}

#[derive(Debug)]
enum OutboundState {
    /// Connecting, with the queued envelopes.
    Connecting(OutboundId, VecDeque<QueuedEnvelope>),
    /// Connected.
    Up { connection: OutboundId, local: Party, peer: Party },
    /// Ended. The key may reconnect from this time on.
    Backoff(Micros),
}

/// A queued envelope. Its sender and addressee are known only when the connection is up.
#[derive(Debug)]
struct QueuedEnvelope {
    kind: Kind,
    correlation: u64,
    payload: Vec<u8>,
}

#[derive(Debug)]
struct OutboundEntry {
    addresses: Vec<String>,
    state: OutboundState,
}

/// Outbound connections by key.
#[derive(Debug)]
pub struct OutboundTable<K> {
    id_space: u8,
    rules: OutboundRules,
    entries: BTreeMap<K, OutboundEntry>,
    keys: BTreeMap<OutboundId, K>,
    last: u64,
    outputs: VecDeque<OutboundAction>,
}

impl<K: Ord + Clone> OutboundTable<K> {
    /// An empty table. `id_space` must be unique among the tables of a process.
    #[must_use]
    pub fn new(id_space: u8, rules: OutboundRules) -> Self {
        Self {
            id_space,
            rules,
            entries: BTreeMap::new(),
            keys: BTreeMap::new(),
            last: 0,
            outputs: VecDeque::new(),
        }
    }

    /// Starts a connection to `to` at these addresses unless there is one. Replaces a connection to
    /// other addresses. Returns false during the key's backoff.
    pub fn ensure(&mut self, now: Micros, key: &K, addresses: &[String], to: Party) -> bool {
        let known = self.entries.get(key);
        if known.is_some_and(|entry| entry.addresses != addresses) {
            self.forget(key);
        }
        match self.entries.get(key).map(|entry| &entry.state) {
            Some(OutboundState::Connecting(..) | OutboundState::Up { .. }) => return true,
            Some(OutboundState::Backoff(until)) if *until > now => return false,
            Some(OutboundState::Backoff(_)) | None => {}
        }
        self.last += 1;
        let connection = OutboundId { space: self.id_space, number: self.last };
        let entry = OutboundEntry {
            addresses: addresses.to_vec(),
            state: OutboundState::Connecting(connection, VecDeque::new()),
        };
        self.entries.insert(key.clone(), entry);
        self.keys.insert(connection, key.clone());
        self.outputs.push_back(OutboundAction::Connect {
            connection,
            addresses: addresses.to_vec(),
            to,
        });
        true
    }

    /// Closes a key's connection and drops its queue. The key may reconnect at once.
    pub fn forget(&mut self, key: &K) {
        if let Some(connection) = self.connection(key) {
            self.keys.remove(&connection);
            self.outputs.push_back(OutboundAction::Close { connection });
        }
        self.entries.remove(key);
    }

    /// Forgets the keys for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        let over: Vec<K> = self.entries.keys().filter(|k| !keep(k)).cloned().collect();
        over.iter().for_each(|key| self.forget(key));
    }

    /// All keys that have a connection, or whose connection has ended.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.entries.keys()
    }

    /// Whether a key's connection is up.
    #[must_use]
    pub fn is_up(&self, key: &K) -> bool {
        let state = self.entries.get(key).map(|entry| &entry.state);
        matches!(state, Some(OutboundState::Up { .. }))
    }

    /// The key of a connection. `None`: the connection id is stale.
    #[must_use]
    pub fn key(&self, connection: OutboundId) -> Option<&K> {
        self.keys.get(&connection)
    }

    /// The connection to a key, up or being made.
    #[must_use]
    pub fn connection(&self, key: &K) -> Option<OutboundId> {
        match &self.entries.get(key)?.state {
            OutboundState::Connecting(connection, _) | OutboundState::Up { connection, .. } => {
                Some(*connection)
            }
            OutboundState::Backoff(_) => None,
        }
    }

    /// Sends an envelope, or queues it until the connection is up. False: there is no connection,
    /// and the envelope is dropped.
    pub fn send(&mut self, key: &K, kind: Kind, correlation: u64, payload: &[u8]) -> bool {
        match self.entries.get_mut(key).map(|entry| &mut entry.state) {
            Some(OutboundState::Up { connection, local, peer }) => {
                let header = Header::new(kind, correlation, *peer, *local);
                let mut bytes = Vec::with_capacity(envelope::HEADER_LEN + payload.len());
                envelope::append(&mut bytes, header, payload);
                let connection = *connection;
                self.outputs.push_back(OutboundAction::Send { connection, bytes });
                true
            }
            Some(OutboundState::Connecting(_, waiting)) => {
                if waiting.len() >= self.rules.max_waiting {
                    waiting.pop_front();
                }
                let payload = payload.to_vec();
                waiting.push_back(QueuedEnvelope { kind, correlation, payload });
                true
            }
            Some(OutboundState::Backoff(_)) | None => false,
        }
    }

    /// Marks a connection as up and sends its queue. Returns its key; `None`: the connection id is
    /// stale.
    pub fn handle_up(&mut self, connection: OutboundId, local: Party, peer: Party) -> Option<K> {
        let key = self.keys.get(&connection)?.clone();
        let state = OutboundState::Up { connection, local, peer };
        let before = std::mem::replace(&mut self.entries.get_mut(&key)?.state, state);
        if let OutboundState::Connecting(_, waiting) = before {
            for queued in waiting {
                self.send(&key, queued.kind, queued.correlation, &queued.payload);
            }
        }
        Some(key)
    }

    /// Marks a connection as ended. Returns its key and whether it was up; `None`: the connection
    /// id is stale.
    pub fn handle_down(&mut self, now: Micros, connection: OutboundId) -> Option<(K, bool)> {
        let key = self.keys.get(&connection)?.clone();
        let entry = self.entries.get_mut(&key)?;
        let was_up = matches!(entry.state, OutboundState::Up { .. });
        planted::hook!(KEEP_BROKEN_CONNECTION if was_up => return Some((key, was_up)));
        self.keys.remove(&connection);
        entry.state = OutboundState::Backoff(now + self.rules.backoff);
        Some((key, was_up))
    }

    /// When the earliest backoff ends.
    #[must_use]
    pub fn next_due(&self) -> Option<Micros> {
        let states = self.entries.values().map(|entry| &entry.state);
        let retry_times = states.filter_map(|state| match state {
            OutboundState::Backoff(until) => Some(*until),
            OutboundState::Connecting(..) | OutboundState::Up { .. } => None,
        });
        retry_times.min()
    }

    /// Takes the next action to carry out.
    pub fn poll_output(&mut self) -> Option<OutboundAction> {
        self.outputs.pop_front()
    }
}
