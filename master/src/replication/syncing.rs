//! Tracks how much of the log is on the backups' disks, and the work that waits for it.
//!
//! # Invariants
//! 1. The log is *synced* up to a position when all heads before it are closed on disks, and its
//!    own head is on disks that far. A power failure leaves the log complete up to there.
//! 2. A segment is on disks when each of its backups has synced it. A backup whose disk is slow or
//!    has failed is not waited for, unless no other backup has synced the segment. A head that has
//!    lost a backup waits for the replacement, as long as a write would (SAFETY 48).
//! 3. Nothing that is on a disk is given up for what is not (SAFETY 46). A digest names a survivor
//!    only when it is on disks. Replicas of a cleaned segment are freed when the digest without it
//!    is synced, and abandoned replicas when their replacements are. A head leaves the log only
//!    once it is synced, because the digests until then name it.
//! 4. A backup whose disk is at its budget is sent no more bytes. While a head is late on all its
//!    backups, no head is sent further or becomes more durable (SAFETY 47). A backup that replaces
//!    another is late until it has synced what no disk had then. Lease renewals go on.
//!
//! A backup without a disk never says that a replica is unsynced. With such backups alone, all that
//! is durable is synced, and nothing here waits.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{Certificate, LogPosition, Micros, SegmentId, SegmentKind, ServerId};

use super::members::{has_pending_acks, log_replacement};
use super::placement::Backups;
use super::replica::Replica;
use super::segment::ReplicatedSegment;
use super::{ReplicatedLog, Replication, ReplicationOutput};
use crate::mutants;

/// Interval between sync queries while something waits for a sync.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(4);

/// A head replaces a backup whose disk has been at its budget for this long, if others keep up.
const AT_BUDGET_TIMEOUT: Duration = Duration::from_millis(500);

/// The synced position, and the segments that wait for a sync.
#[derive(Debug, Default)]
pub(super) struct Syncing {
    /// Closed segments of which a replica is not known to be on its disk.
    pub(super) closed: BTreeSet<SegmentId>,
    /// Segments that have left the log, each with the position that must be synced before its
    /// replicas are freed.
    pub(super) leaving: VecDeque<(LogPosition, SegmentId)>,
    /// The log is synced at least this far.
    position: LogPosition,
    /// The highest position whose sync is awaited.
    wanted: LogPosition,
    /// Whether a backup has ever said that a replica is unsynced.
    pub(super) has_disks: bool,
    /// Whether heads are held back (invariant 4).
    pub(super) is_late: bool,
    /// Since when the oldest unsynced head has fewer than k replicas.
    short_since: Option<Micros>,
    /// Whether the wait for a replacement has timed out, so that the remaining replicas suffice.
    is_degraded: bool,
    /// Whether the last poll found an awaited sync.
    waits: bool,
    next_check: Micros,
}

impl Syncing {
    /// Whether the pump should poll the disks.
    #[inline]
    pub(super) fn is_due(&self, now: Micros) -> bool {
        self.waits && now >= self.next_check
    }

    pub(super) fn waits(&self) -> bool {
        self.waits
    }

    /// Starts polling, because a sync may be awaited.
    pub(super) fn wake(&mut self) {
        self.waits = true;
    }

    /// Makes the next pump check the disks, before anything becomes durable.
    pub(super) fn check_immediately(&mut self) {
        self.waits = true;
        self.next_check = Micros(0);
    }

