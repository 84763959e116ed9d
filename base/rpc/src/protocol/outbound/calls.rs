//! Calls over connections: a request, and the answer that repeats its correlation.
//!
//! # Invariants
//! 1. Every call that began ends once: answered, not answered in time, or with its connection.
//! 2. An answer counts only on the connection that its request left on, and only if it is of the
//!    kind that belongs to the request.
//! 3. At most [`CallRules::max_in_flight`] calls to one key are under way.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::{Micros, Party};

use super::table::{OutboundRules, OutboundTable};
use super::{OutboundEnd, OutboundId};

/// The limits of the calls in a table.
#[derive(Clone, Copy, Debug)]
pub struct CallRules {
    pub timeout: Duration,
    /// The maximum number of concurrent calls to one key.
    pub max_in_flight: usize,
}

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallLost {
    /// No process of that identity is at its addresses.
    Nobody,
    /// The connection was up, and closed.
    Closed,
    /// There was no answer in time.
    Late,
    /// Another failure, which does not show whether the peer is alive.
    Unclear,
}

impl From<&OutboundEnd> for CallLost {
    fn from(end: &OutboundEnd) -> Self {
        match end {
            OutboundEnd::Nobody => Self::Nobody,
            OutboundEnd::Closed(_) => Self::Closed,
            OutboundEnd::Refused(_) | OutboundEnd::Unclear(_) => Self::Unclear,
        }
    }
}

/// A connection that ended, with its calls.
#[derive(Debug, PartialEq, Eq)]
pub struct EndedCalls<K, T> {
    /// The connection's key.
    pub key: K,
    /// The connection had been up.
    pub was_up: bool,
    /// Why its calls failed.
    pub lost: CallLost,
    /// The calls that were on it, in the order in which they began.
    pub calls: Vec<T>,
}

#[derive(Debug)]
struct OutboundCall<K, T> {
    key: K,
    kind: Kind,
    until: Micros,
    tag: T,
}

/// Outbound connections with the calls on them. `T` says what each call is for.
#[derive(Debug)]
pub struct Calls<K, T> {
    outbound: OutboundTable<K>,
    rules: CallRules,
    /// The calls in flight, by correlation id, which only grows.
    pending: BTreeMap<u64, OutboundCall<K, T>>,
    last: u64,
}

impl<K: Ord + Clone, T> Calls<K, T> {
    /// A table without connections or calls.
    #[must_use]
    pub fn new(id_space: u8, outbound: OutboundRules, rules: CallRules) -> Self {
        Self {
            outbound: OutboundTable::new(id_space, outbound),
            rules,
            pending: BTreeMap::new(),
            last: 0,
        }
    }

    /// The underlying table of connections.
    pub fn outbound(&mut self) -> &mut OutboundTable<K> {
        &mut self.outbound
    }

    /// Whether no call is in flight.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Sends a request to `to`. Connects to one of `addresses` first if there is no connection.
    ///
    /// # Errors
    /// Returns the tag when too many calls are in flight, or it is too early to reconnect.
    #[allow(clippy::too_many_arguments)]
    pub fn call(
        &mut self,
        now: Micros,
        key: &K,
        addresses: &[String],
        to: Party,
        kind: Kind,
        payload: &[u8],
        tag: T,
    ) -> Result<(), T> {
        let in_flight = self.pending.values().filter(|call| call.key == *key);
        let is_full = in_flight.count() >= self.rules.max_in_flight;
        if is_full || !self.outbound.ensure(now, key, addresses, to) {
            return Err(tag);
        }
        self.last += 1;
        self.outbound.send(key, kind, self.last, payload);
        let call = OutboundCall { key: key.clone(), kind, until: now + self.rules.timeout, tag };
        self.pending.insert(self.last, call);
        Ok(())
    }

    pub fn handle_up(&mut self, connection: OutboundId, local: Party, peer: Party) -> Option<K> {
        self.outbound.handle_up(connection, local, peer)
    }

    /// Ends and returns the call that this envelope answers.
    pub fn handle_received(
        &mut self,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) -> Option<(K, T)> {
        let key = self.outbound.key(connection)?;
        let correlation = envelope.header.correlation;
        let call = self.pending.get(&correlation)?;
        if call.key != *key || envelope.header.kind.answers() != Some(call.kind) {
            return None;
        }
        let call = self.pending.remove(&correlation)?;
        Some((call.key, call.tag))
    }

    /// Ends a connection and its calls. `None`: the connection id is stale.
    pub fn handle_down(
        &mut self,
        now: Micros,
        connection: OutboundId,
        end: &OutboundEnd,
    ) -> Option<EndedCalls<K, T>> {
        let (key, was_up) = self.outbound.handle_down(now, connection)?;
        planted::hook!(FORGET_LOST_CALLS => return Some(EndedCalls { key, was_up, lost: CallLost::from(end), calls: Vec::new() }));
        let calls = self.end_calls(&key);
        Some(EndedCalls { key, was_up, lost: CallLost::from(end), calls })
    }

    /// Closes the connection to a key and ends its calls, which are returned.
    pub fn forget(&mut self, key: &K) -> Vec<T> {
        self.outbound.forget(key);
        self.end_calls(key)
    }

    fn end_calls(&mut self, key: &K) -> Vec<T> {
        let calls = self.pending.extract_if(.., |_, call| call.key == *key);
        calls.map(|(_, call)| call.tag).collect()
    }

    /// Ends and returns the calls that have timed out.
    pub fn handle_tick(&mut self, now: Micros) -> Vec<(K, T)> {
        let late = self.pending.extract_if(.., |_, call| call.until <= now);
        late.map(|(_, call)| (call.key, call.tag)).collect()
    }

    /// When [`Calls::handle_tick`] has something to do.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        self.pending.values().map(|call| call.until).min()
    }
}
