//! An admin's workload: creates and drops its own tables, and checks that each request ran exactly
//! once.
//!
//! # Invariants
//! 1. The admin has one request open at a time. The request is resent until it is answered or the drop is forced, and
//!    earlier copies may arrive at any time.
//! 2. No other process creates or drops its tables, so the admin can predict the map.

use std::time::Duration;

use ramkeep_coordinator_client::{Answered, CoordinatorClient, Sequencing, is_mutation};
use ramkeep_wire::coordinator::{Answer, Refused, Request};
use ramkeep_wire::{ClientLease, MapVersion, Micros, ProtocolVersion, TableId};

use crate::context::Context;

/// The interval between renewals of the client lease.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// The pause before retrying a request that hit a limit.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// After this time, an admin forces its drop, whose tablet may be lost for good. Its tables have no transactions.
const DROP_DEADLINE: Duration = Duration::from_secs(20);

/// The configuration of an admin.
#[derive(Clone, Debug, Default)]
pub struct AdminConfig {
    /// Its number, in the names of its tables.
    pub number: u32,
    /// Longest time between two requests, microseconds.
    pub think: u64,
    /// Tables that it makes, at most.
    pub rounds: u32,
    /// The number of idle client leases to open first.
    pub leases: u64,
}

/// The tag of the admin's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admin;

/// The steps of one round, over and over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
enum AdminStep {
    #[default]
    Make,
    LookForIt,
    Drop,
    ForceDrop,
    LookAgain,
    /// Opens the lease again with the same nonce, which must return the same lease.
    OpenLease,
}

/// What the request under way is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AdminRequest {
    Round,
    Script,
}

/// An admin's progress and results.
#[derive(Debug, Default)]
pub struct AdminDriver {
    config: AdminConfig,
    nonce: [u8; 16],
    /// The idle leases opened so far.
    opened: u64,
    lease: Option<ClientLease>,
    renewed: Micros,
    not_before: Micros,
    round: AdminStep,
    rounds: u32,
    table: Option<TableId>,
    /// The highest table id that it was given.
    highest: TableId,
    /// The request is being retried and may have run already.
    perhaps: bool,
    asked: Option<AdminRequest>,
    /// A scripted request and its answer.
    script: Option<Request>,
    answer: Option<Answer>,
    /// Answers that contradict the admin's requests.
    pub complaints: Vec<String>,
}

impl AdminDriver {
    /// The driver of a new admin, which first opens a client lease.
    #[must_use]
    pub fn new(config: AdminConfig, nonce: [u8; 16]) -> Self {
        Self { config, nonce, ..Self::default() }
    }

    /// Its client lease, once it has one.
    #[must_use]
    pub fn lease(&self) -> Option<ClientLease> {
        self.lease
    }

    /// The driver of the admin that is started in the place of this one.
    #[must_use]
    pub fn successor(&self, nonce: [u8; 16]) -> Self {
        let complaints = self.complaints.clone();
        Self { complaints, rounds: self.rounds, ..Self::new(self.config.clone(), nonce) }
    }

