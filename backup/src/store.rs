//! Storage for frames: areas of bytes that outlive the process.
//!
//! # Invariants
//! 1. After a kill the areas hold what was stored before it, in the order of the calls: a
//!    [`store_release`](FrameStore::store_release) is there only if every write before it is.
//! 2. Areas never move or change size, and start at multiples of 8 bytes.
//! 3. The contents of a frame are not written while they are lent. Its header page may be.
//! 4. A page that the disk cannot read becomes zeros, also between two reads. So only a copy is
//!    verified, here or by the receiver of the bytes (rule `copy-then-verify`).

use std::io;
use std::sync::Arc;

use ramkeep_memory::LentBytes;

use crate::layout::{Geometry, HEADER};

/// One area of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Area {
    /// The two superblock slots.
    Superblock,
    /// One frame: header page and contents.
    Frame(u32),
}

/// Bytes that outlive the process. Offsets past an area's end are a bug of the caller and panic.
pub trait FrameStore {
    /// The number and size of the frames. Each has [`Geometry::frame_len`] bytes.
    fn geometry(&self) -> Geometry;

    /// The bytes of an area. Read only those that were reserved or written.
    fn bytes(&self, area: Area) -> &[u8];

    /// Copies the header page of any frame. That takes no room in the file system.
    ///
    /// # Errors
    /// An IO error.
    fn read_header(&self, frame: u32, page: &mut [u8; HEADER]) -> io::Result<()> {
        page.copy_from_slice(&self.bytes(Area::Frame(frame))[..HEADER]);
        Ok(())
    }

    /// Copies `bytes` to `offset` of an area.
    fn write(&mut self, area: Area, offset: usize, bytes: &[u8]);

    /// Copies `bytes` to `offset` of a frame, whose bytes behind them may change.
    fn append(&mut self, frame: u32, offset: usize, bytes: &[u8]) {
        self.write(Area::Frame(frame), offset, bytes);
    }

    /// Stores a little-endian number, at a multiple of 8, after everything stored before.
    fn store_release(&mut self, area: Area, offset: usize, value: u64);

    /// Allocates space for an area, so that no write to it can fail.
    ///
    /// # Errors
    /// An IO error, such as no space left.
    fn reserve(&mut self, area: Area) -> io::Result<()>;

    /// Makes sure that there is room for a frame's header and the first `length` bytes of its
    /// contents. Cannot fail after [`reserve`](Self::reserve).
    ///
    /// # Errors
    /// An IO error, such as no space left.
    fn reserve_start(&mut self, frame: u32, length: usize) -> io::Result<()>;

    /// How many frames are allocated or could be allocated.
    fn max_frames(&self) -> usize;

    /// Waits until an area is on the disk below, if there is one.
    ///
    /// # Errors
    /// An IO error.
    fn sync(&mut self, area: Area) -> io::Result<()>;

    /// Whether a disk backs the store, so that synced bytes survive a reboot.
    fn is_on_disk(&self) -> bool;

    /// Whether the next process would find this store, because nobody has moved or removed it.
    fn is_in_place(&self) -> bool;

    /// Lends the first `length` bytes of a frame's contents, until the last clone is dropped.
    fn lend(&mut self, frame: u32, length: usize) -> Arc<dyn LentBytes>;

    /// Whether bytes that [`lend`](Self::lend) returned for this frame still live.
    fn is_lent(&self, frame: u32) -> bool;

    /// Whether all pages of a frame are known to be resident.
    fn is_prepared(&self, _frame: u32) -> bool {
        false
    }

    /// Notifies the store that a frame's contents are about to be evicted.
    fn evicted(&mut self, _frame: u32) {}
}
