//! Tracks how much of the log is on the backups' disks, and delays the work that depends on that.
//!
//! A durable write may be only in the backups' memory. After a power failure, a recovery finds the older log
//! that the disks have, so that older log must stay complete. Say that the cleaner has copied the live
//! entries of segment 3 into survivor 8:
//!
//! ```text
//!  event                                      a power failure would need
//!  8 is in the memory of its backups          3
//!  8 is on their disks                        3
//!  the head's next digest names 8, not 3      3, because the older digest counts
//!  that digest is on the disks                8; the replicas of 3 are freed
//! ```
//!
//! Backups sync on their own schedule. When something waits for a sync, the master sends a *sync query*,
//! which asks the backup to sync and to report its progress. Each acknowledgement also carries the
//! [`DiskState`] of its backup, which defines *late*, *at its budget*, *slow* and *failed*.
//!
//! The *recovery floor* also depends on the disks. It is a segment and an epoch that the coordinators record
//! for each master, and a recovery ignores the open replicas below it. The floor may rise to a new head only
//! when the first bytes of that head are synced (`Replication::floor`).
//!
//! # Invariants
//! 1. The log is *synced* up to a position when all earlier heads are closed on disks, and the position's own
//!    head is on disks up to that position. A power failure leaves the log complete up to there.
//! 2. A segment is *on disks* when each of its backups has synced it. The master does not wait for a slow
//!    disk if a better one has the segment, and never for a failed disk. If a head has lost a backup, the
//!    master waits for the replacement, for at most `--backup-wait` (rule `power-loses-only-tail`).
//! 3. No synced replica is freed before the data that replaces it is synced (rule `sync-before-freeing`). So
//!    a digest names a survivor only when the survivor is on disks. The replicas of a cleaned segment are
//!    freed only when the digest without that segment is synced. An abandoned replica is freed only when its
//!    replacement is synced. A head leaves the log only once it is synced, because the digests until then
//!    name it.
//! 4. Unsynced data is bounded (rule `bound-unsynced-data`). A backup whose disk is at its budget gets no
//!    more bytes. While all backups of one head are late, the heads are *held back*: they send no new bytes,
//!    and nothing more becomes durable. Lease renewals continue. A replacement backup counts as late until it
//!    has synced the bytes that were on no disk when it was chosen.
//!
//! A backup without a disk never reports a replica as unsynced. If all backups are of that kind, every
//! durable byte counts as synced, and nothing here waits.
//!
//! # Limits
//! - After a head loses a backup, commits wait until the replacement has synced the head. If there is no
//!   replacement, they wait for `--backup-wait`.
//! - A master learns of a failed disk only when it writes to that backup. With `--sync-every 0` and no spare
//!   backup, the master then serves only reads until the leader takes that backup out.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::replicate::{Replicate, ReplicateAck, flags};
use ramkeep_wire::{Certificate, LogPosition, Micros, SegmentId, SegmentKind};

use super::backups::{Backups, log_replacement};
use super::map::ReplicaMap;
use super::replica::Replica;
use super::segment::ReplicatedSegment;
use super::{ReplicatedLog, ReplicationOutput};

/// Interval between sync queries while something waits for a sync.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(4);

/// The synced position, and the segments that wait for a sync.
#[derive(Debug, Default)]
pub(crate) struct Syncing {
    /// The closed segments that are not yet known to be on disks (invariant 2).
    closed: BTreeSet<SegmentId>,
    /// Segments that have left the log, each with the position that must be synced before its
    /// replicas are freed.
    leaving: VecDeque<(LogPosition, SegmentId)>,
    /// The log is synced at least this far.
    position: LogPosition,
    /// The highest position whose sync is awaited.
    wanted: LogPosition,
    /// Whether a backup has ever said that a replica is unsynced.
    has_disks: bool,
    /// Whether heads are held back (invariant 4).
    is_late: bool,
    /// Since when the oldest unsynced head has fewer than k replicas.
    short_since: Option<Micros>,
    /// Whether the wait for a replacement has timed out, so that the remaining replicas suffice.
    is_degraded: bool,
    /// Whether the last poll found an awaited sync.
    waits: bool,
    next_check: Micros,
}

impl Syncing {
    /// Whether the replication pass should poll the disks.
    #[inline]
    pub(super) fn is_due(&self, now: Micros) -> bool {
        self.waits && now >= self.next_check
    }

    pub(super) fn waits(&self) -> bool {
        self.waits
    }

    /// Whether heads are held back (invariant 4).
    #[inline]
    pub(super) fn is_late(&self) -> bool {
        self.is_late
    }

    /// The closed segments that wait for a sync.
    pub(super) fn unsynced(&self) -> &BTreeSet<SegmentId> {
        &self.closed
    }

