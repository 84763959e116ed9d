//! Removes the keys that were not used lately from tables with a policy (`docs/design/eviction.md`).
//!
//! # Invariants
//! 1. An eviction is a removal: it needs an owned key without a lock and an open gate, and it logs a
//!    tombstone (SAFETY 105).
//! 2. No part is evicted. Fronts remove the parts after their key has gone (SAFETY 105).
//! 3. A write waits for room only while there are keys to evict, or parts are being removed.

mod pressure;
mod uses;
mod victims;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::access::Access;
use ramkeep_wire::eviction::{EvictionPolicy, Scarcity};
use ramkeep_wire::redis_keys::id_of_parts;
use ramkeep_wire::{TableId, WallTime};

use self::pressure::RoomDemand;
pub(super) use self::uses::LastUses;
use self::victims::{EvictionGoal, VictimSearch};
use super::entries::Entries;
use super::room::CountedObject;
use super::{ExpiryStep, Owned, Store, Writer};
use crate::index::Reference;

/// The clock of last uses ticks so often while new data replaces all that may be evicted.
const TICKS_PER_TURNOVER: u64 = 2_048;
/// Writers look at the room at each tick, and after so many new bytes at the latest.
const LOOK_EVERY: u64 = 16 << 10;
/// The most bytes by which the last uses grow in one step.
const GROWTH_STEP: u64 = 256 << 10;
/// The most collections that wait for a front. The fronts' collectors find all others.
const MAX_ORPHANS: usize = 4_096;

/// The keys among which one search chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionScope {
    Quota(TableId),
    Memory,
}

impl EvictionScope {
    fn of(scarcity: Scarcity, table: TableId) -> Self {
        match scarcity {
            Scarcity::Quota => Self::Quota(table),
            Scarcity::Memory => Self::Memory,
        }
    }

    fn has(self, table: TableId) -> bool {
        self == Self::Memory || self == Self::Quota(table)
    }
}

/// What the writer knows of eviction.
#[derive(Debug)]
pub(super) struct Evictor {
    policies: BTreeMap<TableId, EvictionPolicy>,
    uses: Arc<LastUses>,
    /// The memory of `uses`.
    bytes: u64,
    /// The data of one in so many masters must find room on the others.
    masters: usize,
    searches: BTreeMap<EvictionScope, VictimSearch>,
    demands: BTreeMap<EvictionScope, RoomDemand>,
    /// The collections whose keys have gone, and whose parts no front has taken care of.
    orphans: Vec<(TableId, u64)>,
    /// The bytes that tables with a policy have gained since the last tick.
    gained: u64,
    /// The new bytes until a writer looks at the room.
    until_look: u64,
}

impl Evictor {
    pub(super) fn new(uses: Arc<LastUses>) -> Self {
        Self {
            policies: BTreeMap::new(),
            uses,
            bytes: 0,
            masters: 1,
            searches: BTreeMap::new(),
            demands: BTreeMap::new(),
            orphans: Vec::new(),
            gained: 0,
            until_look: 0,
        }
    }

    /// Whether any table has a policy.
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        !self.policies.is_empty()
    }

    /// Whether a writer should call [`Writer::evict`].
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.is_on() && self.until_look == 0
    }

    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn set_policies(&mut self, access: &Access) {
        self.policies = access.evicting_tables().map(|one| (one, access.eviction(one))).collect();
        self.uses.set_tables(self.policies.keys().copied());
        self.bytes = self.uses.bytes();
        self.searches.clear();
        self.demands.clear();
        self.orphans.retain(|(table, _)| self.policies.contains_key(table));
        self.until_look = 0;
    }

    /// A key has a `new` object in the place of an `old` one.
    #[inline(never)]
    pub(super) fn follow(
        &mut self,
        owned: Owned<'_>,
        old: Option<CountedObject>,
        new: Option<CountedObject>,
    ) {
        let table = owned.table();
        let bytes = |object: Option<CountedObject>| object.map_or(0, |one| one.bytes as u64);
        let gain = bytes(new).saturating_sub(bytes(old));
        self.until_look = self.until_look.saturating_sub(gain);
        if !self.policies.contains_key(&table) {
            return;
        }
        self.gained += gain;
        match (old, new) {
            (_, Some(new)) if !new.is_part => self.uses.note(table, owned.hash()),
            (Some(old), None) if old.is_part => {
                self.demands.remove(&EvictionScope::Quota(table));
                self.demands.remove(&EvictionScope::Memory);
            }
            _ => {}
        }
    }

    /// The ids of a table's collections that have lost their keys, once.
    pub(super) fn take_orphans(&mut self, table: TableId) -> Vec<u64> {
        self.orphans.extract_if(.., |(of, _)| *of == table).map(|(_, id)| id).collect()
    }
}

