//! Computes how many bytes to evict, and whether this master or the fronts evict them.

use std::time::Duration;

use ramkeep_wire::data::{Item, Status, TableCounts};
use ramkeep_wire::eviction::Scarcity;
use ramkeep_wire::quota::{QUOTA_HEADROOM, QUOTA_HEADROOM_WITH_PARTS};
use ramkeep_wire::standby::max_spreadable_bytes;
use ramkeep_wire::{TableId, WallTime};

use super::victims::EvictionGoal;
use super::{EvictionScope, Evictor};
use crate::store::Writer;
use crate::store::log::{FrameBudget, Log};
use crate::store::room::Quotas;
use crate::store::transactions::WallTimer;

/// Eviction keeps `1 / MEMORY_HEADROOM` of the memory free. A fuller log costs too much cleaning.
const MEMORY_HEADROOM: u64 = 10;
/// Eviction lags behind writes, so it frees `1 / MARGIN_FOR_TAKEOVER` beyond a takeover's need.
const MARGIN_FOR_TAKEOVER: u64 = 32;
/// Until memory is exhausted, tables with a policy keep `1 / RETAINED_DIVISOR` of all data.
const RETAINED_DIVISOR: u64 = 16;
/// How long writes wait for fronts that remove no part.
const FRONT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a demand expires unless a write repeats it.
const DEMAND_TTL: Duration = Duration::from_secs(10);
/// Interval at which a segment's worth of keys is evicted while backups lack frames.
const FRAME_EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// The space that refused writes need.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SpaceDemand {
    pub(super) bytes: u64,
    timer: WallTimer,
    awaits_fronts: WallTimer,
    awaits_frames: WallTimer,
}

/// Whether most bytes are parts. Local eviction would free too little, and not know when to stop.
fn is_mostly_parts(counts: &TableCounts) -> bool {
    counts.part_bytes > counts.bytes / 2
}

/// Eviction keeps one part in this many of a quota free.
fn headroom(counts: &TableCounts) -> u64 {
    if is_mostly_parts(counts) { QUOTA_HEADROOM_WITH_PARTS } else { QUOTA_HEADROOM }
}

impl Evictor {
    /// The [`headroom`] of a table with these counts, if its policy covers something of it here.
    pub(crate) fn quota_headroom(&self, table: TableId, counts: &TableCounts) -> Option<u64> {
        let policy = self.policies.get(&table)?;
        let keys = if policy.covers(false) { counts.keys } else { counts.expiring };
        (keys > 0 || is_mostly_parts(counts)).then(|| headroom(counts))
    }

    /// The counts of a scope's tables that have a policy, and the number of their evictable keys.
    fn evictable(&self, quotas: &Quotas, scope: EvictionScope) -> (TableCounts, u64) {
        let tables = match scope {
            EvictionScope::Quota(table) => self.policies.range(table..=table),
            EvictionScope::Memory => self.policies.range(..),
        };
        let mut sum = TableCounts::default();
        let mut keys = 0;
        for (table, policy) in tables {
            let counts = quotas.counts(*table);
            keys += if policy.covers(false) { counts.keys } else { counts.expiring };
            sum += counts;
        }
        (sum, keys)
    }

    /// The counts of all tables that have a policy.
    pub(crate) fn all_evictable(&self, quotas: &Quotas) -> TableCounts {
        self.evictable(quotas, EvictionScope::Memory).0
    }

    /// The bytes by which a scope with these counts is too full.
    fn excess(&self, writer: &Writer, scope: EvictionScope, counts: &TableCounts) -> u64 {
        let demanded = self.demands.get(&scope).map_or(0, |demand| demand.bytes);
        let free = headroom(counts);
        let above = match scope {
            EvictionScope::Quota(table) => {
                writer.quotas().excess(table, free).unwrap_or_else(|| {
                    let level =
                        writer.quota_share(table).map_or(u64::MAX, |share| share - share / free);
                    counts.bytes.saturating_sub(level)
                })
            }
            // The objects that wait for the sweep still count as live.
            EvictionScope::Memory if writer.is_sweeping() => 0,
            EvictionScope::Memory => {
                let spare =
                    counts.bytes.saturating_sub(writer.account().payload / RETAINED_DIVISOR);
                self.excess_of_memory(writer).min(spare)
            }
        };
        above.max(demanded)
    }

