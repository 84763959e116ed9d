//! Two rings of bytes, one for each direction, in a memory file that two processes map.
//!
//! The file has two halves, and the creator sends in the first. docs/format.md draws them.
//!
//! A socket costs a system call on each side of every message. A ring costs none while its receiver
//! polls. With origin 1,000, read 1,040 and written 1,100:
//!
//! ```text
//! offset   0          40               100                  capacity
//!          | consumed | 60 bytes wait  | the next send ...  |
//! ```
//!
//! # Invariants
//! 1. The peer may write anything anywhere at any time. So this side keeps its own positions in
//!    private memory, reads each of the peer's positions once per copy, and checks it.
//! 2. No reference to a ring's bytes exists. They are copied out before anything parses them.
//! 3. The file is sealed against shrinking, so touching the mapping never faults.
//! 4. A sender that finds its ring empty starts again at the ring's first byte. So small messages
//!    touch one page only.
//! 5. A ring uses [`NARROW_BYTES`] until its sender widens it. The width changes only while the
//!    ring is empty.
//! 6. A *confined* sender touches only the bytes that a trim keeps. It then waits until its ring is empty.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::OwnedFd;
use std::ptr::copy_nonoverlapping;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use memmap2::{MmapOptions, MmapRaw, UncheckedAdvice};
use rustix::fs::{self, MemfdFlags, SealFlags};

use crate::doorbell::Doorbell;
use crate::mapping::prefetch;
use crate::pages::page_size;

/// Bytes of the file for each direction: a header and a ring.
const HALF: usize = 1 << 20;
/// The capacity of a wide ring.
pub const RING_BYTES: usize = HALF - size_of::<RingHeader>();
/// The capacity of a narrow ring.
pub const NARROW_BYTES: usize = (256 << 10) - size_of::<RingHeader>();
/// The maximum size of one send, so that the peer copies out while this side copies in.
const MAX_SEND_BYTES: usize = 64 << 10;
/// Bytes at the start of a half that [`Rings::trim`] keeps.
const RETAINED_BYTES: usize = 8 << 10;
/// The part of a ring that a confined sender uses.
const CONFINED_BYTES: usize = RETAINED_BYTES - size_of::<RingHeader>();

/// The state that one side publishes. Positions count the bytes of a direction since its start.
#[repr(C)]
struct RingHeader {
    sent: Padded<SentPositions>,
    /// How far this side has read the other ring.
    read: Padded<AtomicU64>,
    /// One for each [`Awaited`].
    doorbells: Padded<[Doorbell; 2]>,
}

#[repr(C)]
struct SentPositions {
    written: AtomicU64,
    /// A position that lies at the ring's first byte. Changes only while the ring is empty.
    origin: AtomicU64,
    /// Not zero if the ring is wide.
    is_wide: AtomicU64,
}

#[repr(C, align(64))]
struct Padded<T>(T);

/// A readiness condition that a side can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// Bytes to receive.
    Bytes,
    /// Free space to send into.
    Writable,
}

/// The peer has published an invalid position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer has written an impossible position into shared memory")]
pub struct BrokenRing;

/// One side's view of the two rings. One thread at a time may send or trim, and one may receive.
/// More would garble the stream, as a hostile peer can, and do no other harm.
#[derive(Debug)]
pub struct Rings {
    map: MmapRaw,
    /// Whether this side sends in the second half.
    is_second: bool,
    written: AtomicU64,
    origin: AtomicU64,
    is_wide: AtomicBool,
    is_confined: AtomicBool,
    read: AtomicU64,
    /// How far the outgoing ring was used since the last trim.
    touched: AtomicUsize,
}

