//! When each key was last used, as far as a few bytes for each key can tell.
//!
//! # Invariants
//! 1. No result depends on a time here. Keys share cells by their hashes, and two readers can
//!    overwrite each other's note.
//! 2. The cells grow with the keys by linear hashing. A new line starts as a copy of the line that it
//!    relieves, so no key looks older afterwards.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU64, AtomicUsize};

use ramkeep_memory::{AtomicArray, AtomicWord, CacheLine, WORDS_PER_LINE};
use ramkeep_wire::{KeyHash, TableId};

/// Keys for one line of 32 cells.
const KEYS_PER_LINE: u64 = 10;
/// Lines that even a few keys get.
const LEAST_LINES: usize = 64;
/// The cells take at most one in so many bytes of the memory.
const PART_OF_MEMORY: u64 = 16;
const LINE_BYTES: u64 = size_of::<CacheLine>() as u64;

/// The tick in which each key was last read or written. Readers note that without a lock.
#[derive(Debug)]
pub(in crate::store) struct LastUses {
    /// A bit for each table with a policy. Tables share the bits.
    tables: AtomicU64,
    tick: AtomicU16,
    lines: AtomicUsize,
    cells: AtomicArray,
}

fn bit_of(table: TableId) -> u64 {
    1 << (table.0 % u64::BITS)
}

impl LastUses {
    /// Takes only address space.
    pub(in crate::store) fn new(memory: u64) -> io::Result<Self> {
        Ok(Self {
            tables: AtomicU64::new(0),
            tick: AtomicU16::new(0),
            lines: AtomicUsize::new(1),
            cells: AtomicArray::new(((memory / PART_OF_MEMORY / LINE_BYTES) as usize).max(1))?,
        })
    }

    /// Follows the keys of these tables. Without any, the cells give their memory back.
    pub(super) fn set_tables(&self, tables: impl Iterator<Item = TableId>) {
        let bits = tables.fold(0, |bits, table| bits | bit_of(table));
        if self.tables.swap(bits, Relaxed) != 0 && bits == 0 {
            self.cells.release(0..self.lines.swap(1, Relaxed));
        }
    }

    /// Notes the use of a key, if its table may lose keys.
    #[inline]
    pub(in crate::store) fn note(&self, table: TableId, hash: KeyHash) {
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
    pub(super) fn of(&self, hash: KeyHash) -> u16 {
        let (word, shift) = self.cell(hash);
        (word.load(Relaxed) >> shift) as u16
    }

    /// The ticks since this one.
    pub(super) fn age(&self, tick: u16) -> u16 {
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

    /// Grows towards the size for so many keys, by at most `bytes`. Only the writer calls it.
    pub(super) fn grow(&self, keys: u64, bytes: u64) {
        let lines = self.lines.load(Relaxed);
        let wanted = ((keys / KEYS_PER_LINE) as usize).max(LEAST_LINES).min(self.cells.lines());
        for line in (lines..wanted).take((bytes / LINE_BYTES) as usize) {
            let relieved = self.cells.line(line - (1 << line.ilog2()));
            for (new, old) in self.cells.line(line).iter().zip(relieved) {
                new.store(old.load(Relaxed), Relaxed);
            }
            self.lines.store(line + 1, Relaxed);
        }
    }

    /// The memory that it has taken by growing.
    pub(super) fn bytes(&self) -> u64 {
        (self.lines.load(Relaxed) as u64 - 1) * LINE_BYTES
    }
}