    /// Whether the replicas that a segment has left behind must stay (invariant 3).
    pub(super) fn keeps(&self, id: SegmentId) -> bool {
        let is_replaced = !self.closed.contains(&id) || mutants::ORPHANS_UNSYNCED.is_planted();
        !is_replaced || self.leaving.iter().any(|leaving| leaving.1 == id)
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
        let length = |replica: &Replica, synced| match synced {
            true => replica.synced.length,
            false => replica.acked.certified,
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

impl Replication {
    /// The oldest segment that has left the log, and that a power failure could bring back.
    #[must_use]
    pub fn oldest_leaving(&self) -> Option<SegmentId> {
        self.syncing.leaving.iter().map(|(_, id)| *id).min()
    }

    /// The oldest head that was never closed on disks.
    fn first_unsynced(&self) -> Option<(SegmentId, &ReplicatedSegment)> {
        self.unsynced_heads().next().or_else(|| self.heads().next())
    }

    /// The heads that are closed on their backups, and never were on disks.
    fn unsynced_heads(&self) -> impl Iterator<Item = (SegmentId, &ReplicatedSegment)> {
        let closed = self.syncing.closed.iter();
        let closed = closed.filter_map(|id| Some((*id, self.segments.get(id)?)));
        closed.filter(|(_, segment)| !segment.is_new_survivor && !segment.was_synced)
    }

    /// Whether a head is not on disks because it waits for another backup (invariant 2).
    fn awaits_replacement(&self, head: &ReplicatedSegment) -> bool {
        self.syncing.has_disks
            && !self.syncing.is_degraded
            && head.is_short_of_disks(self.target.required())
            && !mutants::SYNCED_WITHOUT_REPLACEMENT.is_planted()
    }

    /// Times out the wait for a replacement. Otherwise, full backups would never get frames back.
    fn limit_wait_for_replacement(&mut self, now: Micros) {
        let oldest = self.first_unsynced();
        let is_short =
            oldest.is_some_and(|(_, head)| head.is_short_of_disks(self.target.required()));
        let limit = Duration::from_micros(self.config.backup_wait_us);
        let syncing = &mut self.syncing;
        syncing.short_since = is_short.then(|| syncing.short_since.unwrap_or(now));
        syncing.is_degraded = syncing.short_since.is_some_and(|since| now.since(since) >= limit);
    }

    /// The position up to which the log is synced (invariant 1).
    #[must_use]
    pub fn synced_position(&self) -> LogPosition {
        let oldest = self.first_unsynced();
        let Some((id, head)) = oldest.filter(|(_, head)| !self.awaits_replacement(head)) else {
            return self.syncing.position;
        };
        // Until a head has its digest on disks, the log would end with the one before it.
        match head.length_on_disks(&self.backups) {
            0 => self.syncing.position,
            length => LogPosition::new(id, length).max(self.syncing.position),
        }
    }

    /// Whether the log is synced up to `position`. If not, schedules sync queries to expedite it.
    pub fn reaches_disks(&mut self, position: LogPosition) -> bool {
        let reaches = self.config.replicas == 0 || position <= self.synced_position();
        if !reaches {
            self.syncing.wanted = self.syncing.wanted.max(position);
            self.syncing.wake();
        }
        reaches
    }

    /// Whether the synced position can lag behind the durable one.
    #[must_use]
    #[inline]
    pub fn has_disks(&self) -> bool {
        self.syncing.has_disks
    }

    /// Requests a sync up to `position`, for which replies wait. The query is pipelined behind the
    /// data, so that a sync costs no extra round trip.
    pub fn request_sync(
        &mut self,
        now: Micros,
        position: LogPosition,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        if self.reaches_disks(position) {
            return;
        }
        for id in &self.active {
            let head = self.segments.get_mut(id).filter(|segment| !segment.closed_everywhere);
            for replica in head.into_iter().flat_map(|head| &mut head.replicas) {
                let lacks = LogPosition::new(*id, replica.queried_length) < position;
                let has_more = replica.has_disk && replica.queried_length < replica.sent.certified;
                if lacks && has_more && replica.begin_sync_query(now) {
                    let to = replica.backup;
                    let message = sync_query(*id, SegmentKind::Head, replica);
                    send(ReplicationOutput::Replicate { to, message });
                }
            }
        }
    }

    /// Handles a segment that has closed on all its backups, for the first time or after healing.
    pub(super) fn closed_on_backups(&mut self, id: SegmentId, log: &mut impl ReplicatedLog) {
        self.syncing.closed.insert(id);
        self.settle(id, log);
    }

    /// Ends the wait for a closed segment if it is on disks.
    fn settle(&mut self, id: SegmentId, log: &mut impl ReplicatedLog) {
        // Heads are synced in order, so that the position never skips one.
        let is_next = self.unsynced_heads().next().is_none_or(|head| head.0 >= id);
        let waits = self.segments.get(&id).is_some_and(|segment| self.awaits_replacement(segment));
        let Some(segment) = self.segments.get_mut(&id) else {
            self.syncing.closed.remove(&id);
            return;
        };
        let is_synced = !waits && segment.is_closed_on_disks(&self.backups);
        if segment.is_new_survivor && (is_synced || mutants::SURVIVOR_UNSYNCED.is_planted()) {
            segment.is_new_survivor = false;
            segment.was_synced = true;
            log.survivor_closed(id);
        }
        let is_settled = is_synced && (is_next || segment.was_synced);
        if !segment.is_new_survivor && !segment.was_synced {
            log.set_head_synced(id, is_settled);
        }
        if !is_settled {
            return self.syncing.wake();
        }
        if !std::mem::replace(&mut segment.was_synced, true) {
            let end = LogPosition::new(id, segment.max_sent);
            self.syncing.position = self.syncing.position.max(end);
        }
        self.syncing.closed.remove(&id);
        self.orphans.due = true;
    }

    /// Keeps a cleaned segment's replicas until the durable digest without it is synced.
    pub(super) fn keep_until_synced(&mut self, id: SegmentId) {
        let digest = self.heads().next();
        let digest = digest.map(|(head, segment)| LogPosition::new(head, segment.durable.max(1)));
        let is_early = mutants::FREE_UNSYNCED.is_planted();
        if let Some(position) = digest.filter(|at| !is_early && !self.reaches_disks(*at)) {
            self.syncing.leaving.push_back((position, id));
        }
    }

    /// Acts on what the backups have synced, and on the states of their disks.
    pub(super) fn follow_disks(&mut self, now: Micros, log: &mut impl ReplicatedLog) {
        self.limit_wait_for_replacement(now);
        if !self.syncing.waits {
            return;
        }
        for id in self.syncing.closed.clone() {
            self.abandon_silent(now, id);
            self.settle(id, log);
        }
        let position = self.synced_position();
        self.syncing.position = position;
        while self.syncing.leaving.pop_front_if(|(at, _)| *at <= position).is_some() {
            self.orphans.due = true;
        }
        self.backups.forget_old_disk_states(now);
        let is_late = |(_, head): (_, &ReplicatedSegment)| head.is_late(&self.backups);
        let is_late = self.unsynced_heads().chain(self.heads()).any(is_late);
        self.syncing.is_late = is_late && !mutants::IGNORE_LATE_DISKS.is_planted();
    }

    /// Replaces an unsynced closed replica whose backup does not answer sync queries.
    fn abandon_silent(&mut self, now: Micros, id: SegmentId) {
        let limit = self.config.slow_copy_us;
        let is_silent = |replica: &&Replica| {
            replica.is_unsynced() && self.paths.timed_out(now, replica, limit).is_some()
        };
        let segment = self.segments.get(&id);
        if let Some(silent) = segment.and_then(|segment| segment.replicas.iter().find(is_silent)) {
            log_replacement(silent.backup, "it does not say what its disk has");
            self.abandon_replica(id, silent.backup);
        }
    }

    /// Sends the due sync queries. Runs after lease renewals, which need an idle replica.
    pub(super) fn poll_disks(
        &mut self,
        now: Micros,
        log: &impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        if !self.syncing.is_due(now) {
            return;
        }
        let syncing = &mut self.syncing;
        syncing.next_check = now + SYNC_POLL_INTERVAL;
        let mut waits = !syncing.closed.is_empty() || syncing.wanted > syncing.position;
        waits |= syncing.is_late;
        for id in &syncing.closed | &self.active {
            waits |= self.poll_segment_disks(now, id, log, send);
        }
        self.syncing.waits = waits || self.backups.has_lagging_disks();
    }

    /// Queries the backups of a segment whose sync is awaited. Returns whether there are any.
    fn poll_segment_disks(
        &mut self,
        now: Micros,
        id: SegmentId,
        log: &impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        let (Some(segment), Some(info)) = (self.segments.get_mut(&id), log.segment(id)) else {
            return false;
        };
        let syncing = &self.syncing;
        let mut waits = false;
        // The floor rises when a head's first bytes are synced.
        let wanted = syncing.wanted.max(LogPosition::new(id, 1));
        for replica in segment.replicas.iter_mut().filter(|replica| replica.acked.opened) {
            let state = self.backups.disk(replica.backup);
            let is_awaited = match replica.acked.closed {
                true => syncing.closed.contains(&id),
                false => LogPosition::new(id, replica.synced.length) < wanted,
            };
            // Only a reply can show that a throttled backup accepts data again.
            let is_behind = state > DiskState::Good || replica.is_overdue();
            let is_held = state == DiskState::AtBudget || (syncing.is_late && is_behind);
            if !(is_held || (is_awaited && replica.is_unsynced())) || state == DiskState::Failed {
                continue;
            }
            waits = true;
            if replica.begin_sync_query(now) {
                let to = replica.backup;
                let message = sync_query(id, info.kind, replica);
                send(ReplicationOutput::Replicate { to, message });
            }
        }
        waits
    }

    /// The one backup whose disk holds a head back, if a spare one with a good disk exists. Where
    /// several hold it back, the load is the cause, and another copy would add to it.
    pub(super) fn sole_bottleneck(
        &self,
        now: Micros,
        head: &ReplicatedSegment,
    ) -> Option<ServerId> {
        if head.closed_everywhere || !self.backups.has_lagging_disks() {
            return None;
        }
        let backups = head.replicas.iter().map(|replica| replica.backup);
        let mut at_budget =
            backups.filter(|backup| self.backups.disk(*backup) == DiskState::AtBudget);
        let only = at_budget.next().filter(|_| at_budget.next().is_none())?;
        let is_unfit = |backup| {
            head.is_on(backup)
                || self.backups.disk(backup) != DiskState::Good
                || has_pending_acks(&self.late_acks, backup)
        };
        let is_long = self.backups.at_budget_for(only) >= AT_BUDGET_TIMEOUT;
        (is_long && self.backups.has_spare(now, is_unfit)).then_some(only)
    }

    /// Moves the replicas of a backup whose disk has failed to others, as far as there are any.
    pub(super) fn leave_failed_disk(&mut self, now: Micros, server: ServerId) {
        let can_move = |segment: &ReplicatedSegment| {
            segment.is_on(server) && self.has_spare_with_working_disk(now, segment)
        };
        let held = self.segments.iter().filter(|(_, segment)| can_move(segment));
        let held: Vec<SegmentId> = held.map(|(id, _)| *id).collect();
        if !held.is_empty() {
            log_replacement(server, "its disk has failed");
        }
        for id in held {
            self.abandon_replica(id, server);
        }
    }

    fn has_spare_with_working_disk(&self, now: Micros, segment: &ReplicatedSegment) -> bool {
        let is_failed = |backup| self.backups.disk(backup) == DiskState::Failed;
        self.backups.has_spare(now, |backup| segment.is_on(backup) || is_failed(backup))
    }
}

fn sync_query(segment: SegmentId, kind: SegmentKind, replica: &Replica) -> Replicate<'static> {
    Replicate {
        segment,
        epoch: replica.sent.epoch,
        offset: replica.sent.length,
        length: replica.sent.length,
        kind,
        flags: flags::ON_DISK,
        certificate: Certificate::NONE,
        bytes: &[],
    }
}
