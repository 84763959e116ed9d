//! The backup: replicas of other masters' segments, and the leases that go with them. Pure.
//!
//! # Invariants
//! 1. A state that is acknowledged as complete is in its frame, under its certificate, before the
//!    acknowledgement exists. A kill at any moment leaves the last complete state (SAFETY 15).
//! 2. A copy in progress is invisible: only a complete state is in an inventory or fetched (SAFETY
//!    3).
//! 3. A fenced master changes nothing here, and frees nothing (SAFETY 5).
//! 4. Recovery is answered only once the master can hold no lease granted here (SAFETY 5).
//! 5. A replica from before a restart stays as it is until its master has completed a new copy here,
//!    or has freed or reattached it.
//! 6. A share of the frames is reserved for recovery. These frames are used only while replicas of
//!    a fenced master are here (SAFETY 24). The cleaner may use half of them, because it frees more
//!    than it takes.
//! 7. A replica without a stamp gets no checkpoint until the server is enlisted. The cluster may
//!    refuse the directory, which must then be unmodified.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use ramkeep_wire::coordinator::BackupStats;
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::limits::FRAME_RESERVE_DIVISOR;
use ramkeep_wire::replicate::{Replicate, ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::{BootId, ClusterId, Micros, ReplicationEpoch, SegmentId, SegmentKind, ServerId};

use crate::disk::Disk;
use crate::frames::{Certified, FrameId, Frames, FramesError, ReplicaIdentity};
use crate::layout::CertificateSlot;
use crate::masters::Masters;
use crate::mutants;
use crate::replica::{ReplicaName, StoredReplica, WriteVerdict};
use crate::store::{Area, FrameStore};

const KNOWN_FLAGS: u8 =
    flags::OPEN | flags::CLOSED | flags::COMPLETE | flags::LEASE | flags::CLEANS | flags::ON_DISK;

/// Frames are scarce when the free ones exceed the reserve by at most `reserve` divided by this.
const LOW_WATERMARK_DIVISOR: usize = 4;
/// How often the backup checks whether a full file system has space again.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A replica that an earlier process wrote.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inherited {
    pub(crate) frame: FrameId,
    pub(crate) slot: CertificateSlot,
}

/// The backup's state machine.
#[derive(Clone, Debug)]
pub struct Backup<S> {
    pub(crate) frames: Frames<S>,
    pub(crate) replicas: BTreeMap<ReplicaName, StoredReplica>,
    pub(crate) inherited: BTreeMap<ReplicaName, Inherited>,
    pub(crate) masters: Masters,
    server: Option<ServerId>,
    former: ServerId,
    /// Frames found torn or damaged when the store was opened.
    damaged: u32,
    /// The bytes that were appended to replicas of heads.
    pub(crate) appended: u64,
    /// The frames that should fit the file system. A file that was made for more keeps them.
    pub(crate) wanted_frames: usize,
    /// When the file system is next checked for space.
    pub(crate) next_space_check: Micros,
    /// `None` if the frames are in tmpfs.
    pub(crate) disk: Option<Box<Disk>>,
    /// Whether this backup has stopped acknowledging permanently.
    pub(crate) is_sealing: bool,
}

impl<S: FrameStore> Backup<S> {
    /// Takes over a formatted store at `now`. Nothing is granted until [`assign`](Self::assign).
    ///
    /// # Errors
    /// [`FramesError`] if the superblock is invalid or does not match the store's geometry.
    pub fn open(store: S, boot: BootId, now: Micros) -> Result<Self, FramesError> {
        let (frames, found) = Frames::open(store, boot)?;
        let count = frames.geometry().frames() as usize;
        let mut backup = Self {
            disk: frames.store.is_on_disk().then(|| Box::new(Disk::new(count))),
            frames,
            replicas: BTreeMap::new(),
            inherited: BTreeMap::new(),
            masters: Masters::new(now, found.superblock.lease_us),
            server: None,
            former: found.superblock.server,
            damaged: found.damaged,
            appended: 0,
            wanted_frames: count,
            next_space_check: now,
            is_sealing: false,
        };
        for (frame, slot) in found.replicas {
            backup.inherit(Inherited { frame, slot });
        }
        Ok(backup)
    }

