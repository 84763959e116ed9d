//! Replication: keeps k replicas of every segment, and tracks the durable position.
//!
//! A write may be acknowledged once every backup of the head has it in memory. Then any one replica
//! suffices for a recovery. The hard part is that backups come and go: one that was replaced may return
//! with a short replica, and a recovery must not take that for the end of the log. So each set of backups
//! has an *epoch*, and the coordinators record it before the master relies on it.
//!
//! Say that the head has 1,000 bytes, and its backups are B and C:
//!
//! ```text
//!  event                                 B       C     D       epoch   durable up to
//!  B and C acknowledge                   1,000   800           1         800
//!  C crashes; D gets the head from 0     1,000   800     400   2         800
//!  B and D have all, under epoch 2       1,000   800   1,000   2         800
//!  the coordinators record epoch 2       1,000   800   1,000   2       1,000
//! ```
//!
//! From the last line on, a recovery ignores C's replica. `steps.rs` decides what to send, `acks.rs` takes
//! the answers, and `ReplicatedSegment::advance` moves the durable position.
//!
//! # Invariants
//! 1. Nothing is durable in a head until every one of its k backups holds it under the head's
//!    replication epoch, and that epoch, unless it is the first, is recorded at the coordinator.
//! 2. From the first message of a change of a head's backups until its record is confirmed,
//!    nothing more becomes durable in it (SAFETY 3). Each attempt uses a fresh epoch.
//! 3. A head is closed on its backups only after the next one is open on all of its own; nothing
//!    is durable in the next one before its active mark is, which is appended only once the
//!    previous head is closed on all its backups (SAFETY 11).
//! 4. A replica that replaces another counts only when it is complete (SAFETY 3).
//! 5. A segment that is neither active nor lacking is closed on k backups, so far as they live.
//! 6. Reads need a lease from every backup that could supply a head to a recovery: `lease.rs`.
//! 7. Copies of closed segments do not make clients wait: `healing.rs`, `paths.rs`.
//! 8. What `pump` does is bounded by what is open or being copied, not by the log's size.
//! 9. The first message on each connection to a backup lists the log's segments. The backup frees
//!    all other replicas of this log, so a lost message leaks no frames.
//! 10. Nothing that a power failure would need is freed: `syncing.rs`.
//! 11. Copies go to different failure domains where they can: `copyset.rs`, `spreading.rs`.
//! 12. While servers are missing, a smaller number may stand for k in 1 and 3: `degraded.rs`.
//!
//! Driven by progress: [`Replication::pump`] derives the next messages from the difference between
//! the log and what the backups acknowledged. A pure state machine; the shell sends what comes out.

mod acks;
mod copyset;
mod counting;
mod damaged;
mod degraded;
mod healing;
pub mod lease;
mod links;
mod members;
mod newcomers;
mod orphans;
mod output;
mod paths;
pub mod placement;
mod reattaching;
pub mod replica;
mod segment;
mod spreading;
mod standby;
mod steady;
mod steps;
mod syncing;
#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::checkup::TAKE_OUT_TIME;
use ramkeep_wire::{
    Certificate, LogPosition, Micros, ReplicationEpoch, SegmentId, SegmentKind, ServerId,
};

use crate::mutants;

pub use copyset::COPYSET_SIZE;
use damaged::DamagedReplicas;
use degraded::BackupTarget;
use healing::{HealingPace, UnderReplicated};
use lease::Leases;
use links::Links;
use newcomers::Newcomers;
use orphans::Orphans;
pub use output::ReplicationOutput;
use paths::BackupPaths;
pub use paths::MIN_HEAD_WINDOW;
use placement::Backups;
use reattaching::LeftReplicas;
pub use replica::{MAX_COPIES, MAX_PACED};
use segment::ReplicatedSegment;
use spreading::Spreading;
use syncing::Syncing;

/// How long a recovery in the cluster delays new paced copies. Both use the same machines, and
/// clients wait only for the recovery.
pub const RECOVERY_PRIORITY_PERIOD: Duration = Duration::from_secs(5);

/// How long to expect that a recovery will free the crashed master's frames. Large logs take a
/// while.
const FRAME_RETURN_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum segments per queue that one pump considers for a copy.
const MAX_COPY_CANDIDATES: usize = 16;
/// Longest backoff between two replacements of slow backups.
const MAX_CHANGE_BACKOFF: Duration = Duration::from_secs(30);
/// Slow backups that are replaced at once before the master backs off (SAFETY 10).
const MAX_SUSPECTED: usize = 2;
/// A gap between pumps that means this process was idle or paused; a busy master pumps every few
/// milliseconds. Missing replies are then not the backups' fault.
const LOCAL_PAUSE_THRESHOLD: Duration = Duration::from_millis(60);

