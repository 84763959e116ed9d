//! Counts what can be evicted, and decides whether a refused write waits for that.
//!
//! # What a master keeps free
//! - It keeps 1/32 of a quota free, together with the table's other masters.
//! - It keeps a tenth of its memory free, because a fuller log costs too much cleaning.
//! - If the cluster can survive a crash, it keeps the room that a recovery needs instead. Among N
//!   masters, that is about a sixth of the memory for moves, and 1/N of the rest for the crashed
//!   master's data. It also stays within its planned log, so that its standby has the RAM for it.
//! - It holds that level until the crashed master's data is copied, so that clients cannot use up
//!   the room. Old keys are therefore evicted in favour of the recovered ones.

use std::time::Duration;

use ramkeep_wire::data::{Item, Status, TableCounts};
use ramkeep_wire::quota::{QUOTA_HEADROOM, QUOTA_HEADROOM_WITH_PARTS};
use ramkeep_wire::{TableId, WallTime};

use super::{EvictionScope, Evictor};
use crate::log::{FrameBudget, Log};
use crate::state::clock::WallTimer;
use crate::state::quotas::Quotas;

/// How long writes wait for fronts that remove no part.
const FRONT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a demand expires unless a write repeats it.
const DEMAND_TTL: Duration = Duration::from_secs(10);
/// Interval at which a segment's worth of keys is evicted while backups lack frames.
const FRAME_EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// The space that refused writes need.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SpaceDemand {
    pub(crate) bytes: u64,
    timer: WallTimer,
    pub(crate) awaits_fronts: WallTimer,
    awaits_frames: WallTimer,
}

/// Whether most bytes are parts. Local eviction would free too little, and not know when to stop.
pub(crate) fn is_mostly_parts(counts: &TableCounts) -> bool {
    counts.part_bytes > counts.bytes / 2
}

impl Evictor {
    /// Eviction keeps one part in this many of a table's quota free, if its policy covers something here.
    pub(crate) fn quota_headroom(&self, table: TableId, counts: &TableCounts) -> Option<u64> {
        let policy = self.policies.get(&table)?;
        let keys = if policy.covers(false) { counts.keys } else { counts.expiring };
        match keys {
            _ if is_mostly_parts(counts) => Some(QUOTA_HEADROOM_WITH_PARTS),
            0 => None,
            // A master's only key may be the newest of the table, so it does not go for mere headroom.
            1 => Some(u64::MAX),
            _ => Some(QUOTA_HEADROOM),
        }
    }

    /// The counts of a scope's tables that have a policy, and the number of their evictable keys.
    pub(crate) fn evictable(&self, quotas: &Quotas, scope: EvictionScope) -> (TableCounts, u64) {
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
