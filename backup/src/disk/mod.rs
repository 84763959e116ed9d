//! The disk under the frames: when to sync, what is synced, and sealing. Pure: a thread of the shell
//! asks for the next sync, runs it without the lock, and reports the result.
//!
//! # Invariants
//! 1. A checkpoint is final only if the backup acknowledges nothing beyond it: the backup is
//!    sealed, the master is fenced, an earlier process wrote the replica, or acknowledgements wait
//!    for the sync (rule `only-final-replica-ends-log`).
//! 2. An inherited replica keeps its frame until the new copy that supersedes it is synced
//!    (rule `sync-before-freeing`).
//! 3. After a failed sync the disk's contents are unknown, so nothing more counts as synced.
//! 4. A killed process may have left its checkpoints in the page cache only. So a replica from this
//!    boot counts as synced only when this process has synced it (rule `sync-before-freeing`).
//! 5. After a failed sync, the kernel may be unable to take back the pages of new replicas. So those replicas take
//!    no more than the RAM that is beyond the server's bound.

mod batches;
mod pace;
mod residency;
mod review;

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_rpc::Wake;
use ramkeep_wire::checkup::{DiskVitals, IDLE_SYNC_INTERVAL};
use ramkeep_wire::disk::{DiskReport, DiskState};
use ramkeep_wire::{ListVersion, Micros, WallTime};

use crate::checkpoint;
use crate::frames::{Certified, FrameId, Frames, ReplicaIdentity};
use crate::layout::{CertificateSlot, Geometry};
use crate::replica::ReplicaName;
use crate::store::FrameStore;
use batches::{Batches, FrameState};
use pace::Pace;
pub use pace::{DiskOptions, ServerRam};
pub(crate) use residency::FrameLocation;
use residency::Residency;
use review::Sweep;
pub use review::{REVIEW_INTERVAL, Review};

/// A sync starts after the maximum lag divided by this, which leaves time for two syncs.
const SYNC_DELAY_DIVISOR: u32 = 4;
/// Number of new bytes that triggers an immediate sync, even in an open head.
const SYNC_BYTES: u64 = 1 << 20;

/// A deadline that has always passed.
pub(crate) const IMMEDIATELY: Micros = Micros(0);

/// Loans leave this many frames of `--replica-memory` to open and unsynced replicas, and at least one for
/// every [`UNLENT_DIVISOR`] that are lent.
const MIN_UNLENT_FRAMES: usize = 8;
const UNLENT_DIVISOR: usize = 8;
/// The length of a log under heavy overwrites, in percent of that at rest.
const OVERWRITTEN_PERCENT: usize = 250;

/// The RAM that is neither anonymous nor a replica's: the program's code, and `1 / KERNEL_RAM_DIVISOR` of the server's
/// RAM for page tables, sockets, rings and the bookkeeping of the page cache.
const CODE_RAM: u64 = 32 << 20;
const KERNEL_RAM_DIVISOR: u64 = 32;

/// Sync and residency state of a backup's disk.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    batches: Batches,
    pace: Pace,
    pub(crate) residency: Residency,
    sweep: Sweep,
    /// The frames in use that were taken after the disk failed (invariant 5).
    unsyncable: BTreeSet<FrameId>,
    segment_size: u64,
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
    list: ListVersion,
    sync_wanted: Wake,
    loader_wanted: Wake,
}

