//! One transaction of a teller, with its attempts, as `Client::transact` runs it.

use ramkeep_client::internal::{Attempt, CommitKind, EncodedOperation, Ending};
use ramkeep_client::{Error, NewObject, NewValue};
use ramkeep_wire::Micros;

use super::{Desk, JobStep, OpResult};
use crate::check::serial::{AttemptNumber, RecordedOutcome, is_fast};
use crate::context::Context;
use crate::workload::bank::{Account, Business, JOURNAL_PREFIX, audit, dependencies, name};

const JOURNAL_KEYS: u8 = 16;

/// What the operations under way are for.
#[derive(Debug)]
enum AttemptStage {
    Reserving,
    Reading,
    Validating,
    Committing,
}

/// A teller's transaction that is under way.
#[derive(Debug)]
pub(super) struct Transacting {
    business: Business,
    /// Whether it reads its keys one after the other.
    is_slow: bool,
    attempt: Attempt,
    number: AttemptNumber,
    stage: AttemptStage,
    in_flight: Vec<EncodedOperation>,
    read: Vec<(u64, Account)>,
    pub(super) conflicts: u64,
}

fn begin_attempt(context: &mut Context<'_>) -> AttemptNumber {
    let invoked = context.history.tick();
    context.history.attempts.begin(invoked)
}

impl Transacting {
    pub(super) fn new(
        context: &mut Context<'_>,
        business: Business,
        is_slow: bool,
        deadline: Micros,
    ) -> Self {
        Self {
            business,
            is_slow,
            attempt: Attempt::new(context.now).until(deadline),
            number: begin_attempt(context),
            stage: AttemptStage::Reading,
            in_flight: Vec::new(),
            read: Vec::new(),
            conflicts: 0,
        }
    }

    pub(super) fn step<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        results: Vec<OpResult>,
    ) -> Result<JobStep, Error> {
        let step = self.go_on(desk, results);
        if !matches!(step, Ok(JobStep::Waits)) {
            self.attempt.release_reservations(desk.session, desk.context.now);
        }
        step
    }

    fn go_on<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        mut results: Vec<OpResult>,
    ) -> Result<JobStep, Error> {
        let ended = match self.stage {
            AttemptStage::Reserving => {
                self.attempt.handle_reservations(desk.context.now, &self.in_flight, results)?;
                return self.run(desk);
            }
            AttemptStage::Reading => {
                let mut all = self.in_flight.iter().zip(results);
                all.try_for_each(|(read, result)| self.attempt.fetched(read, result))?;
                return self.run(desk);
            }
            AttemptStage::Validating => {
                let mut all = self.in_flight.iter().zip(results);
                all.try_for_each(|(read, result)| self.attempt.validate(read, result))
            }
            AttemptStage::Committing => results.remove(0).map(drop),
        };
        let now = desk.context.now;
        let stamp = desk.context.history.tick();
        let attempts = &mut desk.context.history.attempts;
        attempts.all[self.number].outcome = match &ended {
            Ok(()) => RecordedOutcome::Committed(stamp),
            Err(error) if error.is_safe_to_repeat() => RecordedOutcome::Aborted,
            Err(Error::TableNotFound) => RecordedOutcome::Aborted,
            Err(_) => RecordedOutcome::Unknown,
        };
        if ended.is_ok() && self.business == Business::Audit {
            audit(attempts, attempts.all[self.number].invoked, &self.read);
        }
        if self.attempt.settle(now, true, ended)? {
            return Ok(JobStep::Done);
        }
        let draw = || (desk.context.wall(), desk.context.rng.bits());
        let reserving = self.attempt.repeat(desk.session, now, draw);
        self.conflicts += 1;
        self.number = begin_attempt(desk.context);
        Ok(self.begin(desk, AttemptStage::Reserving, reserving))
    }

    fn begin<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        stage: AttemptStage,
        all: Vec<EncodedOperation>,
    ) -> JobStep {
        self.stage = stage;
        self.in_flight = all;
        let now = desk.context.now;
        let deadline = match self.stage {
            AttemptStage::Reserving | AttemptStage::Reading => self.attempt.read_deadline(now),
            AttemptStage::Validating | AttemptStage::Committing => self.attempt.deadline(),
        };
        for operation in &self.in_flight {
            let begun = desk.session.begin(now, desk.call, operation, deadline);
            desk.begun.push(begun);
        }
        JobStep::Waits
    }

    /// Runs the body as far as its keys are known, and then its end.
    fn run<L: Clone>(&mut self, desk: &mut Desk<'_, '_, L>) -> Result<JobStep, Error> {
        let now = desk.context.now;
        let mut fetches = Vec::new();
        self.read.clear();
        for key in self.business.keys() {
            match self.attempt.read(now, desk.table(key), &name(key))? {
                Ok(object) => {
                    let account =
                        Account::of(&mut desk.context.history.attempts, key, object.as_ref());
                    self.read.push((key, account));
                }
                Err(fetch) if fetches.is_empty() || !self.is_slow => fetches.push(fetch),
                Err(_) => {}
            }
        }
        if !fetches.is_empty() {
            return Ok(self.begin(desk, AttemptStage::Reading, fetches));
        }
        let changes = self.business.changes(self.number, &self.read);
        if let Some(journal) = desk.journal.filter(|_| !changes.is_empty()) {
            let entry = NewObject { value: NewValue::Bytes(b""), ttl: None };
            let key = [JOURNAL_PREFIX, &[self.number as u8 % JOURNAL_KEYS]].concat();
            self.attempt.put(journal, &key, Some(entry));
        }
        for (key, value) in changes {
            let bytes = value.as_deref().map(NewValue::Bytes);
            let object = bytes.map(|value| NewObject { value, ttl: None });
            self.attempt.put(desk.table(key), &name(key), object);
            let recorded = &mut desk.context.history.attempts.all[self.number];
            recorded.writes.extend(value.map(|value| (key, value)));
        }
        desk.context.history.attempts.all[self.number].reads = dependencies(&self.read);
        self.attempt.set_kind(if is_fast(self.number) {
            CommitKind::Fast
        } else {
            CommitKind::Synced
        });
        Ok(match self.attempt.ending(now)? {
            Ending::Validate(checks) => self.begin(desk, AttemptStage::Validating, checks),
            Ending::Commit(prepares) => {
                let deadline = self.attempt.deadline();
                desk.begun.push(prepares.begin(desk.session, now, desk.call, deadline));
                self.begin(desk, AttemptStage::Committing, Vec::new())
            }
        })
    }
}
