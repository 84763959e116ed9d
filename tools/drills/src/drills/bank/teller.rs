//! A teller: a client process of `drill bank`, which transfers amounts until it is killed.
//!
//! # Invariants
//! 1. Each transfer also counts itself under a key of its task. So that count shows a transfer that
//!    was lost or that ran twice.
//! 2. A line that the teller prints has only transfers that were acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use clap::Args;
use paxos::rng::SplitMix;
use ramkeep_client::{Client, Error, Object, Table, Transaction};
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use serde_json::json;

pub(super) const ACCOUNTS: &str = "bank accounts";
pub(super) const COUNTS: &str = "bank counts";
/// Number of concurrent transfers per teller.
const TASKS: u64 = 8;
/// Interval between progress lines.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// Flags of a teller.
#[derive(Clone, Debug, Args)]
pub struct TellerArgs {
    /// Its number, which no other teller of the drill has
    number: u64,
    /// Accounts
    accounts: u64,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Default)]
struct TellerCounts {
    transfers: AtomicU64,
    miscounted: AtomicU64,
    failed: AtomicU64,
}

/// Why a transfer was not made.
enum Declined {
    Overdrawn,
    Failed(Error),
}

impl From<Error> for Declined {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

pub(super) fn account(number: u64) -> String {
    format!("account{number}")
}

pub(super) fn balance(object: Option<&Object>) -> i64 {
    object.and_then(Object::counter).unwrap_or(0)
}

impl TellerArgs {
    /// Runs transfers and prints their counts, until standard output is closed.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let client = self.connect.client().await?;
        let counts = Arc::<TellerCounts>::default();
        let accounts = client.table(ACCOUNTS).await?;
        let tallies = client.table(COUNTS).await?;
        for task in 0..TASKS {
            let args = self.clone();
            let client = client.with_fast_commits(task % 2 == 1);
            let accounts = accounts.clone();
            let tallies = tallies.clone();
            let counts = counts.clone();
            tokio::spawn(async move {
                args.transfer(task, &client, &accounts, &tallies, &counts).await;
            });
        }
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            let line = json!({
                "transfers": counts.transfers.load(Relaxed),
                "miscounted": counts.miscounted.load(Relaxed),
                "failed": counts.failed.load(Relaxed),
                "conflicts": client.counters().conflicts,
            });
            Printer::new(true).line("", &line)?;
        }
    }

    async fn transfer(
        &self,
        task: u64,
        client: &Client,
        accounts: &Table,
        tallies: &Table,
        counts: &TellerCounts,
    ) {
        let own = format!("{}/{task}", self.number);
        let mut random = SplitMix(self.number * TASKS + task);
        // Bounds of the counter. They differ after transfers with an unknown outcome.
        let mut min = 0;
        let mut max = 0;
        loop {
            let from = random.draw() % self.accounts;
            let to = (from + 1 + random.draw() % (self.accounts - 1)) % self.accounts;
            let keys = [from, to].map(account);
            let amount = 1 + (random.draw() % 50) as i64;
            let transfer = async |tx: &mut Transaction| {
                if balance(tx.multi_read(accounts, &keys).await?[0].as_ref()) < amount {
                    return Err(Declined::Overdrawn);
                }
                tx.increment(accounts, &keys[0], -amount).await?;
                tx.increment(accounts, &keys[1], amount).await?;
                Ok(tx.increment(tallies, &own, 1).await?)
            };
            match client.transact(transfer).await {
                Ok(count) => {
                    let is_right = (min..=max).contains(&(count - 1));
                    counts.miscounted.fetch_add((!is_right).into(), Relaxed);
                    counts.transfers.fetch_add(1, Relaxed);
                    min = count;
                    max = count;
                }
                Err(Declined::Overdrawn) => {}
                Err(Declined::Failed(error)) => {
                    max += i64::from(!error.is_safe_to_repeat());
                    counts.failed.fetch_add(1, Relaxed);
                    tokio::time::sleep(REPORT_INTERVAL).await;
                }
            }
        }
    }
}
