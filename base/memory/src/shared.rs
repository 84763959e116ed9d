//! A file in tmpfs or on disk, mapped and shared, so that what is written outlives a killed
//! process.
//!
//! Several threads use one mapping, and Rust must know that none writes what another reads. So the
//! file is divided into *regions* with one owner each. An owner can *lend* bytes to readers, which
//! copy what they need, and still change the bytes before them:
//!
//! ```text
//!  0            4,096                   65,536
//!  | writable   | loan: read only       | read only too    | the next region
//!  |<-------------------- one region --------------------->|
//! ```
//!
//! # Invariants
//! 1. The process that maps the file holds its exclusive lock, from before mapping to after
//!    unmapping. Meanwhile the file is never shorter than the mapping.
//! 2. Regions do not overlap: each byte belongs to at most one [`Region`], and is written only
//!    through `&mut` of it.
//! 3. While a [`Loan`] lives, its bytes are not written, and no other region can take them.
//!
//! The lock is advisory. A program that writes or truncates the file without the lock breaks
//! invariant 1 from outside, as a write to `/proc/PID/mem` would. Only the owner can access the
//! file's folder. Touching truncated bytes ends the process. If the file system refuses a write,
//! the mapping is detached from the file (see `sigbus`).

#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::ops::{Deref, DerefMut, Range};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, PoisonError};

use memmap2::{Advice, MmapOptions, MmapRaw};
use rustix::fs::{FallocateFlags, SeekFrom};
use rustix::io::Errno;

use crate::array::CacheLine;
use crate::copy::copy_cold;
use crate::lent::LentBytes;
use crate::mapping::prefetch;
use crate::pages::{self, HUGE_PAGE};
use crate::sigbus::{self, Detachable};

/// The file mode: only the owner may read and write.
const PRIVATE: u32 = 0o600;

/// The types of a ramfs and a tmpfs, as `statfs` reports them.
const RAMFS: u32 = 0x8584_58f6;
const TMPFS: u32 = 0x0102_1994;

/// The size of one read in [`SharedFile::load`].
const LOAD_STEP: usize = 1 << 20;

/// From this size on, a write to a disk is a system call. Through the mapping, each of its pages would
/// take a fault, and the next sync would protect each again.
const MIN_UNMAPPED_WRITE: usize = 2 << 10;

/// The advice that gathers pages into huge ones, since Linux 6.1.
const MADV_COLLAPSE: libc::c_int = 25;

