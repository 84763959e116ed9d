//! Accounts that are counters of a table, and change in transactions of the client.

use ramkeep_client::{Client, Error, NewObject, NewValue, Object, Table, Transaction};
use ramkeep_command_runtime::Failure;

use super::journal::OPENING_BALANCE;
use crate::drills::power::accounts::AccountWriter;
use crate::harness::workload::{ClusterAccess, RECOVERY_DEADLINE};

pub(crate) const TABLE: &str = "accounts";

/// A client and its table of accounts.
#[derive(Clone)]
pub(crate) struct NativeAccounts {
    client: Client,
    table: Table,
}

impl NativeAccounts {
    pub(crate) async fn connect(access: &ClusterAccess) -> Result<Self, Failure> {
        let client = access.connect().await?.with_deadline(RECOVERY_DEADLINE);
        let table = client.create_table(TABLE).await?;
        Ok(Self { client, table })
    }

    pub(crate) fn with_fast_commits(self, are_fast: bool) -> Self {
        Self { client: self.client.with_fast_commits(are_fast), ..self }
    }

    pub(crate) async fn fill(&self) -> Result<(), Error> {
        let mut opening = self.client.transaction();
        let value = NewValue::Counter(OPENING_BALANCE);
        for key in keys() {
            opening.put(&self.table, key, NewObject { value, ttl: None });
        }
        opening.commit().await
    }

    pub(crate) async fn balances(&self) -> Result<Vec<Option<i64>>, Error> {
        let all = self.table.multi_read(&Vec::from_iter(keys())).await?;
        let balance = |found: &Option<Object>| found.as_ref()?.counter();
        Ok(all.iter().map(balance).collect())
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..NativeAccounts::ACCOUNTS).map(|account| account.to_string())
}

impl AccountWriter for NativeAccounts {
    const ACCOUNTS: u64 = 200;
    const TRANSFER_ONE_IN: u64 = 1;

    async fn add(&mut self, changes: &[(u64, i64)]) -> Result<(), Failure> {
        let keys = Vec::from_iter(changes.iter().map(|(account, _)| account.to_string()));
        let add = async |transaction: &mut Transaction| {
            // One round trip reads all keys, and the increments need none.
            transaction.multi_read(&self.table, &keys).await?;
            for (key, (_, amount)) in keys.iter().zip(changes) {
                transaction.increment(&self.table, key, *amount).await?;
            }
            Ok::<_, Error>(())
        };
        Ok(self.client.transact(add).await?)
    }
}
