//! A teller: the part of a client that works on the bank, one job at a time.

mod crowd;
mod looking;
mod transacting;

use std::time::Duration;

use ramkeep_client::session::{CallId, ClientSession, NotStarted, OpId};
use ramkeep_client::{AnyOperation, Error, Outcome};
use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::indexes::{BY_KEY, SortedBy};
use ramkeep_wire::{Micros, TableId};

pub use self::crowd::{Crowd, Wave};
use self::looking::{Listing, Swap};
use self::transacting::Transacting;
use super::bank::{ACCOUNTS, Business, TABLES};
use crate::context::Context;
use crate::rng::Rng;

/// The deadline of a job.
const DEADLINE: Duration = Duration::from_secs(3);
/// One in this many random transactions has a short deadline, and may leave the line for its keys.
const SHORT_DEADLINE_ONE_IN: u64 = 8;
const SHORT_DEADLINE: Duration = Duration::from_millis(10);
/// The interval between checks of whether the session has a map, which a commit needs.
const MAP_POLL: Duration = Duration::from_millis(300);
/// The index that every object is in at one place, and the one that comes and goes.
const BY_KIND: &str = "kind";
const BY_BALANCE: &str = "balance";

/// A table that comes and goes while transactions write to it. Nobody reads it, but its drop must tear no transfer.
/// The first one is older than the bank's tables, so it has the primary keys.
const JOURNAL: &str = "bank-journal";
/// The share of the jobs that drop the journal.
const DROP_PERCENT: u64 = 3;

type OpResult = Result<Outcome, Error>;

/// What a teller does.
#[derive(Debug)]
enum Job {
    /// The request with this number, of those that make the tables and their lasting indexes.
    Setup(usize),
    /// Makes or drops the index of the balances.
    Index(bool),
    OpenJournal,
    DropJournal,
    Transact(Box<Transacting>),
    Swap(Swap),
    List(Box<Listing>),
}

/// How a step of a job ends.
enum JobStep {
    /// Its operations have begun.
    Waits,
    Done,
}

/// What a job works with.
struct Desk<'a, 'c, L> {
    context: &'a mut Context<'c>,
    session: &'a mut ClientSession<L>,
    tables: &'a [TableId],
    journal: Option<TableId>,
    call: CallId,
    deadline: Micros,
    begun: Vec<Result<OpId, NotStarted>>,
}

impl<L: Clone> Desk<'_, '_, L> {
    fn table(&self, key: u64) -> TableId {
        self.tables[key as usize % 2]
    }

    fn begin<'o>(&mut self, operation: impl Into<AnyOperation<'o>>) -> JobStep {
        let now = self.context.now;
        let call = self.call;
        self.begun.push(self.session.begin(now, call, operation, self.deadline));
        JobStep::Waits
    }

    fn ask(&mut self, request: Request) -> JobStep {
        self.begun.push(self.session.ask(self.call, request, self.deadline));
        JobStep::Waits
    }

    fn set_index(&mut self, name: &str, by: Option<SortedBy>) -> JobStep {
        self.ask(Request::SetIndex { table: self.tables[0], name: name.to_owned(), by, once: None })
    }
}

/// Closes a call that is over, and returns the results of its operations.
fn take_results<L: Clone>(
    session: &mut ClientSession<L>,
    call: CallId,
    begun: Vec<Result<OpId, NotStarted>>,
) -> Vec<OpResult> {
    let take = |begun| match begun {
        Ok(op) => session.take(op),
        Err(NotStarted::Refused(error)) => Err(error),
        Err(NotStarted::Full) => unreachable!("a teller has few operations"),
    };
    let results = begun.into_iter().map(take).collect();
    session.close(call);
    results
}

fn by_field(name: &str) -> SortedBy {
    let name = name.to_owned();
    let is_numeric = false;
    SortedBy::Field { name, is_numeric }
}

