//! Frames in a locked, mapped file: in tmpfs they outlive the process, on disk also the machine.
//!
//! # Invariants
//! 1. Only a free frame becomes a [`Spare`], and it is not taken before it is given back.

use std::io;

use bytes::Bytes;
use ramkeep_memory::{Region, RegionTaken, SharedFile};

use crate::layout::{Geometry, HEADER, SUPERBLOCK_AREA};
use crate::store::{Area, FrameStore};

/// Frames in a [`SharedFile`].
#[derive(Debug)]
pub struct MappedStore {
    geometry: Geometry,
    superblock: Region,
    frames: Vec<MappedFrame>,
    is_on_disk: bool,
}

#[derive(Debug)]
struct MappedFrame {
    /// Missing while a [`Spare`] has it.
    region: Option<Region>,
    /// So many bytes at its start are known to be allocated in the file system.
    room: usize,
    prepared: bool,
    /// Its memory was given back, and it was not used since.
    is_released: bool,
}

/// A free frame on loan, to be prepared or released without holding up the backup.
#[derive(Debug)]
pub struct Spare {
    pub(crate) index: u32,
    region: Region,
    has_room: bool,
    prepared: bool,
    is_released: bool,
    /// Whether its last contents are only on the disk.
    pub(crate) is_evicted: bool,
}

/// Bytes that are prepared in one step. Other threads may run between steps.
const PREPARE_STEP: usize = 256 << 10;
/// A frame that is allocated as it fills doubles its room, by at most this many bytes at a time.
const MOST_GROWTH: usize = 1 << 20;

impl Spare {
    /// Makes the frame's memory resident, and calls `pause` between steps. If the system has no
    /// memory, the frame stays unprepared.
    pub fn prepare(&mut self, pause: impl Fn()) {
        // The first write to a page would read it. Pages in RAM must stay: discarding them waits
        // for their write-out, and blocks the workers' page faults meanwhile.
        if self.is_evicted {
            self.region.discard(HEADER..self.region.len());
        }
        self.prepared = prepare(&mut self.region, pause).is_ok();
        self.has_room = self.prepared;
    }

    /// Gives the frame's memory back to the system. The header stays: a start reads all headers,
    /// and in a full tmpfs a hole cannot be read.
    pub fn release(&mut self) {
        self.region.release(HEADER..self.region.len());
        self.has_room &= self.region.is_on_disk();
        self.prepared = false;
        self.is_released = true;
    }

    /// Whether the frame's memory is resident.
    #[must_use]
    pub fn is_prepared(&self) -> bool {
        self.prepared
    }
}

fn prepare(region: &mut Region, pause: impl Fn()) -> io::Result<()> {
    if !region.is_on_disk() {
        region.use_huge_pages(&pause);
    }
    region.reserve()?;
    let len = region.len();
    for start in (0..len).step_by(PREPARE_STEP) {
        pause();
        region.populate(start..len.min(start + PREPARE_STEP));
    }
    Ok(())
}

impl MappedStore {
    /// Takes all of `file`, which must be as long as `geometry` says.
    ///
    /// # Errors
    /// [`RegionTaken`] if a part of the file is taken already, or the file is shorter.
    pub fn new(file: &SharedFile, geometry: Geometry) -> Result<Self, RegionTaken> {
        let superblock = file.region(0..SUPERBLOCK_AREA)?;
        let frames = (0..geometry.frames())
            .map(|index| {
                let start = geometry.frame_at(index);
                Ok(MappedFrame {
                    region: Some(file.region(start..start + geometry.frame_len())?),
                    room: 0,
                    prepared: false,
                    is_released: false,
                })
            })
            .collect::<Result<_, RegionTaken>>()?;
        Ok(Self { geometry, superblock, frames, is_on_disk: file.is_on_disk() })
    }

    #[inline]
    fn region(&mut self, area: Area) -> &mut Region {
        match area {
            Area::Superblock => &mut self.superblock,
            Area::Frame(index) => {
                self.frames[index as usize].region.as_mut().expect("a frame in use is not lent out")
            }
        }
    }

