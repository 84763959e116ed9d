//! Ends a change of a head's backups when the coordinators cannot record it (rule `record-backup-change`).
//!
//! A backup may stall just as the coordinators lose their majority. The master has begun to replace that
//! backup, and would serve nothing until the coordinators return. But the only purpose of a record is to make
//! recoveries ignore the replicas of replaced backups. If those backups get all writes again, no record is
//! needed. So once they answer, the master *reinstates* them: it takes them back beside the new backups.
//!
//! Say that k = 2, and the head is on B and C. The granters are the backups whose lease reads need
//! (`lease.rs`):
//!
//! ```text
//!  event                                    backups   granters   epoch   clients
//!  C stalls, and D replaces it              B D       B C D      2       wait
//!  the record of epoch 2 fails              B D       B C D      2       wait
//!  C answers, and is reinstated             B D C     B C D      3       wait
//!  all three hold the head under epoch 3    B D C     B C D      3       are served
//!  the head closes early                    B D
//! ```
//!
//! D must stay too, for two reasons. D has a complete replica, which a recovery could use. And the
//! coordinators may have recorded epoch 2, with only their answer lost. Epoch 3 is valid either way, because
//! a recovery accepts the recorded epoch and every later one.
//!
//! # Invariants
//! 1. A change ends without a record only if its set has every granter, and at least k backups. The
//!    coordinators must know of each head with fewer (rule `record-degraded-head`).
//! 2. Only a head has more than k backups, and each backup beyond k is a granter.

use ramkeep_wire::{Micros, SegmentId};

use super::map::ReplicaMap;
use super::segment::ReplicatedSegment;

/// Takes back the backups that a head has replaced, if its record has failed and all of them answer.
pub(super) fn reinstate_backups(now: Micros, map: &mut ReplicaMap, id: SegmentId) {
    let Some(head) = map.segments.get_mut(&id).filter(|head| head.is_reinstating()) else {
        return;
    };
    planted::hook!(NEVER_REINSTATE => return);
    let missing = Vec::from_iter(head.missing_granters());
    // While one replaced backup is silent, the change needs its record anyway. Taking back the others would
    // begin a new epoch, and only delay that record.
    if !missing.iter().all(|backup| map.backups.answers(now, *backup)) {
        return;
    }
    for backup in missing {
        tracing::warn!(%backup, reason = "no coordinator records its replacement", "a backup is taken back");
        head.add(backup, map.backups.frames(backup));
    }
}

/// Whether a head's change of backups may end without a record (invariant 1).
pub(super) fn needs_no_record(head: &ReplicatedSegment, k: usize) -> bool {
    let leaves_none_behind = head.missing_granters().next().is_none();
    planted::hook!(UNRECORDED_WITHOUT_OLD_SET => let leaves_none_behind = true);
    head.is_reinstating() && leaves_none_behind && head.replicas.len() >= k
}

/// Abandons the replicas beyond k of a head that has just closed. These are the reinstated ones.
pub(super) fn abandon_surplus(map: &mut ReplicaMap, id: SegmentId) {
    for backup in map.backups_of(id).into_iter().skip(map.config.replicas) {
        map.abandon_replica(id, backup);
    }
}
