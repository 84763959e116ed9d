//! Finds keys that were not used for long, without a list in the order of use.
//!
//! Such a list would make every read take a lock. The search instead cycles through the hash index, whose
//! order is random, and chooses the oldest 16 of every 96 keys.

use std::time::Duration;

use ramkeep_wire::{KeyHash, Spot, WallTime};

use super::Evictor;
use crate::index::Reference;
use crate::state::clock::WallTimer;

/// Keys in a sample.
const SAMPLE: usize = 96;
/// `1 / VICTIM_DIVISOR` of each sample is evicted.
const VICTIM_DIVISOR: usize = 6;
/// Time for which writes fail instead of waiting, after a full pass has found nothing to evict.
const EXHAUSTED_COOLDOWN: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
pub(crate) struct SampledKey {
    pub(crate) hash: KeyHash,
    pub(crate) reference: Reference,
    pub(crate) used: u16,
}

/// The state of the search in one scope.
#[derive(Debug, Default)]
pub(crate) struct VictimSearch {
    pub(crate) at: Spot,
    pub(crate) sample: Vec<SampledKey>,
    /// The spots that the sample covers.
    covered: u128,
    /// The oldest keys of the last sample, the very oldest last.
    pub(crate) victims: Vec<SampledKey>,
    exhausted: WallTimer,
}

impl VictimSearch {
    pub(crate) fn is_exhausted(&self, now: WallTime) -> bool {
        self.exhausted.is_active(now)
    }

    /// Moves on after the bucket that ends at `end`. Chooses the victims if the sample is complete.
    pub(crate) fn end_bucket(&mut self, end: Spot, evictor: &Evictor, now: WallTime) {
        self.covered += u128::from(end.0 - self.at.0) + 1;
        self.at = end.next().unwrap_or_default();
        if self.sample.len() < SAMPLE && self.covered <= u64::MAX.into() {
            return;
        }
        if self.sample.is_empty() {
            self.exhausted = WallTimer::new(now, EXHAUSTED_COOLDOWN);
        }
        self.sample.sort_by_key(|key| (evictor.uses.age(key.used), key.hash != evictor.newest));
        let spared = self.sample.len() - self.sample.len().div_ceil(VICTIM_DIVISOR);
        self.victims.extend(self.sample.drain(..).skip(spared));
        self.covered = 0;
    }
}