    /// Whether the frame is known to be allocated in the file system.
    pub(crate) fn has_room(&self, index: u32) -> bool {
        self.frames[index as usize].room == self.geometry.frame_len()
    }

    pub(crate) fn is_prepared(&self, index: u32) -> bool {
        self.frames[index as usize].prepared
    }

    pub(crate) fn is_released(&self, index: u32) -> bool {
        self.frames[index as usize].is_released
    }

    /// Lends out a free frame.
    pub(crate) fn lend_spare(&mut self, index: u32) -> Option<Spare> {
        let has_room = self.has_room(index);
        let frame = &mut self.frames[index as usize];
        Some(Spare {
            index,
            region: frame.region.take()?,
            has_room,
            prepared: frame.prepared,
            is_released: false,
            is_evicted: false,
        })
    }

    /// Takes back what was lent out.
    pub(crate) fn take_back(&mut self, spare: Spare) {
        let index = spare.index as usize;
        // The last huge page of a prepared frame reaches into the next frame, and leaves with it.
        let has_left = self.frames[index].prepared && spare.is_released;
        if let Some(next) = self.frames.get_mut(index + 1).filter(|_| has_left) {
            next.is_released = false;
        }
        self.frames[index] = MappedFrame {
            region: Some(spare.region),
            room: usize::from(spare.has_room) * self.geometry.frame_len(),
            prepared: spare.prepared,
            is_released: spare.is_released,
        };
    }
}

impl FrameStore for MappedStore {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    #[inline]
    fn bytes(&self, area: Area) -> &[u8] {
        match area {
            Area::Superblock => &self.superblock,
            Area::Frame(index) => self.frames[index as usize]
                .region
                .as_deref()
                .expect("a frame in use is not lent out"),
        }
    }

    #[inline]
    fn write(&mut self, area: Area, offset: usize, bytes: &[u8]) {
        self.region(area).write(offset, bytes);
    }

    #[inline]
    fn store_release(&mut self, area: Area, offset: usize, value: u64) {
        self.region(area).store_u64_release(offset, value);
    }

    fn reserve(&mut self, area: Area) -> io::Result<()> {
        let Area::Frame(index) = area else {
            return self.superblock.reserve();
        };
        if !self.has_room(index) {
            self.region(area).reserve()?;
            let frame = &mut self.frames[index as usize];
            frame.room = self.geometry.frame_len();
            frame.is_released = false;
        }
        Ok(())
    }

    #[inline]
    fn reserve_start(&mut self, frame: u32, length: usize) -> io::Result<()> {
        let mapped = &mut self.frames[frame as usize];
        mapped.is_released = false;
        let room = mapped.room;
        if room < HEADER + length {
            let grown = room + room.min(MOST_GROWTH);
            let wanted = grown.max(HEADER + length).min(self.geometry.frame_len());
            self.region(Area::Frame(frame)).reserve_part(room..wanted)?;
            self.frames[frame as usize].room = wanted;
        }
        Ok(())
    }

    fn most_frames(&self) -> usize {
        let all = self.geometry.frames() as usize;
        let room = self.superblock.room().unwrap_or(u64::MAX);
        let room = room / self.geometry.frame_len() as u64;
        all.min(usize::try_from(room).unwrap_or(usize::MAX))
    }

    fn sync(&mut self, area: Area) -> io::Result<()> {
        self.region(area).sync()
    }

    fn is_on_disk(&self) -> bool {
        self.is_on_disk
    }

    fn lend(&mut self, frame: u32, length: usize) -> Bytes {
        Bytes::from_owner(self.region(Area::Frame(frame)).lend(HEADER..HEADER + length))
    }

    fn is_lent(&self, frame: u32) -> bool {
        self.frames[frame as usize].region.as_ref().is_some_and(Region::is_lent)
    }

    fn evicted(&mut self, frame: u32) {
        self.frames[frame as usize].prepared = false;
    }
}
