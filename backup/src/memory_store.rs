//! A store of frames on the heap, which can simulate kills, power failures and damage.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use ramkeep_memory::LentBytes;

use crate::layout::{Geometry, HEADER, SUPERBLOCK_AREA};
use crate::simulated_disk::{SimulatedDisk, range_of};
use crate::simulated_loan::{FailedPage, PageFailure, PageFailures, SimulatedLoan};
use crate::store::{Area, FrameStore};

/// Frames on the heap, for the simulator and for tests. To simulate a kill, keep the store and open
/// it again.
#[derive(Clone, Debug)]
pub struct MemoryStore {
    geometry: Geometry,
    superblock: Vec<u8>,
    /// A frame's bytes exist once it was reserved.
    frames: Vec<Vec<u8>>,
    /// The contents of an untouched frame.
    zeros: Vec<u8>,
    /// Bytes that may still be stored before the kill; `None` for no kill to come.
    left: Option<usize>,
    /// Frames that may still be reserved; `None` for no limit.
    frames_left: Option<u32>,
    disk: Option<SimulatedDisk>,
    is_in_place: bool,
    /// The frames that were lent, each with its loan.
    loans: Vec<(u32, Weak<SimulatedLoan>)>,
    page_failures: PageFailures,
}

impl MemoryStore {
    /// Creates a zero-filled store, like a new file.
    #[must_use]
    pub fn new(geometry: Geometry) -> Self {
        Self {
            geometry,
            superblock: vec![0; SUPERBLOCK_AREA],
            frames: vec![Vec::new(); geometry.frames() as usize],
            zeros: vec![0; geometry.frame_len()],
            left: None,
            frames_left: None,
            disk: None,
            is_in_place: true,
            loans: Vec::new(),
            page_failures: PageFailures::default(),
        }
    }

    /// Adds a simulated disk. The current contents count as synced.
    pub fn put_on_disk(&mut self) {
        self.disk = Some(SimulatedDisk::default());
    }

    /// A sync of the whole store begins. Returns the number of bytes that it writes.
    pub fn begin_sync(&mut self) -> usize {
        let Some(mut disk) = self.disk.take() else {
            return 0;
        };
        let bytes = disk.begin_sync(|area| self.bytes(area));
        self.disk = Some(disk);
        bytes
    }

    /// Completes the sync: all writes before the last [`Self::begin_sync`] are on the disk.
    pub fn finish_sync(&mut self) {
        if let Some(disk) = &mut self.disk {
            disk.finish_sync();
        }
    }

    /// Ends the sync with an error. Its writes stay in the cache, and count as written.
    pub fn fail_sync(&mut self) {
        if let Some(disk) = &mut self.disk {
            disk.fail_sync();
        }
    }

    /// Simulates a power failure. `is_written` decides which unsynced sectors reached the disk.
    pub fn lose_power(&mut self, is_written: impl FnMut() -> bool) {
        let back = self.disk.as_mut().map(|disk| disk.lose_power(is_written));
        for ((area, sector), bytes) in back.into_iter().flatten() {
            self.area_mut(area)[range_of(sector)].copy_from_slice(&bytes);
        }
    }

    /// The bytes `offset..offset + len` of an area, to be written.
    fn writing(&mut self, area: Area, offset: usize, len: usize) -> &mut [u8] {
        if let Some(mut disk) = self.disk.take() {
            disk.writing(area, offset..offset + len, self.bytes(area));
            self.disk = Some(disk);
        }
        &mut self.area_mut(area)[offset..offset + len]
    }

    /// Simulates a kill after `bytes` more bytes: later writes are lost. A `store_release` is
    /// atomic.
    pub fn kill_after(&mut self, bytes: usize) {
        self.left = Some(bytes);
    }

    /// Simulates a restart: writes take effect again, and all loans end.
    pub fn revive(&mut self) {
        self.left = None;
        self.loans.clear();
        self.page_failures = PageFailures::default();
    }

    /// Simulates that the directory is moved away from its process, or back.
    pub fn set_in_place(&mut self, is_in_place: bool) {
        self.is_in_place = is_in_place;
    }

    /// Limits the file system to `frames` more frames.
    pub fn limit_capacity(&mut self, frames: u32) {
        self.frames_left = Some(frames);
    }

    /// Reverts one area to its state in `older`, like stale pages after a reboot.
    pub fn bring_back(&mut self, older: &Self, area: Area) {
        match area {
            Area::Superblock => self.superblock.clone_from(&older.superblock),
            Area::Frame(index) => {
                self.frames[index as usize].clone_from(&older.frames[index as usize]);
            }
        }
    }

