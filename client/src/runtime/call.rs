//! The futures that callers await. A [`SingleCall`] runs one operation, commit or request to the
//! coordinators, and a [`BatchCall`] runs many operations.
//!
//! Both wait for capacity in the admission queue, begin their operations in the session, take turns until the
//! results are there, and then take the results. Dropping a future cancels its operations, but a server may
//! still apply an operation that was already sent.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::{Micros, TableId};
use tracing::{Instrument, Span};

use super::admission::Ticket;
use super::shard::{Shard, ShardGuard, ShardState};
use super::shards::Shards;
use super::spans::{commit_span, operation_span, record_end, request_span, tables_of};
use super::turn::Turn;
use crate::error::Error;
use crate::operations::AnyOperation;
use crate::session::{CallId, Capacity, DEADLINE_EXCEEDED, NotStarted, OpId, WINDOW};
use crate::transaction::Prepares;
use crate::types::Outcome;

type OpResult = Result<Outcome, Error>;

/// The state of a call that waits for admission.
#[derive(Default)]
struct Admission {
    ticket: Option<Ticket>,
    /// How often this caller has yielded while the driver was silent.
    yields: u32,
}

impl Admission {
    /// Calls `begin` once the caller is admitted. `begin` returns `None` if the session lacks capacity. The
    /// caller then waits in the queue for the capacity that `need` returns.
    #[inline]
    fn poll<T>(
        &mut self,
        state: &mut ShardState,
        now: Micros,
        deadline: Micros,
        cx: &Context<'_>,
        need: impl Fn() -> Capacity,
        mut begin: impl FnMut(&mut ShardState) -> Option<T>,
    ) -> Poll<T> {
        // A new caller must join the queue if others wait there, even if there is capacity for it.
        let mut is_due = self.ticket.is_none() && state.queue.is_empty();
        loop {
            if let Some(ticket) = self.ticket {
                if now < deadline && state.queue.waits(ticket, cx.waker()) {
                    state.sleep(&mut self.yields, cx.waker());
                    return Poll::Pending;
                }
                state.queue.leave(ticket);
                is_due = true;
            }
            // After the deadline, `begin` fails without using capacity.
            if (is_due || now >= deadline)
                && let Some(begun) = begin(state)
            {
                self.ticket = None;
                // If no answer comes, only the driver's timer ends the call at its deadline.
                state.wake_driver_by(deadline);
                return Poll::Ready(begun);
            }
            let ticket = *self.ticket.get_or_insert_with(|| state.queue.draw());
            state.queue.join(now, ticket, need(), deadline);
            // This may admit the caller itself, so the loop checks again before it sleeps.
            state.admit();
        }
    }

    /// Leaves the admission queue.
    #[inline]
    fn cancel(&self, shard: &Shard) {
        if let Some(ticket) = self.ticket
            && let Ok(mut state) = shard.lock_own()
        {
            state.queue.leave(ticket);
            Shard::release(state);
        }
    }
}

/// The operation of a [`SingleCall`].
#[derive(Clone, Copy)]
enum CallSubject<'a> {
    Data(AnyOperation<'a>),
    Control(&'a Request),
    Commit(&'a Prepares),
}

impl CallSubject<'_> {
    fn tables(self) -> Vec<TableId> {
        match self {
            Self::Data(operation) => vec![operation.item(&mut [0; 8]).table],
            Self::Control(_) => Vec::new(),
            Self::Commit(prepares) => tables_of(prepares),
        }
    }

    fn need(self) -> Capacity {
        match self {
            Self::Data(operation) => Capacity::of(operation),
            Self::Control(_) => Capacity::REQUEST,
            Self::Commit(prepares) => Capacity::of_commit(prepares),
        }
    }

    /// Opens a call and begins the operation. Returns `None` if the session lacks capacity.
    #[inline]
    fn begin(
        self,
        state: &mut ShardState,
        now: Micros,
        deadline: Micros,
    ) -> Option<Result<(OpId, Turn), Error>> {
        let session = &mut state.session;
        let call = session.open();
        let begun = match self {
            _ if now >= deadline => Err(DEADLINE_EXCEEDED.into()),
            Self::Data(operation) => {
                session.begin(now, call, operation, deadline).map(|op| (op, Turn::sending(call)))
            }
            Self::Commit(prepares) => {
                session.commit(now, call, prepares, deadline).map(|op| (op, Turn::sending(call)))
            }
            Self::Control(request) => {
                session.ask(call, request.clone(), deadline).map(|op| (op, Turn::asleep(call)))
            }
        };
        match begun.inspect_err(|_| session.close(call)) {
            Ok(running) => Some(Ok(running)),
            Err(NotStarted::Refused(error)) => Some(Err(error)),
            Err(NotStarted::Full) => None,
        }
    }
}

/// A call with one operation. Dropping it cancels the operation.
struct SingleCall<'a> {
    shard: &'a Shard,
    subject: CallSubject<'a>,
    time: Duration,
    /// Set by the first poll.
    deadline: Option<Micros>,
    admission: Admission,
    running: Option<(OpId, Turn)>,
}

