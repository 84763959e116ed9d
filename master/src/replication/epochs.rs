//! Decides when the coordinators record a head's set of backups (rule `record-backup-change`).
//!
//! Once an epoch is recorded, a recovery ignores all open replicas of lower epochs. An early record could
//! therefore leave no valid replica of acknowledged writes. So the master asks for the record only when each
//! backup of the new set holds all durable bytes under the new epoch.
//!
//! ```text
//!            a backup is lost                  all hold the head under e + 1
//!  epoch e ------------------> copying, e + 1 -----------------------------> recording, e + 1
//!                                    |                                          |       | recorded
//!                                    +---------- another one is lost -----------+       v
//!                                                start again with e + 2            epoch e + 1
//! ```
//!
//! If the coordinators do not answer, the change may end without a record (`reinstating.rs`).

use std::time::Duration;

use ramkeep_wire::limits::MAX_REPLICAS;
use ramkeep_wire::{Micros, SegmentId};

use super::ReplicationOutput;
use super::backups::Health;
use super::lease::Leases;
use super::map::ReplicaMap;
use super::reinstating::needs_no_record;
use super::segment::ReplicatedSegment;

/// While writes are degraded, makes the coordinators record every head's backups. Otherwise a head's first
/// set needs no record, but the coordinators must know of each head with fewer than k backups (rule
/// `record-degraded-head`).
pub(super) fn require_records_of_short_heads(map: &mut ReplicaMap) {
    planted::hook!(SHORT_HEAD_UNRECORDED => return);
    if map.target.of_heads() == map.config.replicas {
        return;
    }
    for id in Vec::from_iter(map.heads().map(|(id, _)| id)) {
        map.segments.entry(id).and_modify(ReplicatedSegment::require_record);
    }
}

/// Asks the coordinators to record a head's new set of backups, once all of them hold it.
pub(super) fn record_backups(
    now: Micros,
    map: &mut ReplicaMap,
    leases: &Leases,
    id: SegmentId,
    send: &mut impl FnMut(ReplicationOutput),
) {
    let Some(segment) = map.segments.get(&id) else {
        return;
    };
    let wanted = map.target.of_heads();
    let shrinks = segment.change.is_some()
        && segment.replicas.len() < wanted
        && must_shrink(now, map, leases, segment);
    // Recording a set that is too small lets reads continue, under a lease from the remaining backups. Writes
    // still wait.
    let min = if shrinks { 1 } else { wanted };
    let segment = map.segments.get_mut(&id).expect("looked up above");
    let Some(epoch) = segment.due_record(min) else {
        return;
    };
    planted::hook!(SKIP_EPOCH_RECORD => { segment.recorded(epoch); return });
    if needs_no_record(segment, map.config.replicas) {
        return map.epoch_recorded(id, epoch);
    }
    // With reinstated backups, the set may be larger than a record can be.
    let backups = segment.holders().take(MAX_REPLICAS).collect();
    send(ReplicationOutput::RecordEpoch { segment: id, epoch, backups });
}

/// Whether a head must be recorded with too few backups, so that reads can continue (rule
/// `writes-need-enough-backups`). All of these must hold:
///
/// - No spare backup exists.
/// - Each missing lease granter was declared crashed, or refuses writes because its disk is full or has
///   failed.
/// - The grants of those backups are about to expire.
///
/// A backup that is only unreachable does not qualify. It may hold the last copy of acknowledged data, and a
/// new epoch would make that copy invalid.
fn must_shrink(
    now: Micros,
    map: &ReplicaMap,
    leases: &Leases,
    segment: &ReplicatedSegment,
) -> bool {
    let soon = now + Duration::from_micros(2 * map.config.renew_us);
    segment.missing_granters().all(|backup| {
        let health = map.backups.health(backup);
        let grants_no_more = matches!(health, Health::Crashed | Health::DiskFailed { .. })
            || segment.full_granters.contains(&backup);
        grants_no_more && leases.until(backup) <= soon
    }) && !map.has_spare(now, segment)
}
