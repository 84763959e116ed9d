//! A client's bookkeeping: starts the workload's calls and records their results.
//!
//! # Invariants
//! 1. Every operation is recorded in the history before it can be sent.
//! 2. Cancelled operations and those of a dead client stay open: they take effect at any later
//!    moment, or never.

use std::time::Duration;

use ramkeep_client::session::{CallId, ClientSession, NotStarted, OpId};
use ramkeep_client::{Error, Operation, Outcome, Page, ScanPosition};
use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::{Micros, TableId};

use super::asked::{AskedOp, following};
use super::convert::{describe, describe_result};
use super::expiring::ExpiringCall;
use super::scan::WorkloadScan;
use super::{ClientStep, PlannedCall, Workload};
use crate::context::Context;
use crate::history::{Observed, TableKey};

/// The name of a table that all clients use, by its number.
pub(crate) fn table_name(number: usize) -> String {
    format!("sim{number}")
}
/// The deadline for creating a table.
const CREATE_DEADLINE: Duration = Duration::from_secs(60);

/// What a client process starts with.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Its number, in histories and values.
    pub number: u32,
    /// Tables, which all clients use: its keys are spread over them.
    pub tables: usize,
    /// Its sessions: connections to each server.
    pub sessions: usize,
    /// How long operations may take.
    pub deadline: Duration,
    /// Calls under way at once.
    pub depth: usize,
    /// Longest time between the begin of a call and the next, microseconds.
    pub think: u64,
}

/// What a call is for.
#[derive(Debug)]
enum Purpose {
    Create,
    Scan(Box<WorkloadScan>),
    Expiring(ExpiringCall),
    Keys {
        asked: Vec<AskedOp>,
        /// An admin may drop the table.
        doomed: bool,
    },
}

#[derive(Debug)]
struct WorkloadCall {
    session: usize,
    id: CallId,
    begun: Vec<Result<OpId, Error>>,
    purpose: Purpose,
    cancelled_at: Option<Micros>,
    held_until: Micros,
}

/// A client's workload, running calls and results.
#[derive(Debug)]
pub struct ClientDriver {
    config: ClientConfig,
    workload: Workload,
    tables: Vec<TableId>,
    under: Vec<WorkloadCall>,
    next_call: Micros,
    /// What scans returned more than once.
    pub repeated: Vec<TableKey>,
    /// Errors that no plan within the promise explains.
    pub complaints: Vec<String>,
    /// The number of finished operations, and how many of them succeeded.
    pub ended: (u64, u64),
    /// Operations that ended in a refusal which is no failure: a rejection, no counter, no memory.
    pub rejected: u64,
}

impl ClientDriver {
    /// The driver of a client that runs `workload`.
    #[must_use]
    pub fn new(config: ClientConfig, workload: Workload) -> Self {
        Self {
            config,
            workload,
            tables: Vec::new(),
            under: Vec::new(),
            next_call: Micros(0),
            repeated: Vec::new(),
            complaints: Vec::new(),
            ended: (0, 0),
            rejected: 0,
        }
    }

