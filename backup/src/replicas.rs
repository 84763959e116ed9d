//! All replicas of a backup: the *current* ones, and those *inherited* from an earlier process.
//!
//! A restarted backup has a new server id, so no master counts on its old replicas. They may still
//! be the last copies, and recovery may read them. If segment 7 is inherited in frame 2, and its
//! master sends it again, the copy goes to frame 9. Frame 2 stays until frame 9 can replace it:
//!
//! ```text
//!            ┌── the master offers the same certificate ──> current (reattached, no bytes sent)
//! inherited ─┼── a new copy is complete ──> superseded ── that copy is synced ──> free
//!            └── the master frees it, or is recovered ──────────────────────────> free
//! ```
//!
//! # Invariants
//! 1. A copy in progress is invisible: only a complete state is in an inventory or fetched
//!    (rule `record-backup-change`).
//! 2. An inherited replica never changes.
//! 3. Only a closed replica with the master's length and certificate is reattached. On a disk, or
//!    after a reboot, a checkpoint must cover its bytes (rule `reattach-only-certified`).
//! 4. A replica without a stamp gets no checkpoint until the server is enlisted. The cluster may
//!    refuse the directory, which must then be unmodified.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, RangeInclusive};

use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::limits::MAX_INVENTORY;
use ramkeep_wire::replicate::{Replicate, ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::{BootId, Certificate, Micros, ReplicationEpoch, SegmentId, ServerId};

use crate::checkpoint::FINAL;
use crate::disk::Disk;
use crate::frames::{Certified, FrameId, ReplicaIdentity};
use crate::layout::CertificateSlot;
use crate::masters::Masters;
use crate::replica::{ReplicaName, StoredReplica, WriteVerdict};
use crate::storage::FrameStorage;
use crate::store::FrameStore;

/// A replica that an earlier process wrote.
#[derive(Clone, Copy, Debug)]
struct Inherited {
    frame: FrameId,
    slot: CertificateSlot,
    /// Whether a disk lacked some of its bytes. If their sync failed, the kernel may have dropped them.
    was_unsynced: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct ReplicaTable {
    current: BTreeMap<ReplicaName, StoredReplica>,
    inherited: BTreeMap<ReplicaName, Inherited>,
    boot: BootId,
    appended: u64,
}

impl ReplicaTable {
    pub(crate) fn new(boot: BootId) -> Self {
        Self { current: BTreeMap::new(), inherited: BTreeMap::new(), boot, appended: 0 }
    }

    /// Inherits a replica found at startup. Of two copies, the one with the higher rank is kept.
    pub(crate) fn inherit(
        &mut self,
        storage: &mut FrameStorage<impl FrameStore>,
        frame: FrameId,
        slot: CertificateSlot,
    ) {
        let was_unsynced = storage.disk.is_some()
            && storage.frames.checkpoint_of(frame).is_none_or(|synced| synced.length < slot.length);
        let mut found = Inherited { frame, slot, was_unsynced };
        if storage.frames.is_stamped(frame, &slot) {
            storage.checkpoint_inherited(frame, &slot);
        }
        let name = (slot.master, slot.segment);
        // The earlier process may have ended before it freed a superseded frame.
        if let Some(mut other) = self.inherited.remove(&name) {
            if rank(&other.slot) > rank(&slot) {
                std::mem::swap(&mut found, &mut other);
            }
            storage.supersede(name, other.frame, found.frame);
        }
        self.inherited.insert(name, found);
    }

    /// Gives checkpoints to the replicas that had to wait for enlistment (invariant 4).
    pub(crate) fn checkpoint_unstamped(&self, storage: &mut FrameStorage<impl FrameStore>) {
        for Inherited { frame, slot, .. } in self.inherited.values() {
            if !storage.frames.is_stamped(*frame, slot) {
                storage.checkpoint_inherited(*frame, slot);
            }
        }
    }

    #[inline]
    pub(crate) fn current(&self) -> &BTreeMap<ReplicaName, StoredReplica> {
        &self.current
    }

    pub(crate) fn inherited_count(&self) -> usize {
        self.inherited.len()
    }

    /// The bytes that were appended to replicas of heads.
    pub(crate) fn appended(&self) -> u64 {
        self.appended
    }

    /// The frames of the replicas with these names: first the current, then the inherited ones.
    pub(crate) fn frames(
        &self,
        names: RangeInclusive<ReplicaName>,
    ) -> impl Iterator<Item = (ReplicaName, FrameId)> {
        let current = self.current.range(names.clone()).map(|(name, one)| (*name, one.frame));
        current.chain(self.inherited.range(names).map(|(name, one)| (*name, one.frame)))
    }

    /// The masters that have replicas here, in order.
    pub(crate) fn masters(&self) -> impl Iterator<Item = ServerId> {
        // Seek from master to master, because there are few masters and many replicas.
        let seek = |id: u64| {
            let from = (ServerId(id), SegmentId(0));
            let current = self.current.range(from..).next().map(|(name, _)| name.0);
            let inherited = self.inherited.range(from..).next().map(|(name, _)| name.0);
            current.into_iter().chain(inherited).min()
        };
        std::iter::successors(seek(0), move |master| seek(master.0.checked_add(1)?))
    }

    /// The number of frames now reserved for recovery. It is 0 while replicas of a fenced master
    /// are here (rule `reserve-frames-for-recovery`).
    pub(crate) fn reserved_frames(
        &self,
        storage: &FrameStorage<impl FrameStore>,
        masters: &Masters,
    ) -> usize {
        if self.masters().any(|master| masters.is_fenced(master)) {
            return 0;
        }
        storage.frames_for_recovery()
    }

    /// The number of free frames that this new replica must leave to others.
    fn reserve_for(
        &self,
        storage: &mut FrameStorage<impl FrameStore>,
        masters: &Masters,
        name: ReplicaName,
        message: &Replicate<'_>,
    ) -> usize {
        storage.frames.preallocate();
        // This is the last copy of the server's own log.
        if masters.is_fenced(name.0) {
            return 0;
        }
        let kept = self.reserved_frames(storage, masters);
        // A new copy of an inherited replica frees the inherited frame.
        let frees = message.has(flags::CLEANS) || self.inherited.contains_key(&name);
        if frees { storage.kept_from_cleaning(kept, message.kind) } else { kept }
    }

    /// Applies a well-formed message, and writes the replica's new state into `ack`.
    pub(crate) fn replicate(
        &mut self,
        storage: &mut FrameStorage<impl FrameStore>,
        masters: &Masters,
        now: Micros,
        name: ReplicaName,
        message: &Replicate<'_>,
        ack: &mut ReplicateAck,
    ) -> ReplicateStatus {
        let exists = self.current.contains_key(&name) || self.reattach(storage, now, name, message);
        let kept = if exists { 0 } else { self.reserve_for(storage, masters, name, message) };
        let replica = match self.current.entry(name) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if !message.has(flags::OPEN) => return ReplicateStatus::Unknown,
            Entry::Vacant(vacant) => {
                let identity =
                    ReplicaIdentity { master: name.0, segment: name.1, kind: message.kind };
                let Some(frame) = storage.take(&identity, kept) else {
                    return ReplicateStatus::NoFrame;
                };
                vacant.insert(StoredReplica::new(frame, identity, message.epoch))
            }
        };
        let frame = replica.frame;
        let verdict = match replica.evaluate(message, storage.frames.contents(frame)) {
            WriteVerdict::Apply { .. } if !storage.frames.allocate_up_to(frame, message.length) => {
                WriteVerdict::Refuse(ReplicateStatus::NoFrame)
            }
            verdict => verdict,
        };
        let status = match verdict {
            WriteVerdict::Refuse(status) => status,
            WriteVerdict::Gap => {
                replica.epoch = message.epoch;
                ReplicateStatus::Gap
            }
            WriteVerdict::Apply { certify } => {
                let bytes = u64::from(message.length.saturating_sub(replica.held));
                replica.apply(&mut storage.frames, message, certify);
                self.appended += bytes * u64::from(message.has(flags::LEASE));
                // A repeat or a renewal of the lease changes nothing, and needs no sync.
                if let Some(disk) = storage.disk.as_mut().filter(|_| bytes > 0 || certify.is_some())
                {
                    let is_awaited = message.has(flags::LEASE);
                    disk.record_write(now, frame, replica.identity, bytes, certify, is_awaited);
                }
                ReplicateStatus::Done
            }
        };
        replica.describe(ack);
        let is_unsynced = |disk: &Disk| !disk.holds_acks() && disk.awaited(frame).is_some();
        if storage.disk.as_deref().is_some_and(is_unsynced) {
            ack.flags |= flags::UNSYNCED;
        }
        // Until the new copy has a certificate, recovery can use only the inherited one.
        if matches!(verdict, WriteVerdict::Apply { certify: Some(_) })
            && let Some(inherited) = self.inherited.remove(&name)
        {
            storage.supersede(name, inherited.frame, frame);
        }
        status
    }

    /// Makes an inherited replica a current one, if `message` closes it without any bytes. Returns whether
    /// it did.
    #[cold]
    fn reattach(
        &mut self,
        storage: &mut FrameStorage<impl FrameStore>,
        now: Micros,
        name: ReplicaName,
        message: &Replicate<'_>,
    ) -> bool {
        let Some(&Inherited { frame, slot, was_unsynced }) = self.inherited.get(&name) else {
            return false;
        };
        let is_offer =
            message.bytes.is_empty() && message.has(flags::CLOSED) && !message.has(flags::OPEN);
        let is_same =
            slot.closed && (slot.length, slot.certificate) == (message.length, message.certificate);
        // After a reboot, a slot may name bytes that never reached the disk. A checkpoint cannot.
        let is_kept = slot.boot == self.boot
            || (storage.disk.is_some() && storage.frames.is_stamped(frame, &slot));
        let has_its_bytes = is_kept && !was_unsynced;
        planted::hook!(REATTACH_AFTER_REBOOT => let has_its_bytes = true);
        if !(is_offer && is_same && has_its_bytes) {
            return false;
        }
        self.inherited.remove(&name);
        let mut replica = StoredReplica::new(frame, slot.identity(), slot.epoch);
        replica.held = slot.length;
        replica.certified = Some(slot.certified());
        // The earlier process may not have synced it, so it counts as unsynced until the next checkpoint.
        if let Some(disk) = &mut storage.disk {
            disk.record_write(now, frame, replica.identity, 0, replica.certified, false);
        }
        let replaced = self.current.insert(name, replica);
        debug_assert!(replaced.is_none(), "a reattached replica takes no other's place");
        true
    }

    /// Frees the replicas of `master`, except those of the sorted segments `kept`.
    pub(crate) fn free_except(
        &mut self,
        storage: &mut FrameStorage<impl FrameStore>,
        master: ServerId,
        kept: &[SegmentId],
    ) {
        for (name, _) in self.frames(names_of(master)).collect::<Vec<_>>() {
            if kept.binary_search(&name.1).is_err() {
                self.free(storage, name);
            }
        }
    }

    /// Frees both the new and the inherited copy of a replica, if they exist.
    pub(crate) fn free(&mut self, storage: &mut FrameStorage<impl FrameStore>, name: ReplicaName) {
        if let Some(replica) = self.current.remove(&name) {
            storage.release(replica.frame);
        }
        if let Some(inherited) = self.inherited.remove(&name) {
            storage.release(inherited.frame);
        }
        // These frames wait for a checkpoint that a freed replica never gets.
        let superseded = storage.disk.as_mut().map(|disk| disk.take_superseded(|of| of == name));
        for frame in superseded.into_iter().flatten() {
            storage.release(frame);
        }
    }

    /// Complete replicas of `master` after a segment, at most [`MAX_INVENTORY`], in order.
    pub(crate) fn inventory(&self, master: ServerId, after: Option<SegmentId>) -> Vec<ReplicaInfo> {
        let after = (master, after.unwrap_or(SegmentId(0)));
        let range = (Bound::Excluded(after), Bound::Included((master, SegmentId(u64::MAX))));
        let current = self.current.range(range);
        let current = current.filter_map(|(_, replica)| self.current_info(replica));
        let old = self.inherited.range(range);
        let old = old.map(|(_, inherited)| self.inherited_info(inherited));
        let mut page: Vec<ReplicaInfo> = current.take(MAX_INVENTORY).collect();
        page.extend(old.take(MAX_INVENTORY));
        page.sort_by_key(|replica| replica.segment);
        page.truncate(MAX_INVENTORY);
        page
    }

    /// As [`Self::inventory`], followed by the closed replicas of `adopted`.
    pub(crate) fn inventory_with(
        &self,
        master: ServerId,
        adopted: ServerId,
        after: Option<SegmentId>,
    ) -> Vec<ReplicaInfo> {
        let mut page = self.inventory(master, after);
        let mut after = after.filter(|id| id.is_adopted()).map(SegmentId::original);
        // Open replicas are left out, so one page of `adopted` may not fill this one.
        while page.len() < MAX_INVENTORY {
            let more = self.inventory(adopted, after);
            let Some(last) = more.last() else { break };
            after = Some(last.segment);
            let closed = more.iter().filter(|replica| replica.closed);
            page.extend(closed.map(|replica| adopted_by(master, replica)));
        }
        page.truncate(MAX_INVENTORY);
        page
    }

    /// The complete replica with this name: the new one if there is one, else the inherited one.
    pub(crate) fn complete(&self, name: ReplicaName) -> Option<(FrameId, ReplicaInfo)> {
        let current = self
            .current
            .get(&name)
            .and_then(|replica| Some((replica.frame, self.current_info(replica)?)));
        current.or_else(|| {
            let inherited = self.inherited.get(&name)?;
            Some((inherited.frame, self.inherited_info(inherited)))
        })
    }

    fn current_info(&self, replica: &StoredReplica) -> Option<ReplicaInfo> {
        let certified = replica.certified;
        planted::hook!(SHOW_INCOMPLETE => let certified = certified.or(Some(Certified { epoch: replica.epoch, length: replica.held, closed: false, certificate: Certificate::NONE })));
        let state = certified?;
        Some(ReplicaInfo {
            master: replica.identity.master,
            segment: replica.identity.segment,
            kind: replica.identity.kind,
            epoch: state.epoch,
            length: state.length,
            closed: state.closed,
            certificate: state.certificate,
            boot: self.boot,
            inherited: false,
        })
    }

    /// Describes an inherited replica. A final checkpoint counts as of this boot (rule `only-final-replica-ends-log`).
    fn inherited_info(&self, inherited: &Inherited) -> ReplicaInfo {
        let slot = &inherited.slot;
        ReplicaInfo {
            master: slot.master,
            segment: slot.segment,
            kind: slot.kind,
            epoch: slot.epoch,
            length: slot.length,
            closed: slot.closed,
            certificate: slot.certificate,
            boot: if slot.boot == FINAL { self.boot } else { slot.boot },
            inherited: true,
        }
    }

    pub(crate) fn check_invariants(&self) {
        for (name, replica) in &self.current {
            let Some(certified) = replica.certified else { continue };
            assert!(certified.length <= replica.held, "a replica has its certified bytes");
            assert!(certified.epoch <= replica.epoch, "an epoch never goes back");
            assert!(!certified.closed || certified.length == replica.held, "closed means final");
            assert!(!self.inherited.contains_key(name), "a complete copy supersedes the old one");
        }
    }
}

pub(crate) const ALL_NAMES: RangeInclusive<ReplicaName> =
    (ServerId(0), SegmentId(0))..=(ServerId(u64::MAX), SegmentId(u64::MAX));

/// All names that a master's replicas can have.
pub(crate) fn names_of(master: ServerId) -> RangeInclusive<ReplicaName> {
    (master, SegmentId(0))..=(master, SegmentId(u64::MAX))
}

/// A replica as it is named in the log that has adopted it.
pub(crate) fn adopted_by(master: ServerId, replica: &ReplicaInfo) -> ReplicaInfo {
    ReplicaInfo { master, segment: replica.segment.adopted(), ..*replica }
}

/// Orders the states of one replica; higher is better. A closed state is never outdated.
fn rank(slot: &CertificateSlot) -> (bool, ReplicationEpoch, u32, u64) {
    (slot.closed, slot.epoch, slot.length, slot.sequence)
}