/// The log's interface to replication. Implemented by the store's writer.
pub trait ReplicatedLog {
    /// The head and, while it is not durably closed, the one before it; oldest first.
    fn open_heads(&self) -> [Option<SegmentId>; 2];
    /// Describes a segment, if it is in the log.
    fn segment(&self, id: SegmentId) -> Option<LogSegment>;
    /// Length and certificate of a sealed head whose replicas are still open, under `epoch`.
    fn certify(&mut self, id: SegmentId, epoch: ReplicationEpoch) -> (u32, Certificate);
    /// Publishes that the first `length` bytes of a segment are durable.
    fn set_durable(&mut self, id: SegmentId, length: u32);
    /// The head before the current one is closed on all its backups: append the active mark.
    fn predecessor_closed(&mut self, id: SegmentId);
    /// Where the head's active mark ends, once it is appended.
    fn active_end(&self, id: SegmentId) -> Option<u32>;
    /// The segments that have left the log since the last call.
    fn take_gone(&mut self) -> Vec<SegmentId>;
    /// The survivors that were sealed since the last call.
    fn take_survivors(&mut self) -> Vec<SegmentId>;
    /// Reports that a survivor is closed on all its backups, and synced.
    fn survivor_closed(&mut self, id: SegmentId);
    /// Reports whether a closed head is synced, and so may leave the log.
    fn set_head_synced(&mut self, id: SegmentId, is_synced: bool);
    /// All segments, in ascending order.
    fn all(&self) -> Vec<SegmentId>;
    /// Whether a new head may use the frames that backups reserve for cleaning.
    fn opens_for_cleaner(&self) -> bool;
}

/// The log's description of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSegment {
    /// Head or survivor.
    pub kind: SegmentKind,
    /// Bytes appended.
    pub length: u32,
    /// Its closed certificate once nothing more will be appended.
    pub sealed: Option<Certificate>,
}

/// Constants of replication.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationConfig {
    /// This master: never its own backup.
    pub me: ServerId,
    /// Copies of each segment on backups.
    pub replicas: usize,
    /// Time without an acknowledgement before a head's backup is replaced, microseconds. A slow
    /// network extends it, up to `slow_copy_us`.
    pub slow_backup_us: u64,
    /// The same limit for a copy of a closed segment, for which no client waits.
    pub slow_copy_us: u64,
    /// Interval between lease renewals of an idle master, microseconds.
    pub renew_us: u64,
    /// Backoff after a backup's connection broke or it had no free frame, in microseconds.
    pub retry_us: u64,
    /// A slow backup is replaced only if the coordinator answered a request sent within this time,
    /// because the coordinator must record the change.
    pub coordinator_fresh_us: u64,
    /// How long writes wait for enough backups before they are refused (SAFETY 9).
    pub backup_wait_us: u64,
    /// The bytes that may always be in flight to a head's replica.
    pub min_head_window: u32,
    /// Seeds the placement of replicas.
    pub seed: u64,
}

/// The replication of one master's log.
#[derive(Debug)]
pub struct Replication {
    config: ReplicationConfig,
    target: BackupTarget,
    backups: Backups,
    paths: BackupPaths,
    segments: BTreeMap<SegmentId, ReplicatedSegment>,
    /// Heads that are not closed on k backups, and closed segments that are being copied: all that
    /// `pump` has to look at.
    active: BTreeSet<SegmentId>,
    /// Closed segments that have lost a replica and wait for their turn to be copied.
    lacking: UnderReplicated,
    /// Newly connected backups that still need the list of the log's segments.
    needs_segment_list: BTreeSet<ServerId>,
    /// The pace of healing.
    pace: HealingPace,
    /// Replicas left behind by changes, to be freed once they are not needed.
    orphans: Orphans,
    left: LeftReplicas,
    /// Tracks the synced position.
    syncing: Syncing,
    /// Segments that should be on other backups.
    spreading: Spreading,
    newcomers: Newcomers,
    /// When to look for segments that the standby lacks.
    next_standby_check: Micros,
    /// The connections beyond the copyset.
    links: Links,
    /// Replicas that scrubbing found damaged.
    damaged: DamagedReplicas,
    /// For each restarted server, the first known owner of its frames.
    frames_of: BTreeMap<ServerId, ServerId>,
    /// Outstanding acknowledgements of abandoned replicas. They must not count for a later replica
    /// of the same segment on the same backup.
    late_acks: BTreeMap<(ServerId, SegmentId), usize>,
    /// Since when a crashed master awaits recovery, if one does.
    recovering_since: Option<Micros>,
    /// Since when a head has had fewer backups than it needs.
    short_since: Option<Micros>,
    /// When the last shortage of frames began.
    had_frames_at: Micros,
    /// The backups' lease grants.
    leases: Leases,
    /// Whether the lease is being renewed, rather than suspended.
    pub(crate) renews: bool,
    /// Whether new survivors go to near backups in slices, in favour of clients.
    pub(crate) paces_survivors: bool,
    /// When `pump` was called last.
    pumped: Micros,
    /// When the last answered request to the coordinator was sent; `None` if one failed since.
    coordinator_contact: Option<Micros>,
    next_change_not_before: Micros,
    change_backoff: Duration,
}

