//! A reservation of atomic words that costs memory only where it was touched.
//!
//! The array is accessed by cache lines of eight words. Under `--cfg loom` the same API uses loom's
//! atomics, so that its users can be model-checked.
//!
//! # Invariants
//! 1. Every word is zero until it is stored to, and after it was released.
//! 2. Line `i` is the 64-byte aligned words `8 i .. 8 i + 8`.

#![allow(unsafe_code)]

use std::io;
use std::ops::Range;

#[cfg(loom)]
pub use loom::sync::atomic::AtomicU64 as AtomicWord;
#[cfg(not(loom))]
pub use std::sync::atomic::AtomicU64 as AtomicWord;

#[cfg(not(loom))]
use crate::mapping::Mapping;

/// Words in a cache line; few under loom, whose work grows with every word.
pub const WORDS_PER_LINE: usize = if cfg!(loom) { 3 } else { 8 };

pub type CacheLine = [AtomicWord; WORDS_PER_LINE];

/// A fixed number of cache lines of atomic words, zero at first.
#[derive(Debug)]
pub struct AtomicArray {
    #[cfg(not(loom))]
    mapping: Mapping,
    #[cfg(loom)]
    words: Vec<CacheLine>,
    lines: usize,
}

impl AtomicArray {
    /// The number of cache lines.
    #[must_use]
    pub fn lines(&self) -> usize {
        self.lines
    }
}

#[cfg(not(loom))]
impl AtomicArray {
    /// Reserves `lines` cache lines.
    ///
    /// # Errors
    /// If the size is too large, or the system refuses the address space.
    pub fn new(lines: usize) -> io::Result<Self> {
        let bytes =
            lines.checked_mul(size_of::<CacheLine>()).filter(|&bytes| bytes < isize::MAX as usize);
        let Some(bytes) = bytes else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "impossible array size"));
        };
        Ok(Self { mapping: Mapping::reserve(bytes)?, lines })
    }

    /// The line `index`.
    ///
    /// # Panics
    /// If the array has no such line.
    #[must_use]
    #[inline]
    pub fn line(&self, index: usize) -> &CacheLine {
        assert!(index < self.lines, "line {index} of an array of {}", self.lines);
        // SAFETY: the line lies in the mapping, which lives as long as `self`; the base is page
        // aligned, so lines are aligned to 64; the bytes are initialised (zeroed by the system) and
        // nothing but atomics ever refers to them: this module makes no other reference.
        unsafe { &*self.mapping.base().cast::<CacheLine>().add(index) }
    }

    /// Asks the processor to fetch the line `index`. Only a hint; `index` may be anything.
    #[inline]
    pub fn prefetch(&self, index: usize) {
        crate::mapping::prefetch(
            self.mapping.base().cast::<CacheLine>().wrapping_add(index).cast(),
        );
    }

    /// Makes the lines of `range` resident before they are used; ignores lines past the end. Only a
    /// hint. It may take milliseconds, which the first access then saves.
    pub fn populate(&self, range: Range<usize>) {
        let start = range.start.min(self.lines);
        let end = range.end.min(self.lines);
        self.mapping.populate(start * size_of::<CacheLine>()..end * size_of::<CacheLine>());
    }

    /// Zeroes the lines of `range`, as if by Release stores, and returns their whole pages to the
    /// system. (Removing a page interrupts every processor that runs the process, so a thread that
    /// reads the zeros also sees all earlier stores.)
    ///
    /// # Panics
    /// If the array lacks some of the lines.
    pub fn release(&self, range: Range<usize>) {
        assert!(range.start <= range.end && range.end <= self.lines, "release past the end");
        let line = size_of::<CacheLine>();
        // SAFETY: only references to atomics into this mapping exist (see `line`).
        let released = unsafe { self.mapping.release(range.start * line..range.end * line) };
        // Zero the lines that the system did not take back, such as those in partial pages.
        self.zero(range.start..released.start / line);
        self.zero(released.end / line..range.end);
    }
}

#[cfg(loom)]
impl AtomicArray {
    /// Allocates `lines` cache lines at once.
    ///
    /// # Errors
    /// None.
    pub fn new(lines: usize) -> io::Result<Self> {
        let line = |_| std::array::from_fn(|_| AtomicWord::new(0));
        Ok(Self { words: (0..lines).map(line).collect(), lines })
    }

    #[must_use]
    pub fn line(&self, index: usize) -> &CacheLine {
        &self.words[index]
    }

    /// Does nothing under loom.
    pub fn prefetch(&self, _index: usize) {}

    /// Does nothing under loom.
    pub fn populate(&self, _range: Range<usize>) {}

    /// Zeroes the lines of `range` by stores.
    pub fn release(&self, range: Range<usize>) {
        assert!(range.start <= range.end && range.end <= self.lines, "release past the end");
        self.zero(range);
    }
}

impl AtomicArray {
    fn zero(&self, lines: Range<usize>) {
        use std::sync::atomic::Ordering::Release;
        for line in lines {
            self.line(line).iter().for_each(|word| word.store(0, Release));
        }
    }
}
