//! What eviction remembers between its steps: the policies, the access times, and the memory that
//! refused writes wait for. `store/eviction/` removes the keys.

mod pressure;
mod search;
mod uses;

use std::collections::BTreeMap;
use std::sync::Arc;

use ramkeep_wire::access::Access;
use ramkeep_wire::data::TableCounts;
use ramkeep_wire::eviction::{EvictionPolicy, Scarcity};
use ramkeep_wire::{KeyHash, TableId};

use crate::state::changes::{ChangeObserver, KeyChange};
use crate::state::marks::CountedObject;
use crate::state::tablets::Owned;
use pressure::SpaceDemand;

pub(crate) use pressure::is_mostly_parts;
pub(crate) use search::{SampledKey, VictimSearch};
pub(crate) use uses::AccessTimes;

/// Ticks of the LRU clock in the time that new data takes to replace all evictable data.
const TICKS_PER_TURNOVER: u64 = 2_048;
/// Maximum bytes of growth between two checks for eviction. Each tick causes a check too.
const CHECK_INTERVAL_BYTES: u64 = 16 << 10;
/// Maximum bytes by which the table of access times grows in one step.
const GROWTH_STEP: u64 = 256 << 10;

/// The keys among which one search chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionScope {
    Quota(TableId),
    Memory,
}

impl EvictionScope {
    pub(crate) fn of(scarcity: Scarcity, table: TableId) -> Self {
        match scarcity {
            Scarcity::Quota => Self::Quota(table),
            Scarcity::Memory => Self::Memory,
        }
    }

    pub(crate) fn has(self, table: TableId) -> bool {
        self == Self::Memory || self == Self::Quota(table)
    }
}

#[derive(Debug)]
pub(crate) struct Evictor {
    pub(crate) policies: BTreeMap<TableId, EvictionPolicy>,
    pub(crate) uses: Arc<AccessTimes>,
    /// The key that was written last.
    pub(crate) newest: KeyHash,
    /// The memory of `uses`.
    bytes: u64,
    /// Number of masters. If one crashes, its data must fit on the others.
    pub(crate) masters: usize,
    pub(crate) searches: BTreeMap<EvictionScope, VictimSearch>,
    pub(crate) demands: BTreeMap<EvictionScope, SpaceDemand>,
    /// The bytes that tables with a policy have gained since the last tick.
    gained: u64,
    /// Bytes of growth left until the next check for eviction.
    bytes_until_check: u64,
}

impl ChangeObserver for Evictor {
    #[inline(always)]
    fn key_changed(&mut self, change: &KeyChange<'_>) {
        if let Some(owned) = change.served
            && self.is_enabled()
        {
            self.record_change(owned, change.counted_before(), change.counted_after());
        }
    }
}

impl Evictor {
    pub(crate) fn new(uses: Arc<AccessTimes>) -> Self {
        Self {
            policies: BTreeMap::new(),
            uses,
            newest: KeyHash(0),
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
    pub(crate) fn is_enabled(&self) -> bool {
        !self.policies.is_empty()
    }

    /// Whether a writer should do a step of eviction.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.is_enabled() && self.bytes_until_check == 0
    }

    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn set_policies(&mut self, access: &Access) {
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
    fn record_change(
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
            && bytes(new) >= demand.bytes
        {
            demand.bytes = 0;
        }
        match (old, new) {
            (_, Some(new)) if !new.is_part => {
                self.uses.record(table, owned.hash());
                self.newest = owned.hash();
            }
            (Some(old), None) if old.is_part => {
                self.demands.remove(&EvictionScope::Quota(table));
                self.demands.remove(&EvictionScope::Memory);
            }
            _ => {}
        }
    }

    /// Advances the LRU clock, and grows the table of access times for new keys, within `room`.
    pub(crate) fn update_lru_clock(&mut self, counts: &TableCounts, room: u64) {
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
