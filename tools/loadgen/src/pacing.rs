//! When the operations of an open loop are due. Times count from the machine's boot.
//!
//! A client that waits for each answer sends nothing during a stall, and so measures it only once.
//! Say that one task sends 1,000 operations a second, and the store stalls for the first 3 ms:
//!
//! ```text
//!  due at              0   1   2   3 ms
//!  sent at             0   3   3   3 ms
//!  recorded latency    3   2   1   0 ms
//! ```
//!
//! # Invariants
//! 1. Each operation has a due time, and its latency counts from that time. So a stall is charged to
//!    every operation that it delayed (no coordinated omission).
//! 2. Every operation that is due in the measured time is either claimed or reported as unsent.
//! 3. The warm-up's backlog is dropped, so it delays no measured operation.

use std::ops::Range;
use std::time::Duration;

/// How long the backlog is still sent after the measured time.
const BACKLOG_GRACE: Duration = Duration::from_millis(100);
/// Maximum number of groups in which unsent operations are reported.
const MAX_UNSENT_GROUPS: u64 = 10_000;

/// A thread's share of an open loop: of every `threads` operations, the one at `index`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateShare {
    /// Operations a second of all threads.
    pub(crate) rate: f64,
    pub(crate) index: u16,
    pub(crate) threads: u16,
}

/// The due times of one thread's operations.
#[derive(Clone, Debug)]
pub(crate) struct StartSchedule {
    measured: Range<Duration>,
    share: RateShare,
    /// The beginning of the warm-up, and later that of the measured time.
    since: Duration,
    /// Operations claimed since then.
    claimed: u64,
    /// When the schedule first refused a claim.
    closed_at: Option<Duration>,
}

impl StartSchedule {
    /// A warm-up from `since` on, and then the measured time.
    pub(crate) fn new(since: Duration, measured: Range<Duration>, share: RateShare) -> Self {
        Self { measured, share, since, claimed: 0, closed_at: None }
    }

    /// Claims the next operation, and returns its due time. `None` at the end of the run.
    pub(crate) fn claim(&mut self, now: Duration) -> Option<Duration> {
        let warms_up = self.since < self.measured.start;
        if warms_up && self.due(self.claimed).max(now) >= self.measured.start {
            self.since = self.measured.start;
            self.claimed = 0;
        }
        let due = self.due(self.claimed);
        if due.max(now.saturating_sub(BACKLOG_GRACE)) >= self.measured.end {
            self.closed_at.get_or_insert(now);
            return None;
        }
        self.claimed += 1;
        Some(due)
    }

    /// The operations that were never claimed, in groups: their wait until they could have been
    /// sent, and their number.
    pub(crate) fn unsent(&self) -> Vec<(Range<Duration>, u64)> {
        let Some(closed_at) = self.closed_at.filter(|_| self.due(self.claimed) < self.measured.end)
        else {
            return Vec::new();
        };
        let of_all = (self.share.rate * (self.measured.end - self.since).as_secs_f64()).ceil();
        let own = (of_all as u64).saturating_sub(self.share.index.into());
        let own = own.div_ceil(self.share.threads.into());
        let step = own.saturating_sub(self.claimed).div_ceil(MAX_UNSENT_GROUPS).max(1);
        let firsts = (self.claimed..own).step_by(step as usize);
        firsts.map(|first| (self.due(first)..closed_at, step.min(own - first))).collect()
    }

    fn due(&self, number: u64) -> Duration {
        let number = number as f64 * f64::from(self.share.threads) + f64::from(self.share.index);
        let after = Duration::try_from_secs_f64(number / self.share.rate);
        self.since.saturating_add(after.unwrap_or(Duration::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of two threads. The warm-up lasts one second, and two are measured.
    fn schedule(rate: f64) -> StartSchedule {
        let share = RateShare { rate, index: 1, threads: 2 };
        StartSchedule::new(Duration::ZERO, Duration::from_secs(1)..Duration::from_secs(3), share)
    }

    fn claim(schedule: &mut StartSchedule, millis: u64) -> Option<u128> {
        schedule.claim(Duration::from_millis(millis)).map(|due| due.as_millis())
    }

    #[test]
    fn late_operations_keep_their_due_times_but_not_those_of_the_warm_up() {
        let mut schedule = schedule(4.0);
        let due = [0, 2_300, 2_300, 2_300, 3_050, 3_050].map(|now| claim(&mut schedule, now));
        assert_eq!(due, [Some(250), Some(1_250), Some(1_750), Some(2_250), Some(2_750), None]);
        assert_eq!(schedule.unsent(), []);
    }

    #[test]
    fn a_stall_at_the_end_is_charged_to_the_operations_that_were_never_sent() {
        let mut schedule = schedule(4.0);
        assert_eq!(claim(&mut schedule, 1_000), Some(1_250));
        assert_eq!(claim(&mut schedule, 5_000), None);
        let waited = |due| (Duration::from_millis(due)..Duration::from_secs(5), 1);
        assert_eq!(schedule.unsent(), [1_750, 2_250, 2_750].map(waited));
    }

    #[test]
    fn a_huge_backlog_is_counted_in_few_groups() {
        let mut schedule = schedule(1e9);
        assert_eq!(claim(&mut schedule, 5_000), None);
        let unsent = schedule.unsent();
        assert!(unsent.len() as u64 <= MAX_UNSENT_GROUPS);
        assert_eq!(unsent.iter().map(|(_, count)| count).sum::<u64>(), 1_000_000_000);
    }

    #[test]
    fn at_the_rate_zero_nothing_is_due() {
        let mut schedule = schedule(0.0);
        assert_eq!(claim(&mut schedule, 0), None);
        assert_eq!(schedule.unsent(), []);
    }
}
