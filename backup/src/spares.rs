//! Spare frames: free frames whose memory is already resident, so that opening a replica costs
//! microseconds. Getting 8 MiB from the system costs milliseconds, so another thread borrows the
//! frame and does it. That thread also gives back the memory of all other free frames.
//!
//! # Invariants
//! 1. In a full file system no frame gives its memory back, because cleaning needs those frames.

use std::time::Duration;

use ramkeep_memory::RecentPeak;
use ramkeep_wire::{Micros, SegmentId};

use crate::core::Backup;
use crate::disk::Disk;
use crate::frames::{AHEAD_PART, FrameId, Frames};
use crate::mapped::{MappedStore, Spare};

/// Frames that are prepared beyond those that are allocated in advance. Each master opens one head at
/// a time, seldom together with others.
pub(crate) const SPARES: usize = 2;
/// With `--prefault`, one frame in this many is prepared. When a server dies, recovery and
/// re-replication need many frames at once.
const STOCK_SHARE: usize = 4;
/// With `--replica-memory`, at most one in this many of the frames in RAM is a spare.
const RESIDENT_SHARE: usize = 4;
/// The fewest spares of a backup on a disk whose replicas fill. Masters with an even load open their
/// heads together, and a write to an unprepared frame may first read its page from the disk.
const LEAST_ON_DISK: usize = 4;
/// A frame that was taken counts half as much after each such time.
const HALF_LIFE: Duration = Duration::from_millis(100);
/// The most spares that are prepared because frames were taken lately.
const MOST_FOR_RATE: u64 = 16;

/// How many free frames are resident, if their number follows the use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpareTarget {
    /// So many are prepared.
    pub wanted: usize,
    /// So many may keep their memory, because they were needed a moment ago.
    pub kept: usize,
}

/// The recent use of a backup's frames.
#[derive(Debug, Default)]
pub struct FrameDemand {
    /// The backup's count of taken frames at the last review.
    taken: u64,
    /// The frames that were taken lately, and when their number was last halved.
    lately: u64,
    halved: Micros,
    resident: RecentPeak,
}

impl FrameDemand {
    /// Call it after a frame was taken, and about twice a second.
    pub fn review(&mut self, now: Micros, backup: &Backup<MappedStore>) -> SpareTarget {
        let halvings = now.since(self.halved).as_micros() / HALF_LIFE.as_micros();
        if halvings > 0 {
            self.lately >>= halvings.min(u128::from(u64::BITS - 1));
            self.halved = now;
        }
        let frames = &backup.frames;
        self.lately += frames.taken - std::mem::replace(&mut self.taken, frames.taken);
        let wanted = match backup.spares_at_rest() {
            0 => 0,
            at_rest => at_rest + self.lately.min(MOST_FOR_RATE) as usize,
        };
        let used = frames.in_use();
        let peak = self.resident.note(now.since(Micros(0)), used + wanted);
        SpareTarget { wanted, kept: peak - used }
    }
}

impl Frames<MappedStore> {
    /// Lends out a free frame to prepare, if there are fewer than `wanted`. The last free frame
    /// stays.
    fn lend_spare(&mut self, wanted: usize) -> Option<Spare> {
        let prepared = |index: &u32| self.store.is_prepared(*index);
        // Frames that are prepared lie on top: they were given back, or freed, last.
        let ready = self.free.iter().rev().take(wanted).filter(|i| prepared(i));
        if ready.count() == wanted || self.free_count() < self.preparing + 2 {
            return None;
        }
        let at = self.free.iter().rposition(|index| !prepared(index))?;
        self.lend(at)
    }

    /// Lends out a free frame that may have memory, and is not among the next `kept` to be taken.
    fn lend_surplus(&mut self, kept: usize) -> Option<Spare> {
        self.reap();
        let others = &self.free[..self.free.len().saturating_sub(kept)];
        let at = others.iter().rposition(|one| !self.store.is_released(*one));
        self.lend(at.filter(|_| !self.is_full())?)
    }

