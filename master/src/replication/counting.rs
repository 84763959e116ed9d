//! Counts the copies that the log really has, so that `status` can say how many failures the data would
//! survive, and a server that stops knows whether it has the last copy.
//!
//! # Invariants
//! 1. A replica counts only if its backup has acknowledged all that is durable in the segment (rule
//!    `never-overstate-tolerance`).

use std::collections::BTreeSet;

use ramkeep_wire::coordinator::ServerList;
use ramkeep_wire::copies::{CopyCount, DrainObstacle};
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{SegmentId, ServerId};

use super::backups::Health;
use super::map::ReplicaMap;
use super::segment::ReplicatedSegment;

/// Counts the backups and domains of the least replicated segment. It scans the whole log, so a replication
/// pass must not call it.
pub(crate) fn count_copies(map: &ReplicaMap, list: &ServerList) -> CopyCount {
    let mut backups = map.config.replicas;
    let mut domains = map.config.replicas;
    let mut holders = Vec::new();
    for (id, segment) in &map.segments {
        if is_needed(map, *id, segment) {
            holders.clear();
            holders.extend(complete_holders(map, *id, segment));
            backups = backups.min(holders.len());
            domains = domains.min(other_domains(map, &holders));
        }
    }
    let obstacle = |server: &ServerId| Some((*server, drain_obstacle(map, *server)?));
    CopyCount {
        list: list.version,
        backups: u8::try_from(backups).unwrap_or(u8::MAX),
        domains: u8::try_from(domains).unwrap_or(u8::MAX),
        drain: list.draining.iter().find_map(obstacle),
    }
}

/// The number of complete replicas of the least replicated segment. Only backups that the caller `trusts`
/// count. Abandoned replicas that are still complete count too.
pub(crate) fn count_trusted(map: &ReplicaMap, trusts: &dyn Fn(ServerId) -> bool) -> usize {
    let needed = map.segments.iter().filter(|(id, segment)| is_needed(map, **id, segment));
    let counts = needed.map(|(_, segment)| {
        let all = segment.replicas.iter().chain(&segment.former);
        let complete = all.filter(|replica| segment.is_complete(replica));
        let mut holders = Vec::from_iter(complete.map(|replica| replica.backup));
        holders.sort_unstable();
        holders.dedup();
        holders.into_iter().filter(|backup| trusts(*backup)).count()
    });
    counts.min().unwrap_or(0)
}

/// The present and former backups of all segments.
pub(crate) fn all_holders(map: &ReplicaMap) -> BTreeSet<ServerId> {
    let replicas = map.segments.values().flat_map(|it| it.replicas.iter().chain(&it.former));
    replicas.map(|replica| replica.backup).collect()
}

/// Whether a recovery could need a segment. It needs no new survivor, because the sources still have the
/// data. It needs no new head while the previous head is open on all its backups, because the log can still
/// end there.
fn is_needed(map: &ReplicaMap, id: SegmentId, segment: &ReplicatedSegment) -> bool {
    let is_open =
        |head: &ReplicatedSegment| head.replicas.iter().all(|replica| !replica.sent.closed);
    let follows_open_head = || map.heads().any(|(old, head)| old < id && is_open(head));
    if segment.closed_everywhere { !segment.is_new_survivor } else { !follows_open_head() }
}

/// The backups from which a recovery could get all of a segment.
fn complete_holders(
    map: &ReplicaMap,
    id: SegmentId,
    segment: &ReplicatedSegment,
) -> impl Iterator<Item = ServerId> {
    let complete = segment.replicas.iter().filter(|replica| segment.is_complete(replica));
    // A replica that is being relocated has left the set, but stays complete on its backup.
    let relocated = map.abandoned.relocated(id).filter(|backup| !segment.is_on(*backup));
    let all = complete.map(|replica| replica.backup).chain(relocated);
    all.take(map.config.replicas)
}

/// The failure domains of `holders`, without that of this master.
fn other_domains(map: &ReplicaMap, holders: &[ServerId]) -> usize {
    let is_first = |(at, server): &(usize, &ServerId)| {
        let earlier = holders[..*at].iter().copied();
        planted::hook!(COUNT_COPIES_AS_DOMAINS => return true);
        map.backups.copyset.copies_in_domain(**server, earlier) == 0
    };
    holders.iter().enumerate().filter(is_first).count()
}

/// The reason why replicas of this log remain on a draining backup. Under-replicated segments
/// are copied first, so they block the drain too.
fn drain_obstacle(map: &ReplicaMap, draining: ServerId) -> Option<DrainObstacle> {
    let mut segments = map.segments.values();
    if !map.abandoned.are_on(draining) && !segments.any(|segment| segment.is_on(draining)) {
        return None;
    }
    if !map.backups.copyset.drains(draining) {
        return Some(DrainObstacle::TooFewBackups);
    }
    let must_be_copied = |segment: &&ReplicatedSegment| {
        segment.is_on(draining) || segment.replicas.len() < map.config.replicas
    };
    let mut waiting = map.segments.values().filter(must_be_copied);
    waiting.find_map(|segment| {
        let members = map.backups.copyset.members().iter();
        let mut spares = members.filter(|backup| !segment.is_on(**backup));
        let first = relocation_obstacle(map, *spares.next()?)?;
        // One backup that can take the copy is enough.
        spares.all(|backup| relocation_obstacle(map, *backup).is_some()).then_some(first)
    })
}

/// Why no replica is relocated to a backup.
fn relocation_obstacle(map: &ReplicaMap, server: ServerId) -> Option<DrainObstacle> {
    let now = map.last_pass;
    match map.backups.health(server) {
        Health::Disconnected | Health::Crashed => Some(DrainObstacle::Silent(server)),
        Health::Suspect { until } if now < until => Some(DrainObstacle::Silent(server)),
        Health::DiskFailed { until } if now < until => Some(DrainObstacle::Disk(server)),
        _ if map.backups.disk(server) != DiskState::Good => Some(DrainObstacle::Disk(server)),
        _ if !map.backups.is_healthy(now, server) => Some(DrainObstacle::Frames(server)),
        _ => map.backups.has_late_acks(server).then_some(DrainObstacle::Silent(server)),
    }
}
