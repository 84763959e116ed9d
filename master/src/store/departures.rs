//! The keys that have expired or were evicted, kept for the keyspace notifications of fronts.
//!
//! # Invariants
//! 1. Keys are kept only while a front asks for those of their table, and each is handed out once.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_wire::data::{Departure, DepartureCause};
use ramkeep_wire::redis_keys::HashDeadlines;
use ramkeep_wire::{TableId, WallTime};

use super::Owned;
use super::transactions::WallTimer;

/// The keys of a table are forgotten when no front has asked for this long.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);
/// Memory for the keys of all tables. Further ones are lost.
const MAX_BYTES: usize = 16 << 20;
/// Size in bytes at which an answer takes no further key.
const PAGE_BYTES: usize = 64 << 10;

/// The departures of the tables that fronts follow.
#[derive(Debug, Default)]
pub(super) struct Departures {
    tables: BTreeMap<TableId, (WallTimer, VecDeque<Departure>)>,
    bytes: usize,
}

fn size(departure: &Departure) -> usize {
    2 * size_of::<Departure>() + departure.key.len()
}

/// Why the object with this value has reached its deadline.
pub(super) fn cause_of_expiry(value: &[u8]) -> DepartureCause {
    match HashDeadlines::of(value) {
        Some(hash) if hash.of_key != Some(hash.end()) => DepartureCause::FieldsExpired,
        _ => DepartureCause::Expired,
    }
}

impl Departures {
    pub(super) fn is_followed(&self, table: TableId) -> bool {
        self.tables.contains_key(&table)
    }

    pub(super) fn record(&mut self, owned: Owned<'_>, cause: DepartureCause) {
        if let Some((_, queue)) = self.tables.get_mut(&owned.table())
            && self.bytes < MAX_BYTES
        {
            let departure = Departure { cause, key: owned.key().to_vec() };
            self.bytes += size(&departure);
            queue.push_back(departure);
        }
    }

    /// Forgets the tables that no front follows any more.
    pub(super) fn forget_unfollowed(&mut self, now: WallTime) {
        for (_, (_, queue)) in self.tables.extract_if(.., |_, (timer, _)| !timer.is_active(now)) {
            self.bytes -= queue.iter().map(size).sum::<usize>();
        }
    }

    /// Takes the oldest keys of a table, and follows it from here on.
    pub(super) fn take(&mut self, table: TableId, now: WallTime) -> Vec<Departure> {
        self.forget_unfollowed(now);
        let mut queue = self.tables.remove(&table).map(|(_, queue)| queue).unwrap_or_default();
        let before = self.bytes;
        let mut page = Vec::new();
        while before - self.bytes < PAGE_BYTES
            && let Some(departure) = queue.pop_front()
        {
            self.bytes -= size(&departure);
            page.push(departure);
        }
        self.tables.insert(table, (WallTimer::new(now, FOLLOW_TIMEOUT), queue));
        page
    }
}
