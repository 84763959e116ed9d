//! The replica map: which backups hold each segment, and how many of its bytes. All tasks work on this map.
//!
//! A task only takes a backup out of a segment's set, or puts one in. It sends no bytes itself: `steps.rs`
//! derives the messages from the difference between the map and the log.
//!
//! A segment is in one of three states:
//!
//! - *Active*: a head, or a closed segment that is being copied. Each replication pass looks at it.
//! - *Lacking*: a closed segment that has too few replicas, and waits in a queue for its turn (`healing.rs`).
//! - *At rest*: closed on k backups. It costs a pass nothing.
//!
//! ```text
//!                           closed on k backups
//!  a new head ---> active ----------------------> at rest
//!                   ^  |                             |
//!          its turn |  | no backup takes the copy    | a replica is abandoned
//!                   |  v                             |
//!  a survivor ---> lacking <-------------------------+
//! ```

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::{Micros, ReplicationEpoch, SegmentId, ServerId};

use super::abandoned::AbandonedReplicas;
use super::backups::Backups;
use super::degraded::BackupTarget;
use super::healing::UnderReplicated;
use super::paths::BackupPaths;
use super::segment::{FIRST_EPOCH, ReplicatedSegment};
use super::{LogSegment, ReplicatedLog, ReplicationConfig};

/// How long a recovery in the cluster delays new paced copies. The recovery and the copies compete for the
/// same machines, and clients wait only for the recovery.
const RECOVERY_PRIORITY_PERIOD: Duration = Duration::from_secs(5);

/// How long to expect that a recovery will free the crashed master's frames. Large logs take a
/// while.
const FRAME_RETURN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct ReplicaMap {
    pub(super) config: ReplicationConfig,
    pub(crate) target: BackupTarget,
    pub(crate) backups: Backups,
    pub(super) paths: BackupPaths,
    pub(super) segments: BTreeMap<SegmentId, ReplicatedSegment>,
    /// The heads that are not closed on k backups, and the closed segments that are being copied. A
    /// replication pass sends bytes only for these segments.
    pub(super) active: BTreeSet<SegmentId>,
    pub(super) lacking: UnderReplicated,
    pub(super) abandoned: AbandonedReplicas,
    /// The relocation in progress to a new backup (`newcomers.rs`) or to the standby (`standby.rs`): the
    /// segment, and the backup that should get it.
    pub(super) relocation: Option<(SegmentId, ServerId)>,
    /// The time of the last replication pass.
    pub(super) last_pass: Micros,
    /// Since when a crashed master awaits recovery, if one does.
    recovering_since: Option<Micros>,
    /// The highest id of a backup in any server list so far.
    newest_backup: ServerId,
    /// Whether a new backup in another failure domain has joined during the current recovery.
    has_successor: bool,
    /// The number of backups in the last server list before the current recovery.
    usual_backups: usize,
    /// Whether the current server list has fewer backups than `usual_backups`.
    lacks_backups: bool,
}

impl ReplicaMap {
    pub(super) fn new(config: ReplicationConfig) -> Self {
        Self {
            config,
            target: BackupTarget::new(config.replicas),
            backups: Backups::new(config.me, config.replicas, config.seed),
            paths: BackupPaths::new(&config),
            segments: BTreeMap::new(),
            active: BTreeSet::new(),
            lacking: UnderReplicated::default(),
            abandoned: AbandonedReplicas::default(),
            relocation: None,
            last_pass: Micros(0),
            recovering_since: None,
            newest_backup: ServerId(0),
            has_successor: false,
            usual_backups: 0,
            lacks_backups: false,
        }
    }

    /// Begins to replicate a head, unless it is known.
    pub(super) fn add_head(&mut self, id: SegmentId) {
        if let Entry::Vacant(vacant) = self.segments.entry(id) {
            vacant.insert(ReplicatedSegment::new());
            self.active.insert(id);
        }
    }

