//! Keeps one replica of each segment on the master's standby, which needs them all for a fast takeover.
//!
//! # Invariants
//! 1. Placement prefers the standby only among equally good backups. So the standby never reduces the number
//!    of failure domains that have a segment, and no write waits for an unavailable standby.
//! 2. If the standby lacks a closed segment, the master relocates a replica to it, as in `newcomers.rs`: one
//!    at a time, and never with fewer than k copies. The oldest segment goes first, because a standby indexes
//!    in that order.

use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::map::ReplicaMap;
use super::segment::ReplicatedSegment;
use super::syncing::Syncing;

/// Interval between checks while the standby lacks nothing, or can accept nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct StandbySupply {
    next_check: Micros,
}

impl StandbySupply {
    pub(super) fn is_due(&self, now: Micros, map: &ReplicaMap) -> bool {
        map.backups.standby.is_some() && now >= self.next_check
    }

    /// Begins to relocate a replica to the standby, if nothing else is being copied.
    pub(super) fn run(&mut self, now: Micros, map: &mut ReplicaMap, syncing: &Syncing) {
        let Some(standby) = map.backups.standby.filter(|_| self.is_due(now, map)) else {
            return;
        };
        if map.copies().any(ReplicatedSegment::is_paced) {
            return;
        }
        let is_ready = map.lacking.is_idle()
            && !map.is_recovering()
            && map.backups.takes_relocation(now, standby)
            && syncing.has_relocation_ended(map);
        match is_ready.then(|| next_for_standby(map, syncing, standby)).flatten() {
            Some((id, from)) => {
                map.relocate(id, from);
                map.relocation = Some((id, standby));
            }
            None => self.next_check = now + CHECK_INTERVAL,
        }
    }
}

/// The oldest segment that the standby lacks, and the backup that should give up its replica of that segment.
fn next_for_standby(
    map: &ReplicaMap,
    syncing: &Syncing,
    standby: ServerId,
) -> Option<(SegmentId, ServerId)> {
    let copyset = &map.backups.copyset;
    let mut lacking = map.segments.iter().filter(|(id, segment)| {
        segment.closed_everywhere
            && !segment.is_on(standby)
            && !map.active.contains(id)
            && !syncing.unsynced().contains(id)
    });
    lacking.find_map(|(id, segment)| {
        let beside = |server, from| copyset.copies_in_domain(server, segment.holders_except(from));
        let from = segment.holders().min_by_key(|from| beside(standby, *from))?;
        (beside(standby, from) <= beside(from, from)).then_some((*id, from))
    })
}
