//! Explains a failed operation by the cluster's resource shortages.

use ramkeep_client::Error;
use ramkeep_wire::coordinator::ClusterStatus;
use ramkeep_wire::plural;

use crate::connect::{ConnectArgs, operation_failed};
use crate::coordinators::status;
use crate::failure::{Failure, FailureKind};
use crate::servers::refresh_stats;
use crate::units::Size;

/// Adds the cluster's current shortage, if any, to a failure: it may explain a timeout.
pub async fn with_shortage(args: &ConnectArgs, failure: Failure) -> Failure {
    match status(args).await.and_then(|status| shortage(&status)) {
        Some(text) => failure.because(text),
        None => failure,
    }
}

/// The failure for a write to table `name`. If something is full, it says what.
pub async fn write_failed(args: &ConnectArgs, name: &str, error: &Error) -> Failure {
    let failure = operation_failed(name, error);
    match error {
        Error::OutOfMemory => match describe_full_resource(args).await {
            Some(text) => FailureKind::OutOfMemory.with_message(text),
            None => failure,
        },
        Error::NotEnoughBackups | Error::Timeout { .. } => with_shortage(args, failure).await,
        _ => failure,
    }
}

async fn describe_full_resource(args: &ConnectArgs) -> Option<String> {
    let mut status = status(args).await?;
    refresh_stats(&mut status, &args.credentials.identity().ok()?).await;
    full_backup(&status).or_else(|| fullest(&status))
}

fn shortage(status: &ClusterStatus) -> Option<String> {
    let now = status.shortages.iter().find(|short| short.is_now);
    now.map(|short| short.text.clone())
}

/// Describes a full backup, if some master has too few others for its log.
fn full_backup(status: &ClusterStatus) -> Option<String> {
    let heartbeats = || status.servers.iter().filter_map(|report| report.heartbeat.as_ref());
    let mut masters = heartbeats().filter(|heartbeat| heartbeat.master.is_some());
    let (server, stats) = masters.find_map(|master| {
        let others = heartbeats().filter(|heartbeat| heartbeat.server != master.server);
        let backups = others.filter_map(|heartbeat| Some((heartbeat.server, heartbeat.backup?)));
        let (full, spare): (Vec<_>, Vec<_>) = backups.partition(|(_, stats)| stats.nearly_full);
        let worst = full.into_iter().max_by_key(|(_, stats)| stats.lacks_room);
        worst.filter(|_| spare.len() < status.settings.replicas.into())
    })?;
    let (what, advice) = if stats.lacks_room {
        ("a data disk is full", "make room below its --data")
    } else {
        ("the backups are full", "restart it with more --frames")
    };
    let used = stats.used;
    let frames = stats.frames;
    Some(format!(
        "{what}: server {server} uses {used} of the {frames} frames that it has room for, and \
         keeps the rest for cleaning and recovery; {advice}, remove objects or add servers"
    ))
}

/// Describes the memory use of the master with the least free space.
fn fullest(status: &ClusterStatus) -> Option<String> {
    let masters = status.servers.iter().filter_map(|report| {
        let stats = report.heartbeat.as_ref()?.master?;
        Some((report.entry.server, stats))
    });
    let (server, stats) = masters.min_by_key(|(_, stats)| stats.room)?;
    let [live, index, memory] = [stats.live, stats.index, stats.memory].map(Size);
    let error = Error::OutOfMemory;
    let objects = stats.objects;
    Some(format!(
        "{error}; server {server} has {live} in {} and {index} of index, of {memory}",
        plural::count(objects, "object")
    ))
}
