//! Remembers the *orphans*: Redis collections that have lost their keys here, and whose parts a front must
//! remove (`docs/design/redis.md`).
//!
//! # Invariants
//! 1. All of this is a hint. A front verifies each orphan, and its collector finds those that are forgotten.
//! 2. A claimed orphan stays until its front releases it. If the claim times out, the next front gets it.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_memory::SegmentMemory;
use ramkeep_wire::data::EvictionTask;
use ramkeep_wire::entry::{NewEntry, Object, object_in_memory};
use ramkeep_wire::redis_keys::{CLAIM_TIMEOUT, MAX_CLAIMED_ORPHANS, id_of_parts};
use ramkeep_wire::{TableId, WallTime};

use crate::index::Reference;
use crate::state::changes::{ChangeObserver, KeyChange};
use crate::state::clock::WallTimer;

/// Maximum number of orphans that wait for a front.
const MAX_UNCLAIMED: usize = 1 << 16;
/// Maximum number of collections whose deadlines are tracked.
const MAX_EXPIRING: usize = 1 << 16;

/// The object of a key that has parts.
#[derive(Clone, Copy, Debug)]
struct PartsOwner {
    id: u64,
    expiry: Option<WallTime>,
}

impl PartsOwner {
    #[inline]
    fn of(object: &Object<'_>) -> Option<Self> {
        Some(Self { id: id_of_parts(object.value)?, expiry: object.expiry })
    }
}

/// The orphans that one front is removing. There is at least one.
#[derive(Debug)]
struct OrphanClaim {
    ids: Vec<u64>,
    timer: WallTimer,
}

/// The orphans of all tables.
#[derive(Debug, Default)]
pub(crate) struct RedisGarbage {
    unclaimed: BTreeSet<(TableId, u64)>,
    /// The claims, by table and front.
    claims: BTreeMap<(TableId, u64), OrphanClaim>,
    /// Collections that become orphans at a deadline. The walk through a large index would find them late.
    expiring: BTreeSet<(WallTime, TableId, u64)>,
}

impl ChangeObserver for RedisGarbage {
    #[inline(always)]
    fn key_changed(&mut self, change: &KeyChange<'_>) {
        if change.served.is_some()
            && let Some(old) = change.old.filter(|old| old.marks.may_have_parts)
        {
            let new = change.new.map(|new| new.reference);
            self.key_replaced(change.memory, change.table, old.reference, new);
        }
        if let Some(new) = change.new.filter(|new| new.counted.expires) {
            self.deadline_set(new.entry);
        }
    }
}

impl RedisGarbage {
    /// Notes an object that was written with a deadline, if it has parts.
    #[inline]
    fn deadline_set(&mut self, entry: &NewEntry<'_>) {
        if let Some(object) = entry.object()
            && let Some(owner) = PartsOwner::of(object)
        {
            self.expect(object.table, owner);
        }
    }

    /// Records the parts of a key's `old` object as orphaned, unless its `new` object shares them.
    #[inline(never)]
    fn key_replaced(
        &mut self,
        memory: &SegmentMemory,
        table: TableId,
        old: Reference,
        new: Option<Reference>,
    ) {
        let guard = memory.pin();
        let owner_at = |at: Reference| {
            PartsOwner::of(&object_in_memory(memory.tail(&guard, at.slot(), at.offset())?)?)
        };
        if let Some(old) = owner_at(old) {
            self.replace(table, old, new.and_then(owner_at));
        }
    }

    /// Records the deadline of a key that has parts.
    fn expect(&mut self, table: TableId, owner: PartsOwner) {
        self.expiring.extend(owner.expiry.map(|deadline| (deadline, table, owner.id)));
        if self.expiring.len() > MAX_EXPIRING {
            self.expiring.pop_last();
        }
    }

    /// Records that a key with parts was removed or overwritten.
    fn replace(&mut self, table: TableId, old: PartsOwner, new: Option<PartsOwner>) {
        if let Some(deadline) = old.expiry {
            self.expiring.remove(&(deadline, table, old.id));
        }
        if new.is_none_or(|new| new.id != old.id) {
            self.add(table, old.id);
        }
    }

    pub(crate) fn drop_table(&mut self, dropped: TableId) {
        self.unclaimed.retain(|(table, _)| *table != dropped);
        self.claims.retain(|(table, _), _| *table != dropped);
        self.expiring.retain(|(_, table, _)| *table != dropped);
    }

