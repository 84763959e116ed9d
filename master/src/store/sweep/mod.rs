//! Removes unowned objects from the index, a few buckets at a time: those of dropped tables, of
//! abandoned replays, and of ranges that have moved away.
//!
//! Clients cannot reach these objects. They need no tombstones: a recovery skips tables that are
//! not in the tablet map, and entries before a tablet's takeover.
//!
//! # Invariants
//! 1. What is to be swept never overlaps a tablet that is owned or replayed into: a table is
//!    dropped with all its tablets, and a replay begins when its ranges are swept.
//! 2. A corrupt object is not swept before it is repaired, because its table is unknown. The sweep
//!    does all other objects and then waits.

mod pending;

use ramkeep_memory::Guard;
use ramkeep_wire::Spot;
use ramkeep_wire::limits::MAX_WORK;
use ramkeep_wire::order::TabletGrant;

use super::entries::{Entries, LocatedObject};
use super::work::{self, CountedHashes, WorkBudget};
use super::writer::{CurrentObject, Writer};

pub(super) use pending::Sweep;

/// Pairs of buckets that are merged under one hold of the writer's lock.
const MERGES: usize = 64;

/// The result of sweeping one bucket.
struct SweptBucket {
    /// Its last spot. `None`: the budget was spent first, and the bucket has to be swept again.
    end: Option<Spot>,
    /// The bucket has a corrupt object that waits for repair.
    waits: bool,
    /// Something was swept.
    any: bool,
}

impl Writer {
    /// Sweeps at most `buckets` buckets within one budget, or shrinks the index if nothing is left to
    /// sweep. Returns true if work remains.
    pub fn sweep(&mut self, guard: &Guard, buckets: usize) -> bool {
        if self.sweep.ranges.is_empty() {
            return self.shrink_index(guard);
        }
        let budget = self.budget();
        for _ in 0..buckets {
            if self.sweep.ranges.is_empty() || self.has_spent(budget) {
                break;
            }
            self.sweep.waits = self.sweep_next(guard, budget).is_none();
            if self.sweep.waits {
                break;
            }
        }
        !self.sweep.ranges.is_empty() || self.index.is_sparse()
    }

    fn shrink_index(&mut self, guard: &Guard) -> bool {
        // A replay may have grown the index for what is to come.
        if self.replays.are_running() {
            return false;
        }
        let hashes = CountedHashes::new(Entries::new(&self.hasher, self.log.memory(), guard));
        let mut merges = (0..MERGES).take_while(|_| hashes.work() < MAX_WORK);
        let more = merges.all(|_| self.index.shrink(1, &hashes));
        self.charged += hashes.work();
        self.report_corruption();
        // After merges, only spot 0 is sure to be the start of a bucket.
        self.sweep.at = Spot(0);
        more
    }

    /// Sweeps the next bucket. Returns `None` if all remaining work waits for a repair.
    fn sweep_next(&mut self, guard: &Guard, budget: WorkBudget) -> Option<()> {
        let at = self.sweep.at;
        let is_first = self.sweep.first_waiting == Some(at);
        let swept = self.sweep_bucket(guard, at, budget);
        let Some(end) = swept.end else {
            self.sweep.first_waiting = None;
            return Some(());
        };
        if swept.waits && is_first {
            return None;
        }
        // During a sweep buckets only split, so each range's start stays on a bucket boundary.
        let next = end.next().unwrap_or_default();
        let ranges = &mut self.sweep.ranges;
        if swept.waits {
            // The corrupt object may belong to any range, so all ranges need another round.
            ranges.values_mut().for_each(|(_, began)| *began = next);
            self.sweep.first_waiting.get_or_insert(at);
            self.sweep.ends = [next].into();
        } else if self.sweep.ends.remove(&next) {
            ranges.retain(|_, (_, began)| *began != next);
        }
        if swept.any || is_first {
            self.sweep.first_waiting = None;
        }
        self.sweep.at = next;
        Some(())
    }

    fn sweep_bucket(&mut self, guard: &Guard, at: Spot, budget: WorkBudget) -> SweptBucket {
        let mut bucket = std::mem::take(&mut self.sweep.bucket);
        let spots = self.index.index().bucket_at(at, &mut bucket);
        let memory = self.log.memory().clone();
        let hasher = self.hasher;
        let entries = Entries::new(&hasher, &memory, guard);
        bucket.iter().for_each(|reference| entries.prefetch(*reference));
        // A reader that finds no lock must not find the object that the lock was to change.
        if !self.transactions.records.is_empty() {
            bucket.sort_by_key(|one| entries.object(*one).is_some_and(|one| one.table.is_shadow()));
        }
        let mut waits = false;
        let mut any = false;
        let mut end = Some(*spots.end());
        for &reference in &bucket {
            if any && self.has_spent(budget) {
                end = None;
                break;
            }
            let found = entries.object(reference);
            self.charge(found.map_or(0, |object| work::of_look(object.key)));
            let found = found.map(|object| (object, hasher.hash(object.table, object.key)));
            // A corrupt key no longer hashes to its place in the index.
            let is_there = |hash| self.index.index().lookup(hash, |one| one == reference);
            let Some((object, hash)) = found.filter(|(_, hash)| is_there(*hash).is_some()) else {
                waits |= self.log.set_rotten(self.log.segment_of(reference));
                continue;
            };
            let table = object.table.base();
            let first = hash;
            let last = hash;
            let is_swept = self.sweep.is_pending(&TabletGrant { table, first, last });
            if is_swept {
                let found = LocatedObject { object, reference };
                self.discard_object(hash, object.key.len(), &CurrentObject::of(&found));
                any = true;
            }
        }
        self.sweep.bucket = bucket;
        SweptBucket { end, waits, any }
    }
}
