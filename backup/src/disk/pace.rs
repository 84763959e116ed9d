//! Measures the disk's throughput, and decides whether it keeps up with the settings.
//!
//! A backup acknowledges from memory, so masters can outrun its disk. It applies backpressure
//! through its acknowledgements. For a disk of 100 MB/s with the default settings:
//!
//! ```text
//! unsynced   over 50 MB, or older than 0.8 s   over half the battery's budget   older than 4 s
//! state      Late                              AtBudget                         Slow
//! ```
//!
//! # Invariants
//! 1. Masters are asked to slow down at half of each budget. The other half is for the bytes in
//!    flight, and for a disk that is slower than measured.
//! 2. Each budget is checked against both the unsynced bytes and the age of the oldest. So a wrong
//!    rate only delays backpressure.
//! 3. A burst raises the battery's budget only by its own bytes. Caches and throttles let a disk write
//!    much faster for a moment than for the time of a battery.
//!
//! # Slow disks
//! Each acknowledgement carries the state of the backup's disk:
//!
//! - **Late:** the disk may miss `--sync-every`. Writes wait if all backups of the head are late.
//! - **At its budget:** the unwritten bytes take half of `--battery` or `--replica-memory`, or a
//!   sixteenth of `--ram`. Masters send it no more.
//! - **Slow:** it is 3 s behind the settings. Masters wait for it only if no other disk has the
//!   segment.
//! - **Failed:** masters relocate their replicas.
//!
//! The master delays the writes. If the backup delayed its acknowledgements instead, leases would
//! end.
//!
//! # Limits
//! - If the file system refuses writes, the disk counts as failed, and the backup evicts no replica.
//! - Each open replica can exceed a budget by 2.5 MiB. Fetched replicas, and a disk that suddenly
//!   slows, can exceed it too. A slow or failed disk keeps no budget, so its segments survive only
//!   on other backups.

use std::time::Duration;

use ramkeep_wire::Micros;
use ramkeep_wire::disk::{DiskLimit, DiskState};

/// Assumed rate before the first measurement, in bytes per second.
const INITIAL_RATE: u64 = 8 << 20;
/// Minimum size of a rate sample; a smaller sync measures latency. Such a sync counts only if it
/// takes longer than [`SLOW_SYNC`], and then as a sync of this size.
const MIN_SAMPLE_BYTES: u64 = 256 << 10;
const SLOW_SYNC: Duration = Duration::from_millis(50);
/// Each sample reduces the weight of earlier samples by `1 / DECAY_DIVISOR`.
const DECAY_DIVISOR: u64 = 8;
/// A disk is slow when a write has waited this much longer than the settings allow. It is well
/// below the deadline of clients, which may wait for the cleaner or a recovery meanwhile.
const SLOW_AFTER: Duration = Duration::from_secs(3);
/// How long `status` names a limit after it was last reached.
const LIMIT_REPORT_WINDOW: Duration = Duration::from_secs(5);

/// Twice the unwritten bytes stay below `1 / DIRTY_RAM_DIVISOR` of the server's RAM. A cgroup of version 2 stalls a
/// thread that writes once about 15 % of its page cache is dirty, and the page cache is about half of that RAM.
const DIRTY_RAM_DIVISOR: u64 = 8;

/// The RAM of the server that a backup is a part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerRam {
    /// All that the server may take.
    pub total: u64,
    /// The part of `total` that no load takes from the replicas.
    pub beyond_bound: u64,
}

/// How a backup uses the disk under its frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// The window of writes that a power failure may lose. Zero: sync before each acknowledgement.
    pub sync_every: Duration,
    /// The time that is left to seal when the power fails.
    pub battery: Duration,
    /// `--replica-memory`: the most bytes of frames in RAM. With it, only lent replicas stay there for long.
    pub replica_memory: Option<u64>,
    /// With this, replicas leave RAM when the server needs it. Without it, the kernel chooses them.
    pub ram: Option<ServerRam>,
}

impl Default for DiskOptions {
    fn default() -> Self {
        Self {
            sync_every: Duration::from_secs(1),
            battery: Duration::from_secs(120),
            replica_memory: None,
            ram: None,
        }
    }
}

impl DiskOptions {
    /// The longest that a write may stay unsynced.
    pub(super) fn max_lag(&self) -> Duration {
        self.sync_every.min(self.battery)
    }
}

/// Size and age of the unsynced writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    pub(super) bytes: u64,
    /// The age of the oldest write.
    pub(super) lag: Duration,
}