    fn lend(&mut self, at: usize) -> Option<Spare> {
        let index = self.free.remove(at);
        self.ready -= usize::from(self.store.has_room(index));
        self.preparing += 1;
        self.store.lend_spare(index)
    }

    fn give_back(&mut self, spare: Spare) {
        let index = spare.index;
        let is_prepared = spare.is_prepared();
        self.store.take_back(spare);
        self.preparing -= 1;
        let has_room = self.store.has_room(index);
        let unallocated = &self.free[..self.free.len() - self.ready];
        let at = match (is_prepared, has_room) {
            (true, _) => self.free.len(),
            (false, true) => unallocated.len(),
            // The lowest is prepared first, because neighbours share huge pages.
            (false, false) => unallocated.partition_point(|other| *other > index),
        };
        self.free.insert(at, index);
        self.ready += usize::from(has_room);
    }
}

impl Backup<MappedStore> {
    /// Lets the RAM of the frames follow their use. Call it before the first message, and then keep
    /// the spares that a [`FrameDemand`] asks for.
    pub fn follow_use(&mut self) {
        // Space on a disk takes no RAM. A small tmpfs is soon full, and needs its reserve.
        self.frames.allocates_by_use = self.disk.is_none() && self.frames.is_roomy();
    }

    /// The spares of a backup in which no frame was taken lately. It needs none while all its replicas
    /// are less than half full.
    fn spares_at_rest(&self) -> usize {
        let frames = &self.frames;
        if self.disk.is_none() && !frames.allocates_by_use {
            return self.spares_for_writes();
        }
        let fills = self.replicas.values().any(|one| one.held >= self.segment_size() / 2);
        let least = if self.disk.is_some() { LEAST_ON_DISK } else { 1 };
        frames.most_ahead().min(frames.in_use() / AHEAD_PART).max(usize::from(fills) * least)
    }

    /// Lends out a free frame to [`Spare::prepare`], if fewer than `wanted` are prepared. While the
    /// backup holds a crashed master's log, the recovery needs the machine, and the stock waits.
    pub fn lend_spare(&mut self, wanted: usize) -> Option<Spare> {
        let is_held = |master| {
            let mut later = self.replicas.range((master, SegmentId(0))..);
            later.next().is_some_and(|(name, _)| name.0 == master)
        };
        let resident = self.disk.as_ref().and_then(|disk| disk.most_resident());
        let wanted = resident.map_or(wanted, |most| wanted.min(SPARES.max(most / RESIDENT_SHARE)));
        let mut spare = self.frames.lend_spare(match self.masters.fenced().any(is_held) {
            true => wanted.min(self.spares_for_writes()),
            false => wanted,
        })?;
        let is_evicted = |disk: &Disk| !disk.is_resident(FrameId(spare.index));
        spare.is_evicted = self.disk.as_deref().is_some_and(is_evicted);
        Some(spare)
    }

    /// Lends out a free frame to [`Spare::release`], unless it is among the next `kept` to be taken.
    pub fn lend_surplus(&mut self, kept: usize) -> Option<Spare> {
        let spare = self.frames.lend_surplus(kept)?;
        if let Some(disk) = &mut self.disk {
            disk.left(FrameId(spare.index));
        }
        Some(spare)
    }

    /// With this many prepared frames, a worker that opens a replica need not allocate another.
    pub(crate) fn spares_for_writes(&self) -> usize {
        self.frames.most_ahead() + SPARES
    }

    /// How many frames are kept prepared with `--prefault`.
    #[must_use]
    pub fn stock(&self) -> usize {
        let frames = self.frames.geometry().frames() as usize;
        (frames / STOCK_SHARE).max(2 * SPARES)
    }

    /// Takes back a lent frame. If it is prepared, it is the next one to be taken.
    pub fn give_back(&mut self, spare: Spare) {
        if let Some(disk) = self.disk.as_mut().filter(|_| spare.is_prepared()) {
            disk.entered(FrameId(spare.index));
        }
        self.frames.give_back(spare);
    }
}
