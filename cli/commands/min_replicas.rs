//! `ramkeep min-replicas`: shows or sets the fewest backups with which writes go on.

use clap::Args;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::copies::check_min_replicas;
use serde_json::json;

#[derive(Clone, Debug, Args)]
pub(crate) struct MinReplicasArgs {
    /// The new minimum, from 1 to the cluster's --replicas; only operators may set it
    minimum: Option<u8>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl MinReplicasArgs {
    /// Sets the minimum if one is given, and prints it.
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let replicas = coordinators.status().await?.settings.replicas;
        if let Some(minimum) = self.minimum {
            check_min_replicas(minimum, replicas).map_err(Failure::usage)?;
            coordinators.ask(&Request::SetMinReplicas(minimum)).await?;
        }
        let minimum = coordinators.redundancy().await?.min_replicas;
        let text = format!(
            "while servers are down, a write needs at least {minimum} of its {replicas} copies on backups"
        );
        Ok(output.line(text, &json!({ "replicas": replicas, "min_replicas": minimum }))?)
    }
}