impl Store {
    /// Lets eviction keep room for the crash of one in so many masters. With 1 it keeps none.
    pub fn keep_room_for_recovery(&self, masters: usize) {
        self.writer().evictor.masters = masters;
    }

    /// Evicts some keys, if a table with a policy or the memory is too full.
    pub fn evict(&self, now: WallTime) -> ExpiryStep {
        if self.access().evicting_tables().next().is_none() {
            return ExpiryStep::default();
        }
        let mut writer = self.writer();
        let step = writer.evict(self, &self.pin(), now);
        MutexGuard::unlock_fair(writer);
        step
    }
}

impl Writer {
    /// Does one short step of eviction.
    #[inline(never)]
    pub(super) fn evict(&mut self, store: &Store, guard: &Guard, now: WallTime) -> ExpiryStep {
        self.follow_growth();
        let before = self.account.objects;
        let budget = self.budget();
        let mut hurries = false;
        let quotas = self.evictor.policies.keys().map(|table| EvictionScope::Quota(*table));
        for scope in Vec::from_iter(quotas.chain([EvictionScope::Memory])) {
            if let Some(goal) = self.own_goal(scope, now) {
                hurries |= self.has_spent(budget) || self.pursue(store, guard, scope, goal, now);
            }
        }
        ExpiryStep { removed: before - self.account.objects, hurries }
    }

    /// Evicts up to so many keys, because a front has found a master that is short of room.
    pub(super) fn evict_for_front(
        &mut self,
        store: &Store,
        table: TableId,
        keys: u32,
        scarcity: Scarcity,
        now: WallTime,
    ) {
        let goal = EvictionGoal { keys, bytes: u64::MAX, spares_collections: false };
        let scope = EvictionScope::of(scarcity, table);
        let before = self.account.payload;
        if self.evictor.policies.contains_key(&table) {
            self.pursue(store, &store.pin(), scope, goal, now);
        }
        if self.account.payload < before {
            // The front makes progress, so writes go on waiting for it.
            self.evictor.demands.remove(&scope);
        }
    }

    /// Notes parts that the `old` object of a key had, and its `new` one has not. They should go before
    /// any further key does.
    #[inline(never)]
    pub(super) fn note_orphan(&mut self, table: TableId, old: Reference, new: Option<Reference>) {
        let evictor = &mut self.evictor;
        if !evictor.policies.contains_key(&table) || evictor.orphans.len() == MAX_ORPHANS {
            return;
        }
        let guard = self.log.memory().pin();
        let entries = Entries::new(&self.hasher, self.log.memory(), &guard);
        let id_at = |reference| id_of_parts(entries.object(reference)?.value);
        if let Some(id) = id_at(old).filter(|id| new.and_then(id_at) != Some(*id)) {
            evictor.orphans.push((table, id));
        }
    }

    /// Advances the clock of last uses, and gives them cells for the new keys.
    fn follow_growth(&mut self) {
        let counts = self.all_evictable();
        let room = self.room_for_replays(0) / 2;
        let evictor = &mut self.evictor;
        let tick = (counts.bytes / TICKS_PER_TURNOVER).max(1);
        if evictor.gained >= tick {
            evictor.gained = 0;
            evictor.uses.advance();
        }
        evictor.until_look = if counts.bytes == 0 { LOOK_EVERY } else { tick.min(LOOK_EVERY) };
        evictor.uses.grow(counts.keys, room.min(GROWTH_STEP));
        evictor.bytes = evictor.uses.bytes();
    }
}
