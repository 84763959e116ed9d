//! `ramkeep table quota`: shows or sets the bytes of keys and values that a table may hold.

use std::collections::BTreeSet;
use std::str::FromStr;

use clap::Args;
use ramkeep_command_runtime::coordinators::status;
use ramkeep_command_runtime::servers::query_all;
use ramkeep_command_runtime::survey::access;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer, Size};
use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::Request;
use serde_json::json;

#[derive(Clone, Debug, Args)]
pub(crate) struct QuotaArgs {
    /// The table's name
    name: String,
    /// The new quota, as 64MiB, or none; only operators may set it
    size: Option<NewQuota>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Copy, Debug)]
struct NewQuota(Option<u64>);

impl FromStr for NewQuota {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(Size(bytes)) => Ok(Self(Some(bytes))),
            Err(_) if text == "none" => Ok(Self(None)),
            Err(why) => Err(format!("{why}; `none` removes the quota")),
        }
    }
}

impl QuotaArgs {
    /// Sets the quota if one is given, and prints the quota and its use.
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let name = &self.name;
        let table = self.connect.table(name).await?.id();
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let bytes = match self.size {
            Some(NewQuota(bytes)) => {
                let request = Request::SetQuota { table, bytes };
                coordinators.ask(&request).await?;
                bytes
            }
            None => access(&coordinators).await?.quota(table),
        };
        let used = self.used(&coordinators, table).await;
        let holds = used.map_or("an unknown amount".to_owned(), |used| Size(used).to_string());
        let quota = match bytes.map(Size) {
            Some(size) => format!("a quota of {size}"),
            None => "no quota".to_owned(),
        };
        let text = format!("table {name} holds {holds} of keys and values, and has {quota}");
        let json = json!({ "name": name, "quota_bytes": bytes, "used_bytes": used });
        Ok(output.line(text, &json)?)
    }

    /// The bytes that count against the quota. `None` unless all owners of the table answer.
    async fn used(&self, coordinators: &CoordinatorClient, table: TableId) -> Option<u64> {
        let tables = coordinators.tables().await.ok()?;
        let tablets = &tables.iter().find(|mapped| mapped.table == table)?.tablets;
        let owners: BTreeSet<_> = tablets.iter().map(|tablet| tablet.owner).collect();
        let mut status = status(&self.connect).await?;
        status.servers.retain(|server| owners.contains(&server.entry.server));
        let identity = self.connect.credentials.identity().ok()?;
        let answers = query_all(&status, &identity, Some(table), self.connect.deadline).await;
        let sum: Option<u64> = answers.iter().map(|(_, own)| own.table_bytes).sum();
        sum.filter(|_| answers.len() == owners.len())
    }
}
