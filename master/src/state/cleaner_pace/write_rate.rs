//! Classifies the write load, for the decisions that depend on it.
//!
//! ```text
//!  state    the log gets                              effect
//!  paused   no writes for a second, or very few       the cleaner packs; no next head is prepared
//!  quiet    paused, and less than a segment in 10 s   the cleaner also takes sparse segments
//!  light    less than 512 KiB/s from clients          background work may take long pauses
//!  fast     10 MiB/s or more from clients             background work runs without pauses
//!  heavy    20 MiB/s of work or more                  the garbage limit rises
//! ```
//!
//! Each state is measured over a period of its own, so several can hold at once.

use std::time::Duration;

use ramkeep_memory::WriteActivity;
use ramkeep_wire::Micros;

/// A master is quiet once less than a segment was written to it in this time.
const QUIET_AFTER: Duration = Duration::from_secs(10);
/// Writes are *fast* from 10 MiB a second on. Background work that pauses between its slices keeps up only
/// with lower rates.
const FAST_BYTES: u64 = 1 << 20;
const FAST_PERIOD: Duration = Duration::from_millis(100);
/// Writes are *light* below 512 KiB a second. Background work keeps up with that rate even with long pauses.
const LIGHT_BYTES: u64 = 128 << 10;
const LIGHT_PERIOD: Duration = Duration::from_millis(250);
/// Writes are *heavy* from 20 MiB of work a second on. At that rate, cleaning takes much of the time of a
/// master and its backups. The *work* of a write is its bytes plus `WORK_PER_MUTATION`, because the cost of a
/// small object hardly depends on its size. So 18,000 writes of 100 bytes a second are heavy, and so are 160
/// writes of 128 KiB.
const HEAVY_WORK: u64 = 10 << 20;
const HEAVY_PERIOD: Duration = Duration::from_millis(500);
const WORK_PER_MUTATION: u64 = 1 << 10;

/// The start of a period over which the growth of a count is measured.
#[derive(Clone, Copy, Debug, Default)]
struct PeriodStart {
    time: Micros,
    count: u64,
}

impl PeriodStart {
    /// Begins a new period at `present` once the count has grown by `enough`, or `length` has passed.
    /// Returns whether it grew enough, if the period has ended.
    fn renew(&mut self, present: Self, enough: u64, length: Duration) -> Option<bool> {
        let is_busy = present.count - self.count >= enough;
        let has_ended = is_busy || present.time.since(self.time) >= length;
        if has_ended {
            *self = present;
        }
        has_ended.then_some(is_busy)
    }
}

/// The growth of the log over periods of several lengths.
#[derive(Debug, Default)]
pub(crate) struct WriteRate {
    /// The period that decides `is_quiet`. It counts written bytes without the cleaner's copies, or cleaning
    /// would end the quiet period that started it.
    long: Option<PeriodStart>,
    is_quiet: bool,
    activity: WriteActivity,
    is_writing: bool,
    burst: PeriodStart,
    is_fast: bool,
    trickle: PeriodStart,
    is_light: bool,
    work: PeriodStart,
    is_heavy: bool,
    /// The period that counts filled segments, including the cleaner's survivors.
    short: PeriodStart,
    /// The segments that were filled in the last short period.
    recently_filled: u64,
}

impl WriteRate {
    /// Updates the quiet and paused states from the total bytes `written` until `now`.
    pub(super) fn record_written(&mut self, now: Micros, written: u64, segment_size: u64) {
        let present = PeriodStart { time: now, count: written };
        let start = self.long.get_or_insert(present);
        if let Some(is_busy) = start.renew(present, segment_size, QUIET_AFTER) {
            self.is_quiet = !is_busy;
        }
        self.is_writing = self.activity.record(now.since(Micros(0)), written, segment_size);
    }

    /// Updates the fast, light and heavy states from the total bytes and mutations of clients until `now`.
    pub(super) fn record_client_writes(&mut self, now: Micros, written: u64, mutations: u64) {
        let present = PeriodStart { time: now, count: written };
        if let Some(is_busy) = self.burst.renew(present, FAST_BYTES, FAST_PERIOD) {
            self.is_fast = is_busy;
        }
        if let Some(is_busy) = self.trickle.renew(present, LIGHT_BYTES, LIGHT_PERIOD) {
            self.is_light = !is_busy;
        }
        let work = PeriodStart { time: now, count: written + mutations * WORK_PER_MUTATION };
        if let Some(is_busy) = self.work.renew(work, HEAVY_WORK, HEAVY_PERIOD) {
            self.is_heavy = is_busy;
        }
    }

    pub(super) fn is_heavy(&self) -> bool {
        self.is_heavy
    }

    pub(crate) fn is_light(&self) -> bool {
        self.is_light
    }

    pub(super) fn is_fast(&self) -> bool {
        self.is_fast
    }

    /// False while the writes pause, and before they begin.
    pub(crate) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// When the present long period began, if the master is quiet.
    pub(crate) fn quiet_period(&self) -> Option<Micros> {
        self.long.filter(|_| self.is_quiet && !self.is_writing).map(|start| start.time)
    }

    /// Records the total of `filled` segments. Returns the number filled in the last `period`.
    pub(crate) fn record_filled(&mut self, now: Micros, filled: u64, period: Duration) -> u64 {
        if now.since(self.short.time) >= period {
            self.recently_filled = filled - self.short.count;
            self.short = PeriodStart { time: now, count: filled };
        }
        self.recently_filled
    }
}
