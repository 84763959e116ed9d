//! Placement: which backups get a segment's replicas.
//!
//! The master ranks the members of its copyset that lack the segment, and chooses at random among the best.
//! The criteria are, in order:
//!
//! 1. The backup's disk is below its budget of unsynced bytes.
//! 2. The backup's failure domain has the fewest copies of the segment, including the master's own.
//! 3. The backup has had no damaged replica of this segment.
//! 4. The backup's disk syncs on time.
//! 5. The backup is the master's standby, and has enough frames.
//!
//! The shell supplies the random seed, so that a simulation is deterministic.
//!
//! # Invariants
//! 1. Among healthy backups, no criterion outweighs the failure domain. Otherwise `spreading.rs` would
//!    abandon a replica for its domain, placement would choose the same backup again, and so on for ever.

use std::collections::BTreeSet;

use ramkeep_wire::{Micros, SegmentId};

use super::damaged::DamagedReplicas;
use super::healing::is_stalled;
use super::map::ReplicaMap;
use super::segment::ReplicatedSegment;
use super::spreading::Spreading;

/// Fills up a segment's set of backups.
pub(super) fn place(
    now: Micros,
    map: &mut ReplicaMap,
    damaged: &DamagedReplicas,
    spreading: &mut Spreading,
    id: SegmentId,
) {
    let k = map.config.replicas;
    let lacks = |segment: &ReplicatedSegment| segment.replicas.len() < k;
    if !map.segments.get(&id).is_some_and(lacks) || waits_for_earlier_survivor(map, id) {
        return;
    }
    // A backup that owes answers may be paused, and would stall this replica too.
    let copies = map.copies().flat_map(|segment| &segment.replicas);
    let stalled = copies.filter(|copy| is_stalled(now, copy)).map(|copy| copy.backup);
    let mut unfit = BTreeSet::from_iter(stalled.chain(map.backups.with_late_acks()));
    let segment = map.segments.get_mut(&id).expect("a segment that lacks replicas is in the map");
    // Adding a backup begins a new epoch, which makes the record in flight obsolete. If the master kept
    // retrying a full backup, a slow record would never finish.
    if segment.change.is_some_and(|change| change.stage.is_recording()) {
        unfit.extend(map.backups.last_seen_full());
    }
    while segment.replicas.len() < map.config.replicas {
        let taken = |backup| segment.is_on(backup) || unfit.contains(&backup);
        let standby = map.backups.standby;
        let has_damaged = |backup| damaged.was_on(backup, id) && standby != Some(backup);
        let holders = segment.backups();
        let intended = map.relocation.filter(|(copied, _)| *copied == id);
        let intended =
            intended.map(|(_, to)| to).filter(|to| !taken(*to) && map.backups.is_healthy(now, *to));
        let chosen = intended.or_else(|| map.backups.choose(now, &holders, taken, has_damaged));
        let Some(backup) = chosen else {
            break;
        };
        segment.add(backup, map.backups.frames(backup));
    }
    spreading.examine_later(map, id);
}

/// Whether a survivor must leave the last frames to an earlier one (invariant 4 of `healing.rs`).
fn waits_for_earlier_survivor(map: &ReplicaMap, id: SegmentId) -> bool {
    planted::hook!(SURVIVORS_OUT_OF_TURN => return false);
    let is_open = |id: &SegmentId| {
        let segment = map.segments.get(id);
        segment.is_some_and(|segment| {
            segment.is_new_survivor && !segment.closed_on_all(map.target.required())
        })
    };
    let unfinished = map.active.iter().chain(map.lacking.urgent());
    map.runs_short_of_frames()
        && is_open(&id)
        && unfinished.filter(|other| **other < id).any(is_open)
}
