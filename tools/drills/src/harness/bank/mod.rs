//! The bank: tasks transfer amounts between accounts, and an audit predicts every balance.
//!
//! # Invariants
//! 1. Each entry adds 1 to a tally: an account that one task alone changes, one entry after the other.
//!    So a tally tells which of its entries the cluster has kept, and those determine every balance.
//! 2. A task's entries follow from the plan, so its journal needs only their outcomes.
//! 3. A task records each outcome before it sends the next entry, and ends with the first entry that
//!    has no answer. So a task that is killed leaves at most one entry unrecorded.

pub(crate) mod hashes;
pub(crate) mod journal;
pub(crate) mod native;

use std::time::{Duration, SystemTime};

use paxos::rng::SplitMix;

use self::hashes::HashAccounts;
use self::journal::{BankPlan, EntryOutcome};
use self::native::NativeAccounts;
use super::background::Stop;
use super::values::within;

/// A task's connection to the accounts.
pub(crate) enum Bank {
    Native(Box<NativeAccounts>),
    Hashes(HashAccounts),
}

impl Bank {
    /// Sends a task's entries until one fails, or the task is stopped.
    pub(crate) async fn run(
        mut self,
        plan: BankPlan,
        task: u64,
        max_pause: Duration,
        stop: Stop,
        mut record: impl FnMut(EntryOutcome),
    ) {
        let mut pauses = SplitMix(!plan.seed ^ task);
        for entry in plan.entries(task).take_while(|_| !stop.is_set()) {
            let commit = async {
                match &mut self {
                    Self::Native(accounts) => accounts.commit(entry).await,
                    Self::Hashes(accounts) => accounts.commit(entry).await.map(Some),
                }
            };
            let answer = tokio::select! {
                () = stop.wait() => return record(EntryOutcome::Unknown),
                answer = commit => answer,
            };
            match answer {
                Ok(Some(tally)) => record(EntryOutcome::Committed(SystemTime::now(), tally)),
                Ok(None) => record(EntryOutcome::Declined),
                Err(why) => {
                    return record(EntryOutcome::Failed(SystemTime::now(), why.to_string()));
                }
            }
            if !max_pause.is_zero() {
                tokio::time::sleep(within(max_pause, &mut pauses)).await;
            }
        }
    }
}
