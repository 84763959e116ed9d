//! A caller's turn: the caller leads, or sleeps while another caller or the driver receives.

use std::ptr;
use std::task::{Context, Poll};

use ramkeep_rpc::polling::{is_core_busy, pause};
use ramkeep_rpc::{PollMode, clock};
use ramkeep_wire::Micros;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::lane::{Lane, LaneGuard};
use super::spin::{self, FIRST_TURN, LATER_TURN};
use crate::session::CallId;

/// After this many lone calls in a row, a call sends without waiting for company. The first of
/// several joined calls is always lone.
const LIKELY_ALONE: u32 = 2;
/// After this many, a call avoids a costly yield, although joined calls may then begin later.
const SURELY_ALONE: u32 = 16;

/// An open call between its turns.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) call: CallId,
    /// Nobody has yet taken on sending its operations.
    fresh: bool,
}

impl Turn {
    /// A call that has queued operations for servers, or else a request that the driver sends.
    pub(super) fn new(call: CallId, may_lead: bool) -> Self {
        let fresh = may_lead;
        Self { call, fresh }
    }
}

/// What a caller does after its turn.
enum TurnEnd {
    TakeResults,
    Yield,
    Sleep,
}

impl Lane {
    /// Gives the call a turn, and keeps the lock if its results are there. `begun` is the time, if
    /// the call began in this poll.
    #[inline]
    pub(super) fn poll_call<'a>(
        &self,
        mut state: LaneGuard<'a>,
        turn: &mut Turn,
        begun: Option<Micros>,
        cx: &mut Context<'_>,
    ) -> Poll<LaneGuard<'a>> {
        match begun {
            Some(_) => spin::note_begun(ptr::from_ref(self).addr()),
            None => spin::note_resumed(ptr::from_ref(self).addr(), clock::now),
        }
        let call = turn.call;
        if state.session.is_over(call) {
            return Poll::Ready(state);
        }
        let end = if state.yields_to_driver() {
            TurnEnd::Yield
        } else if std::mem::take(&mut turn.fresh) && state.leader.is_none() {
            self.first_turn(&mut state, call, begun.unwrap_or_else(clock::now))
        } else if state.leader == Some(call) {
            self.later_turn(&mut state, call)
        } else {
            TurnEnd::Sleep
        };
        match end {
            TurnEnd::Yield => {
                Self::release(state);
                cx.waker().wake_by_ref();
            }
            // Another thread may have received the answer while the state was unlocked.
            TurnEnd::Sleep if !state.session.is_over(call) => {
                state.session.follow(call, cx.waker());
                Self::release(state);
            }
            TurnEnd::Sleep | TurnEnd::TakeResults => return Poll::Ready(state),
        }
        Poll::Pending
    }

    fn polls(&self, now: Micros) -> bool {
        match self.mode {
            PollMode::Always => true,
            PollMode::Never => false,
            PollMode::Adaptive => !spin::is_crowded(now) && !is_core_busy(now),
        }
    }

    /// A lone call sends at once. In company, the other tasks first add their operations.
    fn first_turn(&self, state: &mut LaneGuard<'_>, call: CallId, now: Micros) -> TurnEnd {
        let has_company = state.session.lone_calls() < LIKELY_ALONE;
        if !self.polls(now) {
            state.hand_to_driver();
            if has_company {
                state.wake_driver();
            } else {
                self.pump(state, now);
                if let Some(at) = state.session.next_timeout() {
                    state.wake_driver_by(at);
                }
            }
            return TurnEnd::Sleep;
        }
        state.lead(call, now);
        state.window.open(now);
        if has_company {
            return TurnEnd::Yield;
        }
        self.pump(state, now);
        let length = match state.session.lone_calls() >= SURELY_ALONE && is_on_worker() {
            true => spin::hold_left(),
            false => spin::hold_left().min(FIRST_TURN),
        };
        let mut later = clock::now();
        let end = self.poll_sockets(state, call, &mut later, now.0 + length);
        spin::note_held(later.0 - now.0);
        end
    }

    fn later_turn(&self, state: &mut LaneGuard<'_>, call: CallId) -> TurnEnd {
        let mut now = clock::now();
        if !self.polls(now) {
            state.hand_to_driver();
            return TurnEnd::Sleep;
        }
        state.lead(call, now);
        self.pump(state, now);
        let until = now.0 + LATER_TURN;
        self.poll_sockets(state, call, &mut now, until)
    }

    /// Polls until something arrives, at most until the microsecond `until`. Advances `now`.
    fn poll_sockets(
        &self,
        state: &mut LaneGuard<'_>,
        call: CallId,
        now: &mut Micros,
        until: u64,
    ) -> TurnEnd {
        while now.0 < until {
            let received = self.receive(state, *now);
            if received {
                state.window.answered(*now);
            }
            if state.session.is_over(call) {
                return TurnEnd::TakeResults;
            }
            if received {
                break;
            }
            if self.mode == PollMode::Adaptive && state.window.closes(*now) {
                state.hand_to_driver();
                return TurnEnd::Sleep;
            }
            *now = LaneGuard::unlocked(state, || {
                pause();
                clock::now()
            });
            if state.session.waiting() > 1 {
                break;
            }
        }
        TurnEnd::Yield
    }
}

/// Whether a task of a multi-thread runtime is calling. Each of its yields wakes an idle worker,
/// which costs as much as a read. That holds for `tokio::task::yield_now` too.
fn is_on_worker() -> bool {
    let has_workers = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    tokio::task::try_id().is_some() && Handle::try_current().is_ok_and(has_workers)
}
