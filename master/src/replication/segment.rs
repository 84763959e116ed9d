//! The replication of one segment: its replicas, its epoch, and a change of its backups.

use ramkeep_wire::replicate::ReplicateAck;
use ramkeep_wire::{ReplicationEpoch, SegmentId, ServerId};

use super::replica::Replica;

/// A change of an open segment's set of backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BackupChange {
    /// The epoch that the new set holds; fresh for every attempt.
    pub(super) epoch: ReplicationEpoch,
    pub(super) stage: ChangeStage,
}

/// How far a [`BackupChange`] has come. The loss of a backup leads from every stage to `Copying`.
///
/// ```text
///  Copying ---> Recording ---fails---> Reinstating ---> RecordingAgain
///                                           ^                 |
///                                           +------fails------+
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeStage {
    /// The head is copied to the new set. No record of this epoch was requested.
    Copying,
    /// The coordinators have been asked to record the epoch.
    Recording,
    /// A record has failed, so the head takes back the replaced backups (`reinstating.rs`).
    Reinstating,
    /// The record is requested again. The head still takes back the replaced backups meanwhile.
    RecordingAgain,
}

impl ChangeStage {
    /// Whether a request to record the epoch awaits its answer.
    pub(super) fn is_recording(self) -> bool {
        matches!(self, Self::Recording | Self::RecordingAgain)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct ReplicatedSegment {
    /// The epoch recorded at the coordinator, or one that needs no record, such as the first.
    pub(super) epoch: ReplicationEpoch,
    /// The highest epoch ever tried.
    max_epoch: ReplicationEpoch,
    pub(super) change: Option<BackupChange>,
    pub(super) replicas: Vec<Replica>,
    /// The complete replicas that were abandoned, until the segment is closed on k others. A
    /// backup that has stopped in order still has it.
    pub(super) former: Vec<Replica>,
    /// Whether it was ever closed on k backups. Lost replicas are then copied without a new epoch.
    pub(super) closed_everywhere: bool,
    /// Whether it is a survivor not yet closed on k backups and synced. Its sources hold its data.
    pub(super) is_new_survivor: bool,
    /// Whether it was ever closed on disks, after all heads before it.
    pub(super) was_synced: bool,
    pub(super) durable: u32,
    /// The greatest length that an abandoned replica had synced.
    synced_before: u32,
    /// The greatest length sent to any replica.
    pub(super) max_sent: u32,
    /// All backups that were ever chosen for the segment, each named by the first owner of its
    /// frames.
    ever_in: Vec<ServerId>,
    /// The backups from which a recovery could get this head: each was sent a complete replica
    /// under the recorded epoch or a later one. Reads need a lease from all of them.
    pub(super) granters: Vec<ServerId>,
    /// The lease granters that were chosen again, and lacked the space for the first message. They grant
    /// no lease, so reads need a record without them.
    pub(super) full_granters: Vec<ServerId>,
}

/// The epoch of a segment's first set of backups.
pub(super) const FIRST_EPOCH: ReplicationEpoch = ReplicationEpoch(1);

impl ReplicatedSegment {
    pub(super) fn new() -> Self {
        Self { epoch: FIRST_EPOCH, max_epoch: FIRST_EPOCH, ..Self::default() }
    }

    /// A sealed survivor. It cannot be the log's end and only needs to be copied.
    pub(super) fn survivor() -> Self {
        Self { closed_everywhere: true, is_new_survivor: true, ..Self::new() }
    }

    /// The epoch that replicas should hold.
    pub(super) fn wanted_epoch(&self) -> ReplicationEpoch {
        self.change.map_or(self.epoch, |change| change.epoch)
    }

    /// Whether a record of the change has failed, and no backup was lost since.
    pub(super) fn is_reinstating(&self) -> bool {
        let stage = self.change.map(|change| change.stage);
        matches!(stage, Some(ChangeStage::Reinstating | ChangeStage::RecordingAgain))
    }

    pub(super) fn backups(&self) -> Vec<ServerId> {
        self.holders().collect()
    }

    pub(super) fn holders(&self) -> impl DoubleEndedIterator<Item = ServerId> + Clone {
        self.replicas.iter().map(|replica| replica.backup)
    }

    /// The backups that remain if `leaving` gives up its replica.
    pub(super) fn holders_except(&self, leaving: ServerId) -> impl Iterator<Item = ServerId> {
        self.holders().filter(move |backup| *backup != leaving)
    }

    pub(super) fn is_on(&self, server: ServerId) -> bool {
        self.replicas.iter().any(|replica| replica.backup == server)
    }

    /// The backups that have left the set, but could still supply this head to a recovery.
    pub(super) fn missing_granters(&self) -> impl Iterator<Item = ServerId> {
        self.granters.iter().copied().filter(|backup| !self.is_on(*backup))
    }

    pub(super) fn add(&mut self, backup: ServerId, frames: ServerId) {
        debug_assert!(!self.is_on(backup), "a backup has one replica of a segment");
        // Adding to a set that is or may be recorded needs a new epoch.
        let may_be_recorded = match self.change {
            None => self.epoch > FIRST_EPOCH,
            Some(change) => change.stage != ChangeStage::Copying,
        };
        if may_be_recorded && !self.closed_everywhere {
            self.raise_epoch();
        }
        let mut replica = Replica::new(backup);
        replica.was_granter = self.granters.contains(&backup);
        self.full_granters.retain(|full| *full != backup);
        let is_overdue = self.has_unsynced_writes();
        planted::hook!(NEW_BACKUP_IS_IN_TIME => let is_overdue = false);
        if is_overdue {
            replica.overdue = self.durable;
        }
        self.replicas.push(replica);
        if !self.was_in(frames) {
            self.ever_in.push(frames);
        }
    }

    /// Adds a backup that should have all bytes of this closed segment already.
    pub(super) fn reattach(&mut self, backup: ServerId) {
        debug_assert!(self.closed_everywhere, "only a closed segment is reattached");
        debug_assert!(!self.is_on(backup), "a backup has one replica of a segment");
        let mut replica = Replica::new(backup);
        replica.is_reattached = true;
        // With all bytes counted as sent, only the closing message remains.
        replica.sent.opened = true;
        replica.sent.length = self.max_sent;
        self.replicas.push(replica);
    }

    /// Whether some durable bytes are not known to be on any disk.
    pub(super) fn has_unsynced_writes(&self) -> bool {
        let synced = self.replicas.iter().map(|replica| replica.synced.length);
        synced.fold(self.synced_before, u32::max) < self.durable
    }

    /// Whether a backup with these frames was ever chosen for the segment.
    pub(super) fn was_in(&self, frames: ServerId) -> bool {
        self.ever_in.contains(&frames)
    }

    /// Whether `server` is among its backups without holding a closed replica.
    pub(super) fn is_open_on(&self, server: ServerId) -> bool {
        let mut on = self.replicas.iter().filter(|r| r.backup == server);
        on.any(|replica| !self.closed_everywhere || !replica.acked.closed)
    }

    /// Whether the segment has fewer than `k` open replicas.
    pub(super) fn is_short(&self, k: usize) -> bool {
        self.replicas.len() < k || self.replicas.iter().any(|r| !r.acked.opened)
    }

    /// Whether it has reinstated backups, so that one can leave without a replacement.
    pub(super) fn has_surplus(&self, k: usize) -> bool {
        self.replicas.len() > k
    }

    /// Whether an acknowledgement is plausible: its length and epoch do not exceed those sent.
    pub(super) fn is_plausible(&self, ack: &ReplicateAck) -> bool {
        ack.length <= self.max_sent && ack.epoch <= self.max_epoch
    }

    /// Takes a backup out of the set, which needs a new epoch as long as the segment is open.
    pub(super) fn abandon_replica(&mut self, server: ServerId) -> Option<Replica> {
        let at = self.replicas.iter().position(|r| r.backup == server)?;
        let lost = self.replicas.remove(at);
        self.synced_before = self.synced_before.max(lost.synced.length);
        if self.is_complete(&lost) {
            let mut former = std::mem::take(&mut self.former);
            former.retain(|old| old.backup != server && self.is_complete(old));
            former.push(lost.clone());
            self.former = former;
        }
        if !self.closed_everywhere {
            // This ends reinstating. Otherwise a backup that keeps failing would be taken back
            // before each record ends.
            self.new_attempt(ChangeStage::Copying);
        }
        Some(lost)
    }

    /// Whether a recovery could get all of the segment from this replica.
    pub(super) fn is_complete(&self, replica: &Replica) -> bool {
        replica.acked.closed
            || (!self.closed_everywhere && replica.holds(self.durable.max(1), self.epoch))
    }

    /// Leaves the first epoch, so that the head's backups are recorded.
    pub(super) fn require_record(&mut self) {
        if self.max_epoch == FIRST_EPOCH {
            self.new_attempt(ChangeStage::Copying);
        }
    }

    /// Begins an attempt with a fresh epoch. A head that is reinstating continues to do so.
    fn raise_epoch(&mut self) {
        let stage =
            if self.is_reinstating() { ChangeStage::Reinstating } else { ChangeStage::Copying };
        self.new_attempt(stage);
    }

    fn new_attempt(&mut self, stage: ChangeStage) {
        debug_assert!(!self.closed_everywhere, "only an open segment changes its epoch");
        // A backup of a failed attempt may keep a short replica with that attempt's epoch.
        let epoch = ReplicationEpoch(self.max_epoch.0 + 1);
        planted::hook!(REUSE_EPOCH if self.max_epoch > FIRST_EPOCH => let epoch = self.max_epoch);
        self.max_epoch = epoch;
        self.change = Some(BackupChange { epoch, stage });
    }

    /// Whether `k` backups hold a certified replica and no change is in progress.
    pub(super) fn open_on_all(&self, k: usize) -> bool {
        self.change.is_none()
            && self.replicas.len() >= k
            && self.replicas.iter().all(|r| r.acked.opened && r.acked.certified > 0)
    }

    pub(super) fn closed_on_all(&self, k: usize) -> bool {
        self.change.is_none()
            && self.replicas.len() >= k
            && self.replicas.iter().all(|r| r.acked.closed)
    }

    /// Whether a lost replica of a closed segment is being copied.
    pub(super) fn copying(&self) -> bool {
        self.closed_everywhere && self.replicas.iter().any(|r| !r.acked.closed)
    }

    /// The epoch to record now, if any. The new set must have `min` or more backups, and each
    /// must hold all durable bytes under that epoch.
    pub(super) fn due_record(&mut self, min: usize) -> Option<ReplicationEpoch> {
        // Even if nothing is durable yet, each backup must have a certified replica.
        let durable = self.durable.max(1);
        let change = self.change.as_mut()?;
        let held = self.replicas.len() >= min
            && self.replicas.iter().all(|r| r.holds(durable, change.epoch));
        change.stage = match change.stage {
            ChangeStage::Copying if held => ChangeStage::Recording,
            ChangeStage::Reinstating if held => ChangeStage::RecordingAgain,
            _ => return None,
        };
        Some(change.epoch)
    }

    /// `epoch` is recorded, or needs no record. Returns whether that completes the current change.
    pub(super) fn recorded(&mut self, epoch: ReplicationEpoch) -> bool {
        // The answer may be for an attempt that has lost a backup since.
        let is_current =
            self.change.is_some_and(|change| change.epoch == epoch && change.stage.is_recording());
        if is_current {
            debug_assert!(epoch > self.epoch, "each recorded epoch is higher than the last");
            self.epoch = epoch;
            self.change = None;
            // Replicas outside the new set are outdated from now on.
            self.granters = self.backups();
        }
        is_current
    }

    /// Prepares a retry after `epoch` was not recorded, with a fresh epoch if it was too low.
    pub(super) fn refused(&mut self, epoch: ReplicationEpoch, too_low: bool) {
        if self.change.is_none_or(|change| change.epoch != epoch) {
            return;
        }
        // If only the answer was lost, the same epoch will do: the coordinators accept a repeat.
        if too_low {
            self.raise_epoch();
        } else if let Some(change) = &mut self.change {
            change.stage = ChangeStage::Reinstating;
        }
    }

    /// Checks the epochs and the progress of each replica. `id` names the segment in messages.
    pub(super) fn check_invariants(&self, id: SegmentId, k: usize) {
        let is_head = !self.closed_everywhere;
        assert_eq!(self.wanted_epoch(), self.max_epoch, "{id:?} uses an old epoch");
        if let Some(change) = self.change {
            assert!(is_head, "{id:?} is closed during {change:?}");
            assert!(change.epoch > self.epoch, "{id:?} reuses an epoch: {self:?}");
        }
        let are_reinstated = self.holders().skip(k).all(|backup| self.granters.contains(&backup));
        assert!(are_reinstated, "{id:?} has too many backups: {:?}", self.backups());
        for (at, Replica { backup, sent, acked, .. }) in self.replicas.iter().enumerate() {
            let first = self.replicas.iter().position(|replica| replica.backup == *backup);
            assert_eq!(first, Some(at), "{id:?} is on {backup:?} twice");
            // A backup that is chosen again may acknowledge bytes of its abandoned replica.
            assert!(acked.length <= self.max_sent, "{id:?} counts unsent bytes: {self:?}");
            if is_head && sent.certified > 0 {
                assert!(self.granters.contains(backup), "the lease of {id:?} ignores {backup:?}");
            }
            if is_head && self.change.is_none() {
                assert!(acked.certified >= self.durable, "{id:?} is durable too early: {self:?}");
            }
        }
    }

    /// Publishes what has become durable. `active_end`: where the head's active mark ends; nothing
    /// before it counts (rule `open-new-head-first`).
    pub(super) fn advance(
        &mut self,
        k: usize,
        active_end: Option<u32>,
        publish: impl FnOnce(u32),
    ) -> bool {
        // Until the new set is recorded, a recovery may use the replica of a replaced backup. That
        // one lacks all later writes.
        if self.change.is_some() || self.replicas.len() < k {
            return false;
        }
        let counts = |r: &Replica| r.acked.closed || r.acked.epoch >= self.epoch;
        let acked = |r: &Replica| if counts(r) { r.acked.certified } else { 0 };
        // A recovery may find any one replica, so the shortest decides.
        let mut held = self.replicas.iter().map(acked).min().unwrap_or(0);
        planted::hook!(ONE_ACK_IS_ENOUGH => held = self.replicas.iter().map(acked).fold(0, u32::max));
        // Without the active mark, a recovery may end the log at the previous head.
        if active_end.is_none_or(|end| held < end) || held <= self.durable {
            return false;
        }
        debug_assert!(held <= self.max_sent, "only bytes that were sent become durable");
        debug_assert_eq!(
            self.epoch, self.max_epoch,
            "bytes become durable only under the newest epoch"
        );
        self.durable = held;
        publish(held);
        true
    }
}
