//! Numbers the keys that a run inserts, and tracks which of them may be read.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// Of a key's 16 digits, the first six name the process that has inserted it, and ten count its inserts.
const GENERATORS: u64 = 1_000_000;
const KEYS_PER_GENERATOR: u64 = 10_000_000_000;

/// The inserts of one process.
#[derive(Debug)]
pub(crate) struct Inserts {
    /// The first key. It is random, so that other processes and later runs insert other keys.
    first: u64,
    begun: AtomicU64,
    /// The keys whose inserts are in flight, or have failed.
    unacknowledged: Mutex<BTreeSet<u64>>,
    readable: AtomicU64,
}

impl Inserts {
    pub(crate) fn new() -> Self {
        Self {
            first: fastrand::u64(1..GENERATORS) * KEYS_PER_GENERATOR,
            begun: AtomicU64::new(0),
            unacknowledged: Mutex::default(),
            readable: AtomicU64::new(0),
        }
    }

    /// The key of the next insert.
    pub(crate) fn begin(&self) -> u64 {
        let mut unacknowledged = self.unacknowledged.lock();
        // Counted under the lock, or `acknowledge` could take this key for readable.
        let key = self.key(self.begun.fetch_add(1, Relaxed));
        unacknowledged.insert(key);
        key
    }

    pub(crate) fn acknowledge(&self, key: u64) {
        let mut unacknowledged = self.unacknowledged.lock();
        unacknowledged.remove(&key);
        let gap = unacknowledged.first().map(|key| key - self.first);
        self.readable.store(gap.unwrap_or(self.begun.load(Relaxed)), Relaxed);
    }

    /// The number of inserts that are acknowledged together with all earlier ones.
    pub(crate) fn readable(&self) -> u64 {
        self.readable.load(Relaxed)
    }

    /// The key of an insert, counted from 0.
    pub(crate) fn key(&self, number: u64) -> u64 {
        self.first + number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_insert_is_read_only_after_all_earlier_ones_are_acknowledged() {
        let inserts = Inserts::new();
        let keys = [(); 3].map(|()| inserts.begin());
        let readable = [1, 0, 2].map(|at| {
            inserts.acknowledge(keys[at]);
            inserts.readable()
        });
        assert_eq!(readable, [0, 2, 3]);
    }

    #[test]
    fn generators_insert_different_keys() {
        let firsts = BTreeSet::from_iter((0..10).map(|_| Inserts::new().begin()));
        assert!(firsts.len() >= 8, "{firsts:?}");
    }
}
