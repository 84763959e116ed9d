//! A teller: a client process of `drill bank`, which transfers amounts until it is killed.
//!
//! It prints a line for the outcome of each transfer, and the drill keeps the journals.

use std::time::{Duration, SystemTime};

use clap::Args;
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::background::Stop;
use crate::harness::bank::journal::{BankPlan, EntryOutcome};
use crate::harness::bank::native::NativeAccounts;

/// Number of concurrent transfers per teller.
pub(super) const TASKS: u64 = 8;

/// Flags of a teller.
#[derive(Clone, Debug, Args)]
pub struct TellerArgs {
    /// Its number, which no other teller of the drill has
    number: u64,
    /// Accounts
    #[arg(value_parser = clap::value_parser!(u64).range(2..))]
    accounts: u64,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) fn plan(accounts: u64) -> BankPlan {
    BankPlan { accounts, tallies_per_task: 1, transfer_one_in: 1, seed: 0 }
}

/// The outcome that a teller's line reports.
pub(super) fn outcome(line: &Value) -> EntryOutcome {
    match (line["tally"].as_i64(), line["failure"].as_str()) {
        (Some(tally), _) => EntryOutcome::Committed(SystemTime::now(), tally),
        (None, Some(why)) => EntryOutcome::Failed(SystemTime::now(), why.to_owned()),
        (None, None) => EntryOutcome::Declined,
    }
}

impl TellerArgs {
    /// Runs transfers, until each task has failed or standard output is closed.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let client = self.connect.client().await?;
        let plan = plan(self.accounts);
        let accounts = NativeAccounts::open(client.clone(), plan).await?;
        let mut tasks = JoinSet::new();
        for task in self.number * TASKS..(self.number + 1) * TASKS {
            let client = client.clone();
            let stop = Stop::default();
            let bank = accounts.for_task(task % 2 == 1);
            tasks.spawn(bank.run(plan, task, Duration::ZERO, stop.clone(), move |outcome| {
                let mut line = json!({ "task": task, "conflicts": client.counters().conflicts });
                match outcome {
                    EntryOutcome::Committed(_, tally) => line["tally"] = tally.into(),
                    EntryOutcome::Failed(_, why) => line["failure"] = why.into(),
                    EntryOutcome::Declined => {}
                    EntryOutcome::Unknown => return,
                }
                if Printer::new(true).line("", &line).is_err() {
                    stop.set();
                }
            }));
        }
        tasks.join_all().await;
        Ok(())
    }
}