impl Replication {
    /// Creates the replication state of an empty log.
    #[must_use]
    pub fn new(config: ReplicationConfig) -> Self {
        Self {
            backups: Backups::new(config.me, config.replicas, config.seed),
            paths: BackupPaths::new(&config),
            target: BackupTarget::new(config.replicas),
            config,
            segments: BTreeMap::new(),
            active: BTreeSet::new(),
            lacking: UnderReplicated::default(),
            needs_segment_list: BTreeSet::new(),
            pace: HealingPace::default(),
            orphans: Orphans::default(),
            left: LeftReplicas::default(),
            syncing: Syncing::default(),
            spreading: Spreading::default(),
            newcomers: Newcomers::default(),
            next_standby_check: Micros(0),
            links: Links::default(),
            damaged: DamagedReplicas::default(),
            frames_of: BTreeMap::new(),
            late_acks: BTreeMap::new(),
            recovering_since: None,
            short_since: None,
            had_frames_at: Micros(0),
            leases: Leases::default(),
            renews: true,
            paces_survivors: false,
            pumped: Micros(0),
            coordinator_contact: Some(Micros(0)),
            next_change_not_before: Micros(0),
            change_backoff: Duration::ZERO,
        }
    }

    /// Sends the due messages. Returns whether the durable position has advanced.
    pub fn pump(
        &mut self,
        now: Micros,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        if self.config.replicas == 0 {
            return self.pump_without_backups(log);
        }
        self.take_cleaner_changes(log);
        if self.target.update(now) {
            self.lacking
                .resume(|id| self.segments.get(&id).is_some_and(ReplicatedSegment::is_urgent));
        }
        if let Some(moved) = self.pump_steady(now, log, send) {
            return moved;
        }
        // A backup frees all that its list lacks, so the list must come before any replica on a
        // connection.
        self.send_segment_lists(log, send);
        for head in log.open_heads().into_iter().flatten() {
            if let Entry::Vacant(vacant) = self.segments.entry(head) {
                vacant.insert(ReplicatedSegment::new());
                self.active.insert(head);
            }
        }
        // If this process has stalled, answers may lie unread, and their backups must not count as
        // slow.
        self.detect_local_pause(now);
        self.replace_slow(now);
        self.damaged.free(&self.segments, &self.backups, send);
        self.reattach();
        self.spread(now);
        self.serve_standby(now);
        self.serve_newcomers(now);
        self.begin_copies(now);
        self.follow_disks(now, log);
        self.require_records_of_short_heads();
        let mut moved = false;
        let mut cursor = None;
        while let Some(id) = self.next_active(cursor) {
            cursor = Some(id);
            moved |= self.pump_segment(now, id, log, send);
        }
        self.poll_disks(now, log, send);
        self.record_shortage(now);
        // A replica that was left behind may be the last good one, until its segment has all copies
        // again.
        let whole = |id: &SegmentId| {
            !self.active.contains(id) && !self.lacking.contains(*id) && !self.syncing.keeps(*id)
        };
        self.orphans.free(now, &self.segments, &self.backups, whole, send);
        moved
    }

    /// A head's first set of backups needs no record, unless it is short (SAFETY 113).
    fn require_records_of_short_heads(&mut self) {
        if self.target.of_heads() == self.config.replicas
            || mutants::SHORT_HEAD_UNRECORDED.is_planted()
        {
            return;
        }
        for id in Vec::from_iter(self.heads().map(|(id, _)| id)) {
            self.segments.entry(id).and_modify(ReplicatedSegment::require_record);
        }
    }

