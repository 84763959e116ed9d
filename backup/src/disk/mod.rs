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
mod residence;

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
