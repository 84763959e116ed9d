//! Frames in a locked, mapped file: in tmpfs they outlive the process, on disk also the machine.
//!
//! # Invariants
//! 1. Only a free frame is lent out as a [`Spare`], and no replica gets the frame until the spare returns.
//!
//! # Limits
//! - On a disk, a backup takes a page fault at its first small write to a page after each sync.
//!   Writes of 2 KiB or more are system calls, which take none ([`Region::write`]).

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use ramkeep_memory::{LentBytes, Region, RegionTaken, SharedFile};

use crate::free_frames::FrameMemory;
use crate::layout::{Geometry, HEADER, SUPERBLOCK_AREA};
use crate::store::{Area, FrameStore};

/// Frames in a [`SharedFile`].
#[derive(Debug)]
pub struct MappedStore {
    geometry: Geometry,
    superblock: Region,
    frames: Vec<MappedFrame>,
    is_on_disk: bool,
    /// Where the next process looks for the file.
    pub(crate) place: Option<FilePlace>,
}

/// A path, and the file that it must name.
#[derive(Debug)]
pub(crate) struct FilePlace {
    pub(crate) path: PathBuf,
    /// The device and the inode. No other file gets them while this one is open.
    pub(crate) file: (u64, u64),
}

#[derive(Debug)]
struct MappedFrame {
    /// `None` while lent to a [`Spare`].
    region: Option<Region>,
    /// Length of the prefix that is known to be allocated in the file system.
    allocated: usize,
    /// Whether all its pages were made resident, and were not released or evicted since.
    prepared: bool,
}

/// A free frame on loan, to be prepared or released without holding the backup's lock.
#[derive(Debug)]
pub struct Spare {
    pub(crate) index: u32,
    region: Region,
    is_allocated: bool,
    pub(crate) memory: FrameMemory,
    /// Whether its last contents are only on the disk.
    pub(crate) is_evicted: bool,
}

/// Bytes that are prepared in one step. Other threads may run between steps.
const PREPARE_STEP: usize = 256 << 10;
/// Maximum growth step of an incrementally allocated frame, which otherwise doubles.
const MAX_GROWTH: usize = 1 << 20;

impl Spare {
    /// Allocates the frame and makes its pages resident. Calls `pause` before each step. If the file
    /// system has no space, the frame stays unprepared.
    pub fn prepare(&mut self, pause: impl Fn()) {
        // Mapping an evicted page would read its old contents from the disk. Pages in RAM must stay:
        // discarding them waits for their write-out, and blocks the workers' page faults meanwhile.
        if self.is_evicted {
            self.region.discard(HEADER..self.region.len());
        }
        self.is_allocated = prepare(&mut self.region, pause).is_ok();
        self.memory = if self.is_allocated { FrameMemory::Prepared } else { FrameMemory::Unknown };
    }

    /// Gives the frame's memory back to the system. The header stays, because the sequence numbers
    /// of its torn slots must not be used again. In tmpfs, the frame also loses its allocation.
    pub fn release(&mut self) {
        self.region.release(HEADER..self.region.len());
        self.is_allocated &= self.region.is_on_disk();
        self.memory = FrameMemory::Released;
    }

    /// Whether the frame's memory is resident.
    #[must_use]
    pub fn is_prepared(&self) -> bool {
        self.memory == FrameMemory::Prepared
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
                    allocated: 0,
                    prepared: false,
                })
            })
            .collect::<Result<_, RegionTaken>>()?;
        Ok(Self { geometry, superblock, frames, is_on_disk: file.is_on_disk(), place: None })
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

    /// Whether the whole frame is known to be allocated in the file system.
    pub(crate) fn is_allocated(&self, index: u32) -> bool {
        self.frames[index as usize].allocated == self.geometry.frame_len()
    }

    /// Lends out a frame that the caller knows to be free. `None` if the frame is already lent out.
    pub(crate) fn lend_spare(&mut self, index: u32) -> Option<Spare> {
        let is_allocated = self.is_allocated(index);
        let frame = &mut self.frames[index as usize];
        Some(Spare {
            index,
            region: frame.region.take()?,
            is_allocated,
            memory: if frame.prepared { FrameMemory::Prepared } else { FrameMemory::Unknown },
            is_evicted: false,
        })
    }

    /// Returns a lent frame to the store.
    pub(crate) fn take_back(&mut self, spare: Spare) {
        let index = spare.index as usize;
        let prepared = spare.is_prepared();
        self.frames[index] = MappedFrame {
            region: Some(spare.region),
            allocated: usize::from(spare.is_allocated) * self.geometry.frame_len(),
            prepared,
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

    fn read_header(&self, frame: u32, page: &mut [u8; HEADER]) -> io::Result<()> {
        let region = self.frames[frame as usize].region.as_ref();
        region.expect("headers are read before a frame is lent out").read_unmapped(0, page)
    }

    #[inline]
    fn write(&mut self, area: Area, offset: usize, bytes: &[u8]) {
        self.region(area).write(offset, bytes);
    }

    #[inline]
    fn append(&mut self, frame: u32, offset: usize, bytes: &[u8]) {
        let is_prepared = self.is_prepared(frame);
        let region = self.region(Area::Frame(frame));
        if is_prepared { region.write(offset, bytes) } else { region.append(offset, bytes) }
    }

    #[inline]
    fn store_release(&mut self, area: Area, offset: usize, value: u64) {
        self.region(area).store_u64_release(offset, value);
    }

    fn reserve(&mut self, area: Area) -> io::Result<()> {
        let Area::Frame(index) = area else {
            return self.superblock.reserve();
        };
        if !self.is_allocated(index) {
            self.region(area).reserve()?;
            self.frames[index as usize].allocated = self.geometry.frame_len();
        }
        Ok(())
    }

    #[inline]
    fn reserve_start(&mut self, frame: u32, length: usize) -> io::Result<()> {
        let allocated = self.frames[frame as usize].allocated;
        if allocated < HEADER + length {
            let grown = allocated + allocated.min(MAX_GROWTH);
            let wanted = grown.max(HEADER + length).min(self.geometry.frame_len());
            self.region(Area::Frame(frame)).reserve_part(allocated..wanted)?;
            self.frames[frame as usize].allocated = wanted;
        }
        Ok(())
    }

    fn max_frames(&self) -> usize {
        let all = self.geometry.frames() as usize;
        let space = self.superblock.capacity().unwrap_or(u64::MAX);
        let fitting = space / self.geometry.frame_len() as u64;
        all.min(usize::try_from(fitting).unwrap_or(usize::MAX))
    }

    fn sync(&mut self, area: Area) -> io::Result<()> {
        self.region(area).sync()
    }

    fn is_on_disk(&self) -> bool {
        self.is_on_disk
    }

    fn is_in_place(&self) -> bool {
        self.place.as_ref().is_none_or(|FilePlace { path, file }| {
            path.metadata().is_ok_and(|found| (found.dev(), found.ino()) == *file)
        })
    }

    fn lend(&mut self, frame: u32, length: usize) -> Arc<dyn LentBytes> {
        Arc::new(self.region(Area::Frame(frame)).lend(HEADER..HEADER + length))
    }

    fn is_lent(&self, frame: u32) -> bool {
        self.frames[frame as usize].region.as_ref().is_some_and(Region::is_lent)
    }

    fn is_prepared(&self, frame: u32) -> bool {
        self.frames[frame as usize].prepared
    }

    fn evicted(&mut self, frame: u32) {
        self.frames[frame as usize].prepared = false;
    }
}