/// The measured rate of a disk, and the budgets that follow from it.
#[derive(Clone, Debug)]
pub(super) struct Pace {
    pub(super) options: DiskOptions,
    /// Exponentially decayed sums of the bytes and microseconds of syncs.
    measured: (u64, u64),
    /// Bytes synced in the last `battery` of sync time, with time-weighted decay.
    sustained: f64,
    /// The bytes that the disk writes within `sync_every`, and within `battery`.
    interval_budget: u64,
    pub(super) battery_budget: u64,
    /// The limit that was reached last, and when.
    reached: Option<(DiskLimit, Micros)>,
    /// The part of `--replica-memory` that standbys have borrowed.
    pub(super) lent_bytes: u64,
}

impl Pace {
    pub(super) fn new(options: DiskOptions) -> Self {
        let mut pace = Self {
            options,
            measured: (0, 0),
            sustained: INITIAL_RATE as f64 * options.battery.as_secs_f64(),
            interval_budget: 0,
            battery_budget: 0,
            reached: None,
            lent_bytes: 0,
        };
        pace.set_budgets();
        pace
    }

    /// Measured throughput in bytes per second.
    pub(super) fn rate(&self) -> u64 {
        let (bytes, us) = self.measured;
        let rate = bytes.saturating_mul(1_000_000).checked_div(us);
        rate.unwrap_or(INITIAL_RATE)
    }

    /// Records the size and duration of a sync.
    pub(super) fn measure(&mut self, bytes: u64, took: Duration) {
        if bytes < MIN_SAMPLE_BYTES && took < SLOW_SYNC {
            return;
        }
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let add = |sum: u64, new: u64| (sum - sum / DECAY_DIVISOR).saturating_add(new);
        let (all_bytes, all_us) = self.measured;
        self.measured = (add(all_bytes, bytes.max(MIN_SAMPLE_BYTES)), add(all_us, us.max(1)));
        let part = took.div_duration_f64(self.options.battery);
        let new = bytes.max(MIN_SAMPLE_BYTES) as f64 / part.max(1.0);
        self.sustained = self.sustained * (1.0 - part.min(1.0)) + new;
        self.set_budgets();
    }

    fn set_budgets(&mut self) {
        let rate = self.rate() as f64;
        let within = |time: Duration| (rate * time.as_secs_f64()) as u64;
        self.interval_budget = within(self.options.sync_every);
        self.battery_budget = within(self.options.battery).min(self.sustained as u64);
    }

    /// The limit that a backlog has reached, the strictest first.
    #[inline]
    pub(super) fn limit(&self, backlog: Backlog) -> Option<DiskLimit> {
        let bytes = backlog.bytes.saturating_mul(2);
        let lag = backlog.lag;
        let options = &self.options;
        let outlasts_battery = bytes > self.battery_budget || lag * 2 > options.battery;
        planted::hook!(IGNORE_BATTERY => let outlasts_battery = false);
        if outlasts_battery {
            return Some(DiskLimit::Battery);
        }
        let unlent = options.replica_memory.map(|memory| memory.saturating_sub(self.lent_bytes));
        let dirty = options.ram.map(|ram| ram.total / DIRTY_RAM_DIVISOR);
        if unlent.or(dirty).is_some_and(|most| bytes > most) {
            return Some(DiskLimit::ReplicaMemory);
        }
        // A sync begins after a quarter of the interval, so the age gets a smaller margin.
        let is_late = bytes > self.interval_budget || lag + lag / 4 > options.sync_every;
        (is_late && !options.sync_every.is_zero()).then_some(DiskLimit::SyncEvery)
    }

    /// Classifies a working disk by its backlog.
    #[inline]
    pub(super) fn evaluate(&mut self, now: Micros, backlog: Backlog) -> DiskState {
        let limit = self.limit(backlog);
        self.reached = limit.map(|limit| (limit, now)).or(self.reached);
        match limit {
            _ if backlog.lag > self.options.max_lag() + SLOW_AFTER => DiskState::Slow,
            None => DiskState::Good,
            Some(DiskLimit::SyncEvery) => DiskState::Late,
            Some(DiskLimit::Battery | DiskLimit::ReplicaMemory) => DiskState::AtBudget,
        }
    }

    /// The limit that was reached in the last seconds.
    pub(super) fn recent_limit(&self, now: Micros) -> Option<DiskLimit> {
        let recent = self.reached.filter(|(_, at)| now.since(*at) < LIMIT_REPORT_WINDOW);
        recent.map(|(limit, _)| limit)
    }
}

#[cfg(test)]
#[test]
fn the_budget_of_the_battery_follows_what_lasts_and_not_a_burst() {
    const MIB: u64 = 1 << 20;
    let mut pace =
        Pace::new(DiskOptions { battery: Duration::from_secs(2), ..DiskOptions::default() });
    let mut budget_after = |syncs: u32, ms: u64| {
        (0..syncs).for_each(|_| pace.measure(MIB, Duration::from_millis(ms)));
        pace.battery_budget / MIB
    };
    assert_eq!(budget_after(4, 5), 19);
    assert!((390..=400).contains(&budget_after(2_000, 5)));
    assert_eq!(budget_after(50, 125), 16);
}
