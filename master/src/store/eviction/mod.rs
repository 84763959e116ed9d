//! Approximate LRU eviction for tables with a policy (`docs/design/eviction.md`).
//!
//! # Invariants
//! 1. An eviction is a removal: it needs an owned key without a lock and an open gate, and it logs a
//!    tombstone (rule `log-every-eviction`).
//! 2. No part is evicted. Fronts remove the parts after their key has gone (rule `log-every-eviction`).
//! 3. A write waits for room only while there are keys to evict, or parts are being removed.

mod victims;

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::data::TableCounts;
use ramkeep_wire::eviction::Scarcity;
use ramkeep_wire::ram::planned_data;
use ramkeep_wire::standby::max_spreadable_bytes;
use ramkeep_wire::{TableId, WallTime};

use crate::state::{EvictionScope, ExpiryStep, WorkBudget, is_mostly_parts};
use crate::store::engine::{Store, Writer};
use victims::{EvictionGoal, evict_towards};

/// Eviction keeps `1 / MEMORY_HEADROOM` of the memory free. A fuller log costs too much cleaning.
const MEMORY_HEADROOM: u64 = 10;
/// Eviction lags behind writes, so it frees `1 / MARGIN_FOR_FAILOVER` beyond a failover's need.
const MARGIN_FOR_FAILOVER: u64 = 32;
/// Until memory is exhausted, tables with a policy keep `1 / RETAINED_DIVISOR` of all data.
const RETAINED_DIVISOR: u64 = 16;

/// Does one short step of eviction.
#[inline(never)]
pub(crate) fn evict(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    budget: WorkBudget,
    now: WallTime,
) -> ExpiryStep {
    let counts = writer.evictor.all_evictable(writer.quotas());
    let room = writer.room_for_replays(0) / 2;
    writer.evictor.update_lru_clock(&counts, room);
    let before = writer.account().objects;
    let mut is_urgent = false;
    let quotas = writer.evictor.policies.keys().map(|table| EvictionScope::Quota(*table));
    for scope in Vec::from_iter(quotas.chain([EvictionScope::Memory])) {
        if let Some(goal) = local_goal(writer, scope, now) {
            is_urgent |= writer.has_spent(budget)
                || evict_towards(writer, store, guard, scope, goal, budget, now);
        }
    }
    ExpiryStep { removed: before - writer.account().objects, is_urgent, may_pause: false }
}

/// Evicts up to `keys` keys at the request of a front, which has found a master short of space.
pub(crate) fn evict_for_front(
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
    if writer.evictor.policies.contains_key(&table) {
        let budget = writer.budget();
        evict_towards(writer, store, &store.pin(), scope, goal, budget, now);
    }
    if writer.account().payload < before {
        // The front makes progress, so writes go on waiting for it.
        writer.evictor.demands.remove(&scope);
    }
}

/// The bytes that fronts should free for a table. A write's demand is reported once.
pub(crate) fn take_excess(writer: &mut Writer, table: TableId) -> Option<(u64, Scarcity)> {
    writer.evictor.policies.get(&table)?;
    [Scarcity::Quota, Scarcity::Memory].into_iter().find_map(|scarcity| {
        let scope = EvictionScope::of(scarcity, table);
        let (counts, _) = writer.evictor.evictable(writer.quotas(), scope);
        let counts = Some(counts).filter(is_mostly_parts)?;
        let bytes = excess(writer, scope, &counts);
        writer.evictor.demands.entry(scope).and_modify(|demand| demand.bytes = 0);
        (bytes > 0).then_some((bytes, scarcity))
    })
}

/// The amount that this master should evict without a front's request.
fn local_goal(writer: &Writer, scope: EvictionScope, now: WallTime) -> Option<EvictionGoal> {
    let (counts, keys) =
        Some(writer.evictor.evictable(writer.quotas(), scope)).filter(|(_, keys)| *keys > 0)?;
    let skips_collections = is_mostly_parts(&counts);
    let bytes = if skips_collections {
        let demand = writer.evictor.demands.get(&scope);
        demand.filter(|demand| !demand.awaits_fronts.is_active(now))?.bytes
    } else {
        excess(writer, scope, &counts)
    };
    // The last key has another level, so it gets a step of its own.
    let keys = (keys - 1).clamp(1, u32::MAX.into()) as u32;
    (bytes > 0).then_some(EvictionGoal { bytes, keys, skips_collections })
}

/// The bytes by which a scope with these counts is too full.
fn excess(writer: &Writer, scope: EvictionScope, counts: &TableCounts) -> u64 {
    let demanded = writer.evictor.demands.get(&scope).map_or(0, |demand| demand.bytes);
    let above = match scope {
        EvictionScope::Quota(table) => {
            let free = writer.evictor.quota_headroom(table, counts).unwrap_or(u64::MAX);
            writer.quotas().excess(table, free).unwrap_or_else(|| {
                let level =
                    writer.quota_share(table).map_or(u64::MAX, |share| share - share / free);
                counts.bytes.saturating_sub(level)
            })
        }
        // The objects that wait for the sweep, or for a move that is due, still count as live.
        EvictionScope::Memory if writer.is_sweeping() || writer.is_pressed() => 0,
        EvictionScope::Memory => {
            let spare = counts.bytes.saturating_sub(writer.account().payload / RETAINED_DIVISOR);
            excess_of_memory(writer).min(spare)
        }
    };
    above.max(demanded)
}

fn excess_of_memory(writer: &Writer) -> u64 {
    let index = writer.index_bytes();
    let whole = writer.account().capacity(writer.log(), index, 0) + index;
    let level = match writer.evictor.masters as u64 {
        masters @ 2.. => {
            // The large objects of a crashed master leave further ends of segments unused.
            let kept = whole / MARGIN_FOR_FAILOVER + writer.unused_ends() / (masters - 1);
            let budget = writer.account().budget();
            let planned = writer.account().planned_log.map_or(u64::MAX, planned_data);
            let margin = planned / MARGIN_FOR_FAILOVER + writer.unused_ends();
            max_spreadable_bytes(whole.saturating_sub(kept), budget, masters)
                .min(planned.saturating_sub(margin))
        }
        _ => whole - whole / MEMORY_HEADROOM,
    };
    (writer.account().live + writer.account().reserved + index).saturating_sub(level)
}

impl Store {
    /// Evicts some keys, if a table with a policy or the memory is too full.
    pub fn evict(&self, now: WallTime) -> ExpiryStep {
        if self.access().evicting_tables().next().is_none() {
            return ExpiryStep::default();
        }
        let mut writer = self.writer();
        let budget = writer.slice_budget();
        let step = evict(&mut writer, self, &self.pin(), budget, now);
        MutexGuard::unlock_fair(writer);
        step
    }
}