#[derive(Debug)]
struct RunningJob {
    job: Job,
    call: CallId,
    deadline: Micros,
    begun: Vec<Result<OpId, NotStarted>>,
}

/// The part of a client that works on the bank.
#[derive(Debug)]
pub struct Teller {
    rng: Rng,
    /// Random jobs that are left.
    jobs: u64,
    /// The longest pause between two, in microseconds.
    think: u64,
    /// Transactions that come before them.
    scripted: Vec<Business>,
    tables: Vec<TableId>,
    /// Whether it uses the [`JOURNAL`], and the journal that it has opened.
    keeps_journal: bool,
    journal: Option<TableId>,
    /// The requests of the setup that are done.
    set_up: usize,
    running: Option<RunningJob>,
    next_job: Micros,
    has_map: bool,
    /// The error of the last job.
    pub failure: Option<Error>,
}

impl Teller {
    const SETUP: usize = TABLES.len() + 2;

    /// A teller with this many random jobs.
    #[must_use]
    pub fn new(mut rng: Rng, jobs: u64, keeps_journal: bool) -> Self {
        Self {
            think: *rng.choose(&[200, 5_000, 40_000]),
            rng,
            jobs,
            scripted: Vec::new(),
            tables: Vec::new(),
            keeps_journal,
            journal: None,
            set_up: 0,
            running: None,
            next_job: Micros(0),
            has_map: false,
            failure: None,
        }
    }

    /// Replaces all jobs that have not begun.
    pub fn only(&mut self, scripted: impl IntoIterator<Item = Business>) {
        self.jobs = 0;
        self.scripted = scripted.into_iter().collect();
        self.next_job = Micros(0);
    }

    fn has_work(&self) -> bool {
        self.jobs > 0 || !self.scripted.is_empty()
    }