impl Disk {
    pub(crate) fn new(geometry: Geometry) -> Self {
        let frames = geometry.frames() as usize;
        Self {
            batches: Batches::new(frames),
            pace: Pace::new(DiskOptions::default()),
            residency: Residency::new(frames),
            sweep: Sweep::default(),
            unsyncable: BTreeSet::new(),
            segment_size: geometry.segment_size().into(),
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

    pub(crate) fn set_options(&mut self, options: DiskOptions) {
        self.pace = Pace::new(options);
        self.residency.max_resident = options.replica_memory.map(|bytes| self.frames_in(bytes));
        self.set_anonymous_ram(0);
    }

    fn frames_in(&self, bytes: u64) -> usize {
        usize::try_from(bytes / self.segment_size).unwrap_or(usize::MAX)
    }

    /// Leaves the replicas the RAM that the server's log, indexes and buffers do not take at present.
    pub(crate) fn set_anonymous_ram(&mut self, bytes: u64) {
        self.residency.room = self.pace.options.ram.map(|ram| {
            let taken = bytes + CODE_RAM + ram.total / KERNEL_RAM_DIVISOR;
            self.frames_in(ram.total.saturating_sub(taken))
        });
    }

    /// Whether a further replica would break invariant 5.
    pub(crate) fn is_out_of_ram(&self) -> bool {
        planted::hook!(FAILED_DISK_TAKES_ALL_RAM => return false);
        let is_full = |ram: ServerRam| self.unsyncable.len() >= self.frames_in(ram.beyond_bound);
        self.has_failed() && self.pace.options.ram.is_some_and(is_full)
    }

    /// Records that a new replica has taken this frame.
    pub(crate) fn taken(&mut self, frame: FrameId) {
        if self.has_failed() {
            self.unsyncable.insert(frame);
        }
        self.mark_resident(frame);
    }

    /// Sets the version of the server list that later checkpoints record.
    pub(crate) fn set_list(&mut self, list: ListVersion) {
        self.list = list;
    }

    /// One wake is raised when a sync becomes due earlier, the other when a frame must be loaded or
    /// evicted.
    #[cfg(feature = "shell")]
    pub(crate) fn wakes(&self) -> (Wake, Wake) {
        (self.sync_wanted.clone(), self.loader_wanted.clone())
    }

    pub(crate) fn sync_due(&self) -> Option<Micros> {
        if self.syncing.is_some() || self.has_failed() {
            return None;
        }
        // Synced bytes count only with their checkpoints, so the second sync follows at once.
        if self.batches.needs_checkpoints() { Some(IMMEDIATELY) } else { self.due }
    }

    /// Writes the checkpoints that are due.
    pub(crate) fn begin_sync(
        &mut self,
        frames: &mut Frames<impl FrameStore>,
        now: Micros,
        wall: WallTime,
    ) {
        debug_assert!(!self.has_failed(), "a failed disk is not synced again");
        assert!(self.syncing.replace(now).is_none(), "one sync at a time");
        let closes = self.due.take_if(|due| *due <= now).is_some();
        let mut write = |states: &[(FrameId, FrameState)]| {
            for (frame, state) in states.iter().filter(|(_, state)| !state.has_checkpoint) {
                let mark = state.mark(now, wall);
                frames.checkpoint(*frame, &state.identity, &state.certified, mark);
            }
        };
        let due = self.batches.begin(closes);
        planted::hook!(CHECKPOINT_BEFORE_CONTENTS => return write(self.batches.contents().0));
        write(due);
    }

    /// Handles the result of a sync. Returns the superseded frames that may be freed.
    pub(crate) fn finish_sync(&mut self, now: Micros, result: Result<(), String>) -> Vec<FrameId> {
        let began = self.syncing.take().expect("a sync was begun");
        self.syncs += 1;
        self.synced_at = now;
        self.error = result.err();
        let mut free = Vec::new();
        if self.has_failed() {
            // No new copy will ever be synced, so these frames would wait for ever.
            free = self.take_superseded(|_| true);
        } else {
            self.pace.measure(self.batches.contents().1, now.since(began));
            for (frame, state) in self.batches.finish() {
                let ReplicaIdentity { master, segment, .. } = state.identity;
                // An inherited replica may itself wait for a newer copy.
                if !self.superseded.contains(&((master, segment), frame)) {
                    free.extend(self.take_superseded(|name| name == (master, segment)));
                }
                if state.certified.closed {
                    self.residency.mark_evictable(now, frame);
                }
            }
            self.wake_to_evict();
        }
        free
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.batches.backlog(Micros(0)).is_none()
    }

    /// The number of the last batch that is on the disk; `None` once the disk has failed.
    pub(crate) fn synced_batch(&self) -> Option<u64> {
        (!self.has_failed()).then_some(self.batches.synced)
    }

    /// Answers the leader's checkup. It begins a sync if the leader wants one or the disk is idle.
    pub(crate) fn check(&mut self, now: Micros, syncs: bool) -> DiskVitals {
        let is_idle =
            self.batches.backlog(now).is_none() && now.since(self.synced_at) >= IDLE_SYNC_INTERVAL;
        // A probe without writes has no age, so a disk that hangs in one would never count as slow.
        let has_no_age = self.batches.backlog(now).is_some_and(|backlog| backlog.lag.is_zero());
        if syncs || is_idle || has_no_age {
            self.begin_check(now);
        }
        DiskVitals {
            state: self.state(now),
            lag_us: self.batches.backlog(now).map(|backlog| backlog.lag.as_micros() as u64),
            holds_acks: self.holds_acks(),
        }
    }

    /// Asks for a sync that writes something, also on an idle disk. Returns the number of its batch.
    pub(crate) fn begin_check(&mut self, now: Micros) -> u64 {
        self.batches.record_write(now, 0);
        self.is_check_due = true;
        self.probe();
        self.batches.number
    }

    /// Whether the sync that has just begun is a check, which may have nothing to write.
    #[cfg_attr(not(feature = "shell"), allow(dead_code, reason = "only the sync thread asks"))]
    pub(crate) fn take_check(&mut self) -> bool {
        std::mem::take(&mut self.is_check_due)
    }

    /// The disk's state and statistics, for `status`.
    pub(crate) fn report(&mut self, now: Micros) -> DiskReport {
        let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let backlog = self.batches.backlog(now);
        let options = self.pace.options;
        DiskReport {
            is_in_memory: false,
            state: self.state(now),
            limited_by: self.pace.recent_limit(now),
            error: self.error.clone(),
            unwritten: backlog.map_or(0, |backlog| backlog.bytes),
            budget: self.pace.battery_budget,
            rate: self.pace.rate(),
            lag_us: backlog.map_or(0, |backlog| us(backlog.lag)),
            written: self.batches.written,
            syncs: self.syncs,
            resident: self.residency.count as u64 * self.segment_size,
            sync_every_us: us(options.sync_every),
            battery_us: us(options.battery),
            replica_memory: options.replica_memory,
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
                is_final: self.holds_acks(),
                has_checkpoint: false,
            };
            planted::hook!(ALL_CHECKPOINTS_FINAL => let state = FrameState { is_final: true, ..state });
            self.batches.changed(frame, state);
        }
        let is_large = self.batches.open().is_some_and(|bytes| bytes >= SYNC_BYTES);
        if is_large || certified.is_some_and(|state| state.closed) {
            self.sync_by(IMMEDIATELY);
        } else {
            self.sync_by(now + self.pace.options.max_lag() / SYNC_DELAY_DIVISOR);
        }
    }

    /// Closes the open batch at `time` at the latest.
    #[inline]
    pub(crate) fn sync_by(&mut self, time: Micros) {
        // Only an earlier deadline wakes the thread, so most writes wake nobody.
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

    /// Schedules the sync of a replica that an earlier process wrote in this boot, with a final
    /// checkpoint unless an equivalent one exists. Such a replica is immutable.
    pub(crate) fn inherit(
        &mut self,
        frame: FrameId,
        slot: &CertificateSlot,
        checkpoint: Option<CertificateSlot>,
    ) {
        let is_same = |found: &CertificateSlot| found.certificate == slot.certificate;
        let is_enough = |found: &CertificateSlot| found.closed || found.boot == checkpoint::FINAL;
        let state = FrameState {
            identity: slot.identity(),
            certified: slot.certified(),
            received: None,
            list: ListVersion::default(),
            is_final: true,
            has_checkpoint: checkpoint.is_some_and(|found| is_same(&found) && is_enough(&found)),
        };
        self.probe();
        // A replica that has its checkpoint waits for the batch too (invariant 4).
        planted::hook!(TRUST_INHERITED_CHECKPOINT if state.has_checkpoint => return);
        self.batches.changed(frame, state);
    }

    /// Schedules a final checkpoint for a replica that can no longer change (invariant 1).
    pub(crate) fn finalize(&mut self, frame: FrameId) {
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
        let waits = !self.batches.is_synced(new) && !self.has_failed();
        planted::hook!(SUPERSEDE_UNSYNCED => let waits = false);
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

    /// Forgets a frame's replica. Returns whether the frame is in RAM.
    pub(crate) fn freed(&mut self, frame: FrameId) -> bool {
        self.batches.freed(frame);
        self.unsyncable.remove(&frame);
        self.residency.freed(frame);
        self.residency.is_resident(frame)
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
        // The disk is behind, so it must not idle until the batch is due.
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

    /// Keeps a frame in RAM for a loan. If a new loan's frame is not there, has it loaded and returns false.
    pub(crate) fn keep_for_loan(&mut self, frame: FrameId, is_renewal: bool) -> bool {
        let is_kept = self.residency.keep_for_loan(frame, is_renewal);
        self.pace.lent_bytes = self.residency.pinned().len() as u64 * self.segment_size;
        if !is_kept {
            self.loader_wanted.wake();
        }
        is_kept
    }

    /// The `--replica-memory` that would do for lending `more` frames, if the present one does not. It leaves
    /// room for the dead entries of heavy overwrites.
    pub(crate) fn memory_needed_to_lend(&self, more: usize) -> Option<u64> {
        let with_reserve = |lent: usize| lent + MIN_UNLENT_FRAMES.max(lent / UNLENT_DIVISOR);
        let lent = self.residency.pinned().len() + more;
        let is_short = with_reserve(lent) > self.residency.max_resident?;
        is_short.then(|| {
            with_reserve((lent * OVERWRITTEN_PERCENT).div_ceil(100)) as u64 * self.segment_size
        })
    }

    /// The next frame whose contents should leave RAM.
    pub(crate) fn poll_evict(
        &mut self,
        now: Micros,
        is_lent: impl Fn(FrameId) -> bool,
    ) -> Option<FrameId> {
        for frame in self.residency.take_returned(now, is_lent) {
            // The sync queues the others.
            if self.batches.is_synced(frame) {
                self.residency.mark_evictable(now, frame);
            }
        }
        self.pace.lent_bytes = self.residency.pinned().len() as u64 * self.segment_size;
        // A failed disk may be unable to give the replica back.
        if self.has_failed() { None } else { self.residency.poll_evict(now) }
    }

    fn wake_to_evict(&self) {
        if self.residency.has_evictions() {
            self.loader_wanted.wake();
        }
    }

    pub(crate) fn superseded(&self) -> impl Iterator<Item = FrameId> {
        self.superseded.iter().map(|(_, frame)| *frame)
    }

    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.due.is_some(), self.batches.open().is_some(), "a used batch gets a sync");
        assert!(!self.has_failed() || self.superseded.is_empty(), "nothing awaits a failed disk");
        self.residency.check_invariants();
    }
}
