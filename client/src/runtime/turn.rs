//! A call's *turn*: one poll of its future. A *lone* call, which is the only open call of its shard, sends
//! and polls the sockets itself. Concurrent calls sleep, and leave their IO to the driver.
//!
//! Waking a thread can take as long as a whole read. If the driver did all IO, a program that makes one call
//! after another would pay for a wake-up in each call. But concurrent calls gain from the driver, because it
//! batches them. So a call chooses its next stage in each turn:
//!
//! ```text
//!  Sending --alone--> Polling <--each 250 us--> Yielding
//!     |                  |
//!     | other calls      | other calls, or no answer within the window
//!     +----> Asleep <----+
//! ```
//!
//! Say that a lone read is answered after 30 us. Its first turn sends, polls for 4 us, and returns `Pending`.
//! That lets other futures of the same task begin, as in `join!`. If no other call begins, the read polls for
//! 20 us in each later turn, and receives its answer in the third. If another call begins, both calls sleep
//! until the driver wakes them.
//!
//! The *window* in the drawing is the longest time for which a call polls without an answer (`spin.rs`).

use std::ptr;
use std::task::{Context, Poll, Waker};

use ramkeep_rpc::polling::{may_poll, pause, records_requests};
use ramkeep_rpc::{PollMode, clock};
use ramkeep_wire::Micros;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::park;
use super::shard::{Shard, ShardGuard, ShardState};
use super::spin::{self, FIRST_TURN, LATER_TURN};
use crate::session::CallId;

/// After this many lone calls in a row, a call sends at once instead of waiting for a batch. One lone call
/// proves nothing, because the first call of a `join!` also finds no other call open.
const LIKELY_ALONE: u32 = 2;
/// After this many lone calls in a row, a call on a multi-thread runtime no longer ends its first turn early,
/// because a yield is expensive there. The price is that the other calls of a `join!` may begin later.
const SURELY_ALONE: u32 = 16;

/// An open call between its turns.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) call: CallId,
    stage: TurnStage,
    /// How often this caller has yielded while the driver was silent.
    yields: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TurnStage {
    /// The call's operations are queued. Its first turn decides whether the call or the driver sends them.
    Sending,
    /// The call polls for its answers. Between its turns, other ready tasks run.
    Polling,
    /// The call polls for its answers, but first pauses so that the runtime can handle timers and IO.
    Yielding,
    /// The call sleeps, and the driver receives its answers.
    Asleep,
}

impl Turn {
    /// A call that has queued operations for servers.
    pub(super) fn sending(call: CallId) -> Self {
        Self { call, stage: TurnStage::Sending, yields: 0 }
    }

    /// A call that the driver sends.
    pub(super) fn asleep(call: CallId) -> Self {
        Self { stage: TurnStage::Asleep, ..Self::sending(call) }
    }
}

