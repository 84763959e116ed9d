//! A front for Redis clients beside a drill's cluster.

use ramkeep_cluster::{ChildProcess, Planned};
use ramkeep_command_runtime::Failure;

use super::workload::ClusterAccess;

/// Starts a front on a free port of loopback, and waits until it listens.
pub(crate) async fn start_front(
    access: &ClusterAccess,
    has_fast_commits: bool,
) -> Result<ChildProcess, Failure> {
    let mut front = Planned::new("resp");
    front.flag("--listen", "127.0.0.1:0").switch("--fast-commits", has_fast_commits);
    front.arguments.extend(access.flags());
    Ok(ChildProcess::start(front).await?)
}
