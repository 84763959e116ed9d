//! The write throttle: pauses the connections that write while the log's margin is short.
//!
//! A *turn* is one round in which a worker runs a connection's requests. The master does not delay the writes
//! of a turn. It charges the connection afterwards, and the connection pauses before its next turn. The
//! *cost* of a turn is the time that its bytes must take at the allowed rate (`margin.rs`).
//!
//! All costs join one queue, which drains in real time. A connection pauses until the queue has drained up to
//! its own cost, except for the last 5 ms ([`BURST`]). So connections go on in the order in which they wrote.
//! Say that the allowed rate is 16 MiB/s, and three connections each write 256 KiB at the same moment:
//!
//! ```text
//!  connection   cost    queue   pause
//!  A            16 ms   16 ms   11 ms
//!  B            16 ms   32 ms   27 ms
//!  C            16 ms   48 ms   43 ms
//! ```
//!
//! A turn that costs less than the mean waits for only a fraction of the queue: its cost divided by the mean.
//! So a client with a few small writes does not wait behind a bulk load.
//!
//! The copies of moves and standbys wait in the queue as one more connection. A recovery does not, because its
//! keys are down. It takes the margin as fast as the cleaner frees it, which holds the writers near their lowest
//! rate. It pauses only while the margin is nearly used up, so that small writes still find space.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ramkeep_wire::Micros;

/// A queue up to this length causes no pause, because even a light load comes in small bursts.
const BURST: Duration = Duration::from_millis(5);
/// The longest pause. A connection carries reads too, and its client has a deadline.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The mean cost covers about this many turns.
const MEAN_TURNS: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct WriteThrottle {
    /// When the queue of costs will have drained.
    paid_at: Micros,
    mean_cost: Duration,
    /// How many of the log's appended bytes were charged, or were appended while the throttle was off. The
    /// replays are charged for the rest (`Store::are_replays_paused`).
    pub(crate) paid_bytes: u64,
    replays_resume_at: Micros,
    recoveries_resume_at: Micros,
    /// Whether the margin is short. Paused connections read it without the writer's lock.
    is_on: Arc<AtomicBool>,
}

impl WriteThrottle {
    pub(super) fn new(is_on: Arc<AtomicBool>) -> Self {
        Self { is_on, ..Self::default() }
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Switches the throttle on or off. Switching it off ends all pauses.
    #[inline]
    pub(super) fn switch(&mut self, is_on: bool) {
        // Write the flag only if it changes. Each write evicts its cache line from all workers that read it.
        if self.is_on() != is_on {
            self.is_on.store(is_on, Ordering::Relaxed);
            self.paid_at = Micros(0);
            self.replays_resume_at = Micros(0);
            self.recoveries_resume_at = Micros(0);
        }
    }

    /// Charges the `cost` of one turn. Returns the end of the connection's pause, if it gets one.
    pub(crate) fn charge(&mut self, now: Micros, cost: Duration) -> Option<Micros> {
        self.paid_at = now + (self.paid_at.since(now) + cost).min(BURST + MAX_PAUSE);
        self.mean_cost = (self.mean_cost * (MEAN_TURNS - 1) + cost) / MEAN_TURNS;
        let part = if cost < self.mean_cost { cost.div_duration_f64(self.mean_cost) } else { 1.0 };
        let pause = self.paid_at.since(now).mul_f64(part).saturating_sub(BURST);
        (self.is_on() && !pause.is_zero()).then(|| now + pause)
    }

    /// Charges `cost` to the replays of moves and standbys, which all share one pause. Returns
    /// whether they are paused at `now`.
    pub(crate) fn pause_replays(&mut self, now: Micros, cost: Duration) -> bool {
        if !cost.is_zero() {
            self.replays_resume_at = self.charge(now, cost).unwrap_or(now);
        }
        now < self.replays_resume_at
    }

    /// Returns whether recoveries and takeovers are paused at `now`. They pause for their last `cost`, but only
    /// while the margin `is_nearly_used_up`. So they advance even if the writers alone keep it that low.
    pub(crate) fn pause_recoveries(
        &mut self,
        now: Micros,
        cost: Duration,
        is_nearly_used_up: bool,
    ) -> bool {
        if !is_nearly_used_up {
            self.recoveries_resume_at = now;
        } else if !cost.is_zero() {
            self.recoveries_resume_at = now + cost.min(MAX_PAUSE);
        }
        now < self.recoveries_resume_at
    }

    /// Records that the caller is about to charge for `bytes` bytes. `total` is all bytes ever written to the
    /// log. While the throttle is off, all of those count as paid.
    #[inline]
    pub(crate) fn record_paid(&mut self, bytes: u64, total: u64) {
        self.paid_bytes = if self.is_on() { self.paid_bytes + bytes } else { total };
    }

    /// Whether the queue is long enough for pauses, or a recovery pauses.
    pub(crate) fn is_pausing(&self, now: Micros) -> bool {
        self.is_on() && (self.paid_at > now + BURST || self.recoveries_resume_at > now)
    }
}

#[cfg(test)]
#[test]
fn a_small_write_does_not_wait_behind_a_bulk_load() {
    let mut throttle = WriteThrottle::default();
    throttle.switch(true);
    let now = Micros(1_000);
    for _ in 0..100 {
        assert!(throttle.charge(now, 10 * BURST).is_some());
        assert_eq!(throttle.charge(now, Duration::from_micros(15)), None);
    }
    let pauses = Vec::from_iter((0..300).map(|_| throttle.charge(now, Duration::from_micros(15))));
    assert!(pauses[299].is_some(), "small writes wait if they are all of the load");
}

#[cfg(test)]
#[test]
fn connections_pause_in_the_order_of_their_writes_until_the_margin_is_back() {
    let mut throttle = WriteThrottle::default();
    throttle.switch(true);
    let now = Micros(1_000);
    let pauses = [BURST, BURST, BURST, MAX_PAUSE].map(|cost| throttle.charge(now, cost));
    assert_eq!(pauses, [None, Some(now + BURST), Some(now + 2 * BURST), Some(now + MAX_PAUSE)]);
    throttle.switch(false);
    throttle.switch(true);
    assert_eq!(throttle.charge(now, BURST), None);
}
