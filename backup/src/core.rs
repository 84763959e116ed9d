//! The backup: replicas of other masters' segments, and the leases that go with them. Pure.
//!
//! A master waits for this code on every write, so by default an acknowledgement means only that
//! the bytes are in the backup's memory. That memory is a mapped file, which outlives the process.
//! For a message with the bytes 100..160 of a segment:
//!
//! ```text
//! masters    is the sender listed, and not fenced?
//! replicas   does the replica have its first 100 bytes, and no newer epoch?
//! storage    copy 60 bytes into the frame, then the certificate of 0..160; plan a sync
//! masters    grant the lease                                  ──> acknowledge length 160
//! ```
//!
//! # Invariants
//! 1. A state that is acknowledged as complete is in its frame, under its certificate, before the
//!    acknowledgement exists. A kill at any moment leaves the last complete state (rule `alternate-certificate-slots`).
//! 2. A fenced master changes nothing here, and frees nothing (rule `fence-before-listing`).
//! 3. Recovery is answered only once the master can hold no lease granted here (rule `fence-before-listing`).
//! 4. Replicas of a crashed master are freed only when the server list marks the master
//!    `recovered`, or no longer names it, which happens later.

use std::ops::RangeInclusive;
use std::sync::Arc;

use ramkeep_memory::LentBytes;
use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::checkup::DiskVitals;
use ramkeep_wire::coordinator::{BackupStats, ServerEntry, ServerList, ServerState};
use ramkeep_wire::directory_check::DirectoryState;
use ramkeep_wire::disk::{DiskReport, DiskState};
use ramkeep_wire::replicate::{Replicate, ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::{BootId, ClusterId, Micros, ReplicationEpoch, SegmentId, ServerId, WallTime};

use crate::disk::{Disk, DiskOptions, IMMEDIATELY};
use crate::frames::{Certified, FrameId, Frames, FramesError};
use crate::masters::Masters;
use crate::replica::ReplicaName;
use crate::replicas::{ALL_NAMES, ReplicaTable, names_of};
use crate::storage::FrameStorage;
use crate::store::{Area, FrameStore};

const KNOWN_FLAGS: u8 =
    flags::OPEN | flags::CLOSED | flags::COMPLETE | flags::LEASE | flags::CLEANS | flags::ON_DISK;

/// The backup's state machine.
#[derive(Clone, Debug)]
pub struct Backup<S> {
    pub(crate) storage: FrameStorage<S>,
    pub(crate) replicas: ReplicaTable,
    pub(crate) masters: Masters,
    server: Option<ServerId>,
    former: ServerId,
    /// Frames found torn or damaged when the store was opened.
    damaged: u32,
    /// The frames that should fit the file system. A file that was made for more keeps them.
    pub(crate) wanted_frames: usize,
    /// Whether this backup has stopped acknowledging permanently.
    pub(crate) is_sealing: bool,
}

impl<S: FrameStore> Backup<S> {
    /// Takes over a formatted store at `now`. Nothing is granted until [`assign`](Self::assign).
    ///
    /// # Errors
    /// [`FramesError`] if the superblock is invalid or does not match the store's geometry.
    pub fn open(store: S, boot: BootId, now: Micros) -> Result<Self, FramesError> {
        let (frames, mut found) = Frames::open(store, boot)?;
        let mut backup = Self {
            wanted_frames: frames.geometry().frames() as usize,
            storage: FrameStorage::new(frames, now),
            replicas: ReplicaTable::new(boot),
            masters: Masters::new(now, found.superblock.lease_us),
            server: None,
            former: found.superblock.server,
            damaged: found.damaged,
            is_sealing: false,
        };
        // Checkpoints are numbered in this order, and of two equal copies the higher number wins. The
        // loser must lose after a reboot too, when its header may return over other bytes (rule `sync-before-freeing`).
        found.replicas.sort_by_key(|(_, slot)| slot.sequence);
        planted::hook!(INHERIT_IN_FRAME_ORDER => found.replicas.sort_by_key(|(frame, _)| frame.index()));
        for (frame, slot) in found.replicas {
            backup.replicas.inherit(&mut backup.storage, frame, slot);
        }
        Ok(backup)
    }

    /// The server that used these frames before; enlistment names it, so that it is declared
    /// crashed (rule `new-process-new-id`).
    #[must_use]
    pub fn replaces(&self) -> Option<ServerId> {
        (self.former != ServerId(0)).then_some(self.former)
    }

    /// The master of each replica, also of the inherited ones.
    pub fn masters_of_replicas(&self) -> impl Iterator<Item = ServerId> {
        self.replicas.frames(ALL_NAMES).map(|((master, _), _)| master)
    }

    /// This server, once it is enlisted.
    #[must_use]
    pub fn server(&self) -> Option<ServerId> {
        self.server
    }

    /// The cluster these frames belong to, unless they are new.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        let cluster = self.storage.frames.superblock().cluster;
        (cluster != ClusterId::default()).then_some(cluster)
    }

    /// The size of the segment that one frame holds, in bytes.
    #[must_use]
    pub fn segment_size(&self) -> u32 {
        self.storage.frames.geometry().segment_size()
    }

    /// The boot of the machine, as given to [`open`](Self::open).
    #[must_use]
    pub fn boot(&self) -> BootId {
        self.storage.frames.boot()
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
        self.storage.frames.assign(cluster, server, lease_us)?;
        self.masters.set_lease(lease_us);
        self.server = Some(server);
        self.replicas.checkpoint_unstamped(&mut self.storage);
        Ok(())
    }

    /// Accepts replicas only from the listed masters, and fences the servers that were declared
    /// crashed. Frees all replicas, also inherited ones, of recovered or forgotten masters.
    /// Idempotent.
    pub fn take_list(&mut self, list: &ServerList) {
        let masters = list.servers.iter().filter(|entry| entry.roles.master);
        let masters = masters.map(|entry| entry.server).collect();
        self.masters.list(masters);
        if let Some(disk) = &mut self.storage.disk {
            disk.set_list(list.version);
        }
        let is_crashed = |entry: &&ServerEntry| entry.state == ServerState::Crashed;
        for entry in list.servers.iter().filter(is_crashed) {
            self.fence(entry.server);
        }
        let Some(highest) = list.servers.iter().map(|entry| entry.server).max() else {
            return;
        };
        for master in self.replicas.masters().collect::<Vec<_>>() {
            let listed = list.servers.iter().find(|entry| entry.server == master);
            let is_over = match listed {
                Some(entry) => {
                    let recovered = entry.recovered;
                    planted::hook!(FREE_THE_CRASHED => let recovered = true);
                    recovered && is_crashed(&entry)
                }
                // Ids are issued in order, so a lower one was forgotten. A higher one may only be
                // newer than this list.
                None => master < highest,
            };
            if is_over {
                // This backup may have missed the lists that showed the master as crashed.
                self.fence(master);
                self.free_master(master);
            }
        }
    }

    /// Fences a master that was declared crashed: it can no longer change its replicas.
    pub fn fence(&mut self, master: ServerId) {
        if !self.masters.is_fenced(master) {
            self.masters.fence(master);
            // Its replicas cannot grow any more, so their checkpoints may prove the end of its log.
            self.finalize(names_of(master));
        }
    }

    /// Whether a master is known here to have been declared crashed.
    #[must_use]
    pub fn has_fenced(&self, master: ServerId) -> bool {
        self.masters.is_fenced(master)
    }

    /// Frees every replica of a master that has been recovered, or never will be.
    pub fn free_master(&mut self, master: ServerId) {
        self.replicas.free_except(&mut self.storage, master, &[]);
    }

    /// The frame counts that are reported to the coordinator.
    #[must_use]
    pub fn stats(&self) -> BackupStats {
        let frames = &self.storage.frames;
        let inherited = self.replicas.inherited_count();
        let reserved = self.replicas.reserved_frames(&self.storage, &self.masters);
        BackupStats {
            frames: frames.count() as u32,
            used: (self.replicas.current().len() + inherited + frames.pinned.len()) as u32,
            inherited: inherited as u32,
            damaged: self.damaged,
            kept: reserved.min(frames.free_count()) as u32,
            nearly_full: self.has_few_frames() || frames.free_count() == 0,
            lacks_room: self.lacks_space(),
        }
    }

    /// Whether the file system is too small for the wanted frames.
    pub(crate) fn lacks_space(&self) -> bool {
        self.storage.frames.count() < self.wanted_frames
    }

    /// Whether each acknowledgement waits for the disk.
    #[must_use]
    pub fn syncs_each_write(&self) -> bool {
        self.disk().is_some_and(Disk::holds_acks)
    }

    /// Number of free frames.
    #[must_use]
    pub fn free_frames(&self) -> usize {
        self.storage.frames.free_count()
    }

    /// Whether few frames are free beyond the reserve. Masters should then clean instead of
    /// growing.
    #[must_use]
    pub fn has_few_frames(&self) -> bool {
        self.storage.has_few_frames()
    }

    /// The store that holds the frames.
    #[must_use]
    pub fn store(&self) -> &S {
        &self.storage.frames.store
    }

    /// The store, so that a test can damage or limit it.
    pub fn store_mut(&mut self) -> &mut S {
        &mut self.storage.frames.store
    }

    /// Where a replica's bytes are, to damage them in a test.
    #[must_use]
    pub fn area_of(&self, master: ServerId, segment: SegmentId) -> Option<Area> {
        let name = (master, segment);
        self.replicas.frames(name..=name).next().map(|(_, frame)| Area::Frame(frame.0))
    }

    /// Returns the store in the state that a process kill would leave.
    #[must_use]
    pub fn into_store(self) -> S {
        self.storage.frames.into_store()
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
        let is_refused = fenced;
        planted::hook!(HEAR_FENCED => let is_refused = false);
        if is_refused {
            ack.status = ReplicateStatus::Fenced;
        } else if !self.accepts(master) || !self.well_formed(master, message) {
            if let Some(replica) = self.replicas.current().get(&name) {
                replica.describe(&mut ack);
            }
        } else if message.has(flags::ON_DISK) {
            ack.status = self.describe_on_disk(name, &mut ack);
        } else {
            ack.status = self.replicas.replicate(
                &mut self.storage,
                &self.masters,
                now,
                name,
                message,
                &mut ack,
            );
        }
        ack.flags |= match &mut self.storage.disk {
            // Masters should choose another backup.
            _ if self.is_sealing => DiskState::Slow.to_flags(),
            Some(disk) => disk.state(now).to_flags(),
            None => 0,
        };
        // This comes first, so that the flag below reflects a file system that has filled up.
        self.storage.check_space(now, false);
        if self.has_few_frames() {
            ack.flags |= flags::FEW_FRAMES;
        }
        // A lease lets the master answer reads, so it goes only with a message that was taken.
        if ack.status == ReplicateStatus::Done && message.has(flags::LEASE) && !fenced {
            ack.lease_us = self.masters.grant(now, master);
        }
        ack
    }

    /// Stores a whole segment of this server's own master, which has stopped for good. It may use the
    /// frames that are kept for recoveries, also after the seal. Returns false if no frame is free.
    pub fn save_own(&mut self, now: Micros, master: ServerId, message: &Replicate<'_>) -> bool {
        self.fence(master);
        let name = (master, message.segment);
        let ack = &mut empty_ack(message.segment, ReplicateStatus::Refused);
        let status =
            self.replicas.replicate(&mut self.storage, &self.masters, now, name, message, ack);
        self.finalize(name..=name);
        status == ReplicateStatus::Done
    }

    /// Whether messages of this master may change replicas. A backup that has promised to sync
    /// before each acknowledgement cannot go on without its disk.
    #[inline]
    fn accepts(&self, master: ServerId) -> bool {
        let is_broken = |disk: &Disk| disk.holds_acks() && disk.has_failed();
        self.masters.is_listed(master) && !self.is_sealing && !self.disk().is_some_and(is_broken)
    }

    /// Answers a master's query for the synced state of a replica.
    fn describe_on_disk(&mut self, name: ReplicaName, ack: &mut ReplicateAck) -> ReplicateStatus {
        let (Some(replica), Some(disk)) =
            (self.replicas.current().get(&name), &mut self.storage.disk)
        else {
            return ReplicateStatus::Unknown;
        };
        disk.expedite_sync(replica.frame);
        describe_synced(disk.synced(replica.frame), ack);
        ReplicateStatus::Done
    }

    /// Builds the notice that reports a replica's synced state. `None` if the replica was freed.
    pub(crate) fn sync_notice(&self, name: ReplicaName) -> Option<ReplicateAck> {
        let synced = self.disk()?.synced(self.replicas.current().get(&name)?.frame)?;
        let mut notice = empty_ack(name.1, ReplicateStatus::Synced);
        describe_synced(Some(synced), &mut notice);
        Some(notice)
    }

    /// The batch that has the newest state of a replica, unless that is synced or never will be.
    pub(crate) fn unsynced_batch(&self, name: ReplicaName) -> Option<u64> {
        let disk = self.disk().filter(|disk| !disk.has_failed())?;
        disk.awaited(self.replicas.current().get(&name)?.frame)
    }

    /// The batch that must be synced before this acknowledgement is sent, if any. A failed disk
    /// never syncs, so its refusals are sent immediately.
    #[inline]
    pub(crate) fn awaited_by(&self, master: ServerId, ack: &ReplicateAck) -> Option<u64> {
        planted::hook!(ACK_BEFORE_SYNC => return None);
        self.disk().filter(|disk| disk.holds_acks())?;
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
            && message.length <= self.storage.frames.geometry().segment_size()
            && (!complete || message.certificate.is_some())
            && (complete || !message.has(flags::CLOSED))
    }

    /// The state and the contents of a complete, closed replica. `None` if there is no such replica,
    /// unless [`Self::can_lend`], or while the replica is loaded from the disk.
    ///
    /// The bytes pin their frame, and may outlive the backup. They are not checked against their
    /// certificate.
    pub fn lend(
        &mut self,
        master: ServerId,
        segment: SegmentId,
    ) -> Option<(ReplicaInfo, Arc<dyn LentBytes>)> {
        let (frame, replica) = self.replicas.complete((master, segment))?;
        let is_renewal = self.storage.frames.store.is_lent(frame.0);
        // The borrower reads without the lock, so the bytes must never change.
        let is_lendable = replica.closed
            && self.can_lend()
            && self.disk_mut().is_none_or(|disk| disk.keep_for_loan(frame, is_renewal));
        is_lendable
            .then(|| (replica, self.storage.frames.store.lend(frame.0, replica.length as usize)))
    }

    /// Whether replicas are lent. They are not if the disk has failed, or once the backup seals.
    #[must_use]
    pub fn can_lend(&self) -> bool {
        !self.is_sealing && !self.disk().is_some_and(Disk::has_failed)
    }

    /// The `--replica-memory` that would do for lending these segments too, if the present one does not.
    pub fn memory_needed_to_lend(
        &self,
        master: ServerId,
        segments: impl Iterator<Item = SegmentId>,
    ) -> Option<u64> {
        let disk = self.disk().filter(|disk| disk.residency.max_resident.is_some())?;
        let is_lent = |segment| {
            let replica = self.replicas.complete((master, segment));
            replica.is_some_and(|(frame, _)| disk.residency.pinned().contains(&frame))
        };
        disk.memory_needed_to_lend(segments.filter(|segment| !is_lent(*segment)).count())
    }

    /// Frees the frames whose replicas are gone and whose loans have ended since.
    pub fn free_returned_frames(&mut self) {
        self.storage.frames.reap();
    }

    /// The bytes of a complete replica, for a checker. Unlike a fetch, this loads nothing.
    #[must_use]
    pub fn peek(&self, master: ServerId, segment: SegmentId) -> Option<&[u8]> {
        let (frame, replica) = self.replicas.complete((master, segment))?;
        Some(&self.storage.frames.contents(frame)[..replica.length as usize])
    }

    #[inline]
    pub(crate) fn disk(&self) -> Option<&Disk> {
        self.storage.disk.as_deref()
    }

    pub(crate) fn disk_mut(&mut self) -> Option<&mut Disk> {
        self.storage.disk.as_deref_mut()
    }

    /// Sets how the disk is used. Call it before the first message. Frames in tmpfs ignore it.
    pub fn set_disk_options(&mut self, options: DiskOptions) {
        if let Some(disk) = self.disk_mut() {
            disk.set_options(options);
        }
    }

    /// Sets how much RAM the whole process holds that is not a file's. Replicas leave RAM to make room for it.
    pub fn set_anonymous_ram(&mut self, bytes: u64) {
        if let Some(disk) = self.disk_mut() {
            disk.set_anonymous_ram(bytes);
        }
    }

    /// When to call [`Self::begin_sync`]. `None`: not before something changes.
    #[must_use]
    pub fn sync_due(&self) -> Option<Micros> {
        self.disk()?.sync_due()
    }

    /// Writes the checkpoints that are due. The caller then syncs the whole file, and calls
    /// [`Self::finish_sync`]. `wall` is the wall clock at `now`.
    pub fn begin_sync(&mut self, now: Micros, wall: WallTime) {
        if let Some(disk) = &mut self.storage.disk {
            disk.begin_sync(&mut self.storage.frames, now, wall);
        }
    }

    /// Handles the result of a sync.
    pub fn finish_sync(&mut self, now: Micros, result: Result<(), String>) {
        let Some(disk) = self.disk_mut() else { return };
        for frame in disk.finish_sync(now, result) {
            self.storage.release(frame);
        }
    }

    /// Gives final checkpoints to the replicas with these names.
    pub(crate) fn finalize(&mut self, names: RangeInclusive<ReplicaName>) {
        let Some(disk) = &mut self.storage.disk else { return };
        for (_, replica) in self.replicas.current().range(names) {
            disk.finalize(replica.frame);
        }
    }

    /// Permanently stops acknowledging writes and granting leases, and syncs everything as final.
    /// So the replicas establish the ends of their logs after a reboot (rule `only-final-replica-ends-log`).
    pub fn seal(&mut self) {
        self.is_sealing = true;
        planted::hook!(ACK_AFTER_SEAL => self.is_sealing = false);
        self.finalize(ALL_NAMES);
        if let Some(disk) = &mut self.storage.disk {
            disk.sync_by(IMMEDIATELY);
        }
    }

    /// Whether all replicas are synced. Always true without a disk.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.disk().is_none_or(Disk::is_synced)
    }

    /// The next frame to read from the disk. Call [`Self::handle_loaded`] afterwards.
    pub fn poll_load(&mut self) -> Option<FrameId> {
        self.disk_mut()?.residency.poll_load()
    }

    /// Handles the end of a load. `was_read` is false if the read failed.
    pub fn handle_loaded(&mut self, now: Micros, frame: FrameId, was_read: bool) {
        if let Some(disk) = &mut self.storage.disk {
            disk.residency.loaded(now, frame, was_read);
        }
    }

    /// The next frame whose contents should leave RAM.
    pub fn poll_evict(&mut self, now: Micros) -> Option<FrameId> {
        let store = &self.storage.frames.store;
        let frame = self.storage.disk.as_mut()?.poll_evict(now, |frame| store.is_lent(frame.0))?;
        self.storage.frames.store.evicted(frame.0);
        Some(frame)
    }

    /// Whether [`Self::poll_evict`] will have a frame later, without a wake.
    #[must_use]
    pub fn evicts_soon(&self) -> bool {
        self.disk().is_some_and(|disk| disk.residency.has_evictions())
    }

    /// Answers the leader's checkup. It begins a sync if the leader wants one or the disk is idle, and
    /// looks for free space, because no master talks to an idle backup.
    pub fn check_disk(&mut self, now: Micros, syncs: bool) -> DiskVitals {
        self.storage.check_space(now, syncs);
        self.disk_mut().map(|disk| disk.check(now, syncs)).unwrap_or_default()
    }

    /// Says whether the replicas will outlast this process (rule `keep-the-last-copy`). Only a new sync shows
    /// that a disk still works, so the caller asks again with the `previous` answer until that sync has
    /// ended.
    pub fn check_directory(
        &mut self,
        now: Micros,
        previous: Option<DirectoryState>,
    ) -> DirectoryState {
        planted::hook!(VOUCH_FOR_ANY_DIRECTORY => return DirectoryState::Sound);
        if !self.store().is_in_place() {
            return DirectoryState::Lost;
        }
        let Some(disk) = self.disk_mut() else { return DirectoryState::Sound };
        let Some(synced) = disk.synced_batch() else { return DirectoryState::Failed };
        planted::hook!(VOUCH_WITHOUT_A_SYNC => return DirectoryState::Sound);
        match previous.and_then(DirectoryState::awaited_batch) {
            None => DirectoryState::Syncing(disk.begin_check(now)),
            Some(batch) if synced < batch => DirectoryState::Syncing(batch),
            Some(_) => DirectoryState::Sound,
        }
    }

    /// The disk's state and statistics, for `status`.
    pub fn disk_report(&mut self, now: Micros) -> DiskReport {
        let in_memory = DiskReport { is_in_memory: true, ..DiskReport::default() };
        self.disk_mut().map_or(in_memory, |disk| disk.report(now))
    }

    /// Checks the backup's bookkeeping, but not the bytes, which a test may have damaged. It scans
    /// all frames, so only tests call it.
    ///
    /// # Panics
    /// If an invariant is broken.
    pub fn check_invariants(&self) {
        self.replicas.check_invariants();
        let mut used: Vec<_> = self.replicas.frames(ALL_NAMES).map(|(_, frame)| frame).collect();
        if let Some(disk) = self.disk() {
            disk.check_invariants();
            used.extend(disk.superseded());
        }
        self.storage.frames.check_invariants(used);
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
