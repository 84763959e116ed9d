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
mod interface;
mod pace;
mod residency;

use ramkeep_rpc::Wake;
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{ListVersion, Micros};

use crate::checkpoint;
use crate::frames::{Certified, FrameId, ReplicaIdentity};
use crate::layout::CertificateSlot;
use crate::mutants;
use crate::replica::ReplicaName;
use batches::{Batches, FrameState};
pub use pace::DiskOptions;
use pace::Pace;
pub(crate) use residency::FrameLocation;
use residency::Residency;

/// A sync starts after the maximum lag divided by this, which leaves time for two syncs.
const SYNC_DELAY_DIVISOR: u32 = 4;
/// Number of new bytes that triggers an immediate sync, even in an open head.
const SYNC_BYTES: u64 = 1 << 20;

/// A deadline that has always passed.
const IMMEDIATELY: Micros = Micros(0);

/// Sync and residency state of a backup's disk.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    batches: Batches,
    pace: Pace,
    residency: Residency,
    /// When the open batch should be closed; `None` while it is empty.
    due: Option<Micros>,
    /// When the running sync began.
    syncing: Option<Micros>,
    syncs: u64,
    /// When the last sync ended.
    synced_at: Micros,
    /// Whether the next sync is to show that the disk works.
    is_check_due: bool,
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
            residency: Residency::new(frames),
            due: None,
            syncing: None,
            syncs: 0,
            synced_at: Micros(0),
            is_check_due: false,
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

    /// Records `bytes` new bytes in a frame, and its new state if it has one. `is_awaited`: the
    /// master acknowledges nothing beyond that state before this backup has it, unlike with a later
    /// copy.
    #[inline]
    pub(crate) fn record_write(
        &mut self,
        now: Micros,
        frame: FrameId,
        identity: ReplicaIdentity,
        bytes: u64,
        certified: Option<Certified>,
        is_awaited: bool,
    ) {
        self.batches.record_write(now, bytes);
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
            true => self.sync_by(IMMEDIATELY),
            false => self.sync_by(now + self.pace.options.max_lag() / SYNC_DELAY_DIVISOR),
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

    /// Forces a sync even if nothing was written, which reveals a failed disk.
    pub(crate) fn probe(&mut self) {
        self.batches.touch();
        self.sync_by(IMMEDIATELY);
    }

    /// Schedules a final checkpoint for a replica that an earlier process wrote in this boot,
    /// unless an equivalent one exists. Such a replica is immutable.
    pub(crate) fn inherit(
        &mut self,
        frame: FrameId,
        slot: &CertificateSlot,
        checkpoint: Option<CertificateSlot>,
    ) {
        let is_same = |synced: &CertificateSlot| synced.certificate == slot.certificate;
        let is_enough =
            |synced: &CertificateSlot| synced.closed || synced.boot == checkpoint::FINAL;
        let state = FrameState {
            identity: slot.identity(),
            certified: slot.certified(),
            received: None,
            list: ListVersion::default(),
            is_final: true,
        };
        // The earlier process may not have synced that checkpoint, so a batch follows anyway.
        self.probe();
        if !checkpoint.is_some_and(|synced| is_same(&synced) && is_enough(&synced)) {
            self.batches.changed(frame, state);
        }
    }

    /// Schedules a final checkpoint for a replica that can no longer change (invariant 1).
    fn finalize(&mut self, frame: FrameId) {
        let newest = self.batches.frames[frame.index()].newest;
        if let Some(mut state) = newest.filter(|state| !state.is_final && !state.certified.closed) {
            state.is_final = true;
            self.batches.changed(frame, state);
        }
        self.sync_by(IMMEDIATELY);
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

    /// Takes the frames that wait for the replicas that `is_selected` selects.
    pub(crate) fn take_superseded(
        &mut self,
        is_selected: impl Fn(ReplicaName) -> bool,
    ) -> Vec<FrameId> {
        let taken = self.superseded.extract_if(.., |(name, _)| is_selected(*name));
        taken.map(|(_, frame)| frame).collect()
    }

    /// Marks a frame as resident after it was prepared or taken.
    pub(crate) fn mark_resident(&mut self, frame: FrameId) {
        self.residency.mark_resident(frame);
        self.wake_to_evict();
    }

    /// Marks a free frame as no longer resident.
    pub(crate) fn mark_evicted(&mut self, frame: FrameId) {
        self.residency.mark_evicted(frame);
    }

    /// Forgets a frame's replica. Returns whether the frame is in RAM.
    pub(crate) fn freed(&mut self, frame: FrameId) -> bool {
        self.batches.freed(frame);
        self.residency.freed(frame);
        self.residency.is_resident(frame)
    }

    pub(crate) fn is_resident(&self, frame: FrameId) -> bool {
        self.residency.is_resident(frame)
    }

    /// The number of frames that may be in RAM, if that is limited.
    pub(crate) fn max_resident(&self) -> Option<usize> {
        self.residency.max_resident
    }

    /// The batch that the frame's newest state waits for; `None` if that state is on the disk.
    #[inline]
    pub(crate) fn awaited(&self, frame: FrameId) -> Option<u64> {
        (!self.batches.is_synced(frame)).then(|| self.batches.frames[frame.index()].batch)
    }

    /// Syncs the frame's newest state immediately, because a master waits for it.
    pub(crate) fn expedite_sync(&mut self, frame: FrameId) {
        if !self.batches.is_synced(frame) {
            self.sync_by(IMMEDIATELY);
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
        let state = backlog.map_or(DiskState::Good, |backlog| self.pace.evaluate(now, backlog));
        if state != DiskState::Good {
            self.sync_by(IMMEDIATELY);
        }
        state
    }

    /// Records a fetch and returns the frame's location. Wakes the loader if needed.
    pub(crate) fn fetch(&mut self, now: Micros, frame: FrameId, is_last: bool) -> FrameLocation {
        let location = self.residency.fetch(now, frame, is_last);
        if location == FrameLocation::Disk {
            self.loader_wanted.wake();
        } else if is_last {
            self.wake_to_evict();
        }
        location
    }

    fn wake_to_evict(&self) {
        if self.residency.is_over_limit() {
            self.loader_wanted.wake();
        }
    }
}
