//! A caller's turn: a lone call polls the sockets for itself, and all others sleep.
//!
//! Waking a thread can take as long as a whole read. A program that makes one call after another would
//! pay that for each, if the driver did its IO. But concurrent calls need the driver, which batches them.
//! So each call chooses, in each poll of its future:
//!
//! ```text
//!  Sending --alone--> Polling <--each 250 us--> Yielding
//!     |                  |
//!     | other calls      | other calls, or no answer within the window
//!     +----> Asleep <----+
//! ```
//!
//! Say that a lone read is answered after 30 us. Its first turn sends, polls for 4 us, and returns
//! `Pending`, so that futures which are joined with it can begin. If none does, it polls for 20 us in
//! each later turn, and takes its own answer in the third. If one does, both sleep until the driver
//! wakes them.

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

/// Number of lone calls in a row after which a call sends without waiting for a batch. The first of
/// several joined calls is always lone.
const LIKELY_ALONE: u32 = 2;
/// Number of lone calls in a row after which a call skips a costly yield, although joined calls may
/// then begin later.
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
    /// The call's operations are queued, and the sender is not chosen yet.
    Sending,
    /// The call polls for its answers, and has yielded to other tasks.
    Polling,
    /// The call polls for its answers, and lets its runtime handle timers and IO.
    Yielding,
    /// The driver receives its answers.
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
    /// Gives the call a turn, and keeps the lock if its results are there. `begun` is the time, if
    /// the call began in this poll.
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
            // Its answer must not wake the task again: that would cut the next pause short.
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
                // A worker that sleeps notices its timers up to a millisecond later than one that
                // has turns, as it would if this call slept.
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

    /// Sends the operations that follow from a call's answers. A lone call sends them itself.
    pub(super) fn send_after(&self, state: &mut ShardGuard<'_>, turn: Turn) {
        match turn.stage {
            TurnStage::Asleep => state.wake_driver(),
            _ => self.flush(state, clock::now()),
        }
    }

    /// Whether this thread polls for answers, rather than sleep.
    pub(super) fn polls(&self, state: &ShardState, now: Micros) -> bool {
        match self.mode {
            PollMode::Always => true,
            PollMode::Never => false,
            PollMode::Adaptive => {
                // The calls of a front wait for its clients, whose pace `may_poll` judges.
                let pays = state.rhythm.is_back_to_back() || records_requests();
                pays && !spin::is_contended(now) && may_poll(now)
            }
        }
    }

    /// Runs one turn. A lone call sends at once and polls. With concurrent calls, the driver sends
    /// when the other tasks have added their operations.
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

/// Whether the queued calls should leave without the others.
///
/// Say that one response wakes 64 tasks. If the driver sent their next calls together, the server would
/// idle while they run, and they while it works. So the 32nd task sends, and the driver sends the rest.
/// From then on, each side works on one half.
fn is_half_of_a_wave(state: &ShardState) -> bool {
    let open = state.session.open_calls();
    (open / 2..=open * 2 / 3).contains(&state.unsent_calls) && state.session.has_useful_batches()
}

/// Whether a task of a multi-thread runtime is calling. Each of its yields wakes an idle worker,
/// which costs as much as a read. That holds for `tokio::task::yield_now` too.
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