impl Shard {
    /// Runs one turn of a call. If the call has all its results, returns the state still locked, so that the
    /// caller can take them. `begun` is the current time if the call began in this poll, and else `None`.
    #[inline]
    pub(super) fn poll_call<'a>(
        &self,
        mut state: ShardGuard<'a>,
        turn: &mut Turn,
        begun: Option<Micros>,
        cx: &mut Context<'_>,
    ) -> Poll<ShardGuard<'a>> {
        match begun {
            Some(now) => {
                state.rhythm.record_start(now);
                spin::record_call_start(ptr::from_ref(self).addr());
            }
            None => spin::record_call_resume(ptr::from_ref(self).addr(), clock::now),
        }
        if turn.stage == TurnStage::Yielding {
            spin::record_yield(clock::now());
            // Remove the waker that the call registered for its yield. Otherwise the answer would wake the
            // task once more, and that wake-up would end the next yield too early.
            state.session.unfollow(turn.call);
        }
        if turn.stage != TurnStage::Asleep && !state.session.is_over(turn.call) {
            turn.stage = self.take_turn(&mut state, turn, begun.unwrap_or_else(clock::now));
        }
        if state.session.is_over(turn.call) {
            state.rhythm.record_end(clock::now());
            return Poll::Ready(state);
        }
        match turn.stage {
            TurnStage::Asleep => {
                state.session.follow(turn.call, cx.waker());
                state.sleep(&mut turn.yields, cx.waker());
            }
            TurnStage::Yielding if runs_timers(cx.waker()) => {
                state.session.follow(turn.call, cx.waker());
                state.yield_to_runtime(&mut turn.yields, cx.waker());
            }
            TurnStage::Sending | TurnStage::Polling | TurnStage::Yielding => {
                // This thread runs no timers, but wake the driver as a sleeping call would. That gives a
                // worker of the runtime a turn. A worker that stays asleep notices its timers up to a
                // millisecond later.
                if turn.stage == TurnStage::Yielding && !park::is_blocking(cx.waker()) {
                    state.wake_driver();
                }
                state.yields_to_driver(&mut turn.yields);
                Self::release(state);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        Self::release(state);
        Poll::Pending
    }

    /// Sends the operations that a call's answers have queued, such as the decisions of a commit. A lone call
    /// flushes them itself, and any other call wakes the driver.
    pub(super) fn send_after(&self, state: &mut ShardGuard<'_>, turn: Turn) {
        match turn.stage {
            TurnStage::Asleep => state.wake_driver(),
            _ => self.flush(state, clock::now()),
        }
    }

    /// Whether this thread should poll for answers rather than sleep.
    pub(super) fn polls(&self, state: &ShardState, now: Micros) -> bool {
        match self.mode {
            PollMode::Always => true,
            PollMode::Never => false,
            PollMode::Adaptive => {
                // The Redis front makes a call when one of its clients sends a command, so its calls have
                // pauses between them. It records those commands, and `may_poll` decides from their rate.
                let pays = state.rhythm.is_back_to_back() || records_requests();
                pays && !spin::is_contended(now) && may_poll(now)
            }
        }
    }

    /// Sends or polls, and returns the call's next stage. A lone call sends at once. A concurrent call
    /// usually leaves that to the driver, which runs after the other ready tasks have queued their
    /// operations.
    fn take_turn(&self, state: &mut ShardGuard<'_>, turn: &Turn, now: Micros) -> TurnStage {
        if state.session.lone_calls() < LIKELY_ALONE || !state.queue.is_empty() {
            state.unsent_calls += 1;
            if is_half_of_a_wave(state) {
                self.flush(state, now);
            }
            state.wake_driver();
            return TurnStage::Asleep;
        }
        if !self.polls(state, now) {
            self.flush(state, now);
            if let Some(at) = state.session.next_timeout() {
                state.wake_driver_by(at);
            }
            return TurnStage::Asleep;
        }
        state.count_turn(now);
        self.flush(state, now);
        let length = match turn.stage {
            TurnStage::Sending => {
                state.window.open(now);
                if state.session.lone_calls() >= SURELY_ALONE && is_on_worker() {
                    spin::hold_left(now)
                } else {
                    spin::hold_left(now).min(FIRST_TURN)
                }
            }
            _ => LATER_TURN,
        };
        self.poll_sockets(state, turn.call, now.0 + length)
    }

    /// Polls until something arrives or another call opens, at most until the microsecond `until`.
    fn poll_sockets(&self, state: &mut ShardGuard<'_>, call: CallId, until: u64) -> TurnStage {
        let mut now = clock::now();
        while now.0 < until && state.session.lone_calls() >= LIKELY_ALONE {
            if self.receive(state, now) {
                state.window.answered(now);
                break;
            }
            if state.session.is_over(call) || self.stops_polling(state, now) {
                return TurnStage::Asleep;
            }
            now = ShardGuard::unlocked(state, || {
                pause();
                clock::now()
            });
        }
        match spin::hold_left(now) {
            0 => TurnStage::Yielding,
            _ => TurnStage::Polling,
        }
    }

    /// Whether to sleep after an empty poll.
    pub(super) fn stops_polling(&self, state: &mut ShardGuard<'_>, now: Micros) -> bool {
        self.mode == PollMode::Adaptive && state.window.closes(now)
    }
}

/// Whether to flush now, because about half of a *wave* of calls has been queued. A wave is the calls of the
/// tasks that one response has woken.
///
/// Say that one response wakes 64 tasks. If the driver sent their next calls together, the server would be
/// idle while the tasks run, and the tasks would be idle while the server works. So the 32nd task flushes,
/// and the driver sends the rest. From then on, the server works on one half while the program works on the
/// other.
fn is_half_of_a_wave(state: &ShardState) -> bool {
    let open = state.session.open_calls();
    (open / 2..=open * 2 / 3).contains(&state.unsent_calls) && state.session.has_useful_batches()
}

/// Whether the caller is a task of a multi-thread runtime. Each yield of such a task wakes an idle worker
/// thread, which costs as much as a read. The same holds for `tokio::task::yield_now`.
fn is_on_worker() -> bool {
    let has_workers = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    tokio::task::try_id().is_some() && Handle::try_current().is_ok_and(has_workers)
}

/// Whether the thread of this caller may also have to handle the timers and IO of a runtime.
fn runs_timers(waker: &Waker) -> bool {
    let has_one = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::CurrentThread;
    !park::is_blocking(waker)
        && (tokio::task::try_id().is_some() || Handle::try_current().is_ok_and(has_one))
}