    /// The segments that have left the log, and whose replicas must stay for now.
    pub(super) fn leaving(&self) -> impl Iterator<Item = SegmentId> {
        self.leaving.iter().map(|(_, id)| *id)
    }

    /// Learns from a positive acknowledgement whether the backup has a disk. `replica` has applied the
    /// acknowledgement already.
    #[inline]
    pub(super) fn handle_ack(&mut self, replica: &mut Replica, ack: &ReplicateAck) {
        if ack.flags & flags::UNSYNCED != 0 {
            replica.has_disk = true;
            self.has_disks = true;
        }
        // Poll for the first sync of each head even if no reply waits for it, because the recovery floor
        // cannot rise before that sync.
        if replica.synced.length == 0 && replica.is_unsynced() {
            self.wake();
        }
    }

    /// Starts polling, because a sync may be awaited.
    fn wake(&mut self) {
        self.waits = true;
    }

    /// Makes the next replication pass check the disks, before anything becomes durable.
    pub(super) fn check_immediately(&mut self) {
        self.waits = true;
        self.next_check = Micros(0);
    }

    /// Whether the abandoned replicas of a segment must not be freed yet (invariant 3).
    pub(super) fn keeps(&self, id: SegmentId) -> bool {
        let is_replaced = !self.closed.contains(&id);
        planted::hook!(ORPHANS_UNSYNCED => let is_replaced = true);
        !is_replaced || self.leaving.iter().any(|leaving| leaving.1 == id)
    }

    /// Whether the synced position can lag behind the durable one.
    #[inline]
    pub(crate) fn has_disks(&self) -> bool {
        self.has_disks
    }

    /// The oldest segment that has left the log, and that a power failure could bring back.
    pub(crate) fn oldest_leaving(&self) -> Option<SegmentId> {
        self.leaving().min()
    }

    /// Whether the last relocation has ended, which it has once its new replica is synced. The relocation is
    /// then forgotten. Call this only while nothing is being copied.
    pub(super) fn has_relocation_ended(&self, map: &mut ReplicaMap) -> bool {
        map.relocation.take_if(|(id, _)| !self.closed.contains(id));
        map.relocation.is_none()
    }