    /// The segments that may be the log's end: open, or not yet closed on k backups.
    pub(super) fn heads(&self) -> impl Iterator<Item = (SegmentId, &ReplicatedSegment)> + '_ {
        let active = self.active.iter();
        active
            .filter_map(|id| Some((*id, self.segments.get(id)?)))
            .filter(|(_, segment)| !segment.closed_everywhere)
    }

    /// The closed segments that are being copied.
    pub(super) fn copies(&self) -> impl Iterator<Item = &ReplicatedSegment> {
        let active = self.active.iter().filter_map(|id| self.segments.get(id));
        active.filter(|segment| segment.closed_everywhere)
    }

    pub(super) fn next_active(&self, after: Option<SegmentId>) -> Option<SegmentId> {
        let from = after.map_or(SegmentId(0), |id| SegmentId(id.0 + 1));
        self.active.range(from..).next().copied()
    }

    /// The backups of a segment, for status and tests.
    pub(crate) fn backups_of(&self, id: SegmentId) -> Vec<ServerId> {
        self.segments.get(&id).map(ReplicatedSegment::backups).unwrap_or_default()
    }

    /// The backups that owe an acknowledgement, each with the time of its last one.
    pub(crate) fn awaited_backups(&self) -> Vec<(ServerId, Micros)> {
        let active = self.active.iter().filter_map(|id| self.segments.get(id));
        let awaited = active.flat_map(|it| &it.replicas).filter(|it| !it.in_flight.is_empty());
        awaited.map(|replica| (replica.backup, self.paths.answered_at(replica.backup))).collect()
    }

    /// The highest epoch that the coordinators may have recorded for a segment.
    pub(crate) fn epoch_of(&self, id: SegmentId) -> ReplicationEpoch {
        self.segments.get(&id).map_or(FIRST_EPOCH, ReplicatedSegment::wanted_epoch)
    }

    /// Whether a backup holds a closed replica of a segment that is closed everywhere.
    pub(crate) fn is_closed_on(&self, id: SegmentId, server: ServerId) -> bool {
        self.segments.get(&id).is_some_and(|segment| {
            let on = segment.replicas.iter().find(|replica| replica.backup == server);
            segment.closed_everywhere && on.is_some_and(|replica| replica.acked.closed)
        })
    }

    /// Whether a standby may index a segment: it holds a closed replica, and no power failure can take
    /// the segment from the log (rule `standby-stays-behind-end`).
    pub(crate) fn is_ready_on(&self, id: SegmentId, standby: ServerId) -> bool {
        let is_synced = self.segments.get(&id).is_some_and(|segment| segment.was_synced);
        planted::hook!(FOLLOW_UNSYNCED => let is_synced = true);
        self.is_closed_on(id, standby) && is_synced
    }

    /// How many replicas the closed segments should have.
    pub(crate) fn closed_replicas(&self) -> usize {
        (self.segments.len() - self.heads().count()) * self.config.replicas
    }

    /// The closed replica that follows `after`, among the segments for which `is_wanted` holds. The order is
    /// by backup and then by segment, and wraps around.
    pub(crate) fn next_closed(
        &self,
        after: (ServerId, SegmentId),
        is_wanted: impl Fn(SegmentId) -> bool,
    ) -> Option<(ServerId, SegmentId)> {
        let closed_from = |first: SegmentId| {
            let segments = self.segments.range(first..).filter(|(id, _)| is_wanted(**id));
            segments.flat_map(|(id, segment)| {
                let replicas = segment.replicas.iter();
                let closed =
                    replicas.filter(|replica| segment.closed_everywhere && replica.acked.closed);
                closed.map(|replica| (replica.backup, *id))
            })
        };
        // Only the step to the next backup looks at the whole log.
        closed_from(after.1).find(|replica| replica.0 == after.0 && *replica > after).or_else(
            || closed_from(SegmentId(0)).min_by_key(|replica| (*replica <= after, *replica)),
        )
    }

    /// Whether copies are in progress. If so, the caller must drive replication between ticks, too.
    pub(crate) fn is_healing(&self) -> bool {
        self.active.len() > self.heads().count()
    }

    /// Whether closed segments that lack a replica are being copied, and more wait for their turn.
    pub(crate) fn replaces_lost_replicas(&self) -> bool {
        !self.lacking.is_idle() && self.copies().any(ReplicatedSegment::is_paced)
    }

    /// Whether backups are short of frames, so that the log should be cleaned instead of growing.
    pub(crate) fn runs_short_of_frames(&self) -> bool {
        self.backups.run_short_of_frames(self.target.of_heads())
    }

    /// Whether there is a backup that could take on one more replica of `segment`.
    pub(super) fn has_spare(&self, now: Micros, segment: &ReplicatedSegment) -> bool {
        let taken = |backup| segment.is_on(backup) || self.backups.has_late_acks(backup);
        self.backups.has_spare(now, taken)
    }

    /// Takes a backup out of a segment's set.
    pub(super) fn abandon_replica(&mut self, id: SegmentId, server: ServerId) {
        let Some(segment) = self.segments.get_mut(&id) else {
            return;
        };
        let Some(replica) = segment.abandon_replica(server) else {
            return;
        };
        self.backups.expect_late_acks(server, id, replica.in_flight.len());
        // Forget the segment's relocation. Its target may be `server`, and `place` would then choose that
        // same backup again after every abandonment.
        let has_old_target = self.relocation.is_some_and(|(earlier, _)| earlier == id);
        planted::hook!(RELOCATE_TO_OLD_TARGET => let has_old_target = false);
        if has_old_target {
            self.relocation = None;
        }
        // An active segment is not queued, because the next replication pass gives it a new backup anyway.
        if segment.closed_everywhere && !self.active.contains(&id) {
            self.lacking.put(id, segment.is_urgent());
        }
        self.abandoned.add(server, id);
    }

    /// Takes a backup out of all sets in which it does not yet hold a closed replica. Returns
    /// whether there were any.
    pub(super) fn abandon_open_replicas(&mut self, server: ServerId) -> bool {
        let open = |id: &&SegmentId| {
            let segment = self.segments.get(*id);
            segment.is_some_and(|segment| segment.is_open_on(server))
        };
        let held: Vec<SegmentId> = self.active.iter().filter(open).copied().collect();
        for id in &held {
            self.abandon_replica(*id, server);
        }
        !held.is_empty()
    }

    /// Abandons the replica on `from`, so that a better backup gets one. If the replica is closed, it still
    /// counts as a copy until it is freed.
    pub(super) fn relocate(&mut self, id: SegmentId, from: ServerId) {
        // Once the replica has left the set, its progress is forgotten.
        let is_complete = self.is_closed_on(id, from);
        self.abandon_replica(id, from);
        if is_complete {
            self.abandoned.relocates(from, id);
        }
    }

    /// Marks as abandoned each replica that may lie in the frames of `server` and is not in its segment's
    /// set. These replicas are freed later.
    pub(super) fn find_abandoned(&mut self, server: ServerId) {
        let frames = self.backups.frames(server);
        for (id, segment) in &self.segments {
            if segment.was_in(frames) && !segment.is_on(server) {
                self.abandoned.add(server, *id);
            }
        }
        self.abandoned.wake();
    }

    /// Puts `epoch` of `segment` in force, because it is recorded or needs no record.
    pub(crate) fn epoch_recorded(&mut self, segment: SegmentId, epoch: ReplicationEpoch) {
        if let Some(known) = self.segments.get_mut(&segment)
            && known.recorded(epoch)
        {
            self.target.set_recorded(segment, known.replicas.len().min(self.config.replicas));
        }
    }

    /// Schedules a retry after the coordinator was unreachable or refused the epoch as too low.
    pub(crate) fn epoch_refused(
        &mut self,
        segment: SegmentId,
        epoch: ReplicationEpoch,
        too_low: bool,
    ) {
        if let Some(known) = self.segments.get_mut(&segment) {
            known.refused(epoch, too_low);
        }
    }

    /// Notes that the standby still follows this log, which outside a recovery implies that it has enough
    /// frames. The master has no other way to learn that: it sends no replicas to a backup with few frames,
    /// so no acknowledgement would correct the old report.
    pub(crate) fn standby_follows(&mut self, standby: ServerId) {
        if !self.awaits_recovery() {
            self.backups.set_few_frames(standby, false);
        }
    }

    /// Records whether any crashed master in the cluster waits for recovery.
    pub(crate) fn set_recovering(&mut self, any: bool) {
        let since = self.recovering_since.unwrap_or(self.last_pass);
        self.recovering_since = any.then_some(since);
        self.has_successor &= any;
    }

    /// Whether `server` is in this master's failure domain, and so may share its machine. If both then work
    /// on a repair at once, the repair ends hardly sooner, and takes all cores from the clients.
    pub(crate) fn may_share_cores(&self, server: ServerId) -> bool {
        self.backups.copyset.share_a_domain(self.config.me, server)
    }

    /// Updates what [`Self::does_healing_wait`] needs. `listed` has the other backups in a new server list.
    pub(super) fn set_listed_backups(&mut self, listed: &[ServerId]) {
        if !self.awaits_recovery() {
            self.usual_backups = listed.len();
        }
        self.lacks_backups = listed.len() < self.usual_backups;
        let newest = listed.iter().copied().max().unwrap_or(ServerId(0));
        self.has_successor |=
            newest > self.newest_backup && self.awaits_recovery() && !self.may_share_cores(newest);
        self.newest_backup = self.newest_backup.max(newest);
    }

    /// Whether paced copies wait. They wait at the start of a recovery, because the recovery is more urgent,
    /// and because the crashed server may return with its replicas.
    ///
    /// The wait ends early when a new server in another failure domain has joined. The recovery then lasts
    /// until the tablets have moved to that server, which is no reason to delay the copies.
    ///
    /// But the cluster must also have as many backups as before the crash, because the servers of one machine
    /// return one after the other. Otherwise the first server would get copies of the replicas that the
    /// others are about to bring back, and would later have to pass those copies on.
    pub(super) fn does_healing_wait(&self) -> bool {
        self.is_recovering() && (!self.has_successor || self.lacks_backups)
    }

    /// Whether a crashed master is not fully recovered yet, so that backups still keep its replicas.
    pub(crate) fn awaits_recovery(&self) -> bool {
        self.recovering_since.is_some()
    }

    /// Whether a recovery has begun within [`RECOVERY_PRIORITY_PERIOD`], and is still in progress. Background
    /// copies yield to it.
    pub(crate) fn is_recovering(&self) -> bool {
        self.recovers_for_less_than(RECOVERY_PRIORITY_PERIOD)
    }

    /// Whether frames are likely to become free soon, because a recovery is in progress that will free the
    /// crashed master's replicas.
    pub(crate) fn frees_frames_soon(&self) -> bool {
        self.recovers_for_less_than(FRAME_RETURN_TIMEOUT)
    }

    pub(super) fn recovers_for_less_than(&self, limit: Duration) -> bool {
        let is_recent = |since| self.last_pass.since(since) < limit;
        self.recovering_since.is_some_and(is_recent)
    }

    /// Checks each segment's replicas and queue, and compares them with `log`. The checks must pass whatever
    /// the backups answer, and also before a replication pass has seen the log's latest changes.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(crate) fn check_invariants(&self, log: &impl ReplicatedLog) {
        let k = self.config.replicas;
        let mut queued = 0;
        for (&id, segment) in &self.segments {
            segment.check_invariants(id, k);
            assert!(!segment.is_on(self.config.me), "{id:?} is replicated to its own master");
            let is_head = log.open_heads().contains(&Some(id));
            assert_eq!(
                !segment.closed_everywhere, is_head,
                "the log disagrees that {id:?} is open"
            );
            if let Some(LogSegment { length, .. }) = log.segment(id) {
                assert!(segment.max_sent <= length, "{id:?} has only {length} bytes: {segment:?}");
            }
            let is_active = self.active.contains(&id);
            assert!(is_active || !is_head, "the head {id:?} is not active");
            let is_queued = is_active || self.lacking.contains(id);
            assert!(is_queued || segment.closed_on_all(k), "{id:?} is not healed: {segment:?}");
            queued += usize::from(is_queued);
        }
        let entries = self.active.len() + self.lacking.len();
        assert_eq!(entries, queued, "a segment is queued twice, or has left the log");
    }
}