    /// Inherits a replica found at startup. Of two copies, the one with the higher rank is kept.
    fn inherit(&mut self, mut found: Inherited) {
        let Inherited { frame, slot } = found;
        if self.frames.is_stamped(frame, &slot) {
            self.checkpoint_inherited(found);
        }
        let name = (slot.master, slot.segment);
        if let Some(mut other) = self.inherited.remove(&name) {
            if rank(&other.slot) > rank(&slot) {
                std::mem::swap(&mut found, &mut other);
            }
            self.supersede(name, other.frame, found.frame);
        }
        self.inherited.insert(name, found);
    }

    /// Gives a final checkpoint to a replica that an earlier process of this boot wrote.
    fn checkpoint_inherited(&mut self, Inherited { frame, slot }: Inherited) {
        let is_of_this_boot = slot.boot == self.frames.boot();
        if let Some(disk) = self.disk.as_mut().filter(|_| is_of_this_boot) {
            disk.inherit(frame, &slot, self.frames.checkpoint_of(frame));
        }
    }

    /// The server that used these frames before; enlistment names it, so that it is declared
    /// crashed (SAFETY 6).
    #[must_use]
    pub fn replaces(&self) -> Option<ServerId> {
        (self.former != ServerId(0)).then_some(self.former)
    }

    /// The master of each replica, also of the inherited ones.
    pub fn masters_of_replicas(&self) -> impl Iterator<Item = ServerId> {
        self.replicas.keys().chain(self.inherited.keys()).map(|(master, _)| *master)
    }

    /// This server, once it is enlisted.
    #[must_use]
    pub fn server(&self) -> Option<ServerId> {
        self.server
    }

