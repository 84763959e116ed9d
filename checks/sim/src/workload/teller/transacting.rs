//! One transaction of a teller, with its tries, as `Client::transact` runs it.

use ramkeep_client::internal::{Attempt, EncodedOperation, Ending};
use ramkeep_client::{Error, NewObject, NewValue};
use ramkeep_wire::Micros;

use super::{Desk, JobStep, OpResult};
use crate::check::serial::{TryNumber, TryOutcome};
use crate::context::Context;
use crate::workload::bank::{Account, Business, audit, dependencies, name};

/// What the operations under way are for.
#[derive(Debug)]
enum TryStage {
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
    number: TryNumber,
    stage: TryStage,
    under_way: Vec<EncodedOperation>,
    read: Vec<(u64, Account)>,
}

fn begin_try(context: &mut Context<'_>) -> TryNumber {
    let invoked = context.history.tick();
    context.history.tries.begin(invoked)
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
            number: begin_try(context),
            stage: TryStage::Reading,
            under_way: Vec::new(),
            read: Vec::new(),
        }
    }

    pub(super) fn step<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        results: Vec<OpResult>,
    ) -> Result<JobStep, Error> {
        let step = self.go_on(desk, results);
        if !matches!(step, Ok(JobStep::Waits)) {
            self.attempt.give_back(desk.session, desk.context.now);
        }
        step
    }

    fn go_on<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        mut results: Vec<OpResult>,
    ) -> Result<JobStep, Error> {
        let ended = match self.stage {
            TryStage::Reserving => {
                self.attempt.take_turn(desk.context.now, &self.under_way, results)?;
                return self.run(desk);
            }
            TryStage::Reading => {
                let mut all = self.under_way.iter().zip(results);
                all.try_for_each(|(one, result)| self.attempt.fetched(one, result))?;
                return self.run(desk);
            }
            TryStage::Validating => {
                let mut all = self.under_way.iter().zip(results);
                all.try_for_each(|(one, result)| self.attempt.validate(one, result))
            }
            TryStage::Committing => results.remove(0).map(drop),
        };
        let now = desk.context.now;
        let stamp = desk.context.history.tick();
        let tries = &mut desk.context.history.tries;
        tries.all[self.number].outcome = match &ended {
            Ok(()) => TryOutcome::Committed(stamp),
            Err(error) if error.is_safe_to_repeat() => TryOutcome::Aborted,
            Err(_) => TryOutcome::Unknown,
        };
        if ended.is_ok() && self.business == Business::Audit {
            audit(tries, tries.all[self.number].invoked, &self.read);
        }
        let draw = || (desk.context.wall(), desk.context.rng.bits());
        let Some(reserving) = self.attempt.settle(now, true, ended, draw)? else {
            return Ok(JobStep::Done);
        };
        self.number = begin_try(desk.context);
        Ok(self.begin(desk, TryStage::Reserving, reserving))
    }

    fn begin<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        stage: TryStage,
        all: Vec<EncodedOperation>,
    ) -> JobStep {
        self.stage = stage;
        self.under_way = all;
        let now = desk.context.now;
        let deadline = match self.stage {
            TryStage::Reserving | TryStage::Reading => self.attempt.read_deadline(now),
            TryStage::Validating | TryStage::Committing => self.attempt.deadline(),
        };
        for operation in &self.under_way {
            let begun = desk.session.begin_any(now, desk.call, operation.into(), deadline);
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
                        Account::of(&mut desk.context.history.tries, key, object.as_ref());
                    self.read.push((key, account));
                }
                Err(fetch) if fetches.is_empty() || !self.is_slow => fetches.push(fetch),
                Err(_) => {}
            }
        }
        if !fetches.is_empty() {
            return Ok(self.begin(desk, TryStage::Reading, fetches));
        }
        for (key, value) in self.business.changes(self.number, &self.read) {
            let bytes = value.as_deref().map(NewValue::Bytes);
            let object = bytes.map(|value| NewObject { value, ttl: None });
            self.attempt.put(desk.table(key), &name(key), object);
            let recorded = &mut desk.context.history.tries.all[self.number];
            recorded.writes.extend(value.map(|value| (key, value)));
        }
        desk.context.history.tries.all[self.number].reads = dependencies(&self.read);
        Ok(match self.attempt.ending(now)? {
            Ending::Validate(checks) => self.begin(desk, TryStage::Validating, checks),
            Ending::Commit(prepares) => {
                let deadline = self.attempt.deadline();
                desk.begun.push(prepares.begin(desk.session, now, desk.call, deadline));
                self.begin(desk, TryStage::Committing, Vec::new())
            }
        })
    }
}
