//! How fast the log grows. A busy master prepares memory ahead, and a quiet one gives memory back.

use std::time::Duration;

use ramkeep_wire::Micros;

/// A master is quiet once less than a segment was written to it in this time.
const QUIET_AFTER: Duration = Duration::from_secs(10);

/// The start of a period over which the growth of a count is measured.
#[derive(Clone, Copy, Debug, Default)]
struct PeriodStart {
    time: Micros,
    count: u64,
}

/// The growth of the log over a long and a short period.
#[derive(Debug, Default)]
pub(in crate::store) struct WriteRate {
    /// Counts written bytes. The cleaner's do not count, because a quiet master cleans.
    long: Option<PeriodStart>,
    is_quiet: bool,
    /// Counts filled segments, the cleaner's too.
    short: PeriodStart,
    /// The segments that were filled in the last short period.
    filled_lately: u64,
}

impl WriteRate {
    /// Judges whether the master is quiet, from all bytes that were `written` until `now`.
    pub(in crate::store) fn note_written(&mut self, now: Micros, written: u64, segment_size: u64) {
        let present = PeriodStart { time: now, count: written };
        let start = self.long.get_or_insert(present);
        let is_busy = written - start.count >= segment_size;
        if is_busy || now.since(start.time) >= QUIET_AFTER {
            *start = present;
            self.is_quiet = !is_busy;
        }
    }

    /// When the present long period began, if the master is quiet.
    pub(in crate::store) fn quiet_period(&self) -> Option<Micros> {
        self.long.filter(|_| self.is_quiet).map(|start| start.time)
    }

    /// Takes all segments that were `filled` until `now`, and returns those of the last `period`.
    pub(in crate::store) fn note_filled(
        &mut self,
        now: Micros,
        filled: u64,
        period: Duration,
    ) -> u64 {
        if now.since(self.short.time) >= period {
            self.filled_lately = filled - self.short.count;
            self.short = PeriodStart { time: now, count: filled };
        }
        self.filled_lately
    }
}
