//! Spare frames: free frames whose memory is already resident, so that opening a replica costs
//! microseconds. Getting 8 MiB from the system costs milliseconds, so another thread borrows the
//! frame and does it. That thread also gives back the memory of all other free frames.
//!
//! # Invariants
//! 1. In a full file system no frame gives its memory back, because cleaning needs those frames.
//!
//! # Preparing pages
//! A backup prepares one *spare* frame for every 16 frames in use, and more while frames are taken
//! quickly. Once a replica is half full, it has at least four spares. In tmpfs, the first eight
//! frames are allocated as they fill, unless they were prepared. So an empty cluster takes almost
//! no RAM for frames.
//!
//! Cleaning needs frames, also when another program fills the file system. So on a disk, and in a
//! tmpfs that is small when the server starts, a backup allocates up to 64 frames in advance. In a
//! large tmpfs, only the spares serve this purpose.
//!
//! Frames use huge pages in tmpfs, from Linux 6.1 on. This also speeds up failure detection,
//! because a killed process unmaps its memory before it closes its sockets.
//!
//! # Limits
//! - No frame is prepared while the server's RAM is full, so writes then wait for fresh pages.
//! - Huge pages are used only where normal pages have 4 KiB.
//! - While a recovery waits for an operator, its backups prepare no extra frames.

use std::time::Duration;

use ramkeep_memory::{RecentPeak, WriteActivity, spare_under_writes};
use ramkeep_wire::Micros;

use crate::core::Backup;
use crate::disk::Disk;
use crate::frames::{FrameId, Frames};
use crate::free_frames::{FrameMemory, FreePosition};
use crate::mapped::{MappedStore, Spare};
use crate::replicas::names_of;
use crate::store::FrameStore;

/// Frames that are prepared beyond those that are preallocated. Each master opens one head at
/// a time, seldom together with others.
pub(crate) const SPARES: usize = 2;
/// With `--prefault`, one frame in this many is prepared. When a server dies, recovery and
/// re-replication need many frames at once.
const STOCK_SHARE: usize = 4;
/// With `--replica-memory`, at most one in this many of the frames in RAM is a spare.
const RESIDENT_SHARE: usize = 4;
/// Half-life of the count of recently taken frames.
const HALF_LIFE: Duration = Duration::from_millis(100);
/// Maximum extra spares for a burst of taken frames.
const MAX_BURST_SPARES: u64 = 16;

/// How many free frames are resident, if their number follows the use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpareTarget {
    /// Number of frames to prepare.
    pub wanted: usize,
    /// Number of frames that may stay resident, because of a recent peak or of ongoing writes.
    pub kept: usize,
}

/// The recent use of a backup's frames.
#[derive(Debug, Default)]
pub struct FrameDemand {
    /// The backup's count of taken frames at the last review.
    taken: u64,
    /// The frames that were taken recently, and when their number was last halved.
    recent: u64,
    halved: Micros,
    resident: RecentPeak,
    writes: WriteActivity,
}

impl FrameDemand {
    /// Computes the target. Call it after a frame was taken, and about twice a second.
    pub fn review(&mut self, now: Micros, backup: &Backup<MappedStore>) -> SpareTarget {
        let halvings = now.since(self.halved).as_micros() / HALF_LIFE.as_micros();
        if halvings > 0 {
            self.recent >>= halvings.min(u128::from(u64::BITS - 1));
            self.halved = now;
        }
        let frames = &backup.storage.frames;
        self.recent += frames.taken - std::mem::replace(&mut self.taken, frames.taken);
        let wanted = match backup.idle_spares() {
            0 => 0,
            idle => idle + self.recent.min(MAX_BURST_SPARES) as usize,
        };
        let used = frames.in_use();
        let peak = self.resident.record(now.since(Micros(0)), used + wanted);
        let size = backup.segment_size().into();
        let is_writing = self.writes.record(now.since(Micros(0)), backup.replicas.appended(), size);
        let spare = if is_writing { spare_under_writes(used) } else { 0 };
        SpareTarget { wanted, kept: (peak - used).max(wanted + spare) }
    }
}

impl Frames<MappedStore> {
    /// Lends out a free frame to prepare, if there are fewer than `wanted`. The last free frame
    /// stays.
    fn lend_spare(&mut self, wanted: usize) -> Option<Spare> {
        if self.free_count() < self.preparing + 2 {
            return None;
        }
        self.lend(self.free.next_to_prepare(wanted)?)
    }