    fn next_active(&self, after: Option<SegmentId>) -> Option<SegmentId> {
        let from = after.map_or(SegmentId(0), |id| SegmentId(id.0 + 1));
        self.active.range(from..).next().copied()
    }

    /// Forgets segments that have left the log, and queues new survivors for copying.
    fn take_cleaner_changes(&mut self, log: &mut impl ReplicatedLog) {
        for id in log.take_gone() {
            self.forget(id);
        }
        for id in log.take_survivors() {
            if mutants::SURVIVOR_IS_HEAD.is_planted() {
                self.segments.insert(id, ReplicatedSegment::new());
                self.active.insert(id);
                continue;
            }
            self.segments.insert(id, ReplicatedSegment::survivor());
            self.lacking.put(id, true);
        }
    }

    /// Sends the list of segments to newly connected backups (invariant 9).
    fn send_segment_lists(
        &mut self,
        log: &impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        for to in std::mem::take(&mut self.needs_segment_list) {
            if self.backups.is_connected(to) && !mutants::FREE_ONLY_ONCE.is_planted() {
                let mut segments = log.all();
                if mutants::KEEP_NO_NEW_SURVIVORS.is_planted() {
                    segments.retain(|id| {
                        !self.segments.get(id).is_some_and(|segment| segment.is_new_survivor)
                    });
                }
                if !mutants::KEEP_FORGETS_LEAVING.is_planted() {
                    for (_, id) in &self.syncing.leaving {
                        segments.push(*id);
                        // The backup may have inherited a replica, which no later list would free.
                        self.orphans.add(to, *id);
                    }
                    segments.sort_unstable();
                }
                send(ReplicationOutput::Keep { to, segments });
            }
        }
    }

    fn pump_without_backups(&mut self, log: &mut impl ReplicatedLog) -> bool {
        let mut moved = false;
        drop(log.take_gone());
        for id in log.open_heads().into_iter().flatten() {
            let Some(info) = log.segment(id) else {
                continue;
            };
            log.set_durable(id, info.length);
            moved = true;
            if info.sealed.is_some() {
                log.predecessor_closed(id);
            }
        }
        moved
    }

    fn pump_segment(
        &mut self,
        now: Micros,
        id: SegmentId,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        let Some(info) = log.segment(id) else {
            self.forget(id);
            return false;
        };
        self.place(now, id);
        self.send_steps(now, id, &info, log, send);
        self.progress(now, id, &info, log, send)
    }

    /// Forgets a segment that has left the log, and schedules its replicas to be freed.
    fn forget(&mut self, id: SegmentId) {
        self.active.remove(&id);
        self.lacking.remove(id);
        self.damaged.left_log(id);
        self.spreading.forget(id);
        self.left.forget(id);
        self.keep_until_synced(id);
        if let Some(segment) = self.segments.remove(&id) {
            for replica in segment.replicas {
                self.orphans.add(replica.backup, id);
            }
            self.orphans.due = true;
        }
    }

    /// Acts on acknowledgements: records epochs, advances the durable position, closes the segment.
    fn progress(
        &mut self,
        now: Micros,
        id: SegmentId,
        info: &LogSegment,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        self.record_backups(now, id, send);
        let replicas = self.target.required();
        let Some(segment) = self.segments.get_mut(&id) else {
            return false;
        };
        let mut moved = false;
        // While the disks are too far behind, acknowledging more would break the bound on what a
        // power failure loses.
        let is_held = self.syncing.is_late && !segment.closed_on_all(replicas);
        if !segment.closed_everywhere && !is_held {
            moved = segment.advance(replicas, log.active_end(id), |length| {
                log.set_durable(id, length);
            });
        }
        if info.sealed.is_some() && mutants::ACTIVE_TOO_EARLY.is_planted() {
            log.predecessor_closed(id);
        }
        if info.sealed.is_some() && segment.closed_on_all(replicas) {
            let first_time = !segment.closed_everywhere;
            segment.closed_everywhere = true;
            segment.witnesses = Vec::new();
            self.active.remove(&id);
            if segment.replicas.len() < self.config.replicas
                && !mutants::SHORT_SEGMENT_IS_WHOLE.is_planted()
            {
                self.lacking.park(id);
            }
            self.orphans.due = true;
            if first_time {
                log.predecessor_closed(id);
            }
            self.closed_on_backups(id, log);
            self.examine_later(id);
        } else if segment.closed_everywhere && !segment.copying() {
            // No backup is available now: give other segments their turn.
            self.active.remove(&id);
            let urgent = segment.is_urgent();
            self.lacking.put(id, urgent);
        }
        moved
    }

