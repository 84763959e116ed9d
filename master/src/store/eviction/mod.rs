//! Approximate LRU eviction for tables with a policy (`docs/design/eviction.md`).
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

use ramkeep_memory::Guard;
use ramkeep_wire::access::Access;
use ramkeep_wire::data::TableCounts;
use ramkeep_wire::eviction::{EvictionPolicy, Scarcity};
use ramkeep_wire::{TableId, WallTime};

use self::pressure::SpaceDemand;
use self::victims::{EvictionGoal, VictimSearch};
use super::room::CountedObject;
use super::{ExpiryStep, Owned, Store, WorkBudget, Writer};
use victims::evict_towards;

pub(super) use self::pressure::take_excess;
pub(super) use self::uses::AccessTimes;

/// Ticks of the LRU clock in the time that new data takes to replace all evictable data.
const TICKS_PER_TURNOVER: u64 = 2_048;
/// Maximum bytes of growth between two checks for eviction. Each tick causes a check too.
const CHECK_INTERVAL_BYTES: u64 = 16 << 10;
/// Maximum bytes by which the table of access times grows in one step.
const GROWTH_STEP: u64 = 256 << 10;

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

/// The writer's eviction state.
#[derive(Debug)]
pub(super) struct Evictor {
    policies: BTreeMap<TableId, EvictionPolicy>,
    uses: Arc<AccessTimes>,
    /// The memory of `uses`.
    bytes: u64,
    /// Number of masters. If one crashes, its data must fit on the others.
    masters: usize,
    searches: BTreeMap<EvictionScope, VictimSearch>,
    demands: BTreeMap<EvictionScope, SpaceDemand>,
    /// The bytes that tables with a policy have gained since the last tick.
    gained: u64,
    /// Bytes of growth left until the next check for eviction.
    bytes_until_check: u64,
}

impl Evictor {
    pub(super) fn new(uses: Arc<AccessTimes>) -> Self {
        Self {
            policies: BTreeMap::new(),
            uses,
            bytes: 0,
            masters: 1,
            searches: BTreeMap::new(),
            demands: BTreeMap::new(),
            gained: 0,
            bytes_until_check: 0,
        }
    }

    /// Whether any table has a policy.
    #[inline]
    pub(super) fn is_enabled(&self) -> bool {
        !self.policies.is_empty()
    }

    /// Whether a writer should call [`evict`].
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.is_enabled() && self.bytes_until_check == 0
    }

    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn set_policies(&mut self, access: &Access) {
        self.policies =
            access.evicting_tables().map(|table| (table, access.eviction(table))).collect();
        self.uses.set_tables(self.policies.keys().copied());
        self.bytes = self.uses.bytes();
        self.searches.clear();
        self.demands.clear();
        self.bytes_until_check = 0;
    }

    /// Records that a key's `old` object was replaced by `new`.
    #[inline(never)]
    pub(super) fn follow(
        &mut self,
        owned: Owned<'_>,
        old: Option<CountedObject>,
        new: Option<CountedObject>,
    ) {
        let table = owned.table();
        let bytes = |object: Option<CountedObject>| object.map_or(0, |object| object.bytes as u64);
        let gain = bytes(new).saturating_sub(bytes(old));
        self.bytes_until_check = self.bytes_until_check.saturating_sub(gain);
        if !self.policies.contains_key(&table) {
            return;
        }
        self.gained += gain;
        // The write has found room, so the rest of its demand must not evict its own key.
        if let Some(demand) = self.demands.get_mut(&EvictionScope::Quota(table))
            && gain >= demand.bytes
        {
            demand.bytes = 0;
        }
        match (old, new) {
            (_, Some(new)) if !new.is_part => self.uses.record(table, owned.hash()),
            (Some(old), None) if old.is_part => {
                self.demands.remove(&EvictionScope::Quota(table));
                self.demands.remove(&EvictionScope::Memory);
            }
            _ => {}
        }
    }

    pub(super) fn set_masters(&mut self, masters: usize) {
        self.masters = masters;
    }

    /// Advances the LRU clock, and grows the table of access times for new keys, within `room`.
    fn update_lru_clock(&mut self, counts: &TableCounts, room: u64) {
        let tick = (counts.bytes / TICKS_PER_TURNOVER).max(1);
        if self.gained >= tick {
            self.gained = 0;
            self.uses.advance();
        }
        self.bytes_until_check =
            if counts.bytes == 0 { CHECK_INTERVAL_BYTES } else { tick.min(CHECK_INTERVAL_BYTES) };
        self.uses.grow(counts.keys, room.min(GROWTH_STEP));
        self.bytes = self.uses.bytes();
    }
}

/// Does one short step of eviction.
#[inline(never)]
pub(super) fn evict(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    budget: WorkBudget,
    now: WallTime,
) -> ExpiryStep {
    let counts = writer.evictor().all_evictable(writer.quotas());
    let room = writer.room_for_replays(0) / 2;
    writer.evictor_mut().update_lru_clock(&counts, room);
    let before = writer.account().objects;
    let mut is_urgent = false;
    let quotas = writer.evictor().policies.keys().map(|table| EvictionScope::Quota(*table));
    for scope in Vec::from_iter(quotas.chain([EvictionScope::Memory])) {
        if let Some(goal) = writer.evictor().local_goal(writer, scope, now) {
            is_urgent |= writer.has_spent(budget)
                || evict_towards(writer, store, guard, scope, goal, budget, now);
        }
    }
    ExpiryStep { removed: before - writer.account().objects, is_urgent, may_pause: false }
}

/// Evicts up to `keys` keys at the request of a front, which has found a master short of space.
pub(super) fn evict_for_front(
    writer: &mut Writer,
    store: &Store,
    table: TableId,
    keys: u32,
    scarcity: Scarcity,
    now: WallTime,
) {
    let goal = EvictionGoal { keys, bytes: u64::MAX, skips_collections: false };
    let scope = EvictionScope::of(scarcity, table);
    let before = writer.account().payload;
    if writer.evictor().policies.contains_key(&table) {
        let budget = writer.budget();
        evict_towards(writer, store, &store.pin(), scope, goal, budget, now);
    }
    if writer.account().payload < before {
        // The front makes progress, so writes go on waiting for it.
        writer.evictor_mut().demands.remove(&scope);
    }
}