    /// Lends out a free frame that may have memory, and is not among the next `kept` to be taken.
    fn lend_surplus(&mut self, kept: usize) -> Option<Spare> {
        // Scanning all pinned frames for each released one would take quadratic time.
        if self.is_full() || self.free.next_to_release(kept).is_none() {
            self.reap();
        }
        self.lend(self.free.next_to_release(kept).filter(|_| !self.is_full())?)
    }

    fn lend(&mut self, index: u32) -> Option<Spare> {
        self.free.remove(index);
        self.preparing += 1;
        self.store.lend_spare(index)
    }

    fn return_spare(&mut self, spare: Spare) {
        let Spare { index, memory, .. } = spare;
        // The last huge page of a prepared frame reaches into the next frame, and leaves with it.
        if memory == FrameMemory::Released && self.store.is_prepared(index) {
            self.free.mark_unreleased(index + 1);
        }
        self.store.take_back(spare);
        self.preparing -= 1;
        let position = match memory {
            FrameMemory::Prepared => FreePosition::First,
            _ if self.store.is_allocated(index) => FreePosition::LastAllocated,
            _ => FreePosition::Unallocated,
        };
        self.free.insert(index, position, memory);
    }
}

impl Backup<MappedStore> {
    /// Lets the RAM of the frames follow their use. Call it before the first message, and then keep
    /// the spares that a [`FrameDemand`] asks for.
    pub fn follow_use(&mut self) {
        // Space on a disk takes no RAM. A small tmpfs is soon full, and needs its reserve.
        self.storage.frames.allocates_by_use =
            self.storage.disk.is_none() && self.storage.frames.has_ample_space();
    }

    /// Number of spares for an idle backup. It needs none while all its replicas are new and less
    /// than half full.
    fn idle_spares(&self) -> usize {
        let frames = &self.storage.frames;
        if self.storage.disk.is_none() && !frames.allocates_by_use {
            return self.spares_for_writes();
        }
        let fills =
            self.replicas.current().values().any(|replica| replica.held >= self.segment_size() / 2);
        if fills || self.replicas.inherited_count() > 0 { frames.preallocation_by_use() } else { 0 }
    }

    /// Lends out a free frame to [`Spare::prepare`], if fewer than `wanted` are prepared. While the
    /// backup holds a crashed master's log, the recovery needs the machine, and the stock waits.
    pub fn lend_spare(&mut self, wanted: usize) -> Option<Spare> {
        // In full RAM, a prepared frame only pushes a replica out. And an evicted frame must first be zeroed, which
        // stops all writes to the file.
        if self.disk().is_some_and(|disk| disk.residency.is_nearly_full()) {
            return None;
        }
        let is_held = |master| self.replicas.current().range(names_of(master)).next().is_some();
        let resident = self.disk().and_then(|disk| disk.residency.max_resident);
        let wanted =
            resident.map_or(wanted, |limit| wanted.min(SPARES.max(limit / RESIDENT_SHARE)));
        let is_recovering = self.masters.fenced().any(is_held);
        let wanted = if is_recovering { wanted.min(self.spares_for_writes()) } else { wanted };
        let mut spare = self.storage.frames.lend_spare(wanted)?;
        let is_evicted = |disk: &Disk| !disk.residency.is_resident(FrameId(spare.index));
        spare.is_evicted = self.disk().is_some_and(is_evicted);
        Some(spare)
    }

    /// Lends out a free frame to [`Spare::release`], unless it is among the next `kept` to be taken.
    pub fn lend_surplus(&mut self, kept: usize) -> Option<Spare> {
        let spare = self.storage.frames.lend_surplus(kept)?;
        if let Some(disk) = &mut self.storage.disk {
            disk.residency.mark_evicted(FrameId(spare.index));
        }
        Some(spare)
    }

    /// With this many prepared frames, a worker that opens a replica need not allocate another.
    pub(crate) fn spares_for_writes(&self) -> usize {
        self.storage.frames.max_preallocation() + SPARES
    }

    /// How many frames are kept prepared with `--prefault`.
    #[must_use]
    pub fn stock(&self) -> usize {
        let frames = self.storage.frames.geometry().frames() as usize;
        (frames / STOCK_SHARE).max(2 * SPARES)
    }

    /// Takes back a lent frame. If it is prepared, it is the next one to be taken.
    pub fn return_spare(&mut self, spare: Spare) {
        if let Some(disk) = self.disk_mut().filter(|_| spare.is_prepared()) {
            disk.mark_resident(FrameId(spare.index));
        }
        self.storage.frames.return_spare(spare);
    }
}
