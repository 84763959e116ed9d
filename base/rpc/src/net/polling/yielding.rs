//! How a polling thread shares its core. Times are in microseconds.
//!
//! A yield to another polling thread comes back at once. A yield to a thread that computes comes
//! back after a whole time slice. Beside such a thread it is better to sleep, because a thread that
//! wakes gets the core sooner. So each thread weighs the wakes that polling saves against the time
//! slices that it loses.

use std::cell::Cell;

use ramkeep_wire::Micros;

use crate::net::clock;

/// A yield that takes longer has let another thread run.
const QUICK_YIELD: u64 = 1;
/// After this many quick yields in a row, a thread assumes that it has its core to itself.
const QUICK_YIELDS_ALONE: u32 = 16;
/// Such a thread yields once in this many pauses, to detect other threads on its core.
const PAUSES_PER_YIELD: u32 = 32;
/// A yield that takes this long has lost a time slice.
const SLOW_YIELD: u64 = 1_000;
/// The cap on the cost of one yield, so that one stall of the machine does not end polling.
const TIME_SLICE: u64 = 4_000;
/// The time that polling saves for each arrival: a wake on either side.
const ARRIVAL_CREDIT: u64 = 30;
/// The cap on the credit from earlier arrivals.
const MAX_CREDIT: u64 = 3 * TIME_SLICE;
/// The initial backoff, during which the thread does not poll.
const MIN_BUSY: u64 = 16_000;
/// The maximum backoff. The backoff doubles whenever polling fails again soon after it.
const MAX_BUSY: u64 = 512_000;

thread_local! {
    /// The number of pauses since another thread last ran on this core.
    static QUIET: Cell<u32> = const { Cell::new(0) };
    /// The time that polling has saved, minus the time that it has lost.
    static CREDIT: Cell<u64> = const { Cell::new(MAX_CREDIT) };
    /// The end and the length of the latest backoff.
    static BUSY: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// Adds the credit for bytes that this thread has received.
#[inline]
pub(crate) fn credit_arrival() {
    CREDIT.set(MAX_CREDIT.min(CREDIT.get() + ARRIVAL_CREDIT));
}

/// Subtracts the time `lost` in a slow yield, and backs off if no credit is left.
#[cold]
fn charge(lost: u64, now: u64) {
    CREDIT.set(CREDIT.get().saturating_sub(lost.min(TIME_SLICE)));
    if CREDIT.get() == 0 {
        let (until, length) = BUSY.get();
        let length = if now < until + 2 * length { MAX_BUSY.min(2 * length) } else { MIN_BUSY };
        BUSY.set((now + length, length));
    }
}

/// Whether this thread should sleep rather than poll, because it has recently lost time slices.
#[must_use]
#[inline]
pub fn is_core_busy(now: Micros) -> bool {
    now.0 < BUSY.get().0
}

/// Pauses between two empty polls. Yields the core while other threads want it, because the awaited
/// peer may be one of them.
#[inline]
pub fn pause() {
    let quiet = QUIET.replace(QUIET.get().wrapping_add(1));
    if quiet >= QUICK_YIELDS_ALONE && !quiet.is_multiple_of(PAUSES_PER_YIELD) {
        return std::hint::spin_loop();
    }
    let from = clock::now().0;
    std::thread::yield_now();
    let to = clock::now().0;
    if to > from + QUICK_YIELD {
        QUIET.set(0);
    }
    if to >= from + SLOW_YIELD {
        charge(to - from, to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::polling::{PollMode, PollPolicy};

    /// How many of 10,000 turns of 4 ms poll, if each loses a time slice after `arrivals`.
    fn polled_turns(arrivals: usize) -> usize {
        let mut policy = PollPolicy::new(PollMode::Adaptive, Micros(0));
        let turns = (0..10_000).map(|turn| Micros(turn * TIME_SLICE));
        let polls = |now: &Micros| {
            (0..arrivals).for_each(|_| credit_arrival());
            policy.start(*now);
            policy.traffic(Micros(now.0 + 5));
            policy.should_poll(*now)
        };
        turns.filter(polls).map(|now| charge(TIME_SLICE, now.0)).count()
    }

    #[test]
    fn a_thread_that_loses_a_slice_for_a_few_arrivals_polls_only_now_and_then() {
        assert!((200..400).contains(&polled_turns(5)));
    }

    #[test]
    fn many_arrivals_are_worth_a_slice() {
        assert_eq!(polled_turns(200), 10_000);
    }

    #[test]
    fn one_long_stall_does_not_end_polling() {
        charge(1_000_000, 1_000_000);
        assert!(!is_core_busy(Micros(1_000_000)));
    }
}
