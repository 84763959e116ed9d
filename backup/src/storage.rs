//! The frames together with the disk under them, and the space that is left in both.
//!
//! A full cluster can free frames only by first writing more: a recovery copies a log before that is
//! freed, and the cleaner writes survivors before it frees their sources. So ordinary writes must
//! leave a reserve. With a reserve of 40 frames:
//!
//! ```text
//! free frames   50 ────────── 40 ────────────── 30 ──────────── 20 ─────────────── 0
//!               masters are   new replicas      survivors       the cleaner's
//!               told to clean are refused       are refused     heads are refused
//! ```
//! While replicas of a fenced master are here, the reserve is open (rule `reserve-frames-for-recovery`). Only
//! survivors must then leave 10 frames, for heads.

use std::time::Duration;

use ramkeep_wire::limits::{FRAME_RESERVE_DIVISOR, LOW_WATERMARK_DIVISOR};
use ramkeep_wire::{Micros, SegmentKind};

use crate::disk::Disk;
use crate::frames::{FrameId, Frames, ReplicaIdentity};
use crate::layout::CertificateSlot;
use crate::replica::ReplicaName;
use crate::store::FrameStore;

/// How often the backup checks whether a full file system has space again.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct FrameStorage<S> {
    pub(crate) frames: Frames<S>,
    /// `None` if the frames are in tmpfs.
    pub(crate) disk: Option<Box<Disk>>,
    space_check_due: Micros,
}

impl<S: FrameStore> FrameStorage<S> {
    pub(crate) fn new(frames: Frames<S>, now: Micros) -> Self {
        let disk = frames.store.is_on_disk().then(|| Box::new(Disk::new(frames.geometry())));
        Self { frames, disk, space_check_due: now }
    }

    /// Takes a frame for a new replica, if more than `kept` are free.
    pub(crate) fn take(&mut self, identity: &ReplicaIdentity, kept: usize) -> Option<FrameId> {
        if self.frames.free_count() <= kept || self.disk.as_deref().is_some_and(Disk::is_out_of_ram)
        {
            return None;
        }
        let frame = self.frames.take()?;
        if let Some(disk) = &mut self.disk {
            self.frames.stamp(frame, identity);
            disk.taken(frame);
        }
        Some(frame)
    }

    /// Gives a final checkpoint to a replica that an earlier process of this boot wrote.
    pub(crate) fn checkpoint_inherited(&mut self, frame: FrameId, slot: &CertificateSlot) {
        let is_of_this_boot = slot.boot == self.frames.boot();
        if let Some(disk) = self.disk.as_mut().filter(|_| is_of_this_boot) {
            planted::hook!(FORGET_FAILED_SYNC => return disk.inherit(frame, slot, self.frames.checkpoint_of(frame)));
            self.frames.write_again(frame, slot);
            disk.inherit(frame, slot, self.frames.checkpoint_of(frame));
        }
    }

    /// Frees the frame `old` of a replica once its copy in `new` is synced; at once without a disk.
    pub(crate) fn supersede(&mut self, name: ReplicaName, old: FrameId, new: FrameId) {
        if !self.disk.as_mut().is_some_and(|disk| disk.supersede(name, old, new)) {
            self.release(old);
        }
    }

    /// Frees a frame that no replica uses any more.
    pub(crate) fn release(&mut self, frame: FrameId) {
        if self.disk.as_mut().is_none_or(|disk| disk.freed(frame)) {
            self.frames.free(frame);
        } else {
            self.frames.free_evicted(frame);
        }
    }

    /// Looks whether the file system has space, if that is due or forced.
    #[inline]
    pub(crate) fn check_space(&mut self, now: Micros, is_forced: bool) {
        if is_forced || self.space_check_due <= now {
            self.space_check_due = now + SPACE_CHECK_INTERVAL;
            self.frames.preallocate();
            // A failed file system refuses space too. Only a sync tells the two apart.
            if let Some(disk) = self.disk.as_mut().filter(|_| self.frames.is_full()) {
                disk.probe();
            }
        }
    }

    pub(crate) fn frames_for_recovery(&self) -> usize {
        let part = self.frames.count() / FRAME_RESERVE_DIVISOR;
        if self.frames.is_full() { part.max(self.frames.preallocation()) } else { part }
    }

    /// Whether few frames are free beyond the reserve. Masters should then clean instead of
    /// growing.
    pub(crate) fn has_few_frames(&self) -> bool {
        let kept = self.frames_for_recovery();
        kept > 0 && self.frames.free_count() <= kept + kept.div_ceil(LOW_WATERMARK_DIVISOR)
    }

    /// How many of the `kept` frames a replica must leave, if it serves to free other frames.
    pub(crate) fn kept_from_cleaning(&self, kept: usize, kind: SegmentKind) -> usize {
        // On a full file system, the reserve is only the frames that were preallocated.
        let limit = if self.frames.is_full() { self.frames.preallocation() } else { usize::MAX };
        if kind != SegmentKind::Survivor {
            return kept.min(limit) / 2;
        }
        // Cleaned segments leave the log only with a durable head. So some frames must remain for
        // heads, even while recoveries use the reserve.
        let for_heads = self.frames_for_recovery().min(limit) / 4;
        (kept.min(limit) * 3 / 4).max(for_heads)
    }
}