    /// Asks the coordinators to record a head's new set of backups, once all of them hold it.
    fn record_backups(
        &mut self,
        now: Micros,
        id: SegmentId,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        let Some(segment) = self.segments.get(&id) else {
            return;
        };
        let wanted = self.target.of_heads();
        let shrinks = segment.change.is_some()
            && segment.replicas.len() < wanted
            && self.must_shrink(now, segment);
        // Reads continue under a lease from the remaining backups. Writes wait.
        let min = if shrinks { 1 } else { wanted };
        let segment = self.segments.get_mut(&id).expect("looked up above");
        if let Some(epoch) = segment.due_record(min) {
            if mutants::SKIP_EPOCH_RECORD.is_planted() {
                segment.recorded(epoch);
            } else {
                send(ReplicationOutput::RecordEpoch {
                    segment: id,
                    epoch,
                    backups: segment.backups(),
                });
            }
        }
    }

    /// Whether the newest head should close before it is full. The coordinators treat one that was short as
    /// short until then.
    #[must_use]
    pub fn wants_new_head(&self, head: SegmentId) -> bool {
        self.target.has_regained_backups(head) || self.head_blocks_drain(head)
    }

    /// The fewest backups with which this master acknowledges a write, as far as it knows.
    #[must_use]
    pub fn min_replicas(&self) -> usize {
        self.target.minimum()
    }

    /// Takes the cluster's minimum of backups.
    pub fn set_min_replicas(&mut self, minimum: usize) {
        self.target.set_minimum(minimum);
    }

