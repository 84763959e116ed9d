//! The *jobs* that a connection submits to the core, and the state that it shares with them. A job is one
//! command, or all commands of a `MULTI`.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use ramkeep_wire::Micros;

use super::{TaskSignal, WatchedState};
use crate::commands::{self, Args, Command, DatabaseUse, KeyEffect, Runner};
use crate::data::{DbKey, Stop};
use crate::limits::WORD_BYTES;
use crate::protocol::{Reply, Request};

/// A valid request: it names a command, and has the right number of arguments for that command.
#[derive(Clone, Debug)]
pub struct Step {
    /// Its row in the table of commands.
    pub command: &'static Command,
    /// Its words, the name first.
    pub request: Request,
}

/// A request that names no command, or has a wrong number of arguments.
#[derive(Debug)]
pub struct InvalidRequest(Request);

/// A request after the lookup of its command. An invalid request also waits in the pipeline, so that its
/// error is sent in order.
pub type ParsedRequest = Result<Step, InvalidRequest>;

/// A watched key, with its state at the time of `WATCH`.
pub type Watched = (DbKey, WatchedState);

/// A unit of atomic execution: one command, or all commands of a `MULTI`.
#[derive(Clone, Debug)]
pub struct AtomicJob {
    /// The database that is selected when the job begins.
    pub db: u8,
    pub steps: Vec<Step>,
    /// The job runs only if none of these keys has changed.
    pub watched: Vec<Watched>,
}

/// The state that a connection shares with its jobs.
#[derive(Debug, Default)]
pub struct Caller {
    /// Whether the connection waits for jobs. Meanwhile it polls its socket, to notice if the client closes.
    pub is_waiting: Cell<bool>,
    /// Whether the client can still send requests.
    pub input: Cell<ClientInput>,
    /// Whether the client is known to read no further reply.
    pub is_disconnected: Cell<bool>,
    /// The latest script call that was stopped because the client had closed. The same call does not run
    /// again.
    pub stopped_script: RefCell<Request>,
    /// Whether the connection must close after its running command. A blocking command then stops waiting.
    pub must_close: Cell<bool>,
    /// The stage of its blocking command.
    pub blocking: Cell<BlockingStage>,
    /// The reply with which `CLIENT UNBLOCK` ends that command.
    pub unblocked: RefCell<Option<Reply>>,
    /// Wakes the connection while it is blocked or subscribed.
    pub signal: TaskSignal,
}

/// The state of the TCP stream from a client.
///
/// The end of the stream does not tell whether the client has gone, or has closed only its sending side. A
/// blocking pop must know, because an element that is sent to a closed socket is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientInput {
    /// The stream has not ended.
    #[default]
    Open,
    /// The stream has ended. The client may have closed both directions, or may still read.
    Ended,
    /// The connection sends only the first byte of a pop's reply, as a probe. If the client has gone, its
    /// machine answers with a TCP reset.
    Probing,
    /// No reset has come, so the client still reads.
    HalfClosed,
}

/// The stage of a connection's blocking command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BlockingStage {
    /// No blocking command is running.
    #[default]
    None,
    /// The command has not read its keys yet.
    FirstAttempt,
    /// At least one attempt has found nothing.
    Blocked,
}

impl Caller {
    /// Whether it runs a blocking command.
    #[must_use]
    pub fn is_blocking(&self) -> bool {
        self.blocking.get() != BlockingStage::None
    }

    /// Whether its client has closed at least its sending side.
    #[must_use]
    pub fn has_closed(&self) -> bool {
        self.is_disconnected.get() || self.input.get() != ClientInput::Open
    }

    /// Whether the client has left, so that its blocking command must not pop an element. As in Redis, a
    /// half-closed client gets an element that is already there, but cannot wait for one.
    pub(super) fn has_cancelled_blocking(&self) -> bool {
        match self.blocking.get() {
            BlockingStage::None => false,
            BlockingStage::FirstAttempt => self.is_disconnected.get(),
            BlockingStage::Blocked => self.has_closed(),
        }
    }

    /// Asks the connection to close after its running command, so that no reply is lost.
    pub fn request_close(&self) {
        self.must_close.set(true);
        self.signal.raise();
    }
}

/// A job that a connection waits for.
#[derive(Debug)]
pub(super) struct SubmittedJob {
    pub(super) job: AtomicJob,
    pub(super) caller: Rc<Caller>,
    pub(super) began: Micros,
    pub(super) deadline: Option<Micros>,
}

/// The replies of a job, and the database that is selected after it. `None` if the job has not run because a
/// watched key has changed.
pub type JobOutcome = Option<(Vec<Reply>, u8)>;

impl InvalidRequest {
    /// The word that should have named a command.
    pub fn first_word(&self) -> &Bytes {
        &self.0[0]
    }

    /// The error reply. It is formatted only on demand, so it takes no memory while the request is queued.
    pub fn error(&self) -> Stop {
        commands::refusal(&self.0)
    }
}

impl Step {
    /// Looks up the command of a request.
    pub fn of(request: Request) -> ParsedRequest {
        match commands::find(&request) {
            Some(command) => Ok(Self { command, request }),
            None => Err(InvalidRequest(request)),
        }
    }

    pub fn args(&self) -> Args<'_> {
        Args::new(self.command.name, &self.request)
    }

    pub(super) fn is_script(&self) -> bool {
        matches!(self.command.runner, Runner::Script(_))
    }

    pub(super) fn publishes(&self) -> bool {
        self.command.database == Some(DatabaseUse::Publishes)
    }

    /// The memory of the request, in bytes.
    pub fn size(&self) -> usize {
        self.request.iter().map(|word| word.len() + WORD_BYTES).sum()
    }
}

impl AtomicJob {
    /// The job's command, if the job is a single script call.
    pub(super) fn script(&self) -> Option<&Step> {
        self.steps.first().filter(|step| self.steps.len() == 1 && step.is_script())
    }

    /// Whether one of its commands may change a key.
    pub(super) fn may_write(&self) -> bool {
        self.steps.iter().any(|step| step.command.effect != KeyEffect::Reads)
    }

    /// Whether the job is a single command on one key. Its client regards that as a plain read or write, and
    /// not as a transaction.
    pub(super) fn has_one_key(&self) -> bool {
        let [step] = &self.steps[..] else { return false };
        self.watched.is_empty()
            && !step.is_script()
            && step.command.database.is_none()
            && step.command.keys_of(&step.request).take(2).count() == 1
    }

    /// Creates a job of a single command.
    pub fn of(db: u8, step: Step) -> Self {
        Self { db, steps: vec![step], watched: Vec::new() }
    }

    /// Whether the job only scans the keys of databases. A scan locks no key, and its duration
    /// grows with the database, so each of its round trips has its own deadline.
    pub(super) fn only_walks(&self) -> bool {
        self.sole_database_use() == Some(DatabaseUse::Walks)
    }

    /// The databases to flush, if the job is a single `FLUSHDB` or `FLUSHALL`.
    pub(super) fn only_flushes(&self) -> Option<Range<u8>> {
        match self.sole_database_use()? {
            DatabaseUse::Flushes(scope) => Some(scope.databases(self.db)),
            _ => None,
        }
    }

    /// The job's use of whole databases, if it is a single command and watches no key.
    fn sole_database_use(&self) -> Option<DatabaseUse> {
        match &self.steps[..] {
            [step] if self.watched.is_empty() => step.command.database,
            _ => None,
        }
    }

    /// The steps before the job's first `SELECT`. Only these are known to run in the database `self.db`.
    pub fn steps_in_db(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().take_while(|step| step.command.database != Some(DatabaseUse::Selects))
    }
}
