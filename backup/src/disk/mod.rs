//! The disk under the frames: when to sync, what is synced, and sealing. Pure: a thread of the shell
//! asks for the next sync, runs it without the lock, and reports the result.
//!
//! # Invariants
//! 1. A checkpoint is final only if the backup acknowledges nothing beyond it: the backup is
//!    sealed, the master is fenced, an earlier process wrote the replica, or acknowledgements wait
//!    for the sync (SAFETY 45).
//! 2. An inherited replica keeps its frame until the new copy that supersedes it is synced (SAFETY
//!    46).
//! 3. After a failed sync the disk's contents are unknown, so nothing more counts as synced.

mod batches;
pub(crate) mod checkpoint;
mod pace;
mod residence;

use std::time::Duration;

use ramkeep_rpc::Wake;
use ramkeep_wire::disk::{DiskReport, DiskState};
use ramkeep_wire::{ListVersion, Micros, WallTime};

use crate::core::{Backup, ReplicaName};
use crate::frames::{Certified, FrameId, ReplicaIdentity};
use crate::layout::CertificateSlot;
use crate::mutants;
use crate::store::FrameStore;
use batches::{Batches, FrameState};
pub use pace::DiskOptions;
use pace::Pace;
pub(crate) use residence::Place;
use residence::Residence;

/// A sync begins after this part of the longest lag, so that two syncs fit in the rest.
const PARTS_OF_LAG: u32 = 4;
/// So many new bytes are synced at once, also in an open head.
const SYNC_BYTES: u64 = 1 << 20;

/// Earlier than any reading of a clock.
const AT_ONCE: Micros = Micros(0);

/// What a backup knows of its disk.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    batches: Batches,
    pace: Pace,
    residence: Residence,
    /// When the open batch should be closed; `None` while it is empty.
    due: Option<Micros>,
    /// When the running sync began.
    syncing: Option<Micros>,
    syncs: u64,
    error: Option<String>,
    /// The frames of inherited replicas, each with the replica that supersedes it (invariant 2).
    superseded: Vec<(ReplicaName, FrameId)>,
    pub(crate) list: ListVersion,
    sync_wanted: Wake,
    loader_wanted: Wake,
}

impl Disk {
    pub(crate) fn new(frames: usize) -> Self {
        Self {
            batches: Batches::new(frames),
            pace: Pace::new(DiskOptions::default()),
            residence: Residence::new(frames),
            due: None,
            syncing: None,
            syncs: 0,
            error: None,
            superseded: Vec::new(),
            list: ListVersion::default(),
            sync_wanted: Wake::new(),
            loader_wanted: Wake::new(),
        }
    }

