//! Checks that the tables fit, so that a restore does not take the memory that other tables need
//! only to fail.

use std::time::Duration;

use ramkeep_cli_support::servers::update_figures;
use ramkeep_cli_support::{Failure, FailureKind, Size};
use ramkeep_snapshot::shell::Usage;
use ramkeep_wire::coordinator::{MasterStats, ServerState};

use super::super::{Activity, count};
use super::TargetCluster;

/// Masters free the memory of a dropped table bit by bit. This is the time between two looks.
const FREEING_PAUSE: Duration = Duration::from_millis(500);

/// Fails if a master has no room for an even share of the objects, and gains none.
pub(super) async fn check(target: &TargetCluster<'_>, usage: Usage) -> Result<(), Failure> {
    let _activity = Activity::new("waiting for the masters to free memory");
    let restored =
        MasterStats { live: usage.log_bytes, objects: usage.objects, ..MasterStats::default() };
    let mut before = None;
    loop {
        let rooms = rooms(target).await?;
        // Without a master, the first table says what is wrong.
        let Some(&least) = rooms.iter().min() else {
            return Ok(());
        };
        let share = restored.takes() / rooms.len() as u64;
        if share <= least {
            return Ok(());
        }
        if before.replace(least).is_some_and(|before| least <= before) {
            return Err(FailureKind::OutOfMemory.saying(format_args!(
                "the cluster is too small: the tables need {} on each of {}, and the fullest has \
                 room for {}; add servers or memory, drop tables, or choose some with --table",
                Size(share),
                count(rooms.len(), "master"),
                Size(least),
            )));
        }
        tokio::time::sleep(FREEING_PAUSE).await;
    }
}

/// The free bytes of each master that serves.
async fn rooms(target: &TargetCluster<'_>) -> Result<Vec<u64>, Failure> {
    let mut status = target.coordinators.status().await?;
    update_figures(&mut status, &target.connect.credentials.identity()?).await;
    let servers = status.servers.iter();
    let serving =
        servers.filter(|one| one.entry.state == ServerState::Up && one.entry.roles.master);
    let rooms = serving.map(|one| Some(one.heartbeat.as_ref()?.master?.room));
    Ok(rooms.map(|room| room.unwrap_or(u64::MAX)).collect())
}