    /// The oldest head that was never closed on disks.
    fn first_unsynced<'a>(
        &self,
        map: &'a ReplicaMap,
    ) -> Option<(SegmentId, &'a ReplicatedSegment)> {
        self.unsynced_heads(map).next().or_else(|| map.heads().next())
    }

    /// The heads that are closed on their backups, and never were on disks.
    fn unsynced_heads<'a>(
        &self,
        map: &'a ReplicaMap,
    ) -> impl Iterator<Item = (SegmentId, &'a ReplicatedSegment)> {
        let closed = self.closed.iter();
        let closed = closed.filter_map(|id| Some((*id, map.segments.get(id)?)));
        closed.filter(|(_, segment)| !segment.is_new_survivor && !segment.was_synced)
    }

    /// Whether a head has lost a backup, and does not count as on disks until a replacement has it (invariant
    /// 2).
    fn awaits_replacement(&self, map: &ReplicaMap, head: &ReplicatedSegment) -> bool {
        planted::hook!(SYNCED_WITHOUT_REPLACEMENT => return false);
        self.has_disks && !self.is_degraded && head.is_short_of_disks(map.target.required())
    }

    /// Ends the wait for a replacement after `--backup-wait`. Freeing replicas needs the synced position to
    /// advance. So if all spare backups are full, an endless wait would keep them full for ever.
    fn limit_wait_for_replacement(&mut self, now: Micros, map: &ReplicaMap) {
        let oldest = self.first_unsynced(map);
        let is_short =
            oldest.is_some_and(|(_, head)| head.is_short_of_disks(map.target.required()));
        let limit = Duration::from_micros(map.config.backup_wait_us);
        // The timeout runs from the first pass that finds the oldest unsynced head with too few backups.
        self.short_since = is_short.then(|| self.short_since.unwrap_or(now));
        self.is_degraded = self.short_since.is_some_and(|since| now.since(since) >= limit);
    }

    /// The position up to which the log is synced (invariant 1).
    pub(crate) fn position(&self, map: &ReplicaMap) -> LogPosition {
        let oldest = self.first_unsynced(map);
        let Some((id, head)) = oldest.filter(|(_, head)| !self.awaits_replacement(map, head))
        else {
            return self.position;
        };
        // While the disks have nothing of this head, a power failure would end the log at the previous head.
        match head.length_on_disks(&map.backups) {
            0 => self.position,
            length => LogPosition::new(id, length).max(self.position),
        }
    }

    /// Whether the log is synced up to `position`. If not, schedules sync queries to expedite it.
    pub(super) fn reaches(&mut self, map: &ReplicaMap, position: LogPosition) -> bool {
        let reaches = map.config.replicas == 0 || position <= self.position(map);
        if !reaches {
            self.wanted = self.wanted.max(position);
            self.wake();
        }
        reaches
    }

    /// Requests a sync up to `position`, for which replies wait. The query is pipelined behind the
    /// data, so that a sync costs no extra round trip.
    pub(crate) fn request_sync(
        &mut self,
        now: Micros,
        map: &mut ReplicaMap,
        position: LogPosition,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        if self.reaches(map, position) {
            return;
        }
        for id in &map.active {
            let head = map.segments.get_mut(id).filter(|segment| !segment.closed_everywhere);
            for replica in head.into_iter().flat_map(|head| &mut head.replicas) {
                let lacks = LogPosition::new(*id, replica.queried_length) < position;
                let has_more = replica.has_disk && replica.queried_length < replica.sent.certified;
                if lacks && has_more && replica.begin_sync_query(now) {
                    send(sync_query(*id, SegmentKind::Head, replica));
                }
            }
        }
    }

    /// Handles a segment that has closed on all its backups, for the first time or after healing.
    pub(super) fn closed_on_backups(
        &mut self,
        map: &mut ReplicaMap,
        id: SegmentId,
        log: &mut impl ReplicatedLog,
    ) {
        self.closed.insert(id);
        self.settle(map, id, log);
    }

    /// If a closed segment is on disks, tells the log, and stops waiting for that segment.
    fn settle(&mut self, map: &mut ReplicaMap, id: SegmentId, log: &mut impl ReplicatedLog) {
        // Heads are synced in order, so that the position never skips one.
        let is_next = self.unsynced_heads(map).next().is_none_or(|head| head.0 >= id);
        let waits =
            map.segments.get(&id).is_some_and(|segment| self.awaits_replacement(map, segment));
        let Some(segment) = map.segments.get_mut(&id) else {
            self.closed.remove(&id);
            return;
        };
        let is_synced = !waits && segment.is_closed_on_disks(&map.backups);
        let is_safe_survivor = segment.is_new_survivor && is_synced;
        planted::hook!(SURVIVOR_UNSYNCED => let is_safe_survivor = segment.is_new_survivor);
        if is_safe_survivor {
            segment.is_new_survivor = false;
            segment.was_synced = true;
            log.survivor_closed(id);
        }
        let is_settled = is_synced && (is_next || segment.was_synced);
        if !segment.is_new_survivor && !segment.was_synced {
            log.set_head_synced(id, is_settled);
        }
        if !is_settled {
            return self.wake();
        }
        if !std::mem::replace(&mut segment.was_synced, true) {
            let end = LogPosition::new(id, segment.max_sent);
            self.position = self.position.max(end);
        }
        self.closed.remove(&id);
        map.abandoned.wake();
    }

    /// Keeps the replicas of a cleaned segment until the digest that omits it is synced. That digest is
    /// durable already.
    pub(super) fn keep_until_synced(&mut self, map: &ReplicaMap, id: SegmentId) {
        let digest = map.heads().next();
        let digest = digest.map(|(head, segment)| LogPosition::new(head, segment.durable.max(1)));
        planted::hook!(FREE_UNSYNCED => let digest = None);
        if let Some(position) = digest.filter(|at| !self.reaches(map, *at)) {
            self.leaving.push_back((position, id));
        }
    }

    /// Acts on what the backups have synced, and on the states of their disks.
    pub(super) fn apply_reports(
        &mut self,
        now: Micros,
        map: &mut ReplicaMap,
        log: &mut impl ReplicatedLog,
    ) {
        self.limit_wait_for_replacement(now, map);
        if !self.waits {
            return;
        }
        for id in self.closed.clone() {
            abandon_silent(now, map, id);
            self.settle(map, id, log);
        }
        let position = self.position(map);
        self.position = position;
        while self.leaving.pop_front_if(|(at, _)| *at <= position).is_some() {
            map.abandoned.wake();
        }
        map.backups.forget_old_disk_states(now);
        let is_late = |(_, head): (_, &ReplicatedSegment)| head.is_late(&map.backups);
        let is_late = self.unsynced_heads(map).chain(map.heads()).any(is_late);
        planted::hook!(IGNORE_LATE_DISKS => let is_late = false);
        self.is_late = is_late;
    }

    /// Sends the due sync queries. Runs after lease renewals, which need an idle replica.
    pub(super) fn poll(
        &mut self,
        now: Micros,
        map: &mut ReplicaMap,
        log: &impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        if !self.is_due(now) {
            return;
        }
        self.next_check = now + SYNC_POLL_INTERVAL;
        let mut waits = !self.closed.is_empty() || self.wanted > self.position;
        waits |= self.is_late;
        for id in &self.closed | &map.active {
            waits |= self.poll_segment(now, map, id, log, send);
        }
        self.waits = waits || map.backups.has_lagging_disks();
    }

    /// Sends sync queries to the backups of a segment whose sync is awaited. Returns whether any backup is
    /// awaited.
    fn poll_segment(
        &self,
        now: Micros,
        map: &mut ReplicaMap,
        id: SegmentId,
        log: &impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        let (Some(segment), Some(info)) = (map.segments.get_mut(&id), log.segment(id)) else {
            return false;
        };
        let mut waits = false;
        // The first bytes of a head are always awaited, because the recovery floor rises when they are
        // synced.
        let wanted = self.wanted.max(LogPosition::new(id, 1));
        for replica in segment.replicas.iter_mut().filter(|replica| replica.acked.opened) {
            let state = map.backups.disk(replica.backup);
            let is_awaited = if replica.acked.closed {
                self.closed.contains(&id)
            } else {
                LogPosition::new(id, replica.synced.length) < wanted
            };
            // A backup that is held back gets no data, so only the answer to a query can show that its disk
            // has caught up.
            let is_behind = state > DiskState::Good || replica.is_overdue();
            let is_held = state == DiskState::AtBudget || (self.is_late && is_behind);
            if !(is_held || (is_awaited && replica.is_unsynced())) || state == DiskState::Failed {
                continue;
            }
            waits = true;
            if replica.begin_sync_query(now) {
                send(sync_query(id, info.kind, replica));
            }
        }
        waits
    }
}

