//! Approximate access times of keys, at a few bytes per key.
//!
//! The clock of these times advances with the bytes that are added, so it has the same precision in
//! a busy cache and in a quiet one.
//!
//! # Invariants
//! 1. No result depends on an access time. Keys share cells by hash, and two readers can overwrite
//!    each other's update.
//! 2. The table grows with the keys by linear hashing. A new line starts as a copy of the line that
//!    it splits, so no key looks older afterwards.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU64, AtomicUsize};

use ramkeep_memory::{AtomicArray, AtomicWord, CacheLine, WORDS_PER_LINE};
use ramkeep_wire::{KeyHash, TableId};

/// Number of keys per cache line of 32 cells.
const KEYS_PER_LINE: u64 = 10;
const MIN_LINES: usize = 64;
/// The cells use at most `1 / MEMORY_DIVISOR` of the memory.
const MEMORY_DIVISOR: u64 = 16;
const LINE_BYTES: u64 = size_of::<CacheLine>() as u64;

/// The tick in which each key was last read or written. Readers update it without a lock.
#[derive(Debug)]
pub(crate) struct AccessTimes {
    /// A bit for each table with a policy. Tables share the bits.
    tables: AtomicU64,
    tick: AtomicU16,
    lines: AtomicUsize,
    cells: AtomicArray,
}

fn bit_of(table: TableId) -> u64 {
    1 << (table.0 % u64::BITS)
}

impl AccessTimes {
    /// Creates the table. It reserves only address space.
    pub(crate) fn new(memory: u64) -> io::Result<Self> {
        Ok(Self {
            tables: AtomicU64::new(0),
            tick: AtomicU16::new(0),
            lines: AtomicUsize::new(1),
            cells: AtomicArray::new(((memory / MEMORY_DIVISOR / LINE_BYTES) as usize).max(1))?,
        })
    }

    /// Sets the tables whose keys are tracked. If there are none, releases the cells' memory.
    pub(super) fn set_tables(&self, tables: impl Iterator<Item = TableId>) {
        let bits = tables.fold(0, |bits, table| bits | bit_of(table));
        if self.tables.swap(bits, Relaxed) != 0 && bits == 0 {
            self.cells.release(0..self.lines.swap(1, Relaxed));
        }
    }

    /// Records an access to a key, if its table has an eviction policy.
    #[inline]
    pub(crate) fn record(&self, table: TableId, hash: KeyHash) {
        if self.tables.load(Relaxed) & bit_of(table) != 0 {
            self.stamp(hash);
        }
    }

    #[inline(never)]
    fn stamp(&self, hash: KeyHash) {
        let (word, shift) = self.cell(hash);
        let old = word.load(Relaxed);
        let new = old & !(0xffff << shift) | u64::from(self.tick.load(Relaxed)) << shift;
        if new != old {
            word.store(new, Relaxed);
        }
    }

    /// The tick of a key's last use.
    pub(crate) fn of(&self, hash: KeyHash) -> u16 {
        let (word, shift) = self.cell(hash);
        (word.load(Relaxed) >> shift) as u16
    }

    /// Number of ticks since `tick`.
    pub(crate) fn age(&self, tick: u16) -> u16 {
        self.tick.load(Relaxed).wrapping_sub(tick)
    }

    pub(super) fn advance(&self) {
        self.tick.fetch_add(1, Relaxed);
    }

    /// The word with a key's cell, and the cell's first bit.
    fn cell(&self, hash: KeyHash) -> (&AtomicWord, u64) {
        let lines = self.lines.load(Relaxed);
        let span = lines.next_power_of_two();
        let line = (hash.0 >> 5) as usize & (span - 1);
        let line = if line < lines { line } else { line - span / 2 };
        (&self.cells.line(line)[(hash.0 >> 2) as usize % WORDS_PER_LINE], hash.0 % 4 * 16)
    }

    /// Grows towards the size for `keys` keys, by at most `bytes`. Only the writer calls it.
    pub(super) fn grow(&self, keys: u64, bytes: u64) {
        let lines = self.lines.load(Relaxed);
        let wanted = ((keys / KEYS_PER_LINE) as usize).max(MIN_LINES).min(self.cells.lines());
        for line in (lines..wanted).take((bytes / LINE_BYTES) as usize) {
            let relieved = self.cells.line(line - (1 << line.ilog2()));
            for (new, old) in self.cells.line(line).iter().zip(relieved) {
                new.store(old.load(Relaxed), Relaxed);
            }
            self.lines.store(line + 1, Relaxed);
        }
    }

    /// Bytes of memory beyond the first line.
    pub(super) fn bytes(&self) -> u64 {
        (self.lines.load(Relaxed) as u64 - 1) * LINE_BYTES
    }
}