    /// Handles a front's request, and returns the orphan ids for the reply.
    pub(crate) fn answer(
        &mut self,
        table: TableId,
        errand: EvictionTask,
        now: WallTime,
    ) -> Vec<u64> {
        match errand {
            EvictionTask::Evict(..) => self.take(table, now),
            EvictionTask::Unused1 | EvictionTask::TakeDepartures | EvictionTask::TakeDueHashes => {
                Vec::new()
            }
            EvictionTask::ClaimOrphans(front) => {
                // An earlier claim is left if the front has failed, or has not got the answer.
                if let Some(failed) = self.claims.remove(&(table, front)) {
                    failed.ids.into_iter().for_each(|id| self.add(table, id));
                }
                let ids = self.take(table, now);
                if !ids.is_empty() {
                    let timer = WallTimer::new(now, CLAIM_TIMEOUT);
                    self.claims.insert((table, front), OrphanClaim { ids: ids.clone(), timer });
                }
                ids
            }
            EvictionTask::ReleaseOrphans(front) => {
                self.claims.remove(&(table, front));
                let others = self.claims.range((table, 0)..=(table, u64::MAX));
                others
                    .filter(|(_, claim)| claim.timer.is_active(now))
                    .map(|(_, claim)| claim.ids[0])
                    .collect()
            }
        }
    }

    fn add(&mut self, table: TableId, id: u64) {
        if self.unclaimed.len() < MAX_UNCLAIMED {
            self.unclaimed.insert((table, id));
        }
    }

    /// Takes some orphans that no front is working on.
    fn take(&mut self, table: TableId, now: WallTime) -> Vec<u64> {
        let of_table = (table, 0)..=(table, u64::MAX);
        let timed_out =
            self.claims.extract_if(of_table.clone(), |_, claim| !claim.timer.is_active(now));
        let mut due =
            Vec::from_iter(timed_out.flat_map(|(_, claim)| claim.ids).map(|id| (table, id)));
        let overdue = self.expiring.extract_if(..=(now, TableId(u32::MAX), u64::MAX), |_| true);
        due.extend(overdue.take(MAX_CLAIMED_ORPHANS).map(|(_, table, id)| (table, id)));
        due.into_iter().for_each(|(table, id)| self.add(table, id));
        let taken = self.unclaimed.extract_if(of_table, |_| true).take(MAX_CLAIMED_ORPHANS);
        taken.map(|(_, id)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ramkeep_wire::data::EvictionTask::{ClaimOrphans, ReleaseOrphans};

    use super::*;

    const TABLE: TableId = TableId(1);
    const START: WallTime = WallTime(1_000);
    const NONE: [u64; 0] = [];

    #[test]
    fn an_orphan_stays_until_it_is_released_and_passes_on_if_its_front_dies() {
        let mut orphans = RedisGarbage::default();
        orphans.replace(TABLE, PartsOwner { id: 7, expiry: None }, None);
        assert_eq!(orphans.answer(TableId(2), ClaimOrphans(1), START), NONE);
        assert_eq!(orphans.answer(TABLE, ClaimOrphans(1), START), [7]);
        assert_eq!(orphans.answer(TABLE, ClaimOrphans(1), START), [7]);
        assert_eq!(orphans.answer(TABLE, ClaimOrphans(2), START), NONE);
        assert_eq!(orphans.answer(TABLE, ReleaseOrphans(2), START), [7]);
        let later = START + CLAIM_TIMEOUT;
        assert_eq!(orphans.answer(TABLE, ClaimOrphans(2), later), [7]);
        assert_eq!(orphans.answer(TABLE, ReleaseOrphans(2), later), NONE);
        assert_eq!(orphans.answer(TABLE, ClaimOrphans(1), later + CLAIM_TIMEOUT), NONE);
    }

    #[test]
    fn a_collection_is_an_orphan_at_its_deadline_unless_that_was_taken_away() {
        let mut orphans = RedisGarbage::default();
        let deadline = START + Duration::from_secs(1);
        let [expiring, persisted] = [1, 2].map(|id| PartsOwner { id, expiry: Some(deadline) });
        orphans.expect(TABLE, expiring);
        orphans.expect(TABLE, persisted);
        orphans.replace(TABLE, persisted, Some(PartsOwner { expiry: None, ..persisted }));
        assert_eq!(orphans.answer(TABLE, ClaimOrphans(1), START), NONE);
        assert_eq!(orphans.answer(TABLE, ClaimOrphans(1), deadline), [1]);
    }
}