impl Rings {
    /// Creates the rings, and returns the file for the peer's [`Rings::open`].
    ///
    /// # Errors
    /// When the system gives no file or no mapping.
    pub fn create() -> io::Result<(Self, OwnedFd)> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = fs::memfd_create("ramkeep-rings", flags)?;
        fs::ftruncate(&file, 2 * HALF as u64)?;
        fs::fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
        Ok((Self::map(&file, false)?, file))
    }

    /// Maps the rings that the peer has created.
    ///
    /// # Errors
    /// When the file is not a sealed memory file of the right size, or cannot be mapped.
    pub fn open(file: &OwnedFd) -> io::Result<Self> {
        // The size is reliable only once it is sealed. Huge pages fault when their pool is empty.
        let is_safe = fs::fcntl_get_seals(file)?.contains(SealFlags::SHRINK)
            && usize::try_from(fs::fstat(file)?.st_size) == Ok(2 * HALF)
            && i128::from(fs::fstatfs(file)?.f_type) == i128::from(libc::TMPFS_MAGIC);
        if !is_safe {
            return Err(io::Error::other("the file is not one of sealed rings"));
        }
        Self::map(file, true)
    }

    fn map(file: &OwnedFd, is_second: bool) -> io::Result<Self> {
        Ok(Self {
            map: MmapOptions::new().len(2 * HALF).map_raw(file)?,
            is_second,
            written: AtomicU64::new(0),
            origin: AtomicU64::new(0),
            is_wide: AtomicBool::new(false),
            is_confined: AtomicBool::new(false),
            read: AtomicU64::new(0),
            touched: AtomicUsize::new(0),
        })
    }

    /// The header of a half, and the start of its [`RING_BYTES`] bytes.
    #[inline]
    fn half(&self, is_second: bool) -> (&RingHeader, *mut u8) {
        // SAFETY: the mapping has two halves (`map`), is aligned to a page, lives as long as
        // `self`, and cannot shrink (invariant 3). A header consists of atomics, for which any
        // bits are valid.
        unsafe {
            let half = self.map.as_mut_ptr().add(usize::from(is_second) * HALF);
            (&*half.cast(), half.add(size_of::<RingHeader>()))
        }
    }

    #[inline]
    fn ours(&self) -> &RingHeader {
        self.half(self.is_second).0
    }

    #[inline]
    fn theirs(&self) -> &RingHeader {
        self.half(!self.is_second).0
    }

    /// Bytes that this side has sent so far.
    #[must_use]
    #[inline]
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Whether the outgoing ring is wide.
    #[must_use]
    #[inline]
    pub fn is_wide(&self) -> bool {
        self.is_wide.load(Ordering::Relaxed)
    }

    /// Widens the outgoing ring until the next [`Rings::trim`], if it is empty. Returns whether it
    /// did.
    pub fn widen(&self) -> bool {
        // Offsets depend on the capacity, so unread bytes would seem to move.
        let is_empty = self.is_drained();
        self.is_wide.fetch_or(is_empty, Ordering::Relaxed);
        is_empty
    }

    /// Whether the peer has read all that was sent.
    #[must_use]
    #[inline]
    pub fn is_drained(&self) -> bool {
        self.outgoing() == Ok(0)
    }

    /// Whether sends touch only the first few KiB of the outgoing ring.
    #[must_use]
    #[inline]
    pub fn is_confined(&self) -> bool {
        self.is_confined.load(Ordering::Relaxed)
    }

    /// Confines the sender, or ends that. The ring then counts as grown until the next [`Rings::trim`].
    pub fn set_confined(&self, is_confined: bool) {
        if self.is_confined.swap(is_confined, Ordering::Relaxed) && !is_confined {
            self.touched.fetch_max(RETAINED_BYTES, Ordering::Relaxed);
        }
    }

    /// Whether a confined sender can send `bytes` at once.
    #[must_use]
    #[inline]
    pub fn fits_confined(&self, bytes: usize) -> bool {
        let end = offset(self.origin.load(Ordering::Relaxed), self.written(), self.is_wide());
        bytes + if self.is_drained() { 0 } else { end } <= CONFINED_BYTES
    }

    /// Bytes in the outgoing ring.
    #[inline]
    fn outgoing(&self) -> Result<usize, BrokenRing> {
        let read = self.theirs().read.0.load(Ordering::Acquire);
        distance(read, self.written(), capacity(self.is_wide()))
    }

    /// Bytes in the incoming ring.
    #[inline]
    fn incoming(&self) -> Result<usize, BrokenRing> {
        let written = self.theirs().sent.0.written.load(Ordering::Acquire);
        distance(self.read.load(Ordering::Relaxed), written, RING_BYTES)
    }

    /// Copies a prefix of `bytes` into the outgoing ring, and returns its length: 0 if the ring is
    /// full. Call [`Rings::must_wake`] afterwards.
    ///
    /// # Errors
    /// When the peer claims to have read what was not sent.
    #[inline]
    pub fn send(&self, bytes: &[u8]) -> Result<usize, BrokenRing> {
        let (header, ring) = self.half(self.is_second);
        let written = self.written();
        let used = self.outgoing()?;
        let is_wide = self.is_wide();
        if used == 0 {
            self.origin.store(written, Ordering::Relaxed);
        }
        let origin = self.origin.load(Ordering::Relaxed);
        let at = offset(origin, written, is_wide);
        // One copy ends at the unread bytes or at the ring's end, whichever comes first.
        let end = if self.is_confined() { CONFINED_BYTES } else { capacity(is_wide) };
        let space = end.saturating_sub(used.max(at));
        let count = bytes.len().min(MAX_SEND_BYTES).min(space);
        // SAFETY: `at + count` is at most `RING_BYTES`, and `count` at most `bytes.len()`. No
        // reference points into the ring (invariant 2).
        unsafe { copy_nonoverlapping(bytes.as_ptr(), ring.add(at), count) };
        let written = written.wrapping_add(count as u64);
        header.sent.0.origin.store(origin, Ordering::Relaxed);
        header.sent.0.is_wide.store(is_wide.into(), Ordering::Relaxed);
        // This store comes last, because it publishes the bytes, the origin and the width.
        header.sent.0.written.store(written, Ordering::Release);
        self.written.store(written, Ordering::Relaxed);
        let touched = self.touched.load(Ordering::Relaxed).max(at + count);
        self.touched.store(touched, Ordering::Relaxed);
        Ok(count)
    }

    /// Copies bytes out of the incoming ring, and returns how many: 0 if it is empty. Call
    /// [`Rings::must_wake`] afterwards.
    ///
    /// # Errors
    /// When the peer claims to have sent more than the ring holds.
    #[inline]
    pub fn receive(&self, into: &mut [u8]) -> Result<usize, BrokenRing> {
        let available = self.incoming()?;
        if available == 0 {
            return Ok(0);
        }
        let (header, ring) = self.half(!self.is_second);
        // A reply needs this cache line. The prefetch overlaps with the copy.
        prefetch(header.read.0.as_ptr().cast());
        let read = self.read.load(Ordering::Relaxed);
        let is_wide = header.sent.0.is_wide.load(Ordering::Relaxed) != 0;
        let at = offset(header.sent.0.origin.load(Ordering::Relaxed), read, is_wide);
        let count = into.len().min(available).min(capacity(is_wide) - at);
        // SAFETY: `at + count` is at most `RING_BYTES`, and `count` at most `into.len()`. An honest
        // peer leaves these bytes alone until `read` passes them. A hostile process may change
        // them meanwhile. The copy then holds any bytes, and the release below keeps the compiler
        // from reading the ring again in place of the copy.
        unsafe { copy_nonoverlapping(ring.add(at), into.as_mut_ptr(), count) };
        let read = read.wrapping_add(count as u64);
        self.read.store(read, Ordering::Relaxed);
        self.ours().read.0.store(read, Ordering::Release);
        Ok(count)
    }

    /// Whether the next receive or send will move bytes or fail.
    #[must_use]
    #[inline]
    pub fn has(&self, what: Awaited) -> bool {
        match what {
            Awaited::Bytes => self.incoming() != Ok(0),
            Awaited::Writable if self.is_confined() => {
                self.fits_confined(1) || self.outgoing().is_err()
            }
            Awaited::Writable => self.outgoing() != Ok(capacity(self.is_wide())),
        }
    }

    /// Asks the peer to wake this side when `what` is ready. Check [`Rings::has`] again afterwards.
    pub fn arm(&self, what: Awaited) {
        self.ours().doorbells.0[what as usize].arm();
    }

    /// Whether the request of [`Rings::arm`] is still pending.
    #[must_use]
    #[inline]
    pub fn is_armed(&self, what: Awaited) -> bool {
        self.ours().doorbells.0[what as usize].is_armed()
    }

    /// Whether the peer waits for `what` and must be woken. True once for each of its requests.
    #[must_use]
    #[inline]
    pub fn must_wake(&self, what: Awaited) -> bool {
        self.theirs().doorbells.0[what as usize].take()
    }

    /// Whether [`Rings::trim`] has memory to give back.
    #[must_use]
    #[inline]
    pub fn has_grown(&self) -> bool {
        self.is_wide()
            || size_of::<RingHeader>() + self.touched.load(Ordering::Relaxed) > RETAINED_BYTES
    }

    /// If the outgoing ring is empty, makes it narrow and gives most of its memory back.
    pub fn trim(&self) {
        if !self.is_drained() {
            return;
        }
        self.touched.store(0, Ordering::Relaxed);
        self.is_wide.store(false, Ordering::Relaxed);
        let kept = RETAINED_BYTES.next_multiple_of(page_size()).min(HALF);
        let from = usize::from(self.is_second) * HALF + kept;
        // SAFETY: these whole pages lie in the ring, into which no reference points (invariant 2).
        // If the system refuses, they merely stay.
        let _ =
            unsafe { self.map.unchecked_advise_range(UncheckedAdvice::Remove, from, HALF - kept) };
    }
}

/// Bytes that a ring holds.
#[inline]
fn capacity(is_wide: bool) -> usize {
    if is_wide { RING_BYTES } else { NARROW_BYTES }
}

/// The bytes between two positions of a ring that holds at most `limit`.
#[inline]
fn distance(from: u64, to: u64, limit: usize) -> Result<usize, BrokenRing> {
    let bytes = usize::try_from(to.wrapping_sub(from)).ok();
    bytes.filter(|bytes| *bytes <= limit).ok_or(BrokenRing)
}

/// The offset of `position` in its ring. It is below the capacity for any arguments.
#[inline]
fn offset(origin: u64, position: u64, is_wide: bool) -> usize {
    (position.wrapping_sub(origin) % capacity(is_wide) as u64) as usize
}