/// Why a file could not be mapped.
#[derive(Debug, thiserror::Error)]
pub enum SharedFileError {
    /// Another process, or this one, has the file open already.
    #[error("the file is in use by another process")]
    InUse,
    /// The file holds more than was asked for; it is left alone.
    #[error("the file is {found} bytes long, longer than the {wanted} wanted")]
    TooLong {
        /// Its length.
        found: u64,
        /// The length asked for.
        wanted: u64,
    },
    /// The system's error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A region overlaps one that is taken, or the end of the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bytes {} to {} of the shared file are not free", range.start, range.end)]
pub struct RegionTaken {
    /// The range asked for.
    pub range: Range<usize>,
}

#[derive(Debug)]
struct FileMapping {
    /// Declared before `map`, so that the signal handler never replaces a later mapping.
    detachable: Option<Detachable>,
    /// Declared before `file`, so that it is unmapped before the lock is released.
    map: MmapRaw,
    /// Where the file lies in `map`.
    within: Range<usize>,
    file: File,
    is_on_disk: bool,
    /// Maps the start of each existing region to its end.
    taken: Mutex<BTreeMap<usize, usize>>,
}

impl FileMapping {
    fn check_attached(&self) -> io::Result<()> {
        if self.detachable.as_ref().is_some_and(Detachable::is_detached) {
            Err(io::Error::other("the file system has refused a write"))
        } else {
            Ok(())
        }
    }
}

/// A locked, mapped file of fixed length. Clones share it; it closes when they and all its regions
/// are gone.
#[derive(Clone, Debug)]
pub struct SharedFile {
    inner: Arc<FileMapping>,
}

impl SharedFile {
    /// Opens or creates the file, locks it, extends it with zeros to `len` and maps it.
    ///
    /// Extending allocates no space; see [`Region::reserve`]. Only the owner may read the file. A
    /// symbolic link at `path` is not followed.
    ///
    /// # Errors
    /// [`SharedFileError::InUse`] if the file is locked, [`SharedFileError::TooLong`] if it is
    /// longer than `len`, or an IO error.
    pub fn open(path: &Path, len: usize) -> Result<Self, SharedFileError> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(PRIVATE)
            .custom_flags(libc::O_NOFOLLOW)
            .open(path)?;
        // The mode above applies only to a new file.
        file.set_permissions(Permissions::from_mode(PRIVATE))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(SharedFileError::InUse),
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        // Only under the lock is the length stable.
        let found = file.metadata()?.len();
        let wanted = len as u64;
        if found > wanted {
            return Err(SharedFileError::TooLong { found, wanted });
        }
        if found < wanted {
            file.set_len(wanted)?;
        }
        sigbus::install_handler();
        let (map, within) = map_aligned(&file, len)?;
        let is_on_disk = ![RAMFS, TMPFS].contains(&file_system(&file)?);
        if is_on_disk {
            // Reading ahead makes large folios, and a sync writes a whole folio for one byte.
            map.advise_range(Advice::Random, within.start, within.len())?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)
                .map_err(io::Error::from)?;
        }
        let start = map.as_mut_ptr().wrapping_add(within.start);
        // SAFETY: `map_aligned` mapped the file there, and `detachable` is dropped before `map`.
        let detachable = is_on_disk.then(|| unsafe { Detachable::new(&file, start, len) });
        Ok(Self {
            inner: Arc::new(FileMapping {
                detachable: detachable.flatten(),
                map,
                within,
                file,
                is_on_disk,
                taken: Mutex::new(BTreeMap::new()),
            }),
        })
    }

    /// The file's length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.within.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the file is on a disk, and not in tmpfs or ramfs.
    #[must_use]
    pub fn is_on_disk(&self) -> bool {
        self.inner.is_on_disk
    }

    /// Waits until all that was written before, through any region, is on the disk.
    ///
    /// # Errors
    /// An IO error. The contents of the disk are then unknown, also after a later success.
    pub fn sync(&self) -> io::Result<()> {
        self.inner.file.sync_data()?;
        self.inner.check_attached()
    }

    /// Sets the file's times, and writes them to the disk. A sync without changes succeeds even on a disk
    /// that is frozen, read-only or broken, while this waits or fails there.
    ///
    /// # Errors
    /// If the file system is read-only, or has an IO error. Other errors say nothing of the disk.
    pub fn touch(&self) -> io::Result<()> {
        use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};
        use rustix::io::Errno;
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        match futimens(&self.inner.file, &Timestamps { last_access: now, last_modification: now }) {
            Err(error @ (Errno::ROFS | Errno::IO)) => Err(error.into()),
            // `fdatasync` would not write the times.
            _ => self.inner.file.sync_all(),
        }
    }

    /// Reads `range` into RAM and maps it, so that a reader does not wait for the disk.
    ///
    /// # Errors
    /// An IO error. Touching those bytes would end the process.
    pub fn load(&self, range: Range<usize>) -> io::Result<()> {
        // A system call reports a bad block as an error. Through the mapping, it would be a signal.
        let mut buffer = vec![0; LOAD_STEP.min(range.len())];
        for start in range.clone().step_by(LOAD_STEP) {
            let part = &mut buffer[..LOAD_STEP.min(range.end - start)];
            self.inner.file.read_exact_at(part, start as u64)?;
        }
        let start = self.inner.within.start + range.start;
        let _refused = self.inner.map.advise_range(Advice::PopulateRead, start, range.len());
        Ok(())
    }

    /// Whether all of `range` is in RAM. The kernel takes synced pages back when it needs them, and tells nobody.
    ///
    /// # Errors
    /// If the kernel cannot tell at present.
    ///
    /// # Panics
    /// If the range reaches past the file's end.
    pub fn is_resident(&self, range: Range<usize>) -> io::Result<bool> {
        assert!(range.end <= self.len());
        let pages = pages::around(&range);
        let mut states = vec![0_u8; pages.len() / pages::page_size()];
        let at = self.inner.map.as_mut_ptr().wrapping_add(self.inner.within.start + pages.start);
        // SAFETY: the call reads no byte of the mapping, and writes one byte for each page into `states`.
        if unsafe { libc::mincore(at.cast(), pages.len(), states.as_mut_ptr()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // Only the lowest bit is defined.
        Ok(states.iter().all(|state| state & 1 == 1))
    }

    /// Drops the synced pages of `range` from RAM. Contents stay. Only a hint.
    ///
    /// # Panics
    /// If the range reaches past the file's end.
    pub fn evict(&self, range: Range<usize>) {
        assert!(range.end <= self.len());
        let pages = pages::inside(&range);
        let inner = &self.inner;
        let Some(len) = std::num::NonZeroU64::new(pages.len() as u64) else {
            return;
        };
        let start = inner.within.start + pages.start;
        let at = inner.map.as_mut_ptr().wrapping_add(start);
        // SAFETY: the range lies in the file's mapping, and this advice changes no byte.
        let _refused = unsafe { libc::madvise(at.cast(), pages.len(), libc::MADV_PAGEOUT) };
        // The kernel drops no page that is mapped or dirty.
        let advice = rustix::fs::Advice::DontNeed;
        let _refused = rustix::fs::fadvise(&inner.file, pages.start as u64, Some(len), advice);
    }

    /// Takes the bytes `range`, until the region is dropped.
    ///
    /// # Errors
    /// [`RegionTaken`] if they are not all free or not all in the file.
    pub fn region(&self, range: Range<usize>) -> Result<Region, RegionTaken> {
        if range.start >= range.end || range.end > self.len() {
            return Err(RegionTaken { range });
        }
        let mut taken = self.inner.taken.lock().unwrap_or_else(PoisonError::into_inner);
        // Regions do not overlap, so only the last that begins below `end` can reach into `range`.
        let before = taken.range(..range.end).next_back();
        if before.is_some_and(|(_, &end)| end > range.start) {
            return Err(RegionTaken { range });
        }
        taken.insert(range.start, range.end);
        drop(taken);
        let start = range.start;
        let len = range.len();
        let claim = Arc::new(RangeClaim { file: Arc::clone(&self.inner), start });
        Ok(Region { file: Arc::clone(&self.inner), start, len, claim, lent_from: len })
    }
}

/// The type of the file system under `file`.
fn file_system(file: &File) -> io::Result<u32> {
    Ok(rustix::fs::fstatfs(file)?.f_type as u32)
}

/// Maps `len` bytes of `file` at a multiple of [`HUGE_PAGE`]. Returns a larger mapping, and where
/// the file lies in it.
fn map_aligned(file: &File, len: usize) -> io::Result<(MmapRaw, Range<usize>)> {
    // The kernel chooses the address, so one spare huge page leaves room to align it.
    let map = MmapOptions::new().len(len + HUGE_PAGE).map_raw(file)?;
    let skipped = map.as_ptr().addr().wrapping_neg() % HUGE_PAGE;
    let at = map.as_mut_ptr().wrapping_add(skipped);
    let fd = file.as_raw_fd();
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_SHARED | libc::MAP_FIXED;
    // SAFETY: this replaces a part of `map`, to which nothing refers yet. `map` unmaps both.
    match unsafe { libc::mmap(at.cast(), len.max(1), access, flags, fd, 0) } {
        libc::MAP_FAILED => Err(io::Error::last_os_error()),
        _ => Ok((map, skipped..skipped + len)),
    }
}

/// A byte range of a [`SharedFile`] that belongs to its holder alone; it derefs to the bytes.
///
/// What was stored before a kill is in the file after it, in program order as far as
/// [`store_u64_release`](Self::store_u64_release) separates it.
#[derive(Debug)]
pub struct Region {
    file: Arc<FileMapping>,
    start: usize,
    len: usize,
    /// Shared with the loans.
    claim: Arc<RangeClaim>,
    /// No outstanding loan begins before this offset.
    lent_from: usize,
}

/// Keeps the bytes of a region taken, until the region and all its loans are gone.
#[derive(Debug)]
struct RangeClaim {
    file: Arc<FileMapping>,
    start: usize,
}

impl Drop for RangeClaim {
    fn drop(&mut self) {
        self.file.taken.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.start);
    }
}