    /// The cluster these frames belong to, unless they are new.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        let cluster = self.frames.superblock().cluster;
        (cluster != ClusterId::default()).then_some(cluster)
    }

    /// The size of the segment that one frame holds, in bytes.
    #[must_use]
    pub fn segment_size(&self) -> u32 {
        self.frames.geometry().segment_size()
    }

    /// The boot of the machine, as given to [`open`](Self::open).
    #[must_use]
    pub fn boot(&self) -> BootId {
        self.frames.boot()
    }

    /// Records the result of enlistment: the owner of the frames, and the length of leases.
    ///
    /// # Errors
    /// [`FramesError`] if the frames hold another cluster's replicas, or the disk fails.
    pub fn assign(
        &mut self,
        cluster: ClusterId,
        server: ServerId,
        lease_us: u32,
    ) -> Result<(), FramesError> {
        self.frames.assign(cluster, server, lease_us)?;
        self.masters.set_lease(lease_us);
        self.server = Some(server);
        for found in self.inherited.values().copied().collect::<Vec<_>>() {
            if !self.frames.is_stamped(found.frame, &found.slot) {
                self.checkpoint_inherited(found);
            }
        }
        Ok(())
    }

    /// Fences a master that was declared crashed: it can no longer change its replicas.
    pub fn fence(&mut self, master: ServerId) {
        if !self.masters.is_fenced(master) {
            self.masters.fence(master);
            self.finalize(|name| name.0 == master);
        }
    }

    /// Whether a master is known here to have been declared crashed.
    #[must_use]
    pub fn has_fenced(&self, master: ServerId) -> bool {
        self.masters.is_fenced(master)
    }

    /// Frees every replica of a master that has been recovered, or never will be.
    pub fn free_master(&mut self, master: ServerId) {
        self.free_matching(master, |_| true);
    }

    /// Frees the replicas of `master` that `is_free` selects.
    pub(crate) fn free_matching(
        &mut self,
        master: ServerId,
        is_free: impl Fn(&ReplicaName) -> bool,
    ) {
        let whole = (master, SegmentId(0))..=(master, SegmentId(u64::MAX));
        let mut names: Vec<ReplicaName> = Vec::new();
        names.extend(self.replicas.range(whole.clone()).map(|(name, _)| *name));
        names.extend(self.inherited.range(whole).map(|(name, _)| *name));
        for name in names.into_iter().filter(is_free) {
            self.free_replica(name);
        }
    }

    /// Frees both the new and the inherited copy of a replica, if they exist.
    pub(crate) fn free_replica(&mut self, name: ReplicaName) {
        if let Some(replica) = self.replicas.remove(&name) {
            self.release(replica.frame);
        }
        if let Some(inherited) = self.inherited.remove(&name) {
            self.release(inherited.frame);
        }
        let superseded = self.disk.as_mut().map(|disk| disk.take_superseded(|of| of == name));
        for frame in superseded.into_iter().flatten() {
            self.release(frame);
        }
    }

    /// Frees the frame `old` of a replica once its copy in `new` is synced; at once without a disk.
    fn supersede(&mut self, name: ReplicaName, old: FrameId, new: FrameId) {
        if !self.disk.as_mut().is_some_and(|disk| disk.supersede(name, old, new)) {
            self.release(old);
        }
    }

    /// Frees a frame that no replica uses any more.
    pub(crate) fn release(&mut self, frame: FrameId) {
        match self.disk.as_mut().is_none_or(|disk| disk.freed(frame)) {
            true => self.frames.free(frame),
            false => self.frames.free_evicted(frame),
        }
    }

    /// The frame counts that are reported to the coordinator.
    #[must_use]
    pub fn stats(&self) -> BackupStats {
        BackupStats {
            frames: self.frames.count() as u32,
            used: self.used() as u32,
            inherited: self.inherited.len() as u32,
            damaged: self.damaged,
            kept: self.reserved_frames().min(self.frames.free_count()) as u32,
            nearly_full: self.has_few_frames() || self.frames.free_count() == 0,
            lacks_room: self.lacks_room(),
        }
    }

    /// Number of free frames.
    #[must_use]
    pub fn free_frames(&self) -> usize {
        self.frames.free_count()
    }

    /// The number of frames now reserved for recovery. It is 0 while replicas of a fenced master
    /// are here (SAFETY 24).
    fn reserved_frames(&self) -> usize {
        let mut held = self.masters_held().into_iter();
        if held.any(|master| self.masters.is_fenced(master)) {
            return 0;
        }
        self.frames_for_recovery()
    }

    /// Whether the file system has no room for all wanted frames.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.frames.count() < self.wanted_frames
    }

    /// Frames that hold a replica, or are pinned by a loan.
    fn used(&self) -> usize {
        self.replicas.len() + self.inherited.len() + self.frames.pinned.len()
    }

    fn frames_for_recovery(&self) -> usize {
        let part = self.frames.count() / FRAME_RESERVE_DIVISOR;
        match self.frames.is_full() {
            true => part.max(self.frames.preallocation()),
            false => part,
        }
    }

    /// Whether few frames are free beyond the reserve. Masters should then clean instead of
    /// growing.
    #[must_use]
    pub fn has_few_frames(&self) -> bool {
        let kept = self.frames_for_recovery();
        kept > 0 && self.frames.free_count() <= kept + kept.div_ceil(LOW_WATERMARK_DIVISOR)
    }

    /// The store that holds the frames.
    #[must_use]
    pub fn store(&self) -> &S {
        &self.frames.store
    }

    /// The store, so that a test can damage or limit it.
    pub fn store_mut(&mut self) -> &mut S {
        &mut self.frames.store
    }

    /// Where a replica's bytes are, to damage them in a test.
    #[must_use]
    pub fn area_of(&self, master: ServerId, segment: SegmentId) -> Option<Area> {
        let name = (master, segment);
        let fresh = self.replicas.get(&name).map(|replica| replica.frame);
        let frame = fresh.or_else(|| Some(self.inherited.get(&name)?.frame))?;
        Some(Area::Frame(frame.0))
    }

    /// Returns the store in the state that a process kill would leave.
    #[must_use]
    pub fn into_store(self) -> S {
        self.frames.into_store()
    }

    /// Applies a replication message of `master`, received at `now`.
    pub fn handle_replicate(
        &mut self,
        now: Micros,
        master: ServerId,
        message: &Replicate<'_>,
    ) -> ReplicateAck {
        let mut ack = empty_ack(message.segment, ReplicateStatus::Refused);
        let name = (master, message.segment);
        let fenced = self.masters.is_fenced(master);
        if fenced && !mutants::HEAR_FENCED.is_planted() {
            ack.status = ReplicateStatus::Fenced;
        } else if !self.accepts(master) || !self.well_formed(master, message) {
            if let Some(replica) = self.replicas.get(&name) {
                describe(replica, &mut ack);
            }
        } else if message.has(flags::ON_DISK) {
            ack.status = self.describe_on_disk(name, &mut ack);
        } else {
            ack.status = self.replicate(now, name, message, &mut ack);
        }
        ack.flags |= match &mut self.disk {
            // Masters should choose another backup.
            _ if self.is_sealing => DiskState::Slow.to_flags(),
            Some(disk) => disk.state(now).to_flags(),
            None => 0,
        };
        self.check_space(now);
        if self.has_few_frames() {
            ack.flags |= flags::FEW_FRAMES;
        }
        if ack.status == ReplicateStatus::Done && message.has(flags::LEASE) && !fenced {
            ack.lease_us = self.masters.grant(now, master);
        }
        ack
    }

    /// Looks whether the file system has room, if that is due.
    #[inline]
    pub(crate) fn check_space(&mut self, now: Micros) {
        if self.next_space_check <= now {
            self.next_space_check = now + SPACE_CHECK_INTERVAL;
            self.frames.preallocate();
            // A failed file system refuses space too. Only a sync tells the two apart.
            if let Some(disk) = self.disk.as_mut().filter(|_| self.frames.is_full()) {
                disk.probe();
            }
        }
    }

    /// Whether messages of this master may change replicas. A backup that has promised to sync
    /// before each acknowledgement cannot go on without its disk.
    #[inline]
    fn accepts(&self, master: ServerId) -> bool {
        let is_broken = |disk: &Disk| disk.holds_acks() && disk.has_failed();
        self.masters.is_listed(master)
            && !self.is_sealing
            && !self.disk.as_deref().is_some_and(is_broken)
    }

    /// Answers a master's query for the synced state of a replica.
    fn describe_on_disk(&mut self, name: ReplicaName, ack: &mut ReplicateAck) -> ReplicateStatus {
        let (Some(replica), Some(disk)) = (self.replicas.get(&name), &mut self.disk) else {
            return ReplicateStatus::Unknown;
        };
        disk.expedite_sync(replica.frame);
        describe_synced(disk.synced(replica.frame), ack);
        ReplicateStatus::Done
    }

    /// Builds the notice that reports a replica's synced state. `None` if the replica was freed.
    pub(crate) fn sync_notice(&self, name: ReplicaName) -> Option<ReplicateAck> {
        let synced = self.disk.as_ref()?.synced(self.replicas.get(&name)?.frame)?;
        let mut notice = empty_ack(name.1, ReplicateStatus::Synced);
        describe_synced(Some(synced), &mut notice);
        Some(notice)
    }

    /// The batch that has the newest state of a replica, unless that is synced or never will be.
    pub(crate) fn unsynced_batch(&self, name: ReplicaName) -> Option<u64> {
        let disk = self.disk.as_deref().filter(|disk| !disk.has_failed())?;
        disk.awaited(self.replicas.get(&name)?.frame)
    }

    /// The batch that must be synced before this acknowledgement is sent, if any. A failed disk
    /// never syncs, so its refusals are sent immediately.
    #[inline]
    pub(crate) fn awaited_by(&self, master: ServerId, ack: &ReplicateAck) -> Option<u64> {
        let holds = |disk: &&Disk| disk.holds_acks() && !mutants::ACK_BEFORE_SYNC.is_planted();
        self.disk.as_deref().filter(holds)?;
        self.unsynced_batch((master, ack.segment))
    }

    /// Whether a message is valid, regardless of the replica's state.
    pub(crate) fn well_formed(&self, master: ServerId, message: &Replicate<'_>) -> bool {
        let end = (message.offset as usize).checked_add(message.bytes.len());
        let complete = message.has(flags::COMPLETE);
        master != ServerId(0)
            && message.segment != SegmentId(0)
            && message.flags & !KNOWN_FLAGS == 0
            && end == Some(message.length as usize)
            && message.length <= self.frames.geometry().segment_size()
            && (!complete || message.certificate.is_some())
            && (complete || !message.has(flags::CLOSED))
    }

    /// The number of free frames that this new replica must leave to others.
    fn reserve_for(&mut self, name: ReplicaName, message: &Replicate<'_>) -> usize {
        self.frames.preallocate();
        let kept = self.reserved_frames();
        // A new copy of an inherited replica frees the inherited frame.
        let replaces_inherited = self.inherited.contains_key(&name);
        if !message.has(flags::CLEANS) && !replaces_inherited {
            return kept;
        }
        // On a full file system, the reserve is only the frames that were preallocated.
        let limit = match self.frames.is_full() {
            true => self.frames.preallocation(),
            false => usize::MAX,
        };
        // Cleaned segments leave the log only with a durable head. So some frames must remain for
        // heads, even while recoveries use the reserve.
        match message.kind {
            SegmentKind::Survivor => {
                let for_heads = self.frames_for_recovery().min(limit) / 4;
                (kept.min(limit) * 3 / 4).max(for_heads)
            }
            _ => kept.min(limit) / 2,
        }
    }

    /// Applies a well-formed message, and writes the replica's new state into `ack`.
    pub(crate) fn replicate(
        &mut self,
        now: Micros,
        name: ReplicaName,
        message: &Replicate<'_>,
        ack: &mut ReplicateAck,
    ) -> ReplicateStatus {
        let kept = match self.replicas.contains_key(&name) {
            true => 0,
            false if self.reattach(now, name, message) => 0,
            false => self.reserve_for(name, message),
        };
        let replica = match self.replicas.entry(name) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if !message.has(flags::OPEN) => return ReplicateStatus::Unknown,
            Entry::Vacant(_) if self.frames.free_count() <= kept => {
                return ReplicateStatus::NoFrame;
            }
            Entry::Vacant(vacant) => {
                let Some(frame) = self.frames.take() else {
                    return ReplicateStatus::NoFrame;
                };
                let identity =
                    ReplicaIdentity { master: name.0, segment: name.1, kind: message.kind };
                if let Some(disk) = &mut self.disk {
                    self.frames.stamp(frame, &identity);
                    disk.mark_resident(frame);
                }
                vacant.insert(StoredReplica::new(frame, identity, message.epoch))
            }
        };
        let frame = replica.frame;
        let verdict = match replica.evaluate(message, self.frames.contents(frame)) {
            WriteVerdict::Apply { .. } if !self.frames.allocate_up_to(frame, message.length) => {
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
                apply(&mut self.frames, replica, message, certify);
                self.appended += bytes * u64::from(message.has(flags::LEASE));
                if let Some(disk) = self.disk.as_mut().filter(|_| bytes > 0 || certify.is_some()) {
                    let is_awaited = message.has(flags::LEASE);
                    disk.record_write(now, frame, replica.identity, bytes, certify, is_awaited);
                }
                ReplicateStatus::Done
            }
        };
        describe(replica, ack);
        let is_unsynced = |disk: &Disk| !disk.holds_acks() && disk.awaited(frame).is_some();
        if self.disk.as_deref().is_some_and(is_unsynced) {
            ack.flags |= flags::UNSYNCED;
        }
        if matches!(verdict, WriteVerdict::Apply { certify: Some(_) })
            && let Some(inherited) = self.inherited.remove(&name)
        {
            self.supersede(name, inherited.frame, frame);
        }
        status
    }
}