    /// The segments that may be the log's end: open, or not yet closed on k backups.
    fn heads(&self) -> impl Iterator<Item = (SegmentId, &ReplicatedSegment)> + '_ {
        let active = self.active.iter();
        active
            .filter_map(|id| Some((*id, self.segments.get(id)?)))
            .filter(|(_, segment)| !segment.closed_everywhere)
    }

    /// Records since when a head has too few open replicas. A backup that keeps refusing for
    /// lack of frames does not count.
    fn record_shortage(&mut self, now: Micros) {
        let replicas = self.target.of_heads();
        if !self.heads().any(|(_, head)| head.is_short(replicas)) {
            self.short_since = None;
        } else if self.short_since.is_none() {
            self.short_since = Some(now);
        }
    }

    /// The coordinator answered a request sent at `sent_at`; `None`: a request failed.
    pub fn coordinator_answered(&mut self, sent_at: Option<Micros>) {
        self.coordinator_contact = sent_at;
    }

    /// The coordinator recorded `epoch` for `segment`.
    pub fn epoch_recorded(&mut self, segment: SegmentId, epoch: ReplicationEpoch) {
        if let Some(known) = self.segments.get_mut(&segment)
            && known.recorded(epoch)
        {
            self.target.set_recorded(segment, known.replicas.len());
        }
    }

    /// Schedules a retry after the coordinator was unreachable or refused the epoch as too low.
    pub fn epoch_refused(&mut self, segment: SegmentId, epoch: ReplicationEpoch, too_low: bool) {
        if let Some(known) = self.segments.get_mut(&segment) {
            known.refused(epoch, too_low);
        }
    }

    /// Expiry time of the lease, or [`Micros`] 0 without one. Valid only for k > 0.
    #[must_use]
    pub fn lease_until(&self) -> Micros {
        let of = |head: &ReplicatedSegment| {
            let gone = |backup| mutants::LEASE_IGNORES_OLD_SET.is_planted() && !head.is_on(backup);
            let witnesses = head.witnesses.iter().filter(|backup| !gone(**backup));
            witnesses.map(|backup| self.leases.until(*backup)).min()
        };
        // A head is always active. So this is the only head, and no search is needed.
        if let Some((_, head)) = self.segments.last_key_value()
            && !head.closed_everywhere
            && self.active.len() == 1
        {
            return of(head).unwrap_or_default();
        }
        let newest = self.active.last().copied();
        let old = |id| mutants::LEASE_IGNORES_OLD_HEAD.is_planted() && Some(id) != newest;
        let heads = self.heads().filter(|(id, _)| !old(*id));
        let until = heads.filter_map(|(_, head)| of(head));
        until.min().unwrap_or_default()
    }

    /// Whether only lease renewals are left to do: nothing lacks a replica or awaits an answer.
    #[must_use]
    pub fn is_quiescent(&self) -> bool {
        let is_settled = |segment: &ReplicatedSegment| {
            segment.change.is_none()
                && !segment.is_short(self.target.required())
                && segment.replicas.iter().all(|replica| replica.in_flight.is_empty())
        };
        let mut heads = self.heads().map(|(_, head)| head);
        !self.syncing.waits()
            && self.lacking.is_idle()
            && self.active.len() <= 1
            && heads.all(is_settled)
    }

    /// Whether writes have waited too long for enough backups and are refused from now on.
    #[must_use]
    pub fn too_few_backups(&self, now: Micros) -> bool {
        let limit = u128::from(self.config.backup_wait_us);
        self.short_since.is_some_and(|since| now.since(since).as_micros() >= limit)
    }

    /// Whether the leader may be about to take out a backup that is unreachable or full. Writes wait for
    /// that instead of failing, also beyond `--backup-wait`.
    #[must_use]
    pub fn may_degrade_soon(&self, now: Micros) -> bool {
        let since = match self.runs_short_of_frames() {
            // It takes out nobody if all disks are full.
            true if self.backups.run_short_of_frames(self.target.minimum()) => None,
            true => Some(self.had_frames_at),
            false => self.short_since,
        };
        self.target.can_fall() && since.is_some_and(|since| now.since(since) < TAKE_OUT_TIME)
    }

    /// Whether backups are short of frames, so that the log should be cleaned instead of growing.
    #[must_use]
    pub fn runs_short_of_frames(&self) -> bool {
        self.backups.run_short_of_frames(self.target.of_heads())
    }

    /// Whether the first head is open on all its backups, and synced: tablets may be taken (SAFETY
    /// 22).
    #[must_use]
    pub fn ready(&self) -> bool {
        let is_open =
            |s: &ReplicatedSegment| s.closed_everywhere || s.open_on_all(self.target.required());
        self.config.replicas == 0
            || mutants::READY_WITHOUT_HEAD.is_planted()
            || (self.segments.values().any(is_open) && self.synced_position() > LogPosition::ZERO)
    }

    /// Counts segments that lack a replica, whose replicas should be closed but are not, or that
    /// could have copies in more failure domains. New survivors do not count, since their sources
    /// are still replicated.
    #[must_use]
    pub fn under_replicated(&self) -> usize {
        let whole = |s: &ReplicatedSegment| {
            let closed = |r: &replica::Replica| !s.closed_everywhere || r.acked.closed;
            s.change.is_none() && !s.is_short(self.config.replicas) && s.replicas.iter().all(closed)
        };
        // A replica that leaves for a newcomer stays until it is replaced.
        let has_its_copies = |id| self.newcomers.copy.is_some_and(|(copied, _)| copied == id);
        let known = |id| {
            self.segments.get(id).filter(|segment| !segment.is_new_survivor && !has_its_copies(*id))
        };
        let active = self.active.iter().filter_map(known);
        let exposed = self.spreading.exposed().filter_map(known);
        // After a crash most of the log may lack a replica, so only the exceptions are looked up.
        let copied = self.newcomers.copy.as_ref().map(|(id, _)| id);
        let suspects = self.lacking.urgent().chain(copied.filter(|id| self.lacking.contains(**id)));
        let exceptions = BTreeSet::from_iter(suspects.filter(|id| known(*id).is_none()));
        self.lacking.len() - exceptions.len()
            + active.filter(|segment| !whole(segment)).count()
            + exposed.filter(|segment| whole(segment)).count()
    }

    /// The segment and epoch below which no open replica of this log counts (SAFETY 13): the
    /// oldest head that is not durably closed, or an older one in which a power failure may end the
    /// log.
    #[must_use]
    pub fn floor(&self) -> Option<(SegmentId, ReplicationEpoch)> {
        let (id, head) = self.heads().next()?;
        let synced = self.synced_position().segment();
        match synced < id && !mutants::FLOOR_ABOVE_SYNCED.is_planted() {
            true => self.segments.get(&synced).map(|head| (synced, head.epoch)),
            false => Some((id, head.epoch)),
        }
    }

    /// Checks each segment's replicas and queue, and compares them with `log`. This holds whatever
    /// backups answer, and also before a pump has seen the log's latest changes.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_invariants(&self, log: &impl ReplicatedLog) {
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

    /// The backups of a segment, for status and tests.
    #[must_use]
    pub fn backups_of(&self, id: SegmentId) -> Vec<ServerId> {
        self.segments.get(&id).map(ReplicatedSegment::backups).unwrap_or_default()
    }
}
