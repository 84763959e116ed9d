//! One transaction of a teller, with its tries, as `Client::transact` runs it.

use ramkeep_client::internal::{Attempt, EncodedOperation, Ending};
use ramkeep_client::{Error, NewObject, NewValue};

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

/// See the module.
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
    pub(super) fn new(context: &mut Context<'_>, business: Business, is_slow: bool) -> Self {
        Self {
            business,
            is_slow,
            attempt: Attempt::new(context.now),
            number: begin_try(context),
            stage: TryStage::Reading,
            under_way: Vec::new(),
            read: Vec::new(),
        }
    }

    pub(super) fn step<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        mut results: Vec<OpResult>,
    ) -> Result<JobStep, Error> {
        let committed = matches!(self.stage, TryStage::Committing).then(|| results.remove(0));
        let mut all = self.under_way.iter().zip(results);
        let ended = match self.stage {
            TryStage::Reserving | TryStage::Reading => {
                let fetched = all.try_for_each(|(one, result)| self.attempt.fetched(one, result));
                fetched.or_else(|error| {
                    matches!(self.stage, TryStage::Reserving)
                        .then_some(())
                        .ok_or(error)
                })?;
                return self.run(desk);
            }
            TryStage::Validating => {
                all.try_for_each(|(one, result)| self.attempt.validate(one, result))
            }
            TryStage::Committing => committed.transpose().map(drop),
        };
        let (now, stamp) = (desk.context.now, desk.context.history.tick());
        let tries = &mut desk.context.history.tries;
        tries.all[self.number].outcome = match &ended {
            Ok(()) => TryOutcome::Committed(stamp),
            Err(error) if error.is_safe_to_repeat() => TryOutcome::Aborted,
            Err(_) => TryOutcome::Unknown,
        };
        match ended {
            Ok(()) if self.business == Business::Audit => {
                audit(tries, tries.all[self.number].invoked, &self.read);
                Ok(JobStep::Done)
            }
            Err(Error::Conflict) if now < desk.deadline => {
                self.number = begin_try(desk.context);
                let reserving = self
                    .attempt
                    .repeat(now, || (desk.context.wall(), desk.context.rng.bits()));
                Ok(self.begin(desk, TryStage::Reserving, reserving))
            }
            ended => ended.map(|()| JobStep::Done),
        }
    }

    fn begin<L: Clone>(
        &mut self,
        desk: &mut Desk<'_, '_, L>,
        stage: TryStage,
        all: Vec<EncodedOperation>,
    ) -> JobStep {
        (self.stage, self.under_way) = (stage, all);
        for operation in &self.under_way {
            desk.begin(operation);
        }
        JobStep::Waits
    }

    /// Runs the body as far as its keys are known, and then its end.
    fn run<L: Clone>(&mut self, desk: &mut Desk<'_, '_, L>) -> Result<JobStep, Error> {
        let (now, mut fetches) = (desk.context.now, Vec::new());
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
                (desk.begun).push(prepares.begin(desk.session, (now, desk.deadline), desk.call));
                self.begin(desk, TryStage::Committing, Vec::new())
            }
        })
    }
}
