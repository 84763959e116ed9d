//! What the core of a simulated front has of its world.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::internal::EncodedOperation;
use ramkeep_client::session::{CallId, ClientSession, NotStarted, OpId};
use ramkeep_client::{AnyOperation, Counters, Error, Outcome};
use ramkeep_resp::commands::{self, Command};
use ramkeep_resp::core::{CommandFault, FrontHost, JobAttempt};
use ramkeep_resp::protocol::Reply;
use ramkeep_rpc::outbound::OutboundId;
use ramkeep_wire::coordinator::{Answer, MappedTable, Request};
use ramkeep_wire::limits::MAX_WAIT_TIME;
use ramkeep_wire::{KeyHasher, Micros, ServerId, TableId, WallTime};

use super::tasks::TaskFuture;
use super::transaction::SimTransaction;
use super::{FrontClockError, FrontConfig};
use crate::context::Context;
use crate::rng::Rng;

const LATE: Error = Error::Timeout { maybe_applied: false };
/// The time for which a slow script computes.
const SCRIPT_PAUSE: Duration = Duration::from_millis(70);

type FrontSession = ClientSession<OutboundId>;
type OpResult = Result<Outcome, Error>;

/// What the process shares with its tasks.
pub(super) struct HostState {
    pub(super) session: FrontSession,
    /// The tasks that sleep, by the time of their waking and a number.
    pub(super) sleepers: BTreeMap<(Micros, u64), Waker>,
    sleeps: u64,
    pub(super) spawned: Vec<TaskFuture>,
    /// Lines for the trace.
    pub(super) lines: Vec<String>,
    wants_lines: bool,
    now: Micros,
    wall: WallTime,
    true_time: Micros,
    rng: Rng,
}

impl HostState {
    pub(super) fn set_clocks(&mut self, context: &Context<'_>, error: FrontClockError) {
        self.now = context.now;
        self.true_time = context.events.now();
        self.wall =
            WallTime(context.wall().0.saturating_add_signed(error.micros_at(self.true_time)));
        self.wants_lines = context.trace.wants_lines();
    }

    /// Wakes the tasks whose calls or sleeps are over.
    pub(super) fn wake_due(&mut self) {
        for waker in self.session.take_wakes(Vec::new()) {
            waker.wake();
        }
        while let Some(first) = self.sleepers.first_entry()
            && first.key().0 <= self.now
        {
            first.remove().wake();
        }
    }
}

/// The simulated world as a front's core sees it.
#[derive(Clone)]
pub struct SimHost {
    state: Rc<RefCell<HostState>>,
    config: FrontConfig,
}

impl std::fmt::Debug for SimHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.config.fmt(f)
    }
}

/// A call under way. If it is dropped, its operations are cancelled.
struct HostCall<'a> {
    host: &'a SimHost,
    call: CallId,
    begun: Vec<Result<OpId, Error>>,
}

impl Drop for HostCall<'_> {
    fn drop(&mut self) {
        let session = &mut self.host.state().session;
        for op in self.begun.drain(..).flatten() {
            session.cancel(op);
        }
        session.close(self.call);
    }
}

impl SimHost {
    pub(super) fn new(session: FrontSession, config: FrontConfig, rng: Rng) -> Self {
        let state = HostState {
            session,
            sleepers: BTreeMap::new(),
            sleeps: 0,
            spawned: Vec::new(),
            lines: Vec::new(),
            wants_lines: false,
            now: Micros(0),
            wall: WallTime(0),
            true_time: Micros(0),
            rng,
        };
        let state = Rc::new(RefCell::new(state));
        Self { state, config }
    }

    pub(super) fn state(&self) -> RefMut<'_, HostState> {
        self.state.borrow_mut()
    }

    pub(super) fn clock_error(&self) -> FrontClockError {
        self.config.clock_error
    }

    /// The true time, by which the clients of different fronts act together. The core never sees it.
    #[must_use]
    pub fn true_time(&self) -> Micros {
        self.state().true_time
    }

    /// How often its operations were tried again.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.state().session.counters()
    }

    /// Adds a line to the trace.
    pub fn log(&self, text: std::fmt::Arguments<'_>) {
        let mut state = self.state();
        if state.wants_lines {
            state.lines.push(text.to_string());
        }
    }

    fn deadline(&self) -> Micros {
        self.now() + self.config.deadline
    }

    /// Runs `count` operations, each of which `begin` begins, and waits for all their results.
    pub(super) async fn call(
        &self,
        count: usize,
        begin: impl Fn(&mut FrontSession, CallId, usize) -> Result<OpId, NotStarted>,
    ) -> Vec<OpResult> {
        let call = self.state().session.open();
        let begin = |at| {
            begin(&mut self.state().session, call, at).map_err(|why| match why {
                NotStarted::Refused(error) => error,
                NotStarted::Full => unreachable!("a simulated front has few operations"),
            })
        };
        let mut running = HostCall { host: self, call, begun: (0..count).map(begin).collect() };
        poll_fn(|cx| {
            let session = &mut self.state().session;
            if !session.is_over(call) {
                session.follow(call, cx.waker());
                return Poll::Pending;
            }
            let take = |begun: Result<OpId, Error>| session.take(begun?);
            Poll::Ready(running.begun.drain(..).map(take).collect())
        })
        .await
    }

    pub(crate) async fn run_until<'o, O: Into<AnyOperation<'o>>>(
        &self,
        deadline: Micros,
        count: usize,
        operation: impl Fn(usize) -> O,
    ) -> Vec<OpResult> {
        let all = Vec::from_iter((0..count).map(|at| operation(at).into()));
        let now = self.now();
        let begin =
            |session: &mut FrontSession, call, at| session.begin(now, call, all[at], deadline);
        self.call(count, begin).await
    }

    /// Sends a request to the coordinators.
    ///
    /// # Errors
    /// Their refusal, or that they have not answered in time.
    pub async fn ask(&self, request: Request) -> Result<Answer, Error> {
        let deadline = self.deadline();
        let ask =
            |session: &mut FrontSession, call, _| session.ask(call, request.clone(), deadline);
        match self.call(1, ask).await.remove(0)? {
            Outcome::Answer(answer) => Ok(*answer),
            other => unreachable!("a request has got {other:?}"),
        }
    }

    /// The tables, with all that was decided before.
    pub(crate) async fn tables(&self) -> Result<Vec<MappedTable>, Error> {
        self.refresh_map(self.deadline()).await?;
        Ok(self.state().session.tables().to_vec())
    }

    pub(crate) fn map_version(&self) -> ramkeep_wire::MapVersion {
        self.state().session.map_version()
    }

    /// Waits for a map with all that was decided before.
    async fn refresh_map(&self, deadline: Micros) -> Result<(), Error> {
        let number = self.state().session.refresh_map();
        poll_fn(|cx| {
            let mut state = self.state();
            if state.session.has_map(number)? {
                return Poll::Ready(Ok(()));
            } else if state.now >= deadline {
                return Poll::Ready(Err(LATE));
            }
            state.session.wait_for_room(cx.waker(), deadline);
            Poll::Pending
        })
        .await
    }
}