/// An acknowledgement that describes no replica.
#[inline]
pub(crate) fn empty_ack(segment: SegmentId, status: ReplicateStatus) -> ReplicateAck {
    ReplicateAck { segment, epoch: ReplicationEpoch(0), length: 0, status, flags: 0, lease_us: 0 }
}

/// Writes the synced state into an acknowledgement.
fn describe_synced(synced: Option<Certified>, ack: &mut ReplicateAck) {
    ack.flags = flags::ON_DISK;
    if let Some(synced) = synced {
        ack.epoch = synced.epoch;
        ack.length = synced.length;
        ack.flags |= flags::COMPLETE | if synced.closed { flags::CLOSED } else { 0 };
    }
}

/// Writes the replica's state into an acknowledgement.
fn describe(replica: &StoredReplica, ack: &mut ReplicateAck) {
    ack.epoch = replica.epoch;
    ack.length = replica.held;
    ack.flags = replica.flags();
}

/// Writes the bytes, then the certificate. After that the message may be acknowledged.
#[inline]
fn apply<S: FrameStore>(
    frames: &mut Frames<S>,
    replica: &mut StoredReplica,
    message: &Replicate<'_>,
    certify: Option<Certified>,
) {
    if message.length > replica.held {
        let known = replica.held - message.offset;
        frames.put(replica.frame, replica.held, &message.bytes[known as usize..]);
        replica.held = message.length;
    }
    replica.epoch = message.epoch;
    if let Some(certified) = certify {
        frames.certify(replica.frame, &replica.identity, &certified);
        // Bytes past a new certificate belong to a copy that the master abandoned.
        replica.held = certified.length;
        replica.certified = Some(certified);
    }
}

/// Orders the states of one replica; higher is better. A closed state is never outdated.
fn rank(slot: &CertificateSlot) -> (bool, ReplicationEpoch, u32, u64) {
    (slot.closed, slot.epoch, slot.length, slot.sequence)
}
