//! Lists the Redis hashes that store overdue fields. A master cannot change a hash, so a front takes their
//! keys and removes the fields (`docs/design/expiry.md`).
//!
//! # Invariants
//! 1. The lists are hints. The search finds a hash again and again, until its fields are gone.
//! 2. Keys are listed only while a front asks for those of their table. Other hashes wait unvisited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::data::{Departure, DepartureCause};
use ramkeep_wire::entry::Object;
use ramkeep_wire::redis_keys::first_field_deadline;
use ramkeep_wire::{TableId, WallTime};

use crate::state::clock::WallTimer;

/// The keys of a table are forgotten when no front has asked for this long.
const SUBSCRIPTION_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, the search looks whether a front has removed the fields of a listed hash.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A hash whose object expires this soon after its first field needs no front.
const OBJECT_MARGIN: Duration = Duration::from_secs(1);
/// Memory for the keys of all tables. Further ones wait for a later visit.
const MAX_BYTES: usize = 4 << 20;
/// Size in bytes at which an answer takes no further key.
const PAGE_BYTES: usize = 64 << 10;

/// The keys of hashes with overdue fields, in the tables that fronts subscribe to.
#[derive(Debug, Default)]
pub(crate) struct DueHashes {
    tables: BTreeMap<TableId, (WallTimer, BTreeSet<Vec<u8>>)>,
    bytes: usize,
    /// Whether the search has passed a due hash of a table that no front subscribes to.
    has_skipped: bool,
}

fn size(key: &[u8]) -> usize {
    2 * size_of::<Vec<u8>>() + key.len()
}

/// The time from which a front should remove fields of this object, if it is a hash that needs that.
#[inline]
pub(crate) fn fields_due_time(object: &Object<'_>) -> Option<WallTime> {
    let due = first_field_deadline(object.value)?;
    object.expiry.is_none_or(|end| end > due + OBJECT_MARGIN).then_some(due)
}

impl DueHashes {
    /// Lists a hash that is due. Returns when the search should visit it again.
    pub(crate) fn add(&mut self, table: TableId, key: &[u8], now: WallTime) -> Option<WallTime> {
        let subscribed = self.tables.get_mut(&table);
        let Some(keys) =
            subscribed.and_then(|(timer, keys)| timer.keeps_running(now).then_some(keys))
        else {
            self.has_skipped = true;
            return None;
        };
        if self.bytes < MAX_BYTES && keys.insert(key.to_vec()) {
            self.bytes += size(key);
        }
        Some(now + RECHECK_INTERVAL)
    }

    /// Subscribes to a table. Returns whether the search must look for hashes that were skipped.
    pub(super) fn subscribe(&mut self, table: TableId, now: WallTime) -> bool {
        for (_, (_, keys)) in self.tables.extract_if(.., |_, (timer, _)| !timer.keeps_running(now))
        {
            self.bytes -= keys.iter().map(|key| size(key)).sum::<usize>();
        }
        let is_new = !self.tables.contains_key(&table);
        self.tables.entry(table).or_default().0 = WallTimer::new(now, SUBSCRIPTION_TIMEOUT);
        is_new && std::mem::take(&mut self.has_skipped)
    }

    /// Takes some keys of a table.
    pub(super) fn take(&mut self, table: TableId) -> Vec<Departure> {
        let before = self.bytes;
        let mut page = Vec::new();
        while before - self.bytes < PAGE_BYTES
            && let Some(key) = self.tables.get_mut(&table).and_then(|(_, keys)| keys.pop_first())
        {
            self.bytes -= size(&key);
            page.push(Departure { cause: DepartureCause::FieldsExpired, key });
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: TableId = TableId(1);
    const START: WallTime = WallTime(1_000);

    #[test]
    fn hashes_are_listed_only_for_a_front_and_its_arrival_resumes_the_search() {
        let mut due = DueHashes::default();
        assert_eq!(due.add(TABLE, b"h", START), None);
        assert!(due.subscribe(TABLE, START));
        assert_eq!(due.take(TABLE), []);
        for _ in 0..2 {
            assert_eq!(due.add(TABLE, b"h", START), Some(START + RECHECK_INTERVAL));
        }
        assert!(!due.subscribe(TABLE, START));
        assert_eq!(due.take(TABLE).len(), 1);

        due.add(TABLE, b"h", START);
        let later = START + SUBSCRIPTION_TIMEOUT;
        assert_eq!(due.add(TABLE, b"h", later), None);
        assert!(due.subscribe(TABLE, later));
        assert_eq!(due.bytes, 0);
        assert!(due.add(TABLE, b"h", START).is_some(), "a step back ends no subscription");
    }
}
