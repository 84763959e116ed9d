//! Spare frames: free frames whose memory is already resident, so that opening a replica costs
//! microseconds. Getting 8 MiB from the system costs milliseconds, so another thread borrows the
//! frame and does it. That thread also gives back the memory of all other free frames.

use ramkeep_wire::SegmentId;

use crate::core::Backup;
use crate::disk::Disk;
use crate::frames::{FrameId, Frames};
use crate::mapped::{MappedStore, Spare};

/// Frames that are always kept prepared. Each master opens one head at a time, seldom together with
/// others.
pub(crate) const SPARES: usize = 2;
/// One frame in this many is prepared while the machine is idle. When a server dies, recovery and
/// re-replication need many frames at once.
const STOCK_SHARE: usize = 8;
/// With `--replica-memory`, at most one in this many of the frames in RAM is a spare.
const RESIDENT_SHARE: usize = 4;

impl Frames<MappedStore> {
    /// Lends out a free frame to prepare, if there are fewer than `wanted`. The last free frame
    /// stays.
    fn lend_spare(&mut self, wanted: usize) -> Option<Spare> {
        let prepared = |index: &u32| self.store.is_prepared(*index);
        // Frames that are prepared lie on top: they were given back, or freed, last.
        let ready = self.free.iter().rev().take(wanted).filter(|i| prepared(i));
        if ready.count() == wanted || self.free_count() < self.lent + 2 {
            return None;
        }
        let at = self.free.iter().rposition(|index| !prepared(index))?;
        self.lend(at)
    }

    /// Lends out a free frame that may have memory, and is not among the next `kept` to be taken.
    fn lend_surplus(&mut self, kept: usize) -> Option<Spare> {
        let others = &self.free[..self.free.len().saturating_sub(kept)];
        let at = others.iter().rposition(|one| !self.store.is_released(*one));
        self.lend(at?)
    }

    fn lend(&mut self, at: usize) -> Option<Spare> {
        let index = self.free.remove(at);
        self.ready -= usize::from(self.store.has_room(index));
        self.lent += 1;
        self.store.lend_spare(index)
    }

    fn give_back(&mut self, spare: Spare) {
        let index = spare.index;
        let is_prepared = spare.is_prepared();
        self.store.take_back(spare);
        self.lent -= 1;
        if is_prepared {
            self.ready += 1;
            self.free.push(index);
        } else {
            // Put it below the frames that are ready.
            self.free.insert(0, index);
        }
    }
}

impl Backup<MappedStore> {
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

    /// Lends out a free frame to [`Spare::release`], if it is not needed for the stock or for writes.
    pub fn lend_surplus(&mut self) -> Option<Spare> {
        self.frames.reap();
        let kept = self.stock().max(self.spares_for_writes());
        let spare = self.frames.lend_surplus(kept)?;
        if let Some(disk) = &mut self.disk {
            disk.left(FrameId(spare.index));
        }
        Some(spare)
    }

    /// With this many prepared frames, a worker that opens a replica need not allocate another.
    pub(crate) fn spares_for_writes(&self) -> usize {
        self.frames.ahead() + SPARES
    }

    /// How many frames are kept prepared when there is time.
    #[must_use]
    pub fn stock(&self) -> usize {
        let frames = self.frames.geometry().frames() as usize;
        (frames / STOCK_SHARE).max(SPARES)
    }

    /// Takes back a lent frame. If it is prepared, it is the next one to be taken.
    pub fn give_back(&mut self, spare: Spare) {
        if let Some(disk) = self.disk.as_mut().filter(|_| spare.is_prepared()) {
            disk.entered(FrameId(spare.index));
        }
        self.frames.give_back(spare);
    }
}
