//! Prefetches keys for scripts that number their keys, as job queues do. Say that one call of a script misses
//! `job:7`, and the next call in the same attempt misses `job:8`. If two more calls follow, the attempt reads
//! `job:9` and `job:10` together with `job:8`, and saves two round trips.
//!
//! # Invariants
//! 1. A wrong guess reads up to [`MAX_READ_AHEAD`] unused keys. No reply depends on a guess.

use ramkeep_wire::limits::MAX_KEY;

use crate::data::DbKey;
use crate::protocol::numbers::integer;

/// Maximum number of keys that are prefetched at once.
const MAX_READ_AHEAD: usize = 32;

/// Detects consecutive numbers among the keys that an attempt waits for.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    expected: Option<DbKey>,
}

/// The same key with its final number increased by one: `job:8` for `job:7`.
fn successor(db_key: &DbKey) -> Option<DbKey> {
    let (db, key) = db_key;
    let digits = key.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let (prefix, number) = key.split_at(key.len() - digits);
    let next = [prefix, integer(number)?.checked_add(1)?.to_string().as_bytes()].concat();
    (next.len() <= MAX_KEY).then(|| (*db, next.into()))
}

impl ReadAhead {
    /// Records that a script has missed a key. If that key continues a sequence, returns the next keys: one
    /// for each of the script's `later_calls` in this attempt.
    pub(super) fn after(&mut self, missed: &DbKey, later_calls: usize) -> Vec<DbKey> {
        let is_sequential = self.expected.as_ref() == Some(missed);
        let count = if is_sequential { later_calls.min(MAX_READ_AHEAD) } else { 0 };
        let mut successors = std::iter::successors(successor(missed), successor);
        let ahead = successors.by_ref().take(count).collect();
        self.expected = successors.next().or(self.expected.take());
        ahead
    }
}

#[cfg(test)]
#[test]
fn only_consecutive_numbers_are_read_ahead() {
    let mut state = ReadAhead::default();
    let mut after = |key: &'static str| {
        Vec::from_iter(state.after(&(0, key.into()), 2).into_iter().map(|(_, key)| key))
    };
    for key in ["job:3", "other:4", "job:007", "job:9223372036854775807", "job:7", "lock"] {
        assert!(after(key).is_empty(), "{key}");
    }
    assert_eq!(after("job:8"), ["job:9", "job:10"]);
    assert_eq!(after("job:11"), ["job:12", "job:13"]);
}