    /// Whether it has nothing to do, or waits for an upgrade.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.running.is_none() && !(self.has_work() && self.has_map)
    }

    /// When [`Teller::act`] is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        (self.running.is_none() && self.has_work()).then_some(self.next_job)
    }

    /// Goes on with its job, or begins the next. Returns whether it did.
    pub fn act<L: Clone>(
        &mut self,
        context: &mut Context<'_>,
        session: &mut ClientSession<L>,
    ) -> bool {
        let now = context.now;
        let (mut job, deadline, results) = match self
            .running
            .take_if(|running| session.is_over(running.call))
        {
            Some(over) => (over.job, over.deadline, take_results(session, over.call, over.begun)),
            None if self.next_timeout().is_none_or(|at| at > now) => return false,
            None => match self.draw(context, session) {
                Some(job) => (job, now + DEADLINE, Vec::new()),
                None => return true,
            },
        };
        let call = session.open();
        let tables = self.tables.clone();
        let journal = self.journal;
        let mut desk =
            Desk { context, session, tables: &tables, journal, call, deadline, begun: Vec::new() };
        match self.step(&mut desk, &mut job, results) {
            Ok(JobStep::Waits) => {
                self.running = Some(RunningJob { job, call, deadline, begun: desk.begun });
            }
            ended => {
                session.close(call);
                self.end(context, &job, ended.err());
            }
        }
        true
    }

    fn draw<L: Clone>(
        &mut self,
        context: &mut Context<'_>,
        session: &mut ClientSession<L>,
    ) -> Option<Job> {
        self.has_map = session.map_number() > 0;
        if !self.has_map {
            session.refresh_map();
            self.next_job = context.now + MAP_POLL;
            return None;
        }
        if self.keeps_journal && self.scripted.is_empty() {
            let job = match self.journal {
                None => Some(Job::OpenJournal),
                Some(_) => self.rng.percent(DROP_PERCENT).then_some(Job::DropJournal),
            };
            if job.is_some() {
                self.jobs -= 1;
                return job;
            }
        }
        if self.set_up < Self::SETUP {
            return Some(Job::Setup(self.set_up));
        }
        let rng = &mut self.rng;
        let scripted = self.scripted.pop();
        self.jobs -= u64::from(scripted.is_none());
        Some(match rng.below(0..20) {
            0 if scripted.is_none() => Job::Index(rng.percent(70)),
            1..=3 if scripted.is_none() => Job::Swap(Swap::new(context, rng.below(0..ACCOUNTS))),
            4..=6 if scripted.is_none() => {
                Job::List(Box::new(Listing::draw(context, rng, &self.tables)))
            }
            _ => {
                // No number is drawn for this, so that the planted faults keep their seeds.
                let is_hurried =
                    scripted.is_none() && self.jobs.is_multiple_of(SHORT_DEADLINE_ONE_IN);
                let deadline = context.now + if is_hurried { SHORT_DEADLINE } else { DEADLINE };
                let business = scripted.unwrap_or_else(|| Business::draw(rng));
                let is_slow = rng.percent(50);
                Job::Transact(Box::new(Transacting::new(context, business, is_slow, deadline)))
            }
        })
    }

    /// `results` is empty at the first step.
    fn step<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        job: &mut Job,
        mut results: Vec<OpResult>,
    ) -> Result<JobStep, Error> {
        match job {
            Job::Transact(job) => job.step(desk, results),
            Job::Swap(job) => job.step(desk, results.pop()),
            Job::List(job) => job.step(desk, results),
            Job::Setup(_) | Job::Index(_) if !results.is_empty() => {
                if let Outcome::Answer(answer) = results.remove(0)?
                    && let Answer::Table(table) = *answer
                {
                    self.tables.push(table.table);
                }
                self.set_up += usize::from(matches!(job, Job::Setup(_)));
                Ok(JobStep::Done)
            }
            Job::OpenJournal | Job::DropJournal if !results.is_empty() => {
                self.journal = None;
                if let Outcome::Answer(answer) = results.remove(0)?
                    && let Answer::Table(table) = *answer
                {
                    self.journal = Some(table.table);
                }
                Ok(JobStep::Done)
            }
            Job::OpenJournal => {
                Ok(desk.ask(Request::CreateTable { name: JOURNAL.to_owned(), once: None }))
            }
            Job::DropJournal => {
                Ok(desk.ask(Request::DropTable { name: JOURNAL.to_owned(), once: None }))
            }
            Job::Index(exists) => {
                Ok(desk.set_index(BY_BALANCE, exists.then(|| by_field(BY_BALANCE))))
            }
            Job::Setup(number) => Ok(match (TABLES.get(*number), *number == TABLES.len()) {
                (Some(&name), _) => {
                    desk.ask(Request::CreateTable { name: name.to_owned(), once: None })
                }
                (None, true) => desk.set_index(BY_KEY, Some(SortedBy::Key)),
                (None, false) => desk.set_index(BY_KIND, Some(by_field(BY_KIND))),
            }),
        }
    }

    fn end(&mut self, context: &mut Context<'_>, job: &Job, failure: Option<Error>) {
        context.log(format_args!("teller ends {job:?}: {failure:?}"));
        let is_expected = match &failure {
            None | Some(Error::Timeout { .. } | Error::NoRoomForIndex) => true,
            Some(Error::IndexNotFound) => match job {
                Job::List(listing) => listing.index == Some(BY_BALANCE),
                _ => matches!(job, Job::Index(false)),
            },
            Some(Error::TableNotFound) if matches!(job, Job::Transact(_)) => {
                self.journal.take().is_some()
            }
            Some(error) => {
                error.is_safe_to_repeat()
                    || matches!(
                        job,
                        Job::Setup(_) | Job::Index(_) | Job::OpenJournal | Job::DropJournal
                    )
            }
        };
        if !is_expected {
            context
                .history
                .attempts
                .violations
                .push(format!("a teller was told {failure:?} for {job:?}"));
        }
        self.next_job = context.now + self.rng.micros(1..self.think);
        self.failure = failure;
    }
}