/// Bytes of a [`Region`] that any thread may copy. A loan may outlive its region, and keeps the
/// file mapped and locked.
#[derive(Debug)]
pub struct Loan {
    claim: Arc<RangeClaim>,
    /// Where the bytes lie in the mapping.
    in_map: Range<usize>,
}

impl Loan {
    fn address_of(&self, offset: usize) -> *const u8 {
        self.claim.file.map.as_ptr().wrapping_add(self.in_map.start + offset)
    }
}

impl LentBytes for Loan {
    fn size(&self) -> usize {
        self.in_map.len()
    }

    fn copy_to(&self, offset: usize, copy: &mut [u8]) {
        let left = self.size().checked_sub(offset);
        assert!(left.is_some_and(|left| copy.len() <= left), "the copy reaches past the loan");
        // SAFETY: the bytes lie in the loan, and `Region::lend` checked that the loan lies in the
        // mapping, which lives as long as the claim. The claim keeps other regions away, and
        // `Region::check_writable` keeps its own region from writing these bytes (invariant 3). So
        // `copy` is elsewhere.
        unsafe { self.address_of(offset).copy_to_nonoverlapping(copy.as_mut_ptr(), copy.len()) };
    }

    fn prefetch(&self, range: Range<usize>) {
        let lines = range.clone().step_by(size_of::<CacheLine>()).chain(range.last());
        lines.for_each(|offset| prefetch(self.address_of(offset)));
    }
}

