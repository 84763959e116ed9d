//! The replication of one segment: its replicas, its epoch, and a change of its backups.
//!
//! [`ReplicatedSegment::advance`] decides which bytes are durable. The other functions keep the state for
//! that decision. `mod.rs` explains epochs with an example.

use ramkeep_wire::replicate::ReplicateAck;
use ramkeep_wire::{ReplicationEpoch, SegmentId, ServerId};

use super::replica::Replica;

/// A change of an open segment's set of backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BackupChange {
    /// The epoch that is sent to the new set. Every attempt at the change uses a new epoch.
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
    /// The master copies the head to the new set. It has not asked the coordinators to record this epoch yet.
    Copying,
    /// The coordinators have been asked to record the epoch.
    Recording,
    /// The request to record the epoch has failed. The master takes the replaced backups back as soon as they
    /// answer, because the change then needs no record (`reinstating.rs`).
    Reinstating,
    /// The master has repeated the request. Meanwhile it still takes the replaced backups back if they
    /// answer.
    RecordingAgain,
}

impl ChangeStage {
    /// Whether a request to record the epoch awaits its answer.
    pub(super) fn is_recording(self) -> bool {
        matches!(self, Self::Recording | Self::RecordingAgain)
    }
}

/// What the master knows of the replicas of one segment.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicatedSegment {
    /// The epoch in force. The coordinators have recorded it, unless it needs no record, as the first epoch
    /// does not.
    pub(super) epoch: ReplicationEpoch,
    /// The highest epoch ever tried.
    max_epoch: ReplicationEpoch,
    pub(super) change: Option<BackupChange>,
    pub(super) replicas: Vec<Replica>,
    /// The replicas that were complete when the master abandoned them. They are listed until the segment is
    /// closed on k other backups. A backup that has stopped in order still has such a replica, so a server
    /// that stops may count it as a copy (`count_trusted`).
    pub(super) former: Vec<Replica>,
    /// Whether the segment was ever closed on k backups, or is a survivor. Such a segment cannot be the log's
    /// end, so a lost replica is replaced without a new epoch. False means that the segment is a head.
    pub(super) closed_everywhere: bool,
    /// Whether the segment is a survivor that is not yet closed on k backups and synced. Until then, a
    /// recovery finds its data in the cleaner's sources.
    pub(super) is_new_survivor: bool,
    /// Whether the segment was ever closed on the backups' disks. For a head, all earlier heads must have
    /// been too.
    pub(super) was_synced: bool,
    /// The length of a head's durable part. Only [`Self::advance`] raises it.
    pub(super) durable: u32,
    /// The greatest length that an abandoned replica had synced.
    synced_before: u32,
    /// The greatest length sent to any replica.
    pub(super) max_sent: u32,
    /// All backups that were ever chosen for the segment. Each is named by the first owner of its frames
    /// (`Backups::frames`), so that it is recognised after a restart under a new id.
    ever_in: Vec<ServerId>,
    /// The *lease granters*: the backups from which a recovery could get this head. Each was sent a complete
    /// replica under the recorded epoch or a later one. Reads need a lease from all of them (`lease.rs`).
    pub(super) granters: Vec<ServerId>,
    /// The lease granters that were abandoned, were chosen again, and then refused the first message for lack
    /// of space. They still have their old replica, but a refusal renews no lease. So reads can continue only
    /// when an epoch without these backups is recorded.
    pub(super) full_granters: Vec<ServerId>,
}

/// The epoch of a segment's first set of backups.
pub(super) const FIRST_EPOCH: ReplicationEpoch = ReplicationEpoch(1);

impl ReplicatedSegment {
    pub(super) fn new() -> Self {
        Self { epoch: FIRST_EPOCH, max_epoch: FIRST_EPOCH, ..Self::default() }
    }

    /// A sealed survivor. A survivor cannot be the log's end, so it is copied like a closed segment that has
    /// lost all its replicas.
    pub(super) fn survivor() -> Self {
        Self { closed_everywhere: true, is_new_survivor: true, ..Self::new() }
    }

    /// The epoch that replicas should hold.
    pub(super) fn wanted_epoch(&self) -> ReplicationEpoch {
        self.change.map_or(self.epoch, |change| change.epoch)
    }

    /// Whether a request to record the current change has failed, and no backup was lost since.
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

