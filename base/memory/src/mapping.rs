//! One anonymous private mapping: where its bytes are, and how its pages go back to the system.
//!
//! # Invariants
//! 1. The base is page aligned; `base .. base + len` stays mapped, readable and writable until
//!    drop.
//! 2. Every byte is initialised from the start: the system hands out zeroed pages.

#![allow(unsafe_code)]

use std::io;
use std::ops::Range;

use memmap2::{MmapOptions, MmapRaw, UncheckedAdvice};

use crate::pages::{self, HUGE_PAGE};

/// A reservation of zeroed address space that uses memory only where it is touched.
#[derive(Debug)]
pub(crate) struct Mapping {
    raw: MmapRaw,
    len: usize,
}

impl Mapping {
    /// Reserves `len` bytes of address space (at least one page), in huge pages if they suit.
    pub(crate) fn reserve(len: usize) -> io::Result<Self> {
        Self::new(len, pages::wants_huge_pages())
    }

    /// The same without huge pages, for memory that is touched sparsely.
    pub(crate) fn reserve_small_pages(len: usize) -> io::Result<Self> {
        Self::new(len, false)
    }

    fn new(len: usize, wants_huge_pages: bool) -> io::Result<Self> {
        let map = MmapOptions::new().len(len.max(1)).no_reserve_swap().map_anon()?;
        // Only a hint: a system without transparent huge pages refuses it and works as well.
        #[cfg(target_os = "linux")]
        let _refused = map.advise(match wants_huge_pages {
            true => memmap2::Advice::HugePage,
            false => memmap2::Advice::NoHugePage,
        });
        Ok(Self { raw: MmapRaw::from(map), len })
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// A pointer to the first byte. The caller must justify each access through it.
    #[inline]
    pub(crate) fn base(&self) -> *mut u8 {
        self.raw.as_mut_ptr()
    }

    /// Makes the pages of `range` resident, as far as the system can; contents stay. What was not
    /// populated costs a fault at its first touch: milliseconds for a huge page in a virtual
    /// machine.
    pub(crate) fn populate(&self, range: Range<usize>) {
        debug_assert!(range.end <= self.len, "populate past the end of a mapping");
        #[cfg(target_os = "linux")]
        // In steps, because no other thread of the process can map or unmap anything meanwhile.
        for start in range.clone().step_by(HUGE_PAGE) {
            let advice = memmap2::Advice::PopulateWrite;
            let len = HUGE_PAGE.min(range.end - start);
            let _unsupported = self.raw.advise_range(advice, start, len);
        }
    }

    /// Gives the whole pages inside `range` back to the system; they read as zero afterwards.
    /// Returns the part of `range` that was given back, empty if none was.
    ///
    /// # Safety
    /// No `&[u8]` or `&mut [u8]` into `range` may live: its bytes change to zero under it.
    /// References to atomics may live; to them this is a relaxed store of zero.
    pub(crate) unsafe fn release(&self, range: Range<usize>) -> Range<usize> {
        debug_assert!(range.end <= self.len, "release past the end of a mapping");
        let Range { start, end } = pages::inside(&(range.start..range.end.min(self.len)));
        if start >= end {
            return range.start..range.start;
        }
        // SAFETY: these are whole pages of the kernel inside this anonymous private mapping
        // (invariant 1), so dropping them makes them zero and nothing else; that nobody borrows
        // them as plain bytes is the caller's promise.
        let done = unsafe {
            self.raw.unchecked_advise_range(UncheckedAdvice::DontNeed, start, end - start)
        };
        if done.is_ok() { start..end } else { range.start..range.start }
    }
}

/// Prefetches the first 64 bytes of `bytes`, which may lie in two cache lines.
#[inline]
pub fn prefetch_start(bytes: &[u8]) {
    prefetch(bytes.as_ptr());
    prefetch(bytes.as_ptr().wrapping_add(63));
}

/// Prefetches the cache line at `address`, which need not be valid.
#[inline]
pub(crate) fn prefetch(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch reads nothing and never faults, whatever the address; x86_64 always
        // has the instruction.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
