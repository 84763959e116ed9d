//! How much must go, and whether this master or the fronts see to that.

use std::time::Duration;

use ramkeep_wire::data::{Item, Status, TableCounts};
use ramkeep_wire::eviction::Scarcity;
use ramkeep_wire::standby::most_that_spreads;
use ramkeep_wire::{TableId, WallTime};

use super::EvictionScope;
use super::victims::EvictionGoal;
use crate::store::Writer;
use crate::store::log::FrameBudget;
use crate::store::transactions::WallTerm;

/// Eviction keeps one in so many bytes of a quota free, so that writes seldom wait.
const FREE_OF_QUOTA: u64 = 32;
/// The same where fronts free the room, which takes longer.
const FREE_OF_QUOTA_WITH_PARTS: u64 = 8;
/// The same for the memory. A fuller log costs too much cleaning.
const FREE_OF_MEMORY: u64 = 10;
/// Eviction lags behind writes. So it keeps one in so many bytes free beyond what a takeover needs.
const MARGIN_FOR_TAKEOVER: u64 = 32;
/// Until the memory is really full, tables with a policy keep one in so many bytes of all data.
const KEPT_OF_DATA: u64 = 16;
/// How long writes wait for fronts that remove no part.
const FRONT_PATIENCE: Duration = Duration::from_secs(3);
/// A demand that no write has repeated for so long is forgotten.
const DEMAND_LASTS: Duration = Duration::from_secs(10);
/// While backups lack frames, a segment's worth of keys goes in each such time.
const FRAME_PAUSE: Duration = Duration::from_millis(100);

/// What the writes want that were refused for lack of room.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoomDemand {
    pub(super) bytes: u64,
    term: WallTerm,
    awaits_fronts: WallTerm,
    awaits_frames: WallTerm,
}

/// Whether a master would free too little by evicting its own keys, and could not tell when to stop.
fn is_mostly_parts(counts: &TableCounts) -> bool {
    counts.part_bytes > counts.bytes / 2
}

impl Writer {
    /// The counts of a scope's tables that have a policy, and how many of their keys may go.
    pub(super) fn evictable(&self, scope: EvictionScope) -> (TableCounts, u64) {
        let tables = match scope {
            EvictionScope::Quota(table) => self.evictor.policies.range(table..=table),
            EvictionScope::Memory => self.evictor.policies.range(..),
        };
        let mut sum = TableCounts::default();
        let mut keys = 0;
        for (table, policy) in tables {
            let counts = self.quotas.counts(*table);
            keys += if policy.covers(false) { counts.keys } else { counts.expiring };
            sum += counts;
        }
        (sum, keys)
    }

    /// The counts of all tables that have a policy.
    pub(in crate::store) fn all_evictable(&self) -> TableCounts {
        self.evictable(EvictionScope::Memory).0
    }

    fn quota_share(&self, table: TableId) -> Option<u64> {
        self.quotas.share(table, self.replays.ranges().copied().chain(self.sweep.pending()))
    }

    /// The bytes by which a scope with these counts is too full.
    fn excess(&self, scope: EvictionScope, counts: &TableCounts) -> u64 {
        let demanded = self.evictor.demands.get(&scope).map_or(0, |one| one.bytes);
        let free = if is_mostly_parts(counts) { FREE_OF_QUOTA_WITH_PARTS } else { FREE_OF_QUOTA };
        let above = match scope {
            EvictionScope::Quota(table) => {
                let level = self.quota_share(table).map_or(u64::MAX, |share| share - share / free);
                counts.bytes.saturating_sub(level)
            }
            // The objects that wait for the sweep still count as live.
            EvictionScope::Memory if self.sweep.gives_back() => 0,
            EvictionScope::Memory => {
                let spare = counts.bytes.saturating_sub(self.account.payload / KEPT_OF_DATA);
                self.excess_of_memory().min(spare)
            }
        };
        above.max(demanded)
    }

    fn excess_of_memory(&self) -> u64 {
        let index = self.index_bytes();
        let whole = self.account.capacity(&self.log, index, 0) + index;
        let level = match self.evictor.masters as u64 {
            masters @ 2.. => {
                // The large objects of a crashed master leave further ends of segments unused.
                let kept = whole / MARGIN_FOR_TAKEOVER + self.unused_ends() / (masters - 1);
                most_that_spreads(whole.saturating_sub(kept), self.account.budget(), masters)
            }
            _ => whole - whole / FREE_OF_MEMORY,
        };
        (self.account.live + self.account.reserved + index).saturating_sub(level)
    }

    /// What this master should evict of its own accord.
    pub(super) fn own_goal(&self, scope: EvictionScope, now: WallTime) -> Option<EvictionGoal> {
        let (counts, _) = Some(self.evictable(scope)).filter(|(_, keys)| *keys > 0)?;
        let spares_collections = is_mostly_parts(&counts);
        let bytes = match spares_collections {
            true => {
                self.evictor.demands.get(&scope).filter(|one| !one.awaits_fronts.lasts(now))?.bytes
            }
            false => self.excess(scope, &counts),
        };
        (bytes > 0).then_some(EvictionGoal { bytes, keys: u32::MAX, spares_collections })
    }

    /// The bytes that fronts should free for the sake of a table. A write's demand is told once.
    pub(in crate::store) fn take_excess(&mut self, table: TableId) -> Option<(u64, Scarcity)> {
        self.evictor.policies.get(&table)?;
        [Scarcity::Quota, Scarcity::Memory].into_iter().find_map(|scarcity| {
            let scope = EvictionScope::of(scarcity, table);
            let counts = Some(self.evictable(scope).0).filter(is_mostly_parts)?;
            let bytes = self.excess(scope, &counts);
            self.evictor.demands.entry(scope).and_modify(|demand| demand.bytes = 0);
            (bytes > 0).then_some((bytes, scarcity))
        })
    }

    /// Asks for the room of a write that has got this `refusal`. Returns whether it should wait for it.
    #[cold]
    pub(in crate::store) fn demand_room(
        &mut self,
        item: &Item<'_>,
        refusal: Status,
        now: WallTime,
    ) -> bool {
        let mut bytes = (item.key.len() + item.value.len()) as u64;
        let scope = match refusal {
            Status::QuotaExceeded if self.quota_share(item.table) < Some(bytes) => return false,
            Status::QuotaExceeded => EvictionScope::Quota(item.table),
            _ => EvictionScope::Memory,
        };
        let (counts, keys) = self.evictable(scope);
        if keys == 0 && counts.parts == 0 {
            return false;
        }
        let evictor = &mut self.evictor;
        let demand = evictor.demands.entry(scope).or_default();
        if !demand.term.lasts(now) {
            demand.awaits_fronts = WallTerm::new(now, FRONT_PATIENCE);
        }
        if matches!(self.log.frames, FrameBudget::Full { .. }) && !demand.awaits_frames.lasts(now) {
            demand.awaits_frames = WallTerm::new(now, FRAME_PAUSE);
            bytes = self.log.segment_size() as u64;
        }
        demand.term = WallTerm::new(now, DEMAND_LASTS);
        let is_fruitless = evictor.searches.get(&scope).is_some_and(|one| one.is_fruitless(now));
        let waits =
            (keys > 0 && !is_fruitless) || (counts.parts > 0 && demand.awaits_fronts.lasts(now));
        demand.bytes = if waits { demand.bytes.max(bytes) } else { 0 };
        evictor.until_look = 0;
        waits
    }
}