impl FrontHost for SimHost {
    type Table = TableId;
    type Transaction = SimTransaction;

    fn now(&self) -> Micros {
        self.state().now
    }

    fn wall(&self) -> WallTime {
        self.state().wall
    }

    fn random(&self) -> Result<u64, String> {
        Ok(self.state().rng.bits())
    }

    fn node_bytes(&self) -> usize {
        self.config.node_bytes
    }

    async fn sleep(&self, time: Duration) {
        let until = self.now() + time;
        self.state().sleeps += 1;
        let number = self.state().sleeps;
        poll_fn(|cx| {
            let mut state = self.state();
            if state.now >= until {
                return Poll::Ready(());
            }
            state.sleepers.insert((until, number), cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.state().spawned.push(Box::pin(task));
    }

    async fn open_table(&self, name: &str, creates: bool) -> Result<(TableId, TableId), Error> {
        let table = if creates {
            let name = name.to_owned();
            match self.ask(Request::CreateTable { name, once: None }).await? {
                Answer::Table(table) => table.table,
                other => unreachable!("a new table is {other:?}"),
            }
        } else {
            self.refresh_map(self.deadline()).await?;
            let known = self.state().session.table_named(name);
            known.ok_or(Error::TableNotFound)?
        };
        Ok((table, table))
    }

    async fn keep_together(&self, name: &str) -> Result<(), Error> {
        self.ask(Request::SetTogether { name: name.to_owned(), is_together: true }).await.map(drop)
    }

    fn master_of(&self, table: &TableId, key: &[u8]) -> Option<ServerId> {
        self.state().session.master_of(*table, key)
    }

    fn is_on_one_master(&self, table: &TableId) -> bool {
        self.state().session.is_on_one_master(*table)
    }

    fn has_fast_commits(&self) -> bool {
        self.config.has_fast_commits
    }

    fn keeps_strings_whole(&self) -> bool {
        self.config.keeps_strings_whole
    }

    fn key_hasher(&self) -> KeyHasher {
        *self.state().session.key_hasher()
    }

    async fn run_all<'o, O: Into<AnyOperation<'o>>>(
        &self,
        _: &TableId,
        count: usize,
        operation: impl Fn(usize) -> O,
    ) -> Vec<OpResult> {
        self.run_until(self.deadline(), count, operation).await
    }

    async fn run_wait(&self, _: &TableId, wait: &EncodedOperation) -> OpResult {
        self.run_until(self.deadline() + MAX_WAIT_TIME, 1, |_| wait).await.remove(0)
    }

    fn transaction(&self) -> SimTransaction {
        SimTransaction::new(self.clone(), self.deadline())
    }

    async fn transact<T, E: From<Error>>(
        &self,
        time: Option<Duration>,
        body: impl AsyncFnOnce(&mut SimTransaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let deadline = self.now() + time.unwrap_or(self.config.deadline);
        let mut transaction = SimTransaction::new(self.clone(), deadline);
        loop {
            let result = body.clone()(&mut transaction).await;
            if transaction.settle(result.is_ok()).await? {
                return result;
            }
        }
    }

    /// A script is a list of commands, one a line. Its reply is the array of theirs. The line `PAUSE` takes
    /// `SCRIPT_PAUSE`, and has no reply.
    async fn script(
        attempt: &mut JobAttempt<'_, Self>,
        _: &Command,
        request: &[Bytes],
    ) -> Result<Reply, CommandFault> {
        let mut replies = Vec::new();
        for line in request[1].split(|byte| *byte == b'\n') {
            if line == b"PAUSE" {
                attempt.front.host.sleep(SCRIPT_PAUSE).await;
                continue;
            }
            let words = line.split(|byte| *byte == b' ');
            let call = Vec::from_iter(words.map(Bytes::copy_from_slice));
            replies.push(attempt.command(commands::of(&call)?, &call).await?);
        }
        Ok(Reply::Array(replies))
    }

    fn count_collected(&self) {
        self.log(format_args!("has collected the parts of a collection"));
    }
}
