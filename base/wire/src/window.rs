//! How many bytes a bulk transfer may have in flight.
//!
//! A fixed window is slow on a link with high latency, and delays clients on one with low
//! bandwidth. This window follows the delay, as FAST TCP does (Wei et al., 2006). It grows while
//! answers are as quick as on an idle link, and it shrinks when they wait in a queue.
//!
//! With a base delay of 10 ms, an answer is late after 15 ms. One for 64 KiB changes the limit:
//!
//! ```text
//! answered after   10 ms      15 ms   30 ms
//! limit            + 32 KiB   same    - 32 KiB
//! ```
//!
//! # Invariants
//! 1. The limit stays between the bounds that the transfer has chosen.
//! 2. In one round trip, the limit at most doubles.
//! 3. The limit grows only while the transfer uses at least half of it.

use std::time::Duration;

/// The queueing delay that a transfer may always cause. Less would be lost in scheduler jitter.
const MIN_QUEUE: Duration = Duration::from_millis(2);
/// On a long link, a transfer may lengthen the round trip by `1 / QUEUE_PART`.
const QUEUE_PART: u32 = 2;
/// The number of consecutive late answers at the smallest limit that raises the base delay. Such a
/// delay is not caused by this transfer.
const LATE_ANSWERS: u32 = 16;

/// The window of one transfer. The caller counts the bytes in flight, and times each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferWindow {
    min: usize,
    max: usize,
    limit: usize,
    /// The time of a request on an empty link.
    base: Duration,
    /// Late answers in a row at the smallest limit, and the time of the quickest.
    late: u32,
    quickest_late: Duration,
}

impl TransferWindow {
    /// A window that starts at `min` bytes, and never exceeds `max`.
    #[must_use]
    pub const fn new(min: usize, max: usize) -> Self {
        assert!(0 < min && min <= max);
        Self { min, max, limit: min, base: Duration::MAX, late: 0, quickest_late: Duration::MAX }
    }

    /// The transfer may send another request while fewer bytes than this are in flight.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The time of a request on an empty link, once there is an answer.
    #[must_use]
    pub fn round_trip(&self) -> Option<Duration> {
        (self.base != Duration::MAX).then_some(self.base)
    }

    /// Records that a request which carried `bytes` was answered after `elapsed`. When it was sent,
    /// `in_flight` bytes were in flight, its own included.
    pub fn answered(&mut self, bytes: usize, in_flight: usize, elapsed: Duration) {
        self.base = self.base.min(elapsed);
        let allowed = self.base + MIN_QUEUE.max(self.base / QUEUE_PART);
        let is_late = elapsed > allowed;
        // The change that this answer asks for, by its share of the window.
        let share = bytes.min(self.limit) as u128;
        let wanted = share * allowed.as_nanos() / elapsed.as_nanos().max(1);
        // A quick answer in a half-empty window does not show that a larger one would fit.
        if is_late || in_flight >= self.limit / 2 {
            let limit = self.limit as u128 + wanted.min(2 * share) - share;
            self.limit = limit.clamp(self.min as u128, self.max as u128) as usize;
        }
        self.update_base_delay(is_late && self.limit == self.min, elapsed);
    }

    /// Raises the base delay when the route has changed, or when others keep the link's queue full.
    fn update_base_delay(&mut self, is_stuck: bool, elapsed: Duration) {
        self.late += 1;
        self.quickest_late = self.quickest_late.min(elapsed);
        if is_stuck && self.late < LATE_ANSWERS {
            return;
        }
        if is_stuck {
            self.base = self.quickest_late;
        }
        self.late = 0;
        self.quickest_late = Duration::MAX;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const PIECE: usize = 8 << 10;
    const SECONDS: f64 = 5.0;

    /// Sends through a link with a queue. Returns the share of the link that was used, and the time
    /// of the last request in seconds.
    fn transfer(window: &mut TransferWindow, bytes_per_second: f64, round_trip: f64) -> (f64, f64) {
        let mut flying = VecDeque::new();
        let mut now = 0.0;
        let mut free_at = 0.0_f64;
        let mut delivered = 0;
        let mut elapsed = 0.0;
        while now < SECONDS {
            while flying.len() * PIECE < window.limit() {
                free_at = free_at.max(now) + PIECE as f64 / bytes_per_second;
                flying.push_back((now, free_at + round_trip, (flying.len() + 1) * PIECE));
            }
            let (sent, answered, in_flight) = flying.pop_front().unwrap();
            now = answered;
            elapsed = answered - sent;
            window.answered(PIECE, in_flight, Duration::from_secs_f64(elapsed));
            delivered += PIECE;
        }
        (delivered as f64 / now / bytes_per_second, elapsed)
    }

    #[test]
    fn a_transfer_fills_the_link_and_keeps_its_queue_short() {
        for rate in [12e6, 120e6] {
            for round_trip in [0.002, 0.02] {
                let mut window = TransferWindow::new(2 * PIECE, 32 << 20);
                let (used, elapsed) = transfer(&mut window, rate, round_trip);
                assert!(used > 0.85, "{used} of {rate} at {round_trip}");
                assert!(elapsed < 3.0 * round_trip, "{elapsed} s with {rate} at {round_trip}");
            }
        }
    }

    #[test]
    fn a_transfer_fills_a_link_that_has_become_longer() {
        let mut window = TransferWindow::new(2 * PIECE, 32 << 20);
        transfer(&mut window, 12e6, 0.002);
        let (used, _) = transfer(&mut window, 12e6, 0.02);
        assert!(used > 0.8, "{used}");
    }

    #[test]
    fn a_window_that_is_not_used_does_not_grow() {
        let mut window = TransferWindow::new(8 * PIECE, 32 << 20);
        for _ in 0..100 {
            window.answered(PIECE, PIECE, Duration::from_millis(1));
        }
        assert_eq!(window.limit(), 8 * PIECE);
    }
}
