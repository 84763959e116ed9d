//! The transactions of a run: clients have tellers, and the last audit must succeed.

use ramkeep_coordinator::state::State;

use super::{Options, Run};
use crate::check::serial::RecordedOutcome;
use crate::inspect;
use crate::rng::Rng;
use crate::workload::bank::Business;
use crate::world::World;

/// Seeds below this one have tellers only on request. Tests and planted faults rely on their runs.
const FIRST_SEED: u64 = 500;
/// The share of the other seeds that have tellers.
const PERCENT: u64 = 40;

/// The stream from which a run draws its tellers, if it has any.
pub(super) fn draw(options: Options) -> Option<Rng> {
    let mut rng = Rng::new(options.seed).fork(95);
    let is_drawn = rng.percent(PERCENT) && options.seed >= FIRST_SEED && !options.network;
    (is_drawn || options.transactions || options.crowd).then_some(rng)
}

/// Whether tables are dropped beside the transactions. Only a cluster of version 20 settles them first.
pub(super) fn drops_tables(options: Options) -> bool {
    options.seed >= FIRST_SEED && options.seed.is_multiple_of(2) && !options.mixed
}

/// Whether a living master has a lock or a commit record.
fn has_records(world: &World, state: &State) -> bool {
    let masters = inspect::live_masters(world, state).into_iter();
    let mut masters = masters.filter_map(|(machine, _)| world.master(machine));
    masters.any(|master| master.store().next_record().is_some())
}

impl Run {
    /// What tellers and masters have yet to end. Locks may stay while a tablet is down.
    pub(super) fn pending_transactions(&self) -> Option<String> {
        let mut tellers = self.clients.iter().filter_map(|machine| self.world.teller(*machine));
        if tellers.any(|teller| !teller.is_idle()) {
            return Some("a teller has not ended".to_owned());
        }
        let state = inspect::recorded(&self.world)?;
        let are_left = self.unserved(&state).is_empty() && has_records(&self.world, &state);
        are_left.then(|| "a master has locks or commit records".to_owned())
    }

    /// Whether the first client can read the whole bank.
    pub(super) fn may_audit(&self) -> bool {
        let state = inspect::recorded(&self.world);
        state.is_some_and(|state| self.unserved(&state).is_empty())
    }

    /// Begins the last audit, unless it has begun or is not possible. Returns whether it did.
    pub(super) fn begin_last_audit(&mut self) -> bool {
        let begins = !self.has_begun_last_audit && self.may_audit();
        if begins {
            self.has_begun_last_audit = true;
            self.world.instruct_teller(self.clients[0], &[Business::Audit]);
        }
        begins
    }

    pub(super) fn check_transactions(&mut self) {
        let attempts = &self.world.history.attempts;
        let changes = attempts.all.iter().filter(|attempt| !attempt.writes.is_empty());
        for attempt in changes {
            match attempt.outcome {
                RecordedOutcome::Committed(_) => self.report.attempts[0] += 1,
                RecordedOutcome::Aborted => self.report.attempts[1] += 1,
                RecordedOutcome::Unknown => self.report.attempts[2] += 1,
            }
        }
        let state = inspect::recorded(&self.world);
        let has_losses = state.is_some_and(|state| state.losses().iter().next().is_some());
        // A power failure tears no transaction. Any other accepted loss can.
        if self.report.gave_up || (has_losses && self.power.is_none()) {
            return;
        }
        let last_audit = attempts.all.last().filter(|_| self.may_audit());
        let verdict = match has_losses {
            true => attempts
                .without_single_changes()
                .without_unsynced(last_audit.map_or(u64::MAX, |audit| audit.invoked))
                .check(),
            false => attempts.check(),
        };
        let failure = self.world.teller(self.clients[0]).and_then(|teller| teller.failure.clone());
        if let Err(why) = verdict {
            self.find(&format!("transactions: {why}"));
        } else if let Some(error) =
            failure.filter(|_| self.report.findings.is_empty() && self.may_audit())
        {
            self.find(&format!("the last audit failed: {error}"));
        }
    }
}