    /// Whether it has done all it was to do.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.asked.is_none() && self.rounds >= self.config.rounds
    }

    /// Sets the number of remaining rounds.
    pub fn more_rounds(&mut self, rounds: u32) {
        self.config.rounds = self.rounds + rounds;
    }

    /// Queues a scripted request.
    pub fn ask_for(&mut self, request: Request) {
        self.script = Some(request);
        self.not_before = Micros(0);
    }

    /// The answer to the scripted request.
    #[must_use]
    pub fn answer(&self) -> Option<&Answer> {
        self.answer.as_ref()
    }

    /// Takes the answer to the scripted request.
    pub fn take_answer(&mut self) -> Option<Answer> {
        self.answer.take()
    }

    /// Delays the next request until `until`, by the admin's clock.
    pub fn hold(&mut self, until: Micros) {
        self.not_before = until;
    }

    /// Its table, while it has one.
    #[must_use]
    pub fn table(&self) -> Option<TableId> {
        self.table
    }

    fn name(&self) -> String {
        format!("admin{}", self.config.number)
    }

    /// When [`Self::act`] is due next.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let is_done = self.rounds >= self.config.rounds && self.lease.is_some();
        match self.asked {
            Some(_) => None,
            None if is_done && self.script.is_none() => {
                Some(self.not_before.max(self.renewed + RENEW_INTERVAL))
            }
            None => Some(self.not_before),
        }
    }

    /// Handles answers and sends the next request.
    pub fn act(&mut self, context: &mut Context<'_>, asking: &mut CoordinatorClient<Admin>) {
        while let Some(answered) = asking.poll_answered() {
            self.answered(context, asking, answered);
        }
        while let Some(lease) = asking.pop_rejected_lease() {
            self.report_violation(format_args!("its lease {lease:?} was forgotten"));
        }
        if self.asked.is_some() || context.now < self.not_before {
            return;
        }
        if let Some((asked, request)) = self.next_request(context.now) {
            self.asked = Some(asked);
            let may_force = asked == AdminRequest::Round
                && matches!(request, Request::DropTable { .. })
                && asking.conversation().peers().cluster_version() >= ProtocolVersion::V20;
            let deadline = may_force.then(|| context.now + DROP_DEADLINE);
            let taken = asking.ask(context.now, Admin, request, deadline);
            taken.expect("it asks one thing at a time");
        }
    }

    /// The scripted request, or else the next request of the round.
    fn next_request(&self, now: Micros) -> Option<(AdminRequest, Request)> {
        match &self.script {
            Some(request) if self.lease.is_some() || !is_mutation(request) => {
                Some((AdminRequest::Script, request.clone()))
            }
            _ => Some((AdminRequest::Round, self.next_of_round(now)?)),
        }
    }

    fn next_of_round(&self, now: Micros) -> Option<Request> {
        let nonce = match self.opened < self.config.leases {
            true => (u128::from_le_bytes(self.nonce) ^ u128::from(self.opened + 1)).to_le_bytes(),
            false => self.nonce,
        };
        let Some(lease) = self.lease else {
            return Some(Request::OpenClientLease { nonce });
        };
        if now.since(self.renewed) >= RENEW_INTERVAL {
            return Some(Request::RenewClientLease { lease });
        }
        let name = self.name();
        let once = None;
        let known = MapVersion(0);
        Some(match self.round {
            AdminStep::Make if self.rounds >= self.config.rounds => return None,
            AdminStep::Make => Request::CreateTable { name, once },
            AdminStep::Drop => Request::DropTable { name, once },
            AdminStep::ForceDrop => Request::ForceDrop(self.table?),
            AdminStep::OpenLease => Request::OpenClientLease { nonce },
            AdminStep::LookForIt | AdminStep::LookAgain => Request::Map { known },
        })
    }

    fn answered(
        &mut self,
        context: &mut Context<'_>,
        asking: &mut CoordinatorClient<Admin>,
        answered: Answered<Admin>,
    ) {
        let asked = self.asked.take();
        let request = answered.request;
        let answer = match answered.outcome {
            Ok(response) => response.answer,
            Err(_)
                if matches!(request, Request::DropTable { .. })
                    && asked == Some(AdminRequest::Round) =>
            {
                self.round = AdminStep::ForceDrop;
                return;
            }
            Err(unanswered) => {
                return self.report_violation(format_args!("{request:?}: {unanswered}"));
            }
        };
        context.log(format_args!("{request:?} is answered {}", brief(&answer)));
        if asked == Some(AdminRequest::Script) {
            self.script = None;
            self.answer = Some(answer);
            return;
        }
        if let Answer::Refused(Refused::Limit(_)) = answer {
            self.perhaps = true;
            self.not_before = context.now + RETRY_DELAY;
            return;
        }
        match self.check_answer(context.now, &request, answer) {
            Ok(()) => {
                self.perhaps = false;
                let busy = self.opened < self.config.leases;
                let think = if busy { 0 } else { self.config.think };
                self.not_before = context.now + context.rng.micros(0..think + 1);
            }
            Err(why) => self.report_violation(format_args!("{request:?}: {why}")),
        }
        if let Some(lease) = self.lease {
            asking.set_sequencing(context.now, Sequencing::Under(lease));
        }
    }

    fn report_violation(&mut self, what: std::fmt::Arguments<'_>) {
        let number = self.config.number;
        self.complaints.push(format!("admin {number}: {what}"));
    }

    /// Checks an answer and advances the round.
    fn check_answer(
        &mut self,
        now: Micros,
        request: &Request,
        answer: Answer,
    ) -> Result<(), String> {
        match (request, answer) {
            (Request::OpenClientLease { nonce }, Answer::ClientLease { .. })
                if *nonce != self.nonce =>
            {
                self.opened += 1;
            }
            (Request::OpenClientLease { .. }, Answer::ClientLease { lease, .. }) => {
                match self.lease.replace(lease) {
                    Some(known) if known != lease => {
                        return Err(format!("a retry was given another lease, {lease:?}"));
                    }
                    Some(_) => {
                        self.round = AdminStep::Make;
                        self.rounds += 1;
                    }
                    None => {}
                }
                self.renewed = now;
            }
            (Request::RenewClientLease { .. }, Answer::Noted) => self.renewed = now,
            (Request::CreateTable { .. }, Answer::Table(table)) => {
                if table.table <= self.highest {
                    return Err(format!("{:?} is no new table", table.table));
                }
                self.highest = table.table;
                self.table = Some(table.table);
                self.round = AdminStep::LookForIt;
            }
            (Request::DropTable { .. } | Request::ForceDrop(_), answer)
                if self.is_gone(&answer) =>
            {
                self.table = None;
                self.round = AdminStep::LookAgain;
            }
            (Request::Map { .. }, Answer::Map(Some(map))) => {
                let name = self.name();
                let mut tables = map.tables.iter();
                let found = tables.find(|table| table.name == name).map(|t| t.table);
                if found != self.table {
                    return Err(format!("its table is {:?}, the map has {found:?}", self.table));
                }
                self.round = match self.round {
                    AdminStep::LookForIt => AdminStep::Drop,
                    _ => AdminStep::OpenLease,
                };
            }
            (_, answer) => return Err(brief(&answer)),
        }
        Ok(())
    }

    fn is_gone(&self, answer: &Answer) -> bool {
        let none = Answer::Refused(Refused::NoSuchTable);
        *answer == Answer::Dropped || (self.perhaps && *answer == none)
    }
}

fn brief(answer: &Answer) -> String {
    match answer {
        Answer::Map(map) => format!("map {:?}", map.as_ref().map(|map| map.version)),
        other => format!("{other:?}"),
    }
}