    /// Flips one bit of an area that was stored to.
    pub fn flip(&mut self, area: Area, offset: usize, bit: u8) {
        self.area_mut(area)[offset] ^= 1 << (bit % 8);
    }

    /// Turns bytes of an area into zeros.
    pub fn erase(&mut self, area: Area, range: Range<usize>) {
        self.area_mut(area)[range].fill(0);
    }

    /// Makes a page of a loan fail between two reads, in place of a failure that is still to come.
    /// Its frame stays intact.
    pub fn fail_lent_page(&self, failure: PageFailure) {
        self.page_failures.plan(failure);
    }

    /// The page that has failed since the last call.
    pub fn take_failed_page(&self) -> Option<FailedPage> {
        self.page_failures.take_failed()
    }

    fn area_mut(&mut self, area: Area) -> &mut [u8] {
        match area {
            Area::Superblock => &mut self.superblock,
            Area::Frame(index) => {
                let frame = &mut self.frames[index as usize];
                if frame.is_empty() {
                    frame.resize(self.geometry.frame_len(), 0);
                }
                frame
            }
        }
    }

    /// How many of `wanted` bytes are stored before the kill.
    fn spend(&mut self, wanted: usize, whole: bool) -> usize {
        let Some(left) = &mut self.left else {
            return wanted;
        };
        let granted = match wanted.min(*left) {
            part if whole && part < wanted => 0,
            part => part,
        };
        // Once something is lost, so is everything after it.
        *left = if granted < wanted { 0 } else { *left - wanted };
        granted
    }
}

impl FrameStore for MemoryStore {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn bytes(&self, area: Area) -> &[u8] {
        match area {
            Area::Superblock => &self.superblock,
            Area::Frame(index) => match self.frames[index as usize].as_slice() {
                [] => &self.zeros,
                frame => frame,
            },
        }
    }

    fn write(&mut self, area: Area, offset: usize, bytes: &[u8]) {
        if let Area::Frame(frame) = area {
            assert!(offset < HEADER || !self.is_lent(frame), "frame {frame} is lent");
        }
        let granted = self.spend(bytes.len(), false);
        let target = self.writing(area, offset, bytes.len());
        target[..granted].copy_from_slice(&bytes[..granted]);
    }

    fn store_release(&mut self, area: Area, offset: usize, value: u64) {
        assert!(offset.is_multiple_of(8), "number at odd offset {offset}");
        if self.spend(8, true) == 8 {
            self.writing(area, offset, 8).copy_from_slice(&value.to_le_bytes());
        }
    }

    fn reserve(&mut self, area: Area) -> io::Result<()> {
        if let (Area::Frame(index), Some(frames_left)) = (area, &mut self.frames_left)
            && self.frames[index as usize].is_empty()
        {
            *frames_left = frames_left
                .checked_sub(1)
                .ok_or_else(|| io::Error::from(io::ErrorKind::StorageFull))?;
        }
        self.area_mut(area);
        Ok(())
    }

    fn reserve_start(&mut self, frame: u32, _length: usize) -> io::Result<()> {
        self.reserve(Area::Frame(frame))
    }

    fn max_frames(&self) -> usize {
        let all = self.frames.len();
        let have = self.frames.iter().filter(|frame| !frame.is_empty());
        self.frames_left.map_or(all, |frames_left| all.min(have.count() + frames_left as usize))
    }

    fn sync(&mut self, area: Area) -> io::Result<()> {
        if let Some(disk) = &mut self.disk {
            disk.sync_area(area);
        }
        Ok(())
    }

    fn is_on_disk(&self) -> bool {
        self.disk.is_some()
    }

    fn is_in_place(&self) -> bool {
        self.is_in_place
    }

    fn lend(&mut self, frame: u32, length: usize) -> Arc<dyn LentBytes> {
        let bytes = self.bytes(Area::Frame(frame))[HEADER..HEADER + length].to_vec();
        let loan = Arc::new(SimulatedLoan::new(bytes, self.page_failures.clone()));
        self.loans.retain(|(_, loan)| loan.strong_count() > 0);
        self.loans.push((frame, Arc::downgrade(&loan)));
        loan
    }

    fn is_lent(&self, frame: u32) -> bool {
        self.loans.iter().any(|(lent, loan)| *lent == frame && loan.strong_count() > 0)
    }
}
