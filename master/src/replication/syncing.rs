//! Tracks how much of the log is on the backups' disks, and the work that waits for it.
//!
//! A durable write is only in memory. A power failure takes the log back to what the disks have, so
//! that older log must stay complete. Say that the cleaner has copied segment 3 into survivor 8:
//!
//! ```text
//!  event                                      a power failure would need
//!  8 is in the memory of its backups          3
//!  8 is on their disks                        3
//!  head 9 opens; its digest names 8, not 3    3, because the older digest counts
//!  that digest is on the disks                8; the replicas of 3 are freed
//! ```
//!
//! # Invariants
//! 1. The log is *synced* up to a position when all heads before it are closed on disks, and its
//!    own head is on disks that far. A power failure leaves the log complete up to there.
//! 2. A segment is on disks when each of its backups has synced it. A backup whose disk is slow or
//!    has failed is not waited for, unless no other backup has synced the segment. A head that has
//!    lost a backup waits for the replacement, as long as a write would (rule `power-loses-only-tail`).
//! 3. No synced replica is freed before its successor is synced (rule `sync-before-freeing`). A digest names a survivor
//!    only when it is on disks. Replicas of a cleaned segment are freed when the digest without it
//!    is synced, and abandoned replicas when their replacements are. A head leaves the log only
//!    once it is synced, because the digests until then name it.
//! 4. A backup whose disk is at its budget is sent no more bytes. While a head is late on all its
//!    backups, no head is sent further or becomes more durable (rule `bound-unsynced-data`). A backup that replaces
//!    another is late until it has synced what no disk had then. Lease renewals go on.
//!
//! A backup without a disk never says that a replica is unsynced. With such backups alone, all that
//! is durable is synced, and nothing here waits.
//!
//! # Limits
//! - After a head loses a backup, commits wait until the replacement has synced it. If there is no
//!   replacement, they wait for `--backup-wait`.
//! - A master learns of a failed disk only when it writes to that backup. With `--sync-every 0` and
//!   no spare backup, it then serves only reads until the leader takes that backup out.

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
    /// Closed segments of which a replica is not known to be on its disk.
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

    /// Takes note of a positive acknowledgement, which `replica` has recorded already.
    #[inline]
    pub(super) fn handle_ack(&mut self, replica: &mut Replica, ack: &ReplicateAck) {
        if ack.flags & flags::UNSYNCED != 0 {
            replica.has_disk = true;
            self.has_disks = true;
        }
        // The floor waits for the first bytes of each head, even if no reply does.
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

    /// Whether the replicas that a segment has left behind must stay (invariant 3).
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

    /// Whether the replica of the last relocation is synced. Call it while nothing is being copied.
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

    /// Whether a head is not on disks because it waits for another backup (invariant 2).
    fn awaits_replacement(&self, map: &ReplicaMap, head: &ReplicatedSegment) -> bool {
        planted::hook!(SYNCED_WITHOUT_REPLACEMENT => return false);
        self.has_disks && !self.is_degraded && head.is_short_of_disks(map.target.required())
    }

    /// Times out the wait for a replacement. Otherwise, full backups would never get frames back.
    fn limit_wait_for_replacement(&mut self, now: Micros, map: &ReplicaMap) {
        let oldest = self.first_unsynced(map);
        let is_short =
            oldest.is_some_and(|(_, head)| head.is_short_of_disks(map.target.required()));
        let limit = Duration::from_micros(map.config.backup_wait_us);
        // The clock runs from the first replication pass that finds the oldest unsynced head short.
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
        // Until a head has its digest on disks, the log would end with the one before it.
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

    /// Ends the wait for a closed segment if it is on disks.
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

    /// Keeps a cleaned segment's replicas until the durable digest without it is synced.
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

    /// Queries the backups of a segment whose sync is awaited. Returns whether there are any.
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
        // The floor rises when a head's first bytes are synced.
        let wanted = self.wanted.max(LogPosition::new(id, 1));
        for replica in segment.replicas.iter_mut().filter(|replica| replica.acked.opened) {
            let state = map.backups.disk(replica.backup);
            let is_awaited = if replica.acked.closed {
                self.closed.contains(&id)
            } else {
                LogPosition::new(id, replica.synced.length) < wanted
            };
            // Only a reply can show that a throttled backup accepts data again.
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

    /// The least `progress` among the replicas that are waited for (invariant 2). `None` if no
    /// backup has the segment.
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
        // Where all disks have failed, waiting would only stop the master.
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
