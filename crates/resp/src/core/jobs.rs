//! What a connection gives the core to run.

use std::cell::Cell;
use std::rc::Rc;

use ramkeep_client::internal::Stamp;
use ramkeep_wire::Micros;

use crate::commands::{self, Command};
use crate::data::{Place, Stop};
use crate::limits::WORD_BYTES;
use crate::protocol::{Reply, Request};

/// A request whose number of arguments fits its command.
#[derive(Clone, Debug)]
pub struct Step {
    /// Its row in the table of commands.
    pub command: &'static Command,
    /// Its words, the name first.
    pub request: Request,
}

/// A key, as `WATCH` has found it.
pub type Watched = (Place, Stamp);

/// What must be atomic: a command, or all of a `MULTI`.
#[derive(Clone, Debug)]
pub struct AtomicJob {
    /// The database that is selected when it begins.
    pub db: u8,
    /// Its commands.
    pub steps: Vec<Step>,
    /// It runs only if none of these has changed.
    pub watched: Vec<Watched>,
}

/// What a connection and its jobs know of each other.
#[derive(Debug, Default)]
pub struct Caller {
    /// Whether it waits for jobs. It then looks out for the end of its stream.
    pub is_waiting: Cell<bool>,
    /// Whether its client has closed its side.
    pub has_left: Cell<bool>,
}

/// A job that a connection waits for.
#[derive(Debug)]
pub(super) struct SubmittedJob {
    pub(super) job: AtomicJob,
    pub(super) caller: Rc<Caller>,
    pub(super) began: Micros,
    pub(super) deadline: Option<Micros>,
}

/// The replies of a job, and the database that it has left selected. `None`: a watched key has changed.
pub type Done = Option<(Vec<Reply>, u8)>;

impl Step {
    /// The step of a request.
    ///
    /// # Errors
    /// Why it is no command, and the request.
    pub fn of(request: Request) -> Result<Self, (Stop, Request)> {
        match commands::of(&request) {
            Ok(command) => Ok(Self { command, request }),
            Err(stop) => Err((stop, request)),
        }
    }

    /// Its memory.
    pub fn size(&self) -> usize {
        self.request.iter().map(|word| word.len() + WORD_BYTES).sum()
    }
}

impl AtomicJob {
    /// A single command.
    pub fn of(db: u8, step: Step) -> Self {
        Self { db, steps: vec![step], watched: Vec::new() }
    }

    /// Whether it only walks through the keys of databases. That holds no key, and takes as long as they
    /// are large, so each of its round trips has a deadline of its own.
    pub(super) fn only_walks(&self) -> bool {
        let walks = |name| matches!(name, "keys" | "dbsize" | "randomkey");
        matches!((&self.steps[..], &self.watched[..]), ([step], []) if walks(step.command.name))
    }

    /// The steps before its first `SELECT`.
    pub fn steps_in_db(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().take_while(|step| step.command.name != "select")
    }
}