    /// Whether all its work is done and answered.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.workload.is_over() && self.under.is_empty()
    }

    /// Calls under way.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.under.len()
    }

    /// Returns the workload and ends the current think time.
    pub fn workload_mut(&mut self) -> &mut Workload {
        self.next_call = Micros(0);
        &mut self.workload
    }

    /// The tables it works on, as far as it knows.
    #[must_use]
    pub fn tables(&self) -> &[TableId] {
        &self.tables
    }

    fn has_tables(&self) -> bool {
        self.tables.len() == self.config.tables
    }

    /// Assigns a key to a table, the same for all clients.
    #[must_use]
    pub fn place(&self, key: &[u8]) -> Option<TableKey> {
        let sum: usize = key.iter().map(|byte| usize::from(*byte)).sum();
        let table = self.tables.get(sum % self.config.tables)?;
        Some((*table, key.to_vec()))
    }

    /// Operations that failed.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.ended.0 - self.ended.1 - self.rejected
    }

    fn is_free(&self) -> bool {
        match self.has_tables() {
            true => !self.workload.is_over() && self.under.len() < self.config.depth,
            false => self.under.is_empty(),
        }
    }

    /// When [`Self::act`] is due next.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let calls = self.under.iter().flat_map(|call| {
            let held = (call.held_until > Micros(0)).then_some(call.held_until);
            held.into_iter().chain(call.cancelled_at)
        });
        calls.chain(self.is_free().then_some(self.next_call)).min()
    }

    /// Collects finished calls, cancels due ones and starts new ones. Returns whether it started
    /// any.
    pub fn act<L: Clone>(
        &mut self,
        context: &mut Context<'_>,
        sessions: &mut [ClientSession<L>],
    ) -> bool {
        let mut begun = self.end_calls(context, sessions);
        while self.is_free() && context.now >= self.next_call {
            begun = true;
            match self.has_tables() {
                true => self.begin(context, sessions),
                false => self.create_table(context, sessions),
            }
        }
        begun
    }

    fn create_table<L: Clone>(&mut self, context: &Context<'_>, sessions: &mut [ClientSession<L>]) {
        let id = sessions[0].open();
        let name = table_name(self.tables.len());
        let request = Request::CreateTable { name, once: None };
        let asked = sessions[0].ask(id, request, context.now + CREATE_DEADLINE);
        let begun = vec![Ok(asked.expect("there is room for one request"))];
        self.keep(0, id, begun, Purpose::Create);
    }

    fn keep(
        &mut self,
        session: usize,
        id: CallId,
        begun: Vec<Result<OpId, Error>>,
        purpose: Purpose,
    ) -> &mut WorkloadCall {
        self.under.push(WorkloadCall {
            session,
            id,
            begun,
            purpose,
            cancelled_at: None,
            held_until: Micros(0),
        });
        self.under.last_mut().expect("just added")
    }

    fn begin<L: Clone>(&mut self, context: &mut Context<'_>, sessions: &mut [ClientSession<L>]) {
        let Some(plan) = self.workload.next_call() else {
            return;
        };
        self.next_call = context.now + context.rng.micros(0..self.config.think + 1);
        let session = context.rng.index(sessions.len());
        let call = match plan.steps[0] {
            ClientStep::Scan => {
                let table = *context.rng.choose(&self.tables);
                let scan = Box::new(WorkloadScan::begin(context, table));
                let from = ScanPosition::default();
                self.begin_page(context, &mut sessions[session], session, &from, scan)
            }
            ClientStep::Expiring => self.begin_expiring(context, &mut sessions[session], session),
            ClientStep::Key(..) | ClientStep::Following(..) | ClientStep::Doomed(..) => {
                self.begin_keys(context, &mut sessions[session], session, &plan)
            }
        };
        call.cancelled_at = plan.cancelled_after.map(|after| context.now + after);
        if !plan.held_for.is_zero() {
            call.held_until = context.now + plan.held_for;
        }
    }

    fn begin_keys<L: Clone>(
        &mut self,
        context: &mut Context<'_>,
        session: &mut ClientSession<L>,
        number: usize,
        plan: &PlannedCall,
    ) -> &mut WorkloadCall {
        let mut doomed = false;
        let mut asked = Vec::new();
        for step in &plan.steps {
            let place = |key: &[u8]| self.place(key).expect("all tables are known");
            let (place, action) = match step.clone() {
                ClientStep::Key(key, action) => (place(&key), action),
                ClientStep::Following(key, action) => {
                    (place(&key), following(context.history, &place(&key), action))
                }
                ClientStep::Doomed(place, action) => {
                    doomed = true;
                    (place, action)
                }
                ClientStep::Scan | ClientStep::Expiring => continue,
            };
            let is_newer = !plan.is_scripted && self.workload.draws_newer();
            let op = AskedOp::begin(context.history, self.config.number, place, action, is_newer);
            if context.trace.wants_lines() {
                let key = String::from_utf8_lossy(&op.place.1);
                let form = if is_newer { " (newer form)" } else { "" };
                context.log(format_args!("asks {key} {}{form}", describe(&op.action)));
            }
            asked.push(op);
        }
        let id = session.open();
        let mut begun = Vec::new();
        let deadline = context.now + self.config.deadline;
        let operations = asked.iter().map(AskedOp::operation);
        session.begin_many(context.now, id, operations, deadline, &mut begun);
        for op in asked.split_off(begun.len()) {
            op.end(context.history, Observed::Failed, None);
        }
        self.keep(number, id, begun, Purpose::Keys { asked, doomed })
    }

    fn begin_page<L: Clone>(
        &mut self,
        context: &Context<'_>,
        session: &mut ClientSession<L>,
        number: usize,
        from: &ScanPosition,
        scan: Box<WorkloadScan>,
    ) -> &mut WorkloadCall {
        let id = session.open();
        let deadline = context.now + self.config.deadline;
        let table = scan.table();
        let page = Operation::Scan { table, from };
        let begun = session.begin(context.now, id, page, deadline);
        let begun = begun.map_err(not_started);
        self.keep(number, id, vec![begun], Purpose::Scan(scan))
    }

    fn begin_expiring<L: Clone>(
        &mut self,
        context: &mut Context<'_>,
        session: &mut ClientSession<L>,
        number: usize,
    ) -> &mut WorkloadCall {
        let id = session.open();
        let deadline = context.now + self.config.deadline;
        let call = ExpiringCall::begin(context, &self.tables, self.workload.draws_newer());
        context.log(format_args!("asks {call:?}"));
        let operation = call.operation(&context.history.lifetimes);
        let begun = session.begin(context.now, id, operation, deadline);
        let begun = begun.map_err(not_started);
        self.keep(number, id, vec![begun], Purpose::Expiring(call))
    }

    fn end_calls<L: Clone>(
        &mut self,
        context: &mut Context<'_>,
        sessions: &mut [ClientSession<L>],
    ) -> bool {
        let now = context.now;
        let mut more = false;
        for call in std::mem::take(&mut self.under) {
            let session = &mut sessions[call.session];
            if call.cancelled_at.is_some_and(|at| at <= now) {
                context.log(format_args!("gives up {:?}", call.id));
                let ops = call.begun.into_iter().flatten();
                ops.for_each(|op| session.cancel(op));
                session.close(call.id);
            } else if session.is_over(call.id) && call.held_until <= now {
                let results: Vec<_> = call
                    .begun
                    .into_iter()
                    .map(|begun| begun.and_then(|op| session.take(op)))
                    .collect();
                session.close(call.id);
                let number = call.session;
                more |= self.ended(context, session, number, call.purpose, results);
            } else {
                // Clear an expired hold, so that it does not set the timer again.
                let held_until = match call.held_until <= now {
                    true => Micros(0),
                    false => call.held_until,
                };
                self.under.push(WorkloadCall { held_until, ..call });
            }
        }
        more
    }

    /// Records a finished call. Returns whether it started a call for the next page of a scan.
    fn ended<L: Clone>(
        &mut self,
        context: &mut Context<'_>,
        session: &mut ClientSession<L>,
        number: usize,
        purpose: Purpose,
        mut results: Vec<Result<Outcome, Error>>,
    ) -> bool {
        for result in &results {
            let doomed = matches!(purpose, Purpose::Keys { doomed: true, .. });
            let gone = doomed && *result == Err(Error::TableNotFound);
            let creates = matches!(purpose, Purpose::Create);
            self.count(context, result, gone || (creates && result.is_err()));
        }
        match purpose {
            Purpose::Keys { asked, doomed } => {
                for (op, result) in asked.into_iter().zip(results) {
                    let ttl = match &result {
                        Ok(Outcome::Read(Some(object))) => object.ttl,
                        _ => None,
                    };
                    let outcome = match result {
                        // It may have run before the table was dropped, and others may have seen
                        // that.
                        Err(Error::TableNotFound) if doomed => Observed::Unknown,
                        result => self.outcome(result),
                    };
                    op.end(context.history, outcome, ttl);
                }
            }
            Purpose::Expiring(call) => {
                let result = results.pop().expect("the call has one operation");
                call.end(context, result.inspect_err(|error| self.check_error(error)));
            }
            Purpose::Create => {
                if let Some(Ok(Outcome::Answer(answer))) = results.pop()
                    && let Answer::Table(table) = *answer
                {
                    self.tables.push(table.table);
                    self.next_call = context.now;
                }
            }
            Purpose::Scan(scan) => match results.pop() {
                Some(Ok(Outcome::Page(page))) => {
                    return self.paged(context, session, number, *page, scan);
                }
                Some(Err(error)) => self.check_error(&error),
                _ => self.complaints.push("a scan got another answer".into()),
            },
        }
        false
    }

    fn count(&mut self, context: &mut Context<'_>, result: &Result<Outcome, Error>, excused: bool) {
        self.ended.0 += 1;
        self.ended.1 += u64::from(result.is_ok());
        let rejected = matches!(
            result,
            Err(Error::Rejected { .. }
                | Error::NotACounter
                | Error::Overflow
                | Error::OutOfMemory
                | Error::NeedsUpgrade { .. }
                | Error::BelowRemoval { .. })
        );
        self.rejected += u64::from(rejected || excused);
        if context.trace.wants_lines() {
            context.log(format_args!("is answered {}", describe_result(result)));
        }
    }

    fn paged<L: Clone>(
        &mut self,
        context: &mut Context<'_>,
        session: &mut ClientSession<L>,
        number: usize,
        page: Page,
        mut scan: Box<WorkloadScan>,
    ) -> bool {
        scan.found(page.objects);
        if let Some(next) = page.next {
            self.begin_page(context, session, number, &next, scan);
            return true;
        }
        let twice = scan.end(context, self.config.number);
        self.repeated.extend(twice);
        false
    }

    fn outcome(&mut self, result: Result<Outcome, Error>) -> Observed {
        match result {
            Ok(Outcome::Read(Some(object))) => {
                Observed::Found { version: object.version, value: object.value.to_vec() }
            }
            Ok(Outcome::Read(None) | Outcome::TtlSet(None)) => Observed::Absent,
            Ok(Outcome::Written(version) | Outcome::TtlSet(Some(version))) => {
                Observed::Written { version }
            }
            Ok(Outcome::Removed(version)) => Observed::Removed { version },
            Ok(Outcome::Incremented { value, version }) => {
                Observed::Found { version, value: value.to_le_bytes().to_vec() }
            }
            Ok(Outcome::Page(_) | Outcome::Answer(_)) => Observed::Unknown,
            Err(Error::Rejected { version }) => Observed::Rejected { version },
            Err(Error::NotACounter) => Observed::NotACounter,
            Err(Error::Overflow) => Observed::Overflow,
            Err(Error::Timeout { maybe_applied: true }) => Observed::Unknown,
            Err(error) => {
                self.check_error(&error);
                Observed::Failed
            }
        }
    }

    /// Records a complaint, unless a cluster within its promise may return this error.
    fn check_error(&mut self, error: &Error) {
        let expected = matches!(
            error,
            Error::Timeout { .. }
                | Error::Unavailable { .. }
                | Error::NotEnoughBackups
                | Error::OutOfMemory
                | Error::Rejected { .. }
                | Error::NeedsUpgrade { .. }
                | Error::BelowRemoval { .. }
        );
        if !expected {
            self.complaints.push(error.to_string());
        }
    }
}

fn not_started(error: NotStarted) -> Error {
    match error {
        NotStarted::Full => Error::Timeout { maybe_applied: false },
        NotStarted::Refused(error) => error,
    }
}
