//! Chooses the keys and values of operations, and verifies what reads return.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use fastrand::Rng;

use crate::inserts::Inserts;
use crate::keys::KeyChooser;
use crate::mix::{BenchOp, OperationMix};

/// Maximum length of a scan in workload e, as in YCSB.
const MAX_SCAN: u64 = 100;

/// The load that all clients of a benchmark share.
pub struct Workload {
    pub(crate) mix: OperationMix,
    /// The number of keys that are written before the run.
    pub(crate) keys: u64,
    /// The sizes of values in bytes. Each is equally likely.
    pub(crate) sizes: RangeInclusive<usize>,
    /// The time to live of every value that is written.
    pub(crate) ttl: Option<Duration>,
    /// The keys that one transaction reads and writes.
    pub(crate) transaction_keys: u16,
    chooser: KeyChooser,
    pub(crate) inserts: Inserts,
    longest_value: Vec<u8>,
    /// The reads that found no value, where that is no error.
    misses: AtomicU64,
}

/// One operation. Keys are given by their numbers.
pub(crate) enum BenchRequest<'a> {
    Read { key: u64 },
    Write { key: u64, value: &'a [u8] },
    Insert { key: u64, value: &'a [u8] },
    ReadModifyWrite { key: u64, value: &'a [u8] },
    Transaction { keys: Vec<u64>, value: &'a [u8] },
    Range { key: u64, objects: u64 },
    Scan { key: u64, objects: u64 },
}

impl Workload {
    /// A load whose values do not expire.
    pub fn new(mix: OperationMix, keys: u64, sizes: RangeInclusive<usize>) -> Self {
        Self {
            mix,
            keys,
            ttl: None,
            transaction_keys: 1,
            chooser: KeyChooser::new(mix.distribution, keys),
            inserts: Inserts::new(),
            longest_value: vec![b'v'; *sizes.end()],
            sizes,
            misses: AtomicU64::new(0),
        }
    }

    /// Draws the keys and the value of an operation.
    pub(crate) fn request(&self, kind: BenchOp, random: &mut Rng) -> BenchRequest<'_> {
        let value = self.value(random);
        let mut key = || self.existing_key(random);
        match kind {
            BenchOp::Read => BenchRequest::Read { key: key() },
            BenchOp::Update => BenchRequest::Write { key: key(), value },
            BenchOp::Insert => BenchRequest::Insert { key: self.inserts.begin(), value },
            BenchOp::ReadModifyWrite => BenchRequest::ReadModifyWrite { key: key(), value },
            BenchOp::Transaction => {
                let keys = (0..self.transaction_keys).map(|_| key()).collect();
                BenchRequest::Transaction { keys, value }
            }
            BenchOp::Range => BenchRequest::Range { key: key(), objects: random.u64(1..=MAX_SCAN) },
            BenchOp::Scan => BenchRequest::Scan { key: key(), objects: random.u64(1..=MAX_SCAN) },
        }
    }

    fn existing_key(&self, random: &mut Rng) -> u64 {
        let newest = self.keys.saturating_sub(1) + self.inserts.readable();
        let number = self.chooser.choose(random, newest);
        number.checked_sub(self.keys).map_or(number, |insert| self.inserts.key(insert))
    }

    /// Draws a value.
    pub(crate) fn value(&self, random: &mut Rng) -> &[u8] {
        &self.longest_value[..random.usize(self.sizes.clone())]
    }

    /// Verifies the size of the value that a read has returned.
    pub(crate) fn verify(&self, size: Option<usize>) -> Result<(), &'static str> {
        match size {
            None => self.verify_count(0, 1),
            Some(size) if !self.sizes.contains(&size) => {
                Err("a value has another size: was the table filled with this --value-size?")
            }
            Some(_) => Ok(()),
        }
    }

    /// Verifies the number of objects that an operation has found. Only expiry explains too few.
    pub(crate) fn verify_count(&self, found: u64, expected: u64) -> Result<(), &'static str> {
        if found < expected {
            self.ttl.ok_or("a key is missing: was the table filled with as many --keys?")?;
            self.misses.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    /// The reads that found no value since the last call.
    pub(crate) fn take_misses(&self) -> u64 {
        self.misses.swap(0, Relaxed)
    }
}
