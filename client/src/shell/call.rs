//! The futures that callers await. Dropping one cancels its operations.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::{Answer, Request};

use super::lane::{Lane, LaneState};
use super::lead::Turn;
use crate::error::Error;
use crate::session::{CallId, LATE, NotStarted, OpId};
use crate::types::{Operation, Outcome};

/// Operations of one call that are under way at once.
const WINDOW: usize = 4_096;

type OpResult = Result<Outcome, Error>;

/// A call with one operation under way; given up when dropped.
struct One<'a, S> {
    lane: &'a Lane,
    running: Option<(OpId, Turn)>,
    may_lead: bool,
    time: Duration,
    /// Set by the first poll.
    deadline: Option<Micros>,
    start: S,
}

impl<S> Drop for One<'_, S> {
    fn drop(&mut self) {
        if let Some((op, turn)) = self.running {
            let mut state = self.lane.lock();
            state.session.cancel(op);
            state.close(turn.call);
            Lane::release(state);
        }
    }
}

impl<'a, S> One<'a, S>
where
    S: Fn(&mut LaneState, Micros, CallId, Micros) -> Result<OpId, NotStarted>,
{
    fn new(lane: &'a Lane, time: Duration, may_lead: bool, start: S) -> Self {
        Self {
            lane,
            running: None,
            may_lead,
            time,
            deadline: None,
            start,
        }
    }

    /// Begins the operation, or waits for room.
    fn begin(&mut self, state: &mut LaneState, now: Micros, cx: &Context<'_>) -> Result<(), Error> {
        let deadline = *self.deadline.get_or_insert(now + self.time);
        let call = state.session.open(self.may_lead);
        match (self.start)(state, now, call, deadline) {
            Ok(op) => {
                self.running = Some((op, Turn::new(call, self.may_lead)));
                state.wake_driver_by(deadline);
            }
            Err(why) => {
                state.session.close(call);
                match why {
                    NotStarted::Refused(error) => return Err(error),
                    NotStarted::Full if now >= deadline => return Err(LATE),
                    NotStarted::Full => state.wait_for_room(cx.waker(), deadline),
                }
            }
        }
        Ok(())
    }
}

impl<S> Future for One<'_, S>
where
    S: Fn(&mut LaneState, Micros, CallId, Micros) -> Result<OpId, NotStarted> + Unpin,
{
    type Output = OpResult;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<OpResult> {
        let (lane, begun) = (self.lane, self.running.is_none().then(clock::now));
        let mut state = lane.lock();
        if let Some(now) = begun {
            self.begin(&mut state, now, cx)?;
        }
        let Some((op, turn)) = &mut self.running else {
            Lane::release(state);
            return Poll::Pending;
        };
        let mut state = ready!(lane.poll_call(state, turn, begun, cx));
        let result = state.session.take(*op);
        state.close(turn.call);
        self.running = None;
        Lane::release(state);
        Poll::Ready(result)
    }
}

/// One operation.
pub(crate) fn one(
    lane: &Lane,
    operation: Operation<'_>,
    time: Duration,
) -> impl Future<Output = OpResult> {
    One::new(lane, time, true, move |state, now, call, deadline| {
        state.session.begin(now, call, operation, deadline)
    })
}

/// One request to the coordinator.
pub(crate) async fn ask(lane: &Lane, request: Request, time: Duration) -> Result<Answer, Error> {
    let start = |state: &mut LaneState, _, call, deadline| {
        state.session.ask(call, request.clone(), deadline)
    };
    match One::new(lane, time, false, start).await? {
        Outcome::Answer(answer) => Ok(*answer),
        other => Err(Error::Protocol(format!("{other:?} is no answer"))),
    }
}

/// Many operations, a window of them at a time; given up when dropped.
struct Many<'a> {
    lane: &'a Lane,
    deadline: Micros,
    running: Option<Turn>,
    /// The operations of the current window.
    begun: Vec<Result<OpId, Error>>,
    results: Vec<OpResult>,
}

impl Drop for Many<'_> {
    fn drop(&mut self) {
        if let Some(turn) = self.running {
            let mut state = self.lane.lock();
            for op in self.begun.drain(..).flatten() {
                state.session.cancel(op);
            }
            state.close(turn.call);
            Lane::release(state);
        }
    }
}

impl Many<'_> {
    /// Begins the next window if there is room, waits for it and takes its results.
    fn poll_window<'o>(
        &mut self,
        operation: &impl Fn(usize) -> Operation<'o>,
        count: usize,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let begun = self.running.is_none().then(clock::now);
        let mut state = self.lane.lock();
        if let Some(now) = begun {
            let session = &mut state.session;
            let (call, from) = (session.open(true), self.results.len());
            let window = (from..count.min(from + WINDOW)).map(operation);
            session.begin_many(now, call, window, self.deadline, &mut self.begun);
            match self.begun.is_empty() {
                true => session.close(call),
                false => self.running = Some(Turn::new(call, true)),
            }
            state.wake_driver_by(self.deadline);
        }
        let Some(turn) = &mut self.running else {
            state.wait_for_room(cx.waker(), self.deadline);
            Lane::release(state);
            return Poll::Pending;
        };
        let mut state = ready!(self.lane.poll_call(state, turn, begun, cx));
        let results = self.begun.drain(..);
        let results = results.map(|begun| begun.and_then(|op| state.session.take(op)));
        self.results.extend(results);
        state.close(turn.call);
        self.running = None;
        Lane::release(state);
        Poll::Ready(())
    }
}

/// Many operations. The results are in the order of the operations.
pub(crate) async fn many<'o>(
    lane: &Lane,
    count: usize,
    operation: impl Fn(usize) -> Operation<'o>,
    time: Duration,
) -> Vec<OpResult> {
    let mut many = Many {
        lane,
        deadline: clock::now() + time,
        running: None,
        begun: Vec::with_capacity(count.min(WINDOW)),
        results: Vec::with_capacity(count),
    };
    poll_fn(|cx| {
        while many.results.len() < count {
            ready!(many.poll_window(&operation, count, cx));
        }
        Poll::Ready(())
    })
    .await;
    std::mem::take(&mut many.results)
}

/// Waits until the refresh of this number was answered.
pub(crate) async fn wait_for_map(lane: &Lane, number: u64, time: Duration) -> Result<(), Error> {
    let deadline = clock::now() + time;
    poll_fn(|cx| {
        let mut state = lane.lock();
        if state.session.has_map(number)? {
            return Poll::Ready(Ok(()));
        }
        if clock::now() < deadline {
            state.wait_for_room(cx.waker(), deadline);
            Lane::release(state);
            return Poll::Pending;
        }
        let trouble = state.session.trouble().map(str::to_owned);
        Poll::Ready(Err(
            trouble.map_or(LATE, |reason| Error::Unavailable { reason })
        ))
    })
    .await
}

pub(crate) fn unexpected(outcome: &Outcome) -> Error {
    Error::Protocol(format!("an outcome of another operation: {outcome:?}"))
}
