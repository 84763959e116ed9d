//! What a restore shares with the other commands on snapshots.

use ramkeep_command_runtime::{CoordinatorClient, Failure, FailureKind};
use ramkeep_snapshot::shell::{Error, Summary};
use ramkeep_snapshot::take::TakeError;
use ramkeep_wire::ClusterId;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::plural::count;

/// Maximum number of snapshots that a message names.
const MAX_NAMED: usize = 3;

/// Names the first few snapshots, each with its cluster and its number of tables.
pub fn name_some(snapshots: &[Summary]) -> String {
    let describe = |summary: &Summary| {
        let cluster = &summary.cluster.to_string()[..8];
        let tables = count(summary.tables, "table");
        format!("{} of cluster {cluster} with {tables}", summary.label.id)
    };
    let named = Vec::from_iter(snapshots.iter().take(MAX_NAMED).map(describe)).join(", ");
    match snapshots.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named}, and {more} more"),
    }
}

/// Returns the cluster id. Fails unless the caller is an operator.
pub async fn admit(coordinators: &CoordinatorClient) -> Result<ClusterId, Failure> {
    let cluster = coordinators.status().await?.cluster;
    // An empty rename changes nothing, but is refused unless the caller is an operator.
    coordinators.ask(&Request::RenameTables(Vec::new())).await?;
    Ok(cluster)
}

pub fn failure(error: Error) -> Failure {
    let kind = match error {
        Error::Usage(_) => FailureKind::Usage,
        Error::Credentials(_) => FailureKind::Credentials,
        Error::NoSnapshot(_) => FailureKind::NotFound,
        Error::Conflict(_) => FailureKind::Rejected,
        Error::Take(TakeError::Denied(_)) => FailureKind::Denied,
        Error::Take(TakeError::NoCut { .. } | TakeError::Interrupted(_)) => {
            FailureKind::Unavailable
        }
        Error::Take(_) | Error::Io { .. } | Error::Damaged { .. } | Error::TooNew { .. } => {
            FailureKind::Other
        }
    };
    kind.with_message(error)
}
