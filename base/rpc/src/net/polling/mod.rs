//! When to poll and when to sleep.
//!
//! Waking a thread is the largest cost of a small request. But polling through a long gap costs
//! more. So a thread polls only while the wakes that it saves outweigh its waits.
//!
//! The Redis front weighs this for the requests of its clients. It polls for the answers of servers
//! only if requests follow each other closely, or if a client sends each request as soon as it has
//! the last reply.

mod density;
#[cfg(target_os = "linux")]
pub(super) mod poller;
pub(super) mod yielding;

use std::fmt;
use std::str::FromStr;

use ramkeep_wire::Micros;

use density::{DENSE_GAP, Density, has_light_load};
pub use density::{record_request, records_requests};
pub use yielding::{is_core_busy, pause};

/// How a process waits for its sockets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PollMode {
    /// Polls while traffic is dense, and sleeps otherwise.
    #[default]
    Adaptive,
    /// Never sleeps.
    Always,
    /// Sleeps whenever there is nothing to do.
    Never,
}

/// Text that names no poll mode.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a poll mode: use adaptive, always or never")]
pub struct PollModeError(String);

impl FromStr for PollMode {
    type Err = PollModeError;

    fn from_str(text: &str) -> Result<Self, PollModeError> {
        match text {
            "adaptive" => Ok(Self::Adaptive),
            "always" => Ok(Self::Always),
            "never" => Ok(Self::Never),
            other => Err(PollModeError(other.to_owned())),
        }
    }
}

impl fmt::Display for PollMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Adaptive => "adaptive",
            Self::Always => "always",
            Self::Never => "never",
        })
    }
}

/// One wait polls for at most this many dense gaps.
const MAX_POLLED_GAPS: u64 = 3;
/// The cost of a doorbell to both sides, in microseconds.
const DOORBELL_MICROS: u64 = 4;
/// Received bytes that are worth a microsecond of polling: about one small write.
const BYTES_PER_MICRO: u64 = 200;
/// The size of a large arrival. Its client needs longer for the next one than a wake takes.
const LARGE_ARRIVAL: usize = 48 << 10;
/// Empty polls after which a ring is no longer polled. Together they cost as much as one doorbell.
pub(crate) const MAX_EMPTY_POLLS: u32 = 1_024;

/// Whether this thread may poll at all. It sleeps instead if it shares its core with a CPU-bound
/// thread, or if the requests that it [records](record_request) are few.
#[must_use]
#[inline]
pub fn may_poll(now: Micros) -> bool {
    !is_core_busy(now) && !has_light_load()
}

/// Decides how long a wait polls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PollPolicy {
    mode: PollMode,
    density: Density,
    /// The credit for the next arrival, in microseconds.
    dense_gap: u64,
    since: Micros,
    is_streaming: bool,
}

impl PollPolicy {
    pub(crate) fn new(mode: PollMode, now: Micros) -> Self {
        Self {
            mode,
            density: Density::default(),
            dense_gap: DENSE_GAP,
            since: now,
            is_streaming: false,
        }
    }

    /// Starts a wait.
    pub(crate) fn start(&mut self, now: Micros) {
        self.since = now;
    }

    /// Adjusts the gap that is worth polling through. It grows with the polled `rings`, because
    /// sleeping costs a doorbell for each. It also grows with `bytes`, whose operations share the
    /// cost.
    pub(crate) fn record_load(&mut self, rings: usize, bytes: usize) {
        let for_batch = DENSE_GAP.min(bytes as u64 / BYTES_PER_MICRO);
        self.dense_gap = DENSE_GAP + DOORBELL_MICROS * rings as u64 + for_batch;
    }

    /// Records the largest read from one client in the round that has just ended.
    pub(crate) fn record_arrival_size(&mut self, bytes: usize) {
        self.is_streaming = bytes >= LARGE_ARRIVAL;
    }

    /// Records an arrival, and starts a new wait.
    pub(crate) fn traffic(&mut self, now: Micros) {
        self.density.record(now.0.saturating_sub(self.since.0), self.dense_gap);
        self.start(now);
    }

    /// Whether to poll again after an empty poll, rather than sleep.
    pub(crate) fn should_poll(&self, now: Micros) -> bool {
        match self.mode {
            PollMode::Never => false,
            PollMode::Always => true,
            PollMode::Adaptive => {
                self.density.is_dense()
                    && !self.is_streaming
                    && now.0 < self.since.0 + MAX_POLLED_GAPS * self.dense_gap
                    && may_poll(now)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Microseconds of polling after traffic with these gaps, up to 1,000.
    fn polled_after(mode: PollMode, gaps: &[u64]) -> usize {
        let mut policy = PollPolicy::new(mode, Micros(0));
        let mut now = 0;
        for gap in gaps {
            now += gap;
            policy.traffic(Micros(now));
        }
        (now..now + 1_000).take_while(|at| policy.should_poll(Micros(*at))).count()
    }

    #[test]
    fn a_thread_polls_only_while_traffic_is_dense() {
        let polled = |gaps: &[&[u64]]| polled_after(PollMode::Adaptive, &gaps.concat());
        assert_eq!(polled(&[&[1_000; 99], &[40; 99]]), 180);
        assert_eq!(polled(&[&[5; 99], &[1_000_000]]), 180, "one pause");
        assert_eq!(polled(&[&[5; 99], &[1_000; 3]]), 0);
        assert_eq!(polled(&[&[100; 99]]), 0);
        let durable_write = [1_000, 0, 1, 30, 0, 5, 1, 0, 0, 0];
        assert_eq!(polled(&[&durable_write.repeat(99)]), 0);
        let light_load = [300, 0, 1, 30, 0, 5, 1, 0, 0, 0];
        assert_eq!(polled(&[&[5; 99], &light_load.repeat(99)]), 0, "its steps keep no polling up");
        assert_eq!(polled(&[&[1_000; 99], &[1; 999], &[1_000]]), 180, "requests in a close row");
    }

    #[test]
    fn a_batch_is_worth_a_longer_gap_but_not_any() {
        let polls = |gap: u64, bytes| {
            let mut policy = PollPolicy::new(PollMode::Adaptive, Micros(0));
            policy.record_load(0, bytes);
            (1..100).for_each(|arrival| policy.traffic(Micros(arrival * gap)));
            policy.should_poll(Micros(100 * gap))
        };
        assert!(polls(90, 10_000) && !polls(90, 200) && !polls(150, 1 << 20));
    }

    #[test]
    fn a_thread_sleeps_between_the_parts_of_large_requests() {
        let mut policy = PollPolicy::new(PollMode::Adaptive, Micros(0));
        (1..100).for_each(|arrival| policy.traffic(Micros(arrival * 20)));
        for (bytes, polls) in [(64 << 10, false), (200, true)] {
            policy.record_arrival_size(bytes);
            assert_eq!(policy.should_poll(Micros(2_000)), polls);
        }
    }

    #[test]
    fn modes_other_than_adaptive_ignore_the_traffic() {
        assert_eq!(polled_after(PollMode::Never, &[5; 99]), 0);
        assert_eq!(polled_after(PollMode::Always, &[9_999; 99]), 1_000);
    }

    #[test]
    fn modes_survive_printing() {
        for mode in [PollMode::Adaptive, PollMode::Always, PollMode::Never] {
            assert_eq!(mode.to_string().parse(), Ok(mode));
        }
        assert!("sometimes".parse::<PollMode>().is_err());
    }
}
