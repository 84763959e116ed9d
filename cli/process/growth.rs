//! Delays enlarging a frame file until a coordinator of the frames' own cluster has answered.
//!
//! Frames from before the first release have the same format as released ones, so a server cannot recognise
//! them. Only the program that wrote such frames can export their data, and it refuses a file that has grown.
//! No released coordinator has their cluster id, so an answer proves that the frames are safe to enlarge.
//!
//! # Invariants
//! 1. The delay costs nothing, because a server does no work before a coordinator of its cluster answers.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_backup::layout::{Geometry, Superblock};
use ramkeep_coordinator_client::peers::COORDINATOR_TIMEOUT;
use ramkeep_rpc::{Address, Identity, Link, PollMode};
use ramkeep_wire::{ClusterId, Party};
use tokio::time::{Instant, sleep, timeout};

/// Delay between rounds of attempts to reach a coordinator.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time before the wait is logged, which allows for coordinators that start with the server.
const WARN_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of distinct reasons for waiting that are logged.
const MAX_LOGGED: usize = 16;

/// Returns when frames with the superblock `found` may be opened as `wanted`.
pub(crate) async fn until_safe(
    found: &Superblock,
    wanted: Geometry,
    coordinators: &[Address],
    identity: &Identity,
) {
    let cluster = found.cluster;
    // Frames that were never in a cluster hold nothing.
    if wanted == found.geometry || !identity.join(cluster) {
        return;
    }
    let began = Instant::now();
    let mut logged = BTreeSet::new();
    loop {
        let mut reasons = Vec::new();
        for address in coordinators {
            match probe(address, identity, cluster).await {
                Ok(()) => return,
                Err(reason) => reasons.push(reason),
            }
        }
        let reason = reasons.join("; ");
        if began.elapsed() > WARN_AFTER
            && logged.len() < MAX_LOGGED
            && logged.insert(reason.clone())
        {
            tracing::warn!(
                %reason,
                "waiting for a coordinator of cluster {cluster}, to which the frames in --data \
                 belong: nothing there was changed. If a ramkeep from before the first release \
                 wrote them, docs/upgrading.md says how to move its data"
            );
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Succeeds if a process of `cluster` accepts a connection at `address`.
async fn probe(address: &Address, identity: &Identity, cluster: ClusterId) -> Result<(), String> {
    let link = Link::connect(address, identity, Party::NONE, PollMode::Never);
    match timeout(COORDINATOR_TIMEOUT, link).await {
        Ok(Ok(link)) if link.cluster() == cluster => Ok(()),
        Ok(Ok(_)) => Err(format!("{address} has no cluster yet")),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("{address} does not answer")),
    }
}