    /// Whether acknowledgements wait for the sync.
    #[inline]
    pub(crate) fn holds_acks(&self) -> bool {
        self.pace.options.sync_every.is_zero()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Notes `bytes` new bytes in a frame, and its new state if it has one. `is_awaited`: the master
    /// acknowledges nothing beyond that state before this backup has it, unlike with a later copy.
    #[inline]
    pub(crate) fn wrote(
        &mut self,
        now: Micros,
        frame: FrameId,
        identity: ReplicaIdentity,
        bytes: u64,
        certified: Option<Certified>,
        is_awaited: bool,
    ) {
        self.batches.wrote(now, bytes);
        if let Some(certified) = certified {
            let state = FrameState {
                identity,
                certified,
                received: is_awaited.then_some(now),
                list: self.list,
                is_final: self.holds_acks() || mutants::ALL_CHECKPOINTS_FINAL.is_planted(),
            };
            self.batches.changed(frame, state);
        }
        let is_large = self.batches.open().is_some_and(|bytes| bytes >= SYNC_BYTES);
        match is_large || certified.is_some_and(|state| state.closed) {
            true => self.sync_by(AT_ONCE),
            false => self.sync_by(now + self.pace.options.longest_lag() / PARTS_OF_LAG),
        }
    }

    /// Closes the open batch at `time` at the latest.
    #[inline]
    fn sync_by(&mut self, time: Micros) {
        if self.batches.open().is_some() && self.due.is_none_or(|due| time < due) {
            self.due = Some(time);
            self.sync_wanted.wake();
        }
    }

    /// Syncs soon, also if nothing was written.
    pub(crate) fn probe(&mut self) {
        self.batches.touch();
        self.sync_by(AT_ONCE);
    }

    /// A replica that an earlier process wrote in this boot cannot change. It gets a final
    /// checkpoint, unless it has one that says as much.
    pub(crate) fn inherit(
        &mut self,
        frame: FrameId,
        slot: &CertificateSlot,
        checkpoint: Option<CertificateSlot>,
    ) {
        let is_same = |one: &CertificateSlot| one.certificate == slot.certificate;
        let is_enough = |one: &CertificateSlot| one.closed || one.boot == checkpoint::FINAL;
        let state = FrameState {
            identity: slot.identity(),
            certified: slot.certified(),
            received: None,
            list: ListVersion::default(),
            is_final: true,
        };
        // The earlier process may not have synced that checkpoint, so a batch follows anyway.
        self.probe();
        if !checkpoint.is_some_and(|one| is_same(&one) && is_enough(&one)) {
            self.batches.changed(frame, state);
        }
    }

    /// The replica in a frame will not change any more (invariant 1).
    fn finalize(&mut self, frame: FrameId) {
        let newest = self.batches.frames[frame.index()].newest;
        if let Some(mut state) = newest.filter(|one| !one.is_final && !one.certified.closed) {
            state.is_final = true;
            self.batches.changed(frame, state);
        }
        self.sync_by(AT_ONCE);
    }

    /// Keeps the frame of an inherited replica until the replica `name` is synced. Returns false if
    /// there is nothing to wait for.
    pub(crate) fn supersede(&mut self, name: ReplicaName, old: FrameId, new: FrameId) -> bool {
        let waits = !self.batches.is_synced(new)
            && !self.has_failed()
            && !mutants::SUPERSEDE_UNSYNCED.is_planted();
        if waits {
            self.superseded.push((name, old));
        }
        waits
    }

    /// Takes the frames that wait for the replicas that `is_meant` selects.
    pub(crate) fn take_superseded(
        &mut self,
        is_meant: impl Fn(ReplicaName) -> bool,
    ) -> Vec<FrameId> {
        let taken = self.superseded.extract_if(.., |(name, _)| is_meant(*name));
        taken.map(|(_, frame)| frame).collect()
    }

    /// A free frame was prepared or taken.
    pub(crate) fn entered(&mut self, frame: FrameId) {
        self.residence.entered(frame);
        self.wake_to_evict();
    }

    /// A free frame leaves RAM.
    pub(crate) fn left(&mut self, frame: FrameId) {
        self.residence.left(frame);
    }

    /// Forgets a frame's replica. Returns whether the frame is in RAM.
    pub(crate) fn freed(&mut self, frame: FrameId) -> bool {
        self.batches.freed(frame);
        self.residence.freed(frame);
        self.residence.is_resident(frame)
    }

    pub(crate) fn is_resident(&self, frame: FrameId) -> bool {
        self.residence.is_resident(frame)
    }

    /// The number of frames that may be in RAM, if that is limited.
    pub(crate) fn most_resident(&self) -> Option<usize> {
        self.residence.most
    }

    /// The batch that the frame's newest state waits for; `None` if that state is on the disk.
    #[inline]
    pub(crate) fn awaited(&self, frame: FrameId) -> Option<u64> {
        (!self.batches.is_synced(frame)).then(|| self.batches.frames[frame.index()].batch)
    }

    /// A master waits for this frame, so its newest state is synced at once.
    pub(crate) fn hurry(&mut self, frame: FrameId) {
        if !self.batches.is_synced(frame) {
            self.sync_by(AT_ONCE);
        }
    }

    /// The state of a frame's replica that is on the disk.
    pub(crate) fn synced(&self, frame: FrameId) -> Option<Certified> {
        self.batches.frames[frame.index()].synced
    }

    #[inline]
    pub(crate) fn state(&mut self, now: Micros) -> DiskState {
        if self.has_failed() {
            return DiskState::Failed;
        }
        let backlog = self.batches.backlog(now);
        let state = backlog.map_or(DiskState::Good, |backlog| self.pace.judge(now, backlog));
        if state != DiskState::Good {
            self.sync_by(AT_ONCE);
        }
        state
    }

    /// A part of a replica is to be fetched. Returns where the replica is.
    pub(crate) fn fetch(&mut self, now: Micros, frame: FrameId, is_last: bool) -> Place {
        let place = self.residence.fetch(now, frame, is_last);
        if place == Place::Disk {
            self.loader_wanted.wake();
        } else if is_last {
            self.wake_to_evict();
        }
        place
    }

    fn wake_to_evict(&self) {
        if self.residence.is_crowded() {
            self.loader_wanted.wake();
        }
    }
}

impl<S: FrameStore> Backup<S> {
    /// Sets how the disk is used. Call it before the first message. Frames in tmpfs ignore it.
    pub fn set_disk_options(&mut self, options: DiskOptions) {
        let frame = u64::from(self.segment_size());
        if let Some(disk) = &mut self.disk {
            disk.pace = Pace::new(options);
            let frames = |bytes: u64| usize::try_from(bytes / frame).unwrap_or(usize::MAX);
            disk.residence.most = options.replica_memory.map(frames);
        }
    }

    /// The wakes that are raised when [`Self::sync_due`] moves forward, and when there is something
    /// to load or evict. `None` without a disk.
    #[must_use]
    pub fn disk_wakes(&self) -> Option<(Wake, Wake)> {
        let disk = self.disk.as_ref()?;
        Some((disk.sync_wanted.clone(), disk.loader_wanted.clone()))
    }

    /// When to call [`Self::begin_sync`]. `None`: not before something changes.
    #[must_use]
    pub fn sync_due(&self) -> Option<Micros> {
        let disk = self.disk.as_ref()?;
        match disk.batches.needs_checkpoints() {
            _ if disk.syncing.is_some() || disk.has_failed() => None,
            true => Some(AT_ONCE),
            false => disk.due,
        }
    }

