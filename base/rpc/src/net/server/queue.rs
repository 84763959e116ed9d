//! Lets the connections that wait for memory take turns.
//!
//! They all try again at the same time, so the event loop keeps their order. Meanwhile a newcomer waits too.
//! Otherwise a busy connection would take back the memory that it has just freed, and starve them.
//!
//! A peer that holds memory and does nothing is evicted for them. It may only be short of CPU time, so it gets
//! two seconds. A crowd of such peers would then hold up the others for long, so that time shrinks as they wait.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_wire::Micros;

/// The time between two tries grows with the waiting connections, so that their turns leave time for work.
const INTERVAL_PER_WAITER: Duration = Duration::from_micros(50);
const MIN_INTERVAL: Duration = Duration::from_millis(1);
const MAX_INTERVAL: Duration = Duration::from_millis(20);
/// Newcomers wait for this long after the memory was last full.
const NEWCOMER_TIME: Duration = MAX_INTERVAL.saturating_mul(2);
/// The stalled peers that are evicted in one interval.
pub(super) const EVICTIONS: usize = 16;
/// The time for which a peer may stall while others begin to wait, and once they have waited as long.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_STALL_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct MemoryQueue {
    /// The microsecond of the next try.
    next_retry: AtomicU64,
    /// The connections that wait for it.
    waiters: AtomicU32,
    /// The microsecond until which newcomers wait.
    busy_until: AtomicU64,
}

impl MemoryQueue {
    /// When a connection should try again, unless it may take memory. While the memory `is_full`, this calls
    /// `evict` with a timeout, once in each interval, however many connections wait.
    #[inline]
    pub(super) fn pass(
        &self,
        now: Micros,
        is_full: bool,
        waits_since: &mut Option<Micros>,
        evict: impl FnOnce(Duration),
    ) -> Option<Micros> {
        if !is_full && (waits_since.take().is_some() || now.0 >= self.busy_until.load(Relaxed)) {
            return None;
        }
        let waited = now.since(*waits_since.get_or_insert(now));
        if is_full {
            self.busy_until.store((now + NEWCOMER_TIME).0, Relaxed);
        }
        if now.0 >= self.next_retry.load(Relaxed) {
            let interval = INTERVAL_PER_WAITER * self.waiters.swap(0, Relaxed);
            self.next_retry.store((now + interval.clamp(MIN_INTERVAL, MAX_INTERVAL)).0, Relaxed);
            if is_full {
                evict(STALL_TIMEOUT.saturating_sub(waited).max(MIN_STALL_TIMEOUT));
            }
        }
        self.waiters.fetch_add(1, Relaxed);
        Some(Micros(self.next_retry.load(Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newcomer_goes_behind_those_that_wait_and_the_queue_ends() {
        let queue = MemoryQueue::default();
        let [mut first, mut second] = [None; 2];
        let pass = |now, is_full, since: &mut _| queue.pass(Micros(now), is_full, since, drop);
        assert_eq!(pass(0, true, &mut first), Some(Micros(1_000)));
        assert_eq!(pass(500, false, &mut second), Some(Micros(1_000)));
        assert_eq!([pass(1_000, false, &mut first), pass(1_000, false, &mut second)], [None; 2]);
        assert_eq!(pass(40_000, false, &mut first), None);
    }

    #[test]
    fn a_stalled_peer_gets_less_time_the_longer_others_wait() {
        let queue = MemoryQueue::default();
        let mut since = None;
        let mut timeouts = Vec::new();
        for second in [0, 0, 1, 5] {
            queue.pass(Micros(second * 1_000_000), true, &mut since, |it| {
                timeouts.push(it.as_millis());
            });
        }
        assert_eq!(timeouts, [2_000, 1_000, 100]);
    }
}
