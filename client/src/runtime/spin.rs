//! Decides whether a caller or the driver polls the sockets in a loop (spins), and for how long. Polling
//! saves the wake-up of a thread, but uses CPU time and delays the thread's other tasks. Times are in
//! microseconds.

use std::cell::Cell;

use ramkeep_wire::Micros;

/// Minimum time to poll for an answer.
const MIN_WINDOW: u64 = 50;
/// Maximum time to poll for an answer.
const MAX_WINDOW: u64 = 1_000;
/// How long a lone call polls in its first turn. Only shared memory answers so soon. Over a socket, the call
/// returns `Pending` first, so that the other calls of a `join!` can begin.
pub(super) const FIRST_TURN: u64 = 4;
/// How long a lone call polls in each later turn. Other tasks of its thread wait meanwhile.
pub(super) const LATER_TURN: u64 = 20;
/// How long consecutive calls may occupy their thread before they let its runtime handle timers and IO. The
/// time that the program spends between the calls counts too.
const MAX_HOLD: u64 = 250;
/// How long a thread counts as contended after the calls of two shards overlapped on it.
const CONTENDED_FOR: u64 = 1_000;
/// A call is *back to back* if it begins at most this long after the previous call has ended. That is about
/// the cost of one wake-up.
const BACK_TO_BACK: u64 = 20;
/// A call after a pause weighs as much as this many back-to-back calls. So a program polls if more than three
/// quarters of its calls are back to back.
const PAUSE_WEIGHT: u32 = 3;
/// The upper bound of [`CallRhythm::pauses`], so that old pauses are soon forgotten.
const MAX_PAUSES: u32 = 96;

/// How long to poll without an answer before sleeping. An answer within the window doubles its length, and a
/// window that ends without an answer halves it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PollWindow {
    length: u64,
    since: Micros,
}

impl PollWindow {
    pub(super) const SHORTEST: Self = Self { length: MIN_WINDOW, since: Micros(0) };

    /// Starts the window.
    pub(super) fn open(&mut self, now: Micros) {
        self.since = now;
    }

    /// Doubles and restarts the window after an answer.
    pub(super) fn answered(&mut self, now: Micros) {
        self.length = (self.length * 2).min(MAX_WINDOW);
        self.open(now);
    }

    /// Whether to sleep after an empty poll. If so, halves the window.
    pub(super) fn closes(&mut self, now: Micros) -> bool {
        let closes = now.0 >= self.since.0 + self.length;
        if closes {
            self.length = (self.length / 2).max(MIN_WINDOW);
        }
        closes
    }
}

/// Tracks whether most calls begin right after another call has ended. Only such a program is limited by the
/// latency of its calls, and runs faster without wake-ups. If a program pauses between its calls, polling
/// uses a core and gains little.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallRhythm {
    /// When the latest call ended.
    ended: Micros,
    /// Rises by [`PAUSE_WEIGHT`] for each call after a pause, and falls by one for each back-to-back call.
    pauses: u32,
}

impl CallRhythm {
    #[inline]
    pub(super) fn record_end(&mut self, now: Micros) {
        self.ended = now;
    }

    #[inline]
    pub(super) fn record_start(&mut self, now: Micros) {
        self.pauses = if now.0 <= self.ended.0 + BACK_TO_BACK {
            self.pauses.saturating_sub(1)
        } else {
            MAX_PAUSES.min(self.pauses + PAUSE_WEIGHT)
        };
    }

    #[inline]
    pub(super) fn is_back_to_back(self) -> bool {
        self.pauses < MAX_PAUSES / 2
    }
}

thread_local! {
    /// The address of the shard whose call this thread polled last.
    static LAST_SHARD: Cell<usize> = const { Cell::new(0) };
    static CONTENDED_UNTIL: Cell<u64> = const { Cell::new(0) };
    /// When a call of this thread must next yield to the runtime.
    static HOLD_UNTIL: Cell<u64> = const { Cell::new(0) };
}

/// Records that this thread begins a call of the shard at this address.
#[inline]
pub(super) fn record_call_start(shard: usize) {
    LAST_SHARD.set(shard);
}

/// Records that a call is polled again. If another shard ran in between, the thread is contended.
#[inline]
pub(super) fn record_call_resume(shard: usize, clock: impl FnOnce() -> Micros) {
    if ![0, shard].contains(&LAST_SHARD.replace(shard)) {
        CONTENDED_UNTIL.set(clock().0 + CONTENDED_FOR);
    }
}

/// Whether this thread is *contended*: calls of several shards wait on it at once. One sleep in `epoll` then
/// costs less than polling the sockets of each shard.
#[inline]
pub(super) fn is_contended(now: Micros) -> bool {
    now.0 < CONTENDED_UNTIL.get()
}

/// How much longer a call may poll before it must yield to the runtime.
#[inline]
pub(super) fn hold_left(now: Micros) -> u64 {
    HOLD_UNTIL.get().saturating_sub(now.0)
}

/// Records that a call has resumed after yielding to the runtime.
pub(super) fn record_yield(now: Micros) {
    HOLD_UNTIL.set(now.0 + MAX_HOLD);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spun(window: &mut PollWindow) -> Option<u64> {
        (0..=MAX_WINDOW).find(|now| window.closes(Micros(*now)))
    }

    #[test]
    fn polling_goes_on_longer_while_answers_come_quickly() {
        let mut window = PollWindow::SHORTEST;
        assert_eq!(spun(&mut window), Some(50));
        (0..10).for_each(|_| window.answered(Micros(0)));
        let lengths = [1_000, 500, 250, 125, 62, 50, 50].map(Some);
        assert_eq!(lengths.map(|_| spun(&mut window)), lengths);
    }

    #[test]
    fn only_calls_that_mostly_follow_each_other_are_back_to_back() {
        let mut rhythm = CallRhythm::default();
        for (gaps, expected) in
            [(&[70][..], false), (&[2, 2, 2, 2, 2, 900], true), (&[2, 70], false)]
        {
            for gap in gaps.repeat(50) {
                rhythm.record_end(Micros(0));
                rhythm.record_start(Micros(gap));
            }
            assert_eq!(rhythm.is_back_to_back(), expected, "{gaps:?}");
        }
    }

    #[test]
    fn only_shards_whose_calls_overlap_crowd_a_thread() {
        for shard in [1, 2, 1] {
            record_call_start(shard);
            record_call_resume(shard, || Micros(0));
        }
        assert!(!is_contended(Micros(0)));
        record_call_start(1);
        record_call_start(2);
        record_call_resume(1, || Micros(0));
        assert!(is_contended(Micros(0)) && !is_contended(Micros(CONTENDED_FOR)));
    }
}