impl Drop for SingleCall<'_> {
    #[inline]
    fn drop(&mut self) {
        self.admission.cancel(self.shard);
        // A call that has returned its result has cleared `running`, and takes no lock here.
        if let Some((op, turn)) = self.running {
            cancel(self.shard, turn.call, [op]);
        }
    }
}

fn cancel(shard: &Shard, call: CallId, operations: impl IntoIterator<Item = OpId>) {
    let Ok(mut state) = shard.lock_own() else {
        return;
    };
    for op in operations {
        state.session.cancel(op);
    }
    state.session.close(call);
    Shard::release(state);
}

/// Releases the shard's state, and returns `polled`.
fn released<T>(state: ShardGuard<'_>, polled: Poll<T>) -> Poll<T> {
    Shard::release(state);
    polled
}

impl<'a> SingleCall<'a> {
    fn new(shard: &'a Shard, subject: CallSubject<'a>, time: Duration) -> Self {
        Self {
            shard,
            subject,
            time,
            deadline: None,
            admission: Admission::default(),
            running: None,
        }
    }

    /// Runs the call in a span, and records its end.
    #[inline]
    fn traced(mut self, span: Span) -> impl Future<Output = OpResult> {
        poll_fn(move |cx| self.poll_traced(&span, cx))
    }

    #[inline]
    fn poll_traced(&mut self, span: &Span, cx: &mut Context<'_>) -> Poll<OpResult> {
        let result = ready!(span.in_scope(|| Pin::new(&mut *self).poll(cx)));
        record_end(self.shard, span, || self.subject.tables(), result.as_ref().err());
        Poll::Ready(result)
    }
}

impl Future for SingleCall<'_> {
    type Output = OpResult;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<OpResult> {
        let this = &mut *self;
        let begun = this.running.is_none().then(clock::now);
        let mut state = this.shard.lock_own()?;
        if let Some(now) = begun {
            let subject = this.subject;
            let deadline = *this.deadline.get_or_insert(now + this.time);
            let begin = |state: &mut ShardState| subject.begin(state, now, deadline);
            match this.admission.poll(&mut state, now, deadline, cx, || subject.need(), begin) {
                Poll::Ready(Ok(running)) => this.running = Some(running),
                Poll::Ready(Err(error)) => return released(state, Poll::Ready(Err(error))),
                Poll::Pending => return released(state, Poll::Pending),
            }
        }
        let (op, turn) = this.running.as_mut().expect("the call has begun");
        let mut state = ready!(this.shard.poll_call(state, turn, begun, cx));
        let result = state.session.take(*op);
        state.session.close(turn.call);
        // Send the commit's decisions now. The masters keep its keys locked until the decisions arrive, and
        // the caller may not make another call soon.
        if let CallSubject::Commit(_) = this.subject {
            this.shard.send_after(&mut state, *turn);
        }
        this.running = None;
        released(state, Poll::Ready(result))
    }
}