    /// Adds `backup` to the set, with an empty replica. `frames` is the first owner of its frames.
    pub(super) fn add(&mut self, backup: ServerId, frames: ServerId) {
        debug_assert!(!self.is_on(backup), "a backup has one replica of a segment");
        // The coordinators store an epoch together with its backups. So a set that they have recorded, or may
        // be recording, can grow only under a new epoch.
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

    /// Adds a restarted backup that should have inherited a whole replica of this closed segment
    /// (`reattaching.rs`).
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

    /// Whether `server` has a replica that is still in progress: of a head, or an unfinished copy of a closed
    /// segment.
    pub(super) fn is_open_on(&self, server: ServerId) -> bool {
        let mut on = self.replicas.iter().filter(|r| r.backup == server);
        on.any(|replica| !self.closed_everywhere || !replica.acked.closed)
    }

    /// Whether the set has fewer than `k` backups, or a backup that has not acknowledged its replica yet.
    pub(super) fn is_short(&self, k: usize) -> bool {
        self.replicas.len() < k || self.replicas.iter().any(|r| !r.acked.opened)
    }

    /// Whether the head has more than `k` backups, because some were taken back (`reinstating.rs`). A backup
    /// can then leave without a replacement.
    pub(super) fn has_surplus(&self, k: usize) -> bool {
        self.replicas.len() > k
    }

    /// Whether an acknowledgement is plausible: its length and epoch do not exceed those sent.
    pub(super) fn is_plausible(&self, ack: &ReplicateAck) -> bool {
        ack.length <= self.max_sent && ack.epoch <= self.max_epoch
    }

    /// Takes a backup out of the set, and returns its replica. For a head, this begins a change with a new
    /// epoch, because the backup may keep a replica that will become stale.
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
            // Going back to `Copying` stops the reinstating. Otherwise a backup that keeps failing would be
            // taken back again and again, each time with a new epoch, and no record would ever finish.
            self.new_attempt(ChangeStage::Copying);
        }
        Some(lost)
    }

    /// Whether a recovery could get all of the segment from this replica.
    pub(super) fn is_complete(&self, replica: &Replica) -> bool {
        replica.acked.closed
            || (!self.closed_everywhere && replica.holds(self.durable.max(1), self.epoch))
    }

    /// Makes the coordinators record the head's backups. The first epoch is never recorded, so this begins a
    /// change to the second, unless the head has had a change already.
    pub(super) fn require_record(&mut self) {
        if self.max_epoch == FIRST_EPOCH {
            self.new_attempt(ChangeStage::Copying);
        }
    }

    /// Begins a new attempt at the change, with a new epoch. If the head is taking back its replaced backups,
    /// it continues to do so.
    fn raise_epoch(&mut self) {
        let stage =
            if self.is_reinstating() { ChangeStage::Reinstating } else { ChangeStage::Copying };
        self.new_attempt(stage);
    }

    fn new_attempt(&mut self, stage: ChangeStage) {
        debug_assert!(!self.closed_everywhere, "only an open segment changes its epoch");
        // An epoch is never reused. A backup of a failed attempt may keep a short replica with that attempt's
        // epoch, and a recovery would accept that replica if the same epoch were recorded later.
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

    /// Returns the epoch that the coordinators should record now, if any, and notes that the request is in
    /// flight. The new set must have at least `min` backups, and each must hold all durable bytes under the
    /// new epoch.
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

    /// Puts `epoch` in force, because it is recorded or needs no record. Returns whether that completes the
    /// current change.
    pub(super) fn recorded(&mut self, epoch: ReplicationEpoch) -> bool {
        // If a backup was lost while the request was in flight, a newer attempt has begun, and this answer is
        // obsolete.
        let is_current =
            self.change.is_some_and(|change| change.epoch == epoch && change.stage.is_recording());
        if is_current {
            debug_assert!(epoch > self.epoch, "each recorded epoch is higher than the last");
            self.epoch = epoch;
            self.change = None;
            // From now on, a recovery ignores the replicas outside the new set. So reads need no lease from
            // their backups.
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

    /// Advances the head's durable length to what all its backups have acknowledged, and passes the new
    /// length to `publish`. The replies to the writes up to that length may then leave. Returns whether the
    /// length has grown.
    ///
    /// `k` is the number of backups that a write needs at present. `active_end` is the offset at which the
    /// head's active mark ends, or `None` while the mark is not appended (rule `open-new-head-first`).
    ///
    /// Say that k = 2, 800 bytes are durable, and the active mark ends at byte 200:
    ///
    /// ```text
    ///  acknowledged bytes   change of backups   durable   because
    ///  B 1,000   C   800    none                  800     C lacks the write
    ///  B 1,000              C is lost             800     one backup is too few
    ///  B 1,000   D 1,000    not recorded yet      800     a recovery could still end at C's 800 bytes
    ///  B 1,200   D 1,000    recorded            1,000     both backups have 1,000 bytes
    /// ```
    pub(super) fn advance(
        &mut self,
        k: usize,
        active_end: Option<u32>,
        publish: impl FnOnce(u32),
    ) -> bool {
        // Until the coordinators record the new set, a recovery may use the replica of a replaced backup,
        // which lacks all later writes. With fewer than k replicas, a write would have too few copies.
        if self.change.is_some() || self.replicas.len() < k {
            return false;
        }
        let counts = |r: &Replica| r.acked.closed || r.acked.epoch >= self.epoch;
        let acked = |r: &Replica| if counts(r) { r.acked.certified } else { 0 };
        // A recovery may find only one of the replicas, so the shortest decides. It accepts only bytes under
        // a certificate, and no open replica of an older epoch, so nothing else counts here.
        let mut held = self.replicas.iter().map(acked).min().unwrap_or(0);
        planted::hook!(ONE_ACK_IS_ENOUGH => held = self.replicas.iter().map(acked).fold(0, u32::max));
        // Until all backups have the active mark, a recovery may end the log at the previous head, and would
        // drop everything in this head.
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
