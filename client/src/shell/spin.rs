//! Whether a caller polls, and for how long. Times are in microseconds.

use std::cell::Cell;

use ramkeep_wire::Micros;

/// Shortest time that an answer is polled for.
const MIN_WINDOW: u64 = 50;
/// Longest.
const MAX_WINDOW: u64 = 1_000;
/// How long a lone call polls before it first yields. Only shared memory answers so soon. Over a
/// socket the call yields, so that the futures that are joined with it begin.
pub(super) const FIRST_TURN: u64 = 4;
/// How long a lone call polls in each later turn. Other tasks of its thread wait meanwhile.
pub(super) const LATER_TURN: u64 = 20;
/// How long calls in a row may hold their thread before its runtime handles timers and IO. What the
/// program does between the calls counts too.
const MAX_HOLD: u64 = 250;
/// How long a thread counts as crowded after the calls of two shards overlapped on it.
const CROWDED_FOR: u64 = 1_000;

/// How long a caller polls. An answer in time doubles the window; a slower one halves it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PollWindow {
    length: u64,
    since: Micros,
}

impl PollWindow {
    pub(super) const SHORTEST: Self = Self { length: MIN_WINDOW, since: Micros(0) };

    /// A wait begins.
    pub(super) fn open(&mut self, now: Micros) {
        self.since = now;
    }

    /// An answer came, and the wait for the next begins.
    pub(super) fn answered(&mut self, now: Micros) {
        self.length = (self.length * 2).min(MAX_WINDOW);
        self.open(now);
    }

    /// After an empty look: whether to sleep rather than look again.
    pub(super) fn closes(&mut self, now: Micros) -> bool {
        let closes = now.0 >= self.since.0 + self.length;
        if closes {
            self.length = (self.length / 2).max(MIN_WINDOW);
        }
        closes
    }
}

thread_local! {
    /// The address of the shard whose call this thread polled last.
    static LAST_SHARD: Cell<usize> = const { Cell::new(0) };
    static CROWDED_UNTIL: Cell<u64> = const { Cell::new(0) };
    /// When a call of this thread must next give way to the runtime.
    static HOLD_UNTIL: Cell<u64> = const { Cell::new(0) };
}

/// This thread begins a call of the shard at this address.
#[inline]
pub(super) fn note_begun(shard: usize) {
    LAST_SHARD.set(shard);
}

/// This thread polls a call again. If another shard ran in between, the thread is crowded.
#[inline]
pub(super) fn note_resumed(shard: usize, clock: impl FnOnce() -> Micros) {
    if ![0, shard].contains(&LAST_SHARD.replace(shard)) {
        CROWDED_UNTIL.set(clock().0 + CROWDED_FOR);
    }
}

/// Whether several shards wait on this thread. One `epoll` then costs less than a look at each.
#[inline]
pub(super) fn is_crowded(now: Micros) -> bool {
    now.0 < CROWDED_UNTIL.get()
}

/// How long a call may poll before it gives way to the runtime.
#[inline]
pub(super) fn hold_left(now: Micros) -> u64 {
    HOLD_UNTIL.get().saturating_sub(now.0)
}

/// A call has given way to the runtime, and runs again.
pub(super) fn note_gave_way(now: Micros) {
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
    fn only_shards_whose_calls_overlap_crowd_a_thread() {
        for shard in [1, 2, 1] {
            note_begun(shard);
            note_resumed(shard, || Micros(0));
        }
        assert!(!is_crowded(Micros(0)));
        note_begun(1);
        note_begun(2);
        note_resumed(1, || Micros(0));
        assert!(is_crowded(Micros(0)) && !is_crowded(Micros(CROWDED_FOR)));
    }
}
