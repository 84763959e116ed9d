//! `ramkeep min-replicas`: shows or sets the minimum number of backups that a write needs.

use clap::Args;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::copies::check_min_replicas;
use ramkeep_wire::plural;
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
            "while servers are down, a write needs at least {minimum} of its {} on backups",
            plural::count_with(replicas, "copy", "copies")
        );
        Ok(output.line(text, &json!({ "replicas": replicas, "min_replicas": minimum }))?)
    }
}
