//! `ramkeep table evict`: shows or sets which keys a full table may evict.

use clap::Args;
use ramkeep_client::internal::table_usage;
use ramkeep_command_runtime::survey::access;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::eviction::EvictionPolicy;
use serde_json::json;

#[derive(Clone, Debug, Args)]
pub(crate) struct EvictArgs {
    /// The table's name
    name: String,
    /// The new policy: none, all, or expiring for keys with a time to live; only operators may set it
    policy: Option<EvictionPolicy>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl EvictArgs {
    /// Sets the policy if one is given, and prints it with the number of evicted keys.
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let name = &self.name;
        let table = self.connect.table(name).await?;
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let policy = match self.policy {
            Some(policy) => {
                coordinators.ask(&Request::SetEviction { table: table.id(), policy }).await?;
                policy
            }
            None => access(&coordinators).await?.eviction(table.id()),
        };
        let evicted = table_usage(&table).await.ok().map(|usage| usage.counts().evicted);
        let loses = match policy {
            EvictionPolicy::None => "refuses writes",
            EvictionPolicy::All => "evicts any keys",
            EvictionPolicy::Expiring => "evicts keys with a time to live",
        };
        let mut text = format!("table {name} {loses} when it is full");
        if let Some(count @ 1..) = evicted {
            text += &format!("; its servers have evicted {count} since they started");
        }
        let json = json!({ "name": name, "evict": policy, "evicted_keys": evicted });
        Ok(output.line(text, &json)?)
    }
}