impl Region {
    /// Copies `bytes` to `offset`.
    ///
    /// # Panics
    /// If they reach past the region's end, or past the start of a loan.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        if bytes.len() < MIN_UNMAPPED_WRITE || !self.write_unmapped(offset, bytes) {
            copy_cold(self.writable(offset..offset + bytes.len()), bytes);
        }
    }

    /// Like [`write`](Self::write), but gives up the bytes behind `bytes` in their last page, if no earlier byte is in
    /// that page. The kernel then need not read the page from the disk, as it must for a write of a part.
    ///
    /// # Panics
    /// As `write`.
    pub fn append(&mut self, offset: usize, bytes: &[u8]) {
        let touched = pages::around(&(self.start + offset..self.start + offset + bytes.len()));
        let last = touched.end.saturating_sub(pages::page_size());
        let is_new = last >= self.start + offset && touched.end <= self.start + self.len;
        if is_new && !bytes.is_empty() && self.is_on_disk() {
            self.write(last - self.start, &vec![0; pages::page_size()]);
        }
        self.write(offset, bytes);
    }

    /// Writes to the page cache, which the mapping shows. Returns false if the caller must copy the bytes
    /// instead. That copy meets the same error of the disk, and detaches the mapping.
    fn write_unmapped(&mut self, offset: usize, bytes: &[u8]) -> bool {
        self.check_writable(&(offset..offset + bytes.len()));
        let mapping = &self.file;
        // A write would extend a file that was cut short, and its lost bytes would pass for zeros.
        let is_whole = |length| length >= mapping.within.len() as u64;
        mapping.is_on_disk
            && mapping.check_attached().is_ok()
            && rustix::fs::seek(&mapping.file, SeekFrom::End(0)).is_ok_and(is_whole)
            && mapping.file.write_all_at(bytes, (self.start + offset) as u64).is_ok()
            // Another thread may have detached the mapping meanwhile.
            && mapping.check_attached().is_ok()
    }

    /// Copies the bytes at `offset` into `buffer`, without touching the mapping. Use it for bytes that
    /// may not be reserved: in tmpfs, even reading them through the mapping allocates their page, and
    /// raises SIGBUS if there is no space.
    ///
    /// # Errors
    /// An IO error. It also fails once the mapping is detached, because the file is then outdated.
    ///
    /// # Panics
    /// If the bytes reach past the region's end.
    pub fn read_unmapped(&self, offset: usize, buffer: &mut [u8]) -> io::Result<()> {
        assert!(offset + buffer.len() <= self.len);
        self.file.check_attached()?;
        self.file.file.read_exact_at(buffer, (self.start + offset) as u64)
    }

    /// Lends `range` for reading. Until the loan is dropped, only the bytes before it may change.
    ///
    /// # Panics
    /// If the range reaches past the region's end.
    pub fn lend(&mut self, range: Range<usize>) -> Loan {
        assert!(range.start <= range.end && range.end <= self.len);
        self.lent_from = self.lent_from.min(range.start);
        let in_map = self.in_map() + range.start..self.in_map() + range.end;
        Loan { claim: Arc::clone(&self.claim), in_map }
    }

    /// Whether the region has an outstanding loan.
    #[must_use]
    pub fn is_lent(&self) -> bool {
        Arc::strong_count(&self.claim) > 1
    }

    /// Panics unless `range` lies in the region, and before all its loans.
    #[inline]
    fn check_writable(&mut self, range: &Range<usize>) {
        assert!(range.start <= range.end && range.end <= self.len, "{range:?} is out of range");
        if range.end > self.lent_from {
            assert!(!self.is_lent(), "bytes {range:?} of the region are lent");
            // The last reads of the loans come before the caller's writes.
            fence(Ordering::Acquire);
            self.lent_from = self.len;
        }
    }

    #[inline]
    fn writable(&mut self, range: Range<usize>) -> &mut [u8] {
        self.check_writable(&range);
        // SAFETY: as in `deref`. The range lies in the region, and no loan covers it. So `&mut self`
        // is the only access to it (invariants 2 and 3).
        unsafe { std::slice::from_raw_parts_mut(self.base().add(range.start), range.len()) }
    }

    /// Stores a little-endian number after everything written before it.
    ///
    /// # Panics
    /// If the word is not in the region, not before its loans, or not aligned to 8 bytes in the
    /// file.
    pub fn store_u64_release(&mut self, offset: usize, value: u64) {
        self.check_writable(&(offset..offset + size_of::<u64>()));
        self.word(offset).store(value.to_le(), Ordering::Release);
    }

    /// Allocates file system space for the whole region, so that no write to it can fail (a write
    /// to a full tmpfs would kill the process). The contents and the file's length do not change,
    /// so truncated bytes do not come back as zeros.
    ///
    /// # Errors
    /// An IO error, such as no space left.
    pub fn reserve(&self) -> io::Result<()> {
        self.reserve_part(0..self.len)
    }

    /// As [`reserve`](Self::reserve), for `range` only.
    ///
    /// # Errors
    /// An IO error, such as no space left.
    ///
    /// # Panics
    /// If the range is empty, or reaches past the region's end.
    pub fn reserve_part(&self, range: Range<usize>) -> io::Result<()> {
        assert!(range.start < range.end && range.end <= self.len);
        // A write to a page needs the disk's blocks under all of it, also those of a neighbour.
        let touched = pages::around(&(self.start + range.start..self.start + range.end));
        let end = touched.end.min(self.file.within.len());
        let start = touched.start as u64;
        let len = (end - touched.start) as u64;
        let file = &self.file.file;
        let flags = FallocateFlags::KEEP_SIZE;
        match rustix::fs::fallocate(file, flags, start, len) {
            // Writes to a detached file need no space.
            Err(_) if self.file.check_attached().is_err() => Ok(()),
            // A ramfs has no size, so it is never full.
            Err(Errno::OPNOTSUPP) if file_system(file)? == RAMFS => Ok(()),
            Err(Errno::OPNOTSUPP) => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "this file system cannot reserve space (fallocate): use a directory on tmpfs, ext4 or XFS",
            )),
            reserved => Ok(reserved?),
        }
    }

    /// Whether the file is on a disk, and not in tmpfs or ramfs.
    #[must_use]
    pub fn is_on_disk(&self) -> bool {
        self.file.is_on_disk
    }

    /// Gives up the contents of `range`, so that no access reads them from the disk. They become
    /// zeros, or stay if the file system cannot do that. Call [`reserve`](Self::reserve) afterwards.
    ///
    /// # Panics
    /// If the range reaches past the region's end, or past the start of a loan.
    pub fn discard(&mut self, range: Range<usize>) {
        self.check_writable(&range);
        let file = &self.file.file;
        let start = (self.start + range.start) as u64;
        // Zeroing locks out page faults in the whole file, so it is skipped where it is needless.
        let data = rustix::fs::seek(file, SeekFrom::Data(start));
        if data.is_ok_and(|data| data < start + range.len() as u64) {
            let flags = FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE;
            let _refused = rustix::fs::fallocate(file, flags, start, range.len() as u64);
        }
    }

    /// Gives the RAM under `range` back to the system. In tmpfs its contents become zeros, and need
    /// [`reserve`](Self::reserve) again. On a disk they stay, and so do the pages that are not
    /// synced. A detached mapping loses what was written to it. Only a hint.
    ///
    /// # Panics
    /// If the range reaches past the region's end, or past the start of a loan.
    pub fn release(&mut self, range: Range<usize>) {
        self.check_writable(&range);
        let range = self.start + range.start..self.start + range.end;
        let pages = pages::inside(&range);
        if self.file.check_attached().is_err() {
            let at = self.file.map.as_mut_ptr().wrapping_add(self.file.within.start + pages.start);
            // SAFETY: the pages lie in the region, and no loan covers them. So `&mut self` is the only access
            // to the bytes that change (invariants 2 and 3).
            let _refused = unsafe { libc::madvise(at.cast(), pages.len(), libc::MADV_DONTNEED) };
            return;
        }
        if self.is_on_disk() {
            let inner = Arc::clone(&self.file);
            return SharedFile { inner }.evict(range);
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let start = pages.start as u64;
        let len = pages.len() as u64;
        let _refused = rustix::fs::fallocate(&self.file.file, flags, start, len);
    }

    /// The file's capacity: its allocated bytes plus the file system's free bytes.
    ///
    /// # Errors
    /// An IO error.
    pub fn capacity(&self) -> io::Result<u64> {
        const BLOCK: u64 = 512;
        let taken = self.file.file.metadata()?.blocks() * BLOCK;
        Ok(taken.saturating_add(self.free_space()?))
    }

    fn free_space(&self) -> io::Result<u64> {
        let system = rustix::fs::fstatvfs(&self.file.file)?;
        Ok(match system.f_blocks {
            // A ramfs, or a tmpfs without a limit.
            0 => u64::MAX,
            _ => system.f_bavail * system.f_frsize,
        })
    }

    /// Maps the pages of `range`, so that the first write to each costs no page fault. Contents do
    /// not change. Call [`reserve`](Self::reserve) first to allocate space. This is only a hint: a
    /// system that ignores it maps each page at its first write. On a disk the pages are mapped for
    /// reading, since a sync would write those that are writable.
    ///
    /// # Panics
    /// If the range reaches past the region's end.
    pub fn populate(&mut self, range: Range<usize>) {
        assert!(range.start <= range.end && range.end <= self.len);
        #[cfg(target_os = "linux")]
        {
            let start = self.in_map() + range.start;
            let advice =
                if self.file.is_on_disk { Advice::PopulateRead } else { Advice::PopulateWrite };
            let _refused = self.file.map.advise_range(advice, start, range.len());
        }
    }

    /// Asks for huge pages under the region, and calls `pause` before each. They are cheaper to
    /// get, and a killed process closes its sockets only after it has unmapped all its pages.
    ///
    /// Contents stay, also those of neighbours that share a huge page. Only a hint: it works in
    /// tmpfs, for regions of at least a huge page, and while the system has such pages and room.
    pub fn use_huge_pages(&mut self, pause: impl Fn()) {
        // Unlike a reservation, pages stay allocated if the rest of the region does not fit.
        let fits = |free| free >= (self.len + 2 * HUGE_PAGE) as u64;
        if !pages::wants_huge_pages() || self.len < HUGE_PAGE || !self.free_space().is_ok_and(fits)
        {
            return;
        }
        let first = self.start - self.start % HUGE_PAGE;
        for page in (first..self.start + self.len).step_by(HUGE_PAGE) {
            if page + HUGE_PAGE > self.file.within.len() {
                return;
            }
            pause();
            // The kernel collapses a range only if it has a page already.
            let own = page.saturating_sub(self.start);
            self.populate(own..own + 1);
            let at = self.base().wrapping_sub(self.start).wrapping_add(page);
            // SAFETY: the range lies in the file's mapping, and this advice changes no byte.
            let _refused = unsafe { libc::madvise(at.cast(), HUGE_PAGE, MADV_COLLAPSE) };
        }
    }

    /// Waits until the region's bytes are on the disk under the file, if there is one.
    ///
    /// # Errors
    /// An IO error. The contents of the disk are then unknown.
    pub fn sync(&self) -> io::Result<()> {
        self.file.map.flush_range(self.in_map(), self.len)?;
        self.file.check_attached()
    }

    fn word(&self, offset: usize) -> &AtomicU64 {
        let bytes = &self[offset..offset + size_of::<u64>()];
        assert!(bytes.as_ptr().cast::<AtomicU64>().is_aligned(), "word at odd offset {offset}");
        // SAFETY: eight aligned bytes of this region in a writable mapping. They are stored to only
        // through `&mut self`, so no `&[u8]` of them is alive when they change (invariants 2 and 3).
        // The pointer comes from the mapping, not from `bytes`, so that it may be written through.
        unsafe { AtomicU64::from_ptr(self.base().add(offset).cast()) }
    }

    fn base(&self) -> *mut u8 {
        // In bounds: `region` checked that the range lies in the file.
        self.file.map.as_mut_ptr().wrapping_add(self.in_map())
    }

    fn in_map(&self) -> usize {
        self.file.within.start + self.start
    }
}

impl Deref for Region {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the range lies in the mapping, which lives as long as `self.file`, and is backed
        // by a file that cannot shrink or be written by others while its lock is held (invariant
        // 1, upheld by `open` and by all who respect the lock). In this process it changes only
        // through `&mut self` (invariant 2, upheld by `SharedFile::region`).
        unsafe { std::slice::from_raw_parts(self.base(), self.len) }
    }
}

impl DerefMut for Region {
    /// Panics while a loan of the region lives.
    fn deref_mut(&mut self) -> &mut [u8] {
        self.writable(0..self.len)
    }
}
