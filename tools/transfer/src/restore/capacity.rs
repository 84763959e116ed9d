//! Checks that the tables fit, so that a restore does not take the memory that other tables need
//! only to fail.

use std::time::Duration;

use ramkeep_command_runtime::servers::refresh_stats;
use ramkeep_command_runtime::{Failure, FailureKind, Size};
use ramkeep_snapshot::shell::Usage;
use ramkeep_wire::coordinator::{MasterStats, ServerState};
use ramkeep_wire::limits::{INDEX_RESERVE, RESTART_RESERVE};
use ramkeep_wire::plural::count;

use super::TargetCluster;

/// Interval between polls of free capacity. Masters free a dropped table's memory gradually.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The masters that the restored tables need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MastersNeeded {
    /// Any master has room for twice all tables, so the leader may place them as usual.
    Any,
    /// The tables must be spread from the start. Masters may get too full for the moves of the last ones.
    All,
}

/// Fails if a master lacks the capacity for an even share of the objects, and is not freeing
/// memory.
pub(super) async fn check(
    target: &TargetCluster<'_>,
    usage: Usage,
) -> Result<MastersNeeded, Failure> {
    let _step = target.observer.step("waiting for the masters to free memory");
    let restored =
        MasterStats { live: usage.log_bytes, objects: usage.objects, ..MasterStats::default() };
    let mut before = None;
    loop {
        let capacities = capacities(target, restored.takes() - restored.live).await?;
        // Without a master, the creation of the first table reports the error.
        let Some(&least) = capacities.iter().min() else {
            return Ok(MastersNeeded::Any);
        };
        let share = restored.takes() / capacities.len() as u64;
        if share <= least {
            let is_small = restored.takes() <= least / 2;
            return Ok(if is_small { MastersNeeded::Any } else { MastersNeeded::All });
        }
        // Waiting helps only while the capacity grows from one poll to the next.
        if before.replace(least).is_some_and(|before| least <= before) {
            return Err(FailureKind::OutOfMemory.with_message(format_args!(
                "the cluster is too small: the tables need {} on each of {}, and the fullest has \
                 room for {}; add servers or memory, drop tables, or choose some with --table",
                Size(share),
                count(capacities.len(), "master"),
                Size(least),
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The bytes that each serving master has for a restore that adds `index` bytes to the hash indexes.
async fn capacities(target: &TargetCluster<'_>, index: u64) -> Result<Vec<u64>, Failure> {
    let mut status = target.coordinators.status().await?;
    refresh_stats(&mut status, &target.connect.credentials.identity()?).await;
    let servers = status.servers.iter();
    let serving =
        servers.filter(|server| server.entry.state == ServerState::Up && server.entry.roles.master);
    let masters = Vec::from_iter(serving.map(|server| server.heartbeat.as_ref()?.master));
    let share = index / masters.len().max(1) as u64;
    let segment_size = u64::from(status.settings.segment_size);
    let room = |stats: &MasterStats| client_capacity(stats, share, segment_size);
    // A master that has not reported yet is no reason to refuse.
    Ok(masters.iter().map(|stats| stats.as_ref().map_or(u64::MAX, room)).collect())
}

/// The capacity that a restore can use. A master reports its capacity for replays, but a restore
/// writes as a client, so it cannot use the reserve for restarts (rule `reserve-memory-for-recovery`).
/// `new_index` of its bytes go to the hash index.
fn client_capacity(stats: &MasterStats, new_index: u64, segment_size: u64) -> u64 {
    // The log shrinks by whole segments as the index grows.
    let log_beside = |index: u64| stats.memory.saturating_sub(index) / segment_size * segment_size;
    let index = stats.index + new_index;
    let log_shrinkage = log_beside(stats.index) - log_beside(index + index / INDEX_RESERVE);
    stats
        .room
        .saturating_sub(stats.memory / RESTART_RESERVE + log_shrinkage.saturating_sub(new_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_reserve_for_restarts_is_no_room() {
        let stats =
            MasterStats { memory: 128 * MIB, room: 50 * MIB, index: MIB, ..MasterStats::default() };
        assert_eq!(client_capacity(&stats, 0, 2 * MIB), 48 * MIB);
        // The index would fill its segment, so its reserve takes another.
        assert_eq!(client_capacity(&stats, MIB, 2 * MIB), 47 * MIB);
        assert_eq!(client_capacity(&MasterStats { room: MIB, ..stats }, 0, 2 * MIB), 0);
    }
}
