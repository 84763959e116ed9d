//! Samples operations to find hot keys and ranges.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ramkeep_wire::data::Op;
use ramkeep_wire::inspect::{HotKey, HotKeys, MAX_HOT_KEYS, SAMPLED_KEY_BYTES};
use ramkeep_wire::{KeyHash, TableId};

/// Mean number of operations per sample.
const SAMPLE_INTERVAL: u32 = 64;
/// Capacity of the ring buffer.
const MAX_SAMPLES: usize = 1_024;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    table: TableId,
    hash: KeyHash,
    op: Op,
    key: [u8; SAMPLED_KEY_BYTES],
    key_len: usize,
}

impl Sample {
    pub(crate) fn new(op: Op, table: TableId, hash: KeyHash, whole: &[u8]) -> Self {
        let mut key = [0; SAMPLED_KEY_BYTES];
        let kept = whole.len().min(SAMPLED_KEY_BYTES);
        key[..kept].copy_from_slice(&whole[..kept]);
        Self { table, hash, op, key, key_len: whole.len() }
    }
}

/// The last samples of all connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Samples {
    ring: Vec<Sample>,
    taken: u64,
}

impl Samples {
    /// Records an operation, and returns how many to skip. That number has jitter, so that a
    /// periodic workload is sampled evenly.
    pub(crate) fn take(&mut self, sample: Sample) -> Sampler {
        match self.ring.get_mut(self.taken as usize % MAX_SAMPLES) {
            Some(oldest) => *oldest = sample,
            None => self.ring.push(sample),
        }
        self.taken += 1;
        let spread = (self.taken.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
        Sampler(spread % (2 * SAMPLE_INTERVAL - 1))
    }

    /// The table and key hash of each sample.
    pub(crate) fn locations(&self) -> Vec<(TableId, KeyHash)> {
        self.ring.iter().map(|sample| (sample.table, sample.hash)).collect()
    }

    /// Estimates the hottest keys since the mark `since` from the retained samples. A key with only
    /// one sample is noise, and is omitted.
    pub(crate) fn hot_keys(&self, since: Option<u64>) -> HotKeys {
        let taken = since.map_or(0, |since| self.taken.saturating_sub(since));
        let kept = taken.min(MAX_SAMPLES as u64);
        let mut by_key = BTreeMap::<_, Vec<&Sample>>::new();
        let fresh = (self.taken - kept..self.taken).map(|at| &self.ring[at as usize % MAX_SAMPLES]);
        for sample in fresh.filter(|sample| {
            !matches!(
                sample.op,
                Op::Scan
                    | Op::Decide
                    | Op::Range
                    | Op::Count
                    | Op::Usage
                    | Op::Wait
                    | Op::Follow
                    | Op::Changes
            )
        }) {
            by_key.entry((sample.table, sample.hash)).or_default().push(sample);
        }
        let mut groups = Vec::from_iter(by_key.into_values().filter(|all| all.len() > 1));
        groups.sort_by_key(|all| Reverse(all.len()));
        let estimate = |samples: usize| samples as u64 * taken * u64::from(SAMPLE_INTERVAL) / kept;
        let keys = groups.iter().take(MAX_HOT_KEYS).map(|all| {
            let first = all[0];
            let writes = all.iter().filter(|sample| sample.op.mutates()).count();
            HotKey {
                table: first.table,
                key: first.key[..first.key_len.min(SAMPLED_KEY_BYTES)].to_vec(),
                is_cut: first.key_len > SAMPLED_KEY_BYTES,
                reads: estimate(all.len() - writes),
                writes: estimate(writes),
            }
        });
        HotKeys { mark: self.taken, keys: keys.collect() }
    }
}

/// The operations that one connection skips before its next sample.
#[derive(Debug)]
pub(crate) struct Sampler(u32);

impl Sampler {
    /// The initial state. It is half an interval, because the connection may be short-lived.
    pub(crate) const NEW: Self = Self(SAMPLE_INTERVAL / 2);

    /// Counts an operation. Returns whether to sample it.
    #[inline]
    pub(crate) fn is_due(&mut self) -> bool {
        let is_due = self.0 == 0;
        self.0 = self.0.wrapping_sub(1);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs operations on the keys that `key` gives for their numbers.
    fn run(samples: &mut Samples, op: Op, operations: u64, key: impl Fn(u64) -> u64) {
        let mut sampler = Sampler::NEW;
        for key in (0..operations).map(key) {
            if sampler.is_due() {
                let name = key.to_string().repeat(100);
                sampler = samples.take(Sample::new(op, TableId(1), KeyHash(key), name.as_bytes()));
            }
        }
    }

    #[test]
    fn a_workload_with_a_period_is_sampled_evenly() {
        let mut samples = Samples::default();
        run(&mut samples, Op::Read, 640_000, |operation| operation % 4);
        assert!(samples.taken.abs_diff(10_000) < 100);
        for key in 0..4 {
            let of_key = samples.locations().into_iter().filter(|sample| sample.1.0 == key);
            assert!(of_key.count().abs_diff(MAX_SAMPLES / 4) < MAX_SAMPLES / 16);
        }
    }

    #[test]
    fn only_keys_that_were_hot_since_the_mark_are_named() {
        let mut samples = Samples::default();
        run(&mut samples, Op::Read, 100_000, |_| 3);
        let first = samples.hot_keys(None);
        assert_eq!(samples.hot_keys(Some(first.mark)), first);
        assert_eq!(samples.hot_keys(Some(u64::MAX)).keys, []);
        let every_other = |number| if number % 2 == 0 { 7 } else { number + 10 };
        run(&mut samples, Op::Write, 400_000, every_other);
        let [hot] = &samples.hot_keys(Some(first.mark)).keys[..] else {
            panic!("one key is hot");
        };
        assert_eq!((&hot.key[..], hot.is_cut), (&[b'7'; 64][..], true));
        assert!(hot.reads == 0 && hot.writes.abs_diff(200_000) < 30_000);
    }
}