/// Runs one operation.
pub(crate) fn run_single<'a>(
    shard: &'a Shard,
    operation: AnyOperation<'a>,
    time: Duration,
) -> impl Future<Output = OpResult> {
    SingleCall::new(shard, CallSubject::Data(operation), time)
        .traced(operation_span(|| operation, 1))
}

/// Runs one operation on the table that was opened with the id `opened`. If a restore has replaced that
/// table, the operation runs again on the restored table, within the same deadline.
pub(crate) async fn run_on_current_table<'a>(
    shards: &Shards,
    shard: &Shard,
    opened: TableId,
    operation_on: impl Fn(TableId) -> AnyOperation<'a>,
    mut time: Duration,
) -> OpResult {
    loop {
        let table = shards.current_table(opened);
        let operation = operation_on(table);
        let span = operation_span(|| operation, 1);
        let mut call = SingleCall::new(shard, CallSubject::Data(operation), time);
        match (poll_fn(|cx| call.poll_traced(&span, cx)).await, call.deadline) {
            (Err(Error::TableNotFound), Some(deadline)) => {
                Box::pin(shards.follow_restore(table, deadline)).await?;
                time = deadline.since(clock::now());
            }
            (result, _) => return result,
        }
    }
}

/// Waits for `time`. The caller may run outside of tokio, so this uses the session's timers: it begins a read
/// that is delayed until its own deadline, and so times out without being sent.
pub(crate) async fn sleep(shard: &Shard, time: Duration) {
    let read = AnyOperation::ReadLater { table: TableId(0), key: b"timer", pause: time };
    drop(SingleCall::new(shard, CallSubject::Data(read), time).await);
}

/// Runs a commit.
pub(super) async fn run_commit(
    shard: &Shard,
    prepares: &Prepares,
    time: Duration,
) -> Result<(), Error> {
    let call = SingleCall::new(shard, CallSubject::Commit(prepares), time);
    call.traced(commit_span(prepares)).await.map(drop)
}

/// Runs a commit on the keeper. It gets no span, because its caller has one.
pub(super) async fn run_queued_commit(
    shard: &Shard,
    prepares: &Prepares,
    time: Duration,
) -> Result<(), Error> {
    SingleCall::new(shard, CallSubject::Commit(prepares), time).await.map(drop)
}

/// Waits for the first map, unless the shard has one. A commit needs the map's hash seed.
pub(super) async fn await_hash_seed(shard: &Shard, time: Duration) -> Result<(), Error> {
    if shard.lock_own()?.session.has_hash_seed() {
        return Ok(());
    }
    refresh_map(shard, time).await
}

/// Runs one request to the coordinators.
pub(crate) async fn ask(shard: &Shard, request: Request, time: Duration) -> Result<Answer, Error> {
    let call = SingleCall::new(shard, CallSubject::Control(&request), time);
    match call.traced(request_span()).await? {
        Outcome::Answer(answer) => Ok(*answer),
        _ => Err(Error::unexpected("a coordinator's answer")),
    }
}

/// A call with many operations. It runs them one *window* at a time: at most [`WINDOW`] operations or about
/// 8 MiB, so that a large batch leaves capacity for other calls. Dropping it cancels the operations.
struct BatchCall<'a> {
    shard: &'a Shard,
    deadline: Micros,
    admission: Admission,
    running: Option<Turn>,
    /// The operations of the current window.
    begun: Vec<Result<OpId, Error>>,
}

impl Drop for BatchCall<'_> {
    fn drop(&mut self) {
        self.admission.cancel(self.shard);
        if let Some(turn) = self.running {
            cancel(self.shard, turn.call, self.begun.drain(..).flatten());
        }
    }
}