impl ReplicatedSegment {
    /// The replicas, excluding unfinished copies of a closed segment.
    fn held(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| !self.closed_everywhere || replica.acked.closed)
    }

    /// Whether this is an unsynced head that fewer than `k` backups have.
    fn is_short_of_disks(&self, k: usize) -> bool {
        !self.is_new_survivor
            && !self.was_synced
            && self.held().filter(|replica| replica.acked.opened).count() < k
    }

    /// How far the segment is on disks (invariant 2), or `None` if no backup has it. `progress` measures one
    /// replica. Its second argument is true to measure the backup's disk, and false to measure its memory.
    fn on_disks<T: Ord>(
        &self,
        backups: &Backups,
        progress: impl Fn(&Replica, bool) -> T,
    ) -> Option<T> {
        let below = |state| self.held().filter(move |replica| backups.disk(replica.backup) < state);
        let synced = |replica| progress(replica, true);
        // All healthy disks must have the bytes. If there is none, the best slow one decides.
        let healthy = below(DiskState::Slow).map(synced).min();
        let slow = || below(DiskState::Failed).map(synced).max();
        // If all disks have failed, the backups' memory counts, because waiting would only stop the master.
        let failed = || self.held().map(|replica| progress(replica, false)).min();
        healthy.or_else(slow).or_else(failed)
    }

    fn is_closed_on_disks(&self, backups: &Backups) -> bool {
        let is_closed = |replica: &Replica, synced: bool| !synced || replica.synced.closed;
        self.on_disks(backups, is_closed) == Some(true)
    }

    fn length_on_disks(&self, backups: &Backups) -> u32 {
        let length = |replica: &Replica, synced| {
            if synced { replica.synced.length } else { replica.acked.certified }
        };
        self.on_disks(backups, length).unwrap_or(0)
    }

    /// Whether no backup will sync this head in time.
    fn is_late(&self, backups: &Backups) -> bool {
        if self.replicas.is_empty() {
            return self.has_unsynced_writes();
        }
        let state = |replica: &Replica| backups.disk(replica.backup);
        let keeps_up =
            |replica: &Replica| state(replica) == DiskState::Good && !replica.is_overdue();
        let is_in_time = |replica: &Replica| replica.synced.closed || keeps_up(replica);
        !self.replicas.iter().any(is_in_time)
            && self.replicas.iter().any(|replica| state(replica) < DiskState::Failed)
    }
}

/// Replaces an unsynced closed replica whose backup does not answer sync queries.
fn abandon_silent(now: Micros, map: &mut ReplicaMap, id: SegmentId) {
    let limit = map.config.slow_copy_us;
    let is_silent = |replica: &&Replica| {
        replica.is_unsynced() && map.paths.timed_out(now, replica, limit).is_some()
    };
    let segment = map.segments.get(&id);
    if let Some(silent) = segment.and_then(|segment| segment.replicas.iter().find(is_silent)) {
        log_replacement(silent.backup, "it does not say what its disk has");
        map.abandon_replica(id, silent.backup);
    }
}

fn sync_query(segment: SegmentId, kind: SegmentKind, replica: &Replica) -> ReplicationOutput {
    let message = Replicate {
        segment,
        epoch: replica.sent.epoch,
        offset: replica.sent.length,
        length: replica.sent.length,
        kind,
        flags: flags::ON_DISK,
        certificate: Certificate::NONE,
        bytes: &[],
    };
    ReplicationOutput::Replicate { to: replica.backup, message }
}