    fn excess_of_memory(&self, writer: &Writer) -> u64 {
        let index = writer.index_bytes();
        let whole = writer.account().capacity(writer.log(), index, 0) + index;
        let level = match self.masters as u64 {
            masters @ 2.. => {
                // The large objects of a crashed master leave further ends of segments unused.
                let kept = whole / MARGIN_FOR_TAKEOVER + writer.unused_ends() / (masters - 1);
                max_spreadable_bytes(whole.saturating_sub(kept), writer.account().budget(), masters)
            }
            _ => whole - whole / MEMORY_HEADROOM,
        };
        (writer.account().live + writer.account().reserved + index).saturating_sub(level)
    }

    /// The amount that this master should evict without a front's request.
    pub(super) fn local_goal(
        &self,
        writer: &Writer,
        scope: EvictionScope,
        now: WallTime,
    ) -> Option<EvictionGoal> {
        let (counts, _) =
            Some(self.evictable(writer.quotas(), scope)).filter(|(_, keys)| *keys > 0)?;
        let skips_collections = is_mostly_parts(&counts);
        let bytes = match skips_collections {
            true => {
                self.demands
                    .get(&scope)
                    .filter(|demand| !demand.awaits_fronts.is_active(now))?
                    .bytes
            }
            false => self.excess(writer, scope, &counts),
        };
        (bytes > 0).then_some(EvictionGoal { bytes, keys: u32::MAX, skips_collections })
    }

    /// Requests space for a write that failed with `refusal`. Returns whether it should retry.
    /// `share` is the most that this master can get of the table's quota.
    #[cold]
    pub(crate) fn demand_space(
        &mut self,
        quotas: &Quotas,
        log: &Log,
        share: Option<u64>,
        item: &Item<'_>,
        refusal: Status,
        now: WallTime,
    ) -> bool {
        let mut bytes = (item.key.len() + item.value.len()) as u64;
        let scope = match refusal {
            Status::QuotaExceeded if share < Some(bytes) => return false,
            Status::QuotaExceeded => EvictionScope::Quota(item.table),
            _ => EvictionScope::Memory,
        };
        let (counts, keys) = self.evictable(quotas, scope);
        if keys == 0 && counts.parts == 0 {
            return false;
        }
        let demand = self.demands.entry(scope).or_default();
        if !demand.timer.is_active(now) {
            demand.awaits_fronts = WallTimer::new(now, FRONT_TIMEOUT);
        }
        if matches!(log.frames, FrameBudget::Full { .. }) && !demand.awaits_frames.is_active(now) {
            demand.awaits_frames = WallTimer::new(now, FRAME_EVICTION_INTERVAL);
            bytes = log.segment_size() as u64;
        }
        demand.timer = WallTimer::new(now, DEMAND_TTL);
        let is_exhausted = self.searches.get(&scope).is_some_and(|search| search.is_exhausted(now));
        let waits = (keys > 0 && !is_exhausted)
            || (counts.parts > 0 && demand.awaits_fronts.is_active(now));
        demand.bytes = if waits { demand.bytes.max(bytes) } else { 0 };
        self.bytes_until_check = 0;
        waits
    }
}

/// The bytes that fronts should free for a table. A write's demand is reported once.
pub(in crate::store) fn take_excess(
    writer: &mut Writer,
    table: TableId,
) -> Option<(u64, Scarcity)> {
    writer.evictor().policies.get(&table)?;
    [Scarcity::Quota, Scarcity::Memory].into_iter().find_map(|scarcity| {
        let scope = EvictionScope::of(scarcity, table);
        let (counts, _) = writer.evictor().evictable(writer.quotas(), scope);
        let counts = Some(counts).filter(is_mostly_parts)?;
        let bytes = writer.evictor().excess(writer, scope, &counts);
        writer.evictor_mut().demands.entry(scope).and_modify(|demand| demand.bytes = 0);
        (bytes > 0).then_some((bytes, scarcity))
    })
}