impl BatchCall<'_> {
    /// Begins the next window of `rest`, waits for it, and hands its results to `take`.
    fn poll_window<'o>(
        &mut self,
        rest: &(impl Iterator<Item = AnyOperation<'o>> + Clone),
        mut take: impl FnMut(OpResult),
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        // In a forked child, `run_batch` fills in the errors.
        let Ok(mut state) = self.shard.lock_own() else {
            return Poll::Ready(());
        };
        let mut begun_at = None;
        if self.running.is_none() {
            let now = clock::now();
            let deadline = self.deadline;
            let begun = &mut self.begun;
            let need = || Capacity::of_window(rest.clone());
            let begin = |state: &mut ShardState| {
                let call = state.session.open();
                state.session.begin_window(now, call, rest.clone(), deadline, begun);
                // If only a part of the window fits, run that part. The next window begins with the rest.
                if begun.is_empty() {
                    state.session.close(call);
                    return None;
                }
                Some(Turn::sending(call))
            };
            match self.admission.poll(&mut state, now, deadline, cx, need, begin) {
                Poll::Ready(turn) => self.running = Some(turn),
                Poll::Pending => return released(state, Poll::Pending),
            }
            // Encoding a window takes time. Read the clock again, so that no operation leaves after its
            // deadline.
            begun_at = Some(clock::now());
        }
        let turn = self.running.as_mut().expect("the window has begun");
        let mut state = ready!(self.shard.poll_call(state, turn, begun_at, cx));
        for begun in self.begun.drain(..) {
            take(begun.and_then(|op| state.session.take(op)));
        }
        state.session.close(turn.call);
        self.running = None;
        released(state, Poll::Ready(()))
    }
}

/// Runs `count` operations, and passes each result through `convert`. The results are in the order of the
/// operations.
pub(crate) async fn run_batch<'o, O: Into<AnyOperation<'o>>, T>(
    shard: &Shard,
    count: usize,
    operation: impl Fn(usize) -> O,
    convert: impl Fn(OpResult) -> Result<T, Error>,
    time: Duration,
) -> Vec<Result<T, Error>> {
    let mut batch = BatchCall {
        shard,
        deadline: clock::now() + time,
        admission: Admission::default(),
        running: None,
        begun: Vec::with_capacity(count.min(WINDOW)),
    };
    let operation = |index| operation(index).into();
    let mut results = Vec::with_capacity(count);
    let span = match count {
        0 => Span::none(),
        _ => operation_span(|| operation(0), count),
    };
    while results.len() < count && clock::now() < batch.deadline && shard.check_process().is_ok() {
        let rest = results.len()..count;
        poll_fn(|cx| {
            let take = |result| results.push(convert(result));
            batch.poll_window(&rest.clone().map(&operation), take, cx)
        })
        .instrument(span.clone())
        .await;
    }
    // These operations never began, so their error says that they were not applied.
    results.resize_with(count, || shard.check_process().and(Err(DEADLINE_EXCEEDED)));
    record_end(
        shard,
        &span,
        || CallSubject::Data(operation(0)).tables(),
        results.iter().find_map(|result| result.as_ref().err()),
    );
    results
}

/// Waits until the shard's map has every change that was decided before this call.
pub(crate) async fn refresh_map(shard: &Shard, time: Duration) -> Result<(), Error> {
    let number = {
        let mut state = shard.lock_own()?;
        let number = state.session.refresh_map();
        Shard::release(state);
        number
    };
    let span = request_span();
    let result = wait_for_map(shard, number, time).instrument(span.clone()).await;
    record_end(shard, &span, Vec::new, result.as_ref().err());
    result
}

/// Waits until the coordinators have answered the map refresh with this `number`.
pub(crate) async fn wait_for_map(shard: &Shard, number: u64, time: Duration) -> Result<(), Error> {
    let deadline = clock::now() + time;
    let mut yields = 0;
    poll_fn(|cx| {
        let mut state = shard.lock_own()?;
        if state.session.has_map(number)? {
            return Poll::Ready(Ok(()));
        }
        if clock::now() < deadline {
            state.session.wait_for_room(cx.waker(), deadline);
            state.wake_driver_by(deadline);
            state.sleep(&mut yields, cx.waker());
            return released(state, Poll::Pending);
        }
        let last_error = state.session.last_error().map(str::to_owned);
        Poll::Ready(Err(
            last_error.map_or(DEADLINE_EXCEEDED, |reason| Error::Unavailable { reason })
        ))
    })
    .await
}
