//! Measures the disk, and judges whether it keeps up with the settings.
//!
//! # Invariants
//! 1. Masters are asked to slow down at half of each budget. The other half is for the bytes in
//!    flight, and for a disk that is slower than measured.
//! 2. Each budget is judged by the unwritten bytes and by the age of the oldest of them. So a wrong
//!    rate only delays the verdict.
//! 3. A burst raises the battery's budget only by its own bytes. Caches and throttles let a disk write
//!    much faster for a moment than for the time of a battery.

use std::time::Duration;

use ramkeep_wire::Micros;
use ramkeep_wire::disk::{DiskLimit, DiskState};

use crate::mutants;

/// The rate that counts until one is measured, bytes a second.
const FIRST_RATE: u64 = 8 << 20;
/// A smaller sync shows the disk's latency, not its rate. It counts only if it takes longer than
/// [`SLOW_SYNC`], and then as a sync of this size.
const MEASURED_FROM: u64 = 256 << 10;
const SLOW_SYNC: Duration = Duration::from_millis(50);
/// Each measurement fades the earlier ones by one part in this many.
const FADE: u64 = 8;
/// A disk is slow when a write has waited this much longer than the settings allow. It is well
/// below the deadline of clients, which may wait for the cleaner or a recovery meanwhile.
const SLOW_AFTER: Duration = Duration::from_secs(3);
/// How long `status` names a limit after it was last reached.
const LIMIT_SHOWN: Duration = Duration::from_secs(5);

/// How a backup uses the disk under its frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// The writes that a sudden power failure may cost. Zero: sync before each acknowledgement.
    pub sync_every: Duration,
    /// The time that is left to seal when the power fails.
    pub battery: Duration,
    /// The bytes of frames that stay in RAM; `None` for all.
    pub replica_memory: Option<u64>,
}

impl Default for DiskOptions {
    fn default() -> Self {
        Self {
            sync_every: Duration::from_secs(1),
            battery: Duration::from_secs(120),
            replica_memory: None,
        }
    }
}

impl DiskOptions {
    /// The longest that a write may stay unsynced.
    pub(super) fn longest_lag(&self) -> Duration {
        self.sync_every.min(self.battery)
    }
}

/// What is not synced.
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
    /// The bytes and microseconds of the measured syncs, faded.
    measured: (u64, u64),
    /// The bytes of the syncs that took the last `battery`, faded by their time.
    sustained: f64,
    /// The bytes that the disk writes within `sync_every`, and within `battery`.
    in_interval: u64,
    pub(super) in_battery: u64,
    /// The limit that was reached last, and when.
    reached: Option<(DiskLimit, Micros)>,
}

impl Pace {
    pub(super) fn new(options: DiskOptions) -> Self {
        let mut pace = Self {
            options,
            measured: (0, 0),
            sustained: FIRST_RATE as f64 * options.battery.as_secs_f64(),
            in_interval: 0,
            in_battery: 0,
            reached: None,
        };
        pace.set_budgets();
        pace
    }

    /// Bytes a second.
    pub(super) fn rate(&self) -> u64 {
        let (bytes, us) = self.measured;
        let rate = bytes.saturating_mul(1_000_000).checked_div(us);
        rate.unwrap_or(FIRST_RATE)
    }

    /// A sync of `bytes` took this long.
    pub(super) fn measure(&mut self, bytes: u64, took: Duration) {
        if bytes < MEASURED_FROM && took < SLOW_SYNC {
            return;
        }
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let add = |sum: u64, new: u64| (sum - sum / FADE).saturating_add(new);
        let (all_bytes, all_us) = self.measured;
        self.measured = (add(all_bytes, bytes.max(MEASURED_FROM)), add(all_us, us.max(1)));
        let part = took.div_duration_f64(self.options.battery);
        let new = bytes.max(MEASURED_FROM) as f64 / part.max(1.0);
        self.sustained = self.sustained * (1.0 - part.min(1.0)) + new;
        self.set_budgets();
    }

    fn set_budgets(&mut self) {
        let rate = self.rate() as f64;
        let within = |time: Duration| (rate * time.as_secs_f64()) as u64;
        self.in_interval = within(self.options.sync_every);
        self.in_battery = within(self.options.battery).min(self.sustained as u64);
    }

    /// The limit that a backlog has reached, the strictest first.
    #[inline]
    pub(super) fn limit(&self, backlog: Backlog) -> Option<DiskLimit> {
        let bytes = backlog.bytes.saturating_mul(2);
        let lag = backlog.lag;
        let options = &self.options;
        if (bytes > self.in_battery || lag * 2 > options.battery)
            && !mutants::IGNORE_BATTERY.is_planted()
        {
            return Some(DiskLimit::Battery);
        }
        if options.replica_memory.is_some_and(|memory| bytes > memory) {
            return Some(DiskLimit::ReplicaMemory);
        }
        // A sync begins after a quarter of the interval, so the age gets a smaller margin.
        let is_late = bytes > self.in_interval || lag + lag / 4 > options.sync_every;
        (is_late && !options.sync_every.is_zero()).then_some(DiskLimit::SyncEvery)
    }

    /// The state of a disk that works and has this backlog.
    #[inline]
    pub(super) fn judge(&mut self, now: Micros, backlog: Backlog) -> DiskState {
        let limit = self.limit(backlog);
        self.reached = limit.map(|limit| (limit, now)).or(self.reached);
        match limit {
            _ if backlog.lag > self.options.longest_lag() + SLOW_AFTER => DiskState::Slow,
            None => DiskState::Good,
            Some(DiskLimit::SyncEvery) => DiskState::Late,
            Some(DiskLimit::Battery | DiskLimit::ReplicaMemory) => DiskState::AtBudget,
        }
    }

    /// The limit that was reached in the last seconds.
    pub(super) fn reached_lately(&self, now: Micros) -> Option<DiskLimit> {
        let lately = self.reached.filter(|(_, at)| now.since(*at) < LIMIT_SHOWN);
        lately.map(|(limit, _)| limit)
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
        pace.in_battery / MIB
    };
    assert_eq!(budget_after(4, 5), 19);
    assert!((390..=400).contains(&budget_after(2_000, 5)));
    assert_eq!(budget_after(50, 125), 16);
}