    /// Writes the checkpoints that are due. The caller then syncs the whole file, and calls
    /// [`Self::finish_sync`]. `wall` is the wall clock at `now`.
    pub fn begin_sync(&mut self, now: Micros, wall: WallTime) {
        let Some(disk) = &mut self.disk else { return };
        assert!(disk.syncing.replace(now).is_none(), "one sync at a time");
        let closes = disk.due.take_if(|due| *due <= now).is_some();
        let mut write = |states: &[(FrameId, FrameState)]| {
            for (frame, state) in states {
                let mark = state.mark(now, wall);
                self.frames.checkpoint(*frame, &state.identity, &state.certified, mark);
            }
        };
        let due = disk.batches.begin(closes);
        match mutants::CHECKPOINT_BEFORE_CONTENTS.is_planted() {
            true => write(disk.batches.contents().0),
            false => write(due),
        }
    }

    /// The sync has ended, with the text of its error if it failed.
    pub fn finish_sync(&mut self, now: Micros, result: Result<(), String>) {
        let Some(disk) = &mut self.disk else { return };
        let began = disk.syncing.take().expect("a sync was begun");
        disk.syncs += 1;
        disk.error = result.err();
        let mut free = Vec::new();
        if disk.has_failed() {
            free = disk.take_superseded(|_| true);
        } else {
            disk.pace.measure(disk.batches.contents().1, now.since(began));
            for (frame, state) in disk.batches.finish() {
                let ReplicaIdentity { master, segment, .. } = state.identity;
                // An inherited replica may itself wait for a newer copy.
                if !disk.superseded.contains(&((master, segment), frame)) {
                    free.extend(disk.take_superseded(|name| name == (master, segment)));
                }
                if state.certified.closed {
                    disk.residence.may_leave(frame);
                }
            }
            disk.wake_to_evict();
        }
        free.into_iter().for_each(|frame| self.release(frame));
    }

    /// Gives final checkpoints to the replicas that `is_meant` selects.
    pub(crate) fn finalize(&mut self, is_meant: impl Fn(&ReplicaName) -> bool) {
        let Some(disk) = &mut self.disk else { return };
        for (_, replica) in self.replicas.iter().filter(|(name, _)| is_meant(name)) {
            disk.finalize(replica.frame);
        }
    }

    /// Stops acknowledging writes and granting leases for good, and syncs everything as final. So
    /// the replicas prove the ends of their logs after a reboot (SAFETY 45).
    pub fn seal(&mut self) {
        self.is_sealing = !mutants::ACK_AFTER_SEAL.is_planted();
        self.finalize(|_| true);
        if let Some(disk) = &mut self.disk {
            disk.sync_by(AT_ONCE);
        }
    }

    /// Whether a power failure would lose nothing that is here, or the frames are on no disk.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        let backlog = |disk: &Disk| disk.batches.backlog(Micros(0));
        self.disk.as_deref().and_then(backlog).is_none()
    }

    /// The number of the last batch that is on the disk; `None` once the disk has failed.
    pub(crate) fn synced_batch(&self) -> Option<u64> {
        let disk = self.disk.as_ref().filter(|disk| !disk.has_failed())?;
        Some(disk.batches.synced)
    }

    /// The next frame to read from the disk. Call [`Self::handle_loaded`] afterwards.
    pub fn poll_load(&mut self) -> Option<FrameId> {
        self.disk.as_mut()?.residence.poll_load()
    }

    /// A frame is in RAM, or could not be read.
    pub fn handle_loaded(&mut self, now: Micros, frame: FrameId, was_read: bool) {
        if let Some(disk) = &mut self.disk {
            disk.residence.loaded(now, frame, was_read);
        }
    }

    /// The next frame whose contents should leave RAM.
    pub fn poll_evict(&mut self, now: Micros) -> Option<FrameId> {
        let frame = self.disk.as_mut()?.residence.poll_evict(now)?;
        self.frames.store.evicted(frame.0);
        Some(frame)
    }

    /// Whether [`Self::poll_evict`] will have a frame later, without a wake.
    #[must_use]
    pub fn evicts_soon(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.residence.is_crowded())
    }

    /// The disk, for `status`.
    pub fn disk_report(&mut self, now: Micros) -> DiskReport {
        let frame = u64::from(self.segment_size());
        let Some(disk) = &mut self.disk else {
            return DiskReport { is_in_memory: true, ..DiskReport::default() };
        };
        let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let backlog = disk.batches.backlog(now);
        let options = disk.pace.options;
        DiskReport {
            is_in_memory: false,
            state: disk.state(now),
            limited_by: disk.pace.reached_lately(now),
            error: disk.error.clone(),
            unwritten: backlog.map_or(0, |backlog| backlog.bytes),
            budget: disk.pace.in_battery,
            rate: disk.pace.rate(),
            lag_us: backlog.map_or(0, |backlog| us(backlog.lag)),
            written: disk.batches.written,
            syncs: disk.syncs,
            resident: disk.residence.count as u64 * frame,
            sync_every_us: us(options.sync_every),
            battery_us: us(options.battery),
            replica_memory: options.replica_memory,
        }
    }
}
