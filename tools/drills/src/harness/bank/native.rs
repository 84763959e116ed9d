//! Accounts that are counters, and change in transactions of the client.

use ramkeep_client::{Client, Error, NewObject, NewValue, Object, Table, Transaction};
use ramkeep_command_runtime::Failure;

use super::Bank;
use super::journal::{BankPlan, JournalEntry, OPENING_BALANCE};

pub(crate) const ACCOUNTS: &str = "bank accounts";
pub(crate) const TALLIES: &str = "bank counts";

/// A client and the tables of the bank.
#[derive(Clone)]
pub(crate) struct NativeAccounts {
    client: Client,
    accounts: Table,
    tallies: Table,
    plan: BankPlan,
}

fn keys(numbers: impl Iterator<Item = u64>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

fn balances(found: Vec<Option<Object>>) -> Vec<Option<i64>> {
    found.into_iter().map(|object| object?.counter()).collect()
}

impl NativeAccounts {
    pub(crate) async fn open(client: Client, plan: BankPlan) -> Result<Self, Error> {
        let accounts = client.create_table(ACCOUNTS).await?;
        let tallies = client.create_table(TALLIES).await?;
        Ok(Self { client, accounts, tallies, plan })
    }

    pub(crate) fn for_task(&self, has_fast_commits: bool) -> Bank {
        let client = self.client.with_fast_commits(has_fast_commits);
        Bank::Native(Box::new(Self { client, ..self.clone() }))
    }

    pub(crate) async fn fill(&self) -> Result<(), Error> {
        let mut opening = self.client.transaction();
        let value = NewValue::Counter(OPENING_BALANCE);
        for key in keys(0..self.plan.accounts) {
            opening.put(&self.accounts, key, NewObject { value, ttl: None });
        }
        opening.commit().await
    }

    /// Reads the accounts, without the tallies, in one transaction.
    pub(crate) async fn snapshot(&self) -> Result<Vec<Option<i64>>, Error> {
        let keys = keys(0..self.plan.accounts);
        self.client
            .transact(async |tx| tx.multi_read(&self.accounts, &keys).await)
            .await
            .map(balances)
    }

    /// Reads the accounts, and the tallies of this many tasks that have ended.
    pub(crate) async fn balances(&self, tasks: u64) -> Result<Vec<Option<i64>>, Error> {
        let tallies = keys(self.plan.accounts..self.plan.first_tally(tasks));
        // The last commit of a task may still arrive, and one transaction may not hold all keys.
        loop {
            let counts = self.tallies.multi_read(&tallies).await?;
            let mut all = balances(self.accounts.multi_read(&keys(0..self.plan.accounts)).await?);
            if self.tallies.multi_read(&tallies).await? == counts {
                all.extend(counts.iter().map(|it| it.as_ref().map_or(Some(0), Object::counter)));
                return Ok(all);
            }
        }
    }

    /// Returns the new value of the tally, or `None` if the entry would overdraw an account.
    pub(super) async fn commit(&self, entry: JournalEntry) -> Result<Option<i64>, Failure> {
        let changes = entry.transfer.as_slice().as_flattened();
        let keys = keys(changes.iter().map(|(account, _)| *account));
        let transfer = async |tx: &mut Transaction| {
            // One round trip reads the accounts, and their increments need none.
            let found = balances(tx.multi_read(&self.accounts, &keys).await?);
            if found.iter().zip(changes).any(|(found, (_, amount))| found.unwrap_or(0) + amount < 0)
            {
                return Ok(None);
            }
            for (key, (_, amount)) in keys.iter().zip(changes) {
                tx.increment(&self.accounts, key, *amount).await?;
            }
            tx.increment(&self.tallies, entry.tally.to_string(), 1).await.map(Some)
        };
        Ok(self.client.transact(transfer).await?)
    }
}
