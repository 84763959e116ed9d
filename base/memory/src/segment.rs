//! Segment memory: one mapping cut into equal slots, each appended to by one owner.
//!
//! Readers take no lock, so the cleaner may free a slot while one of them reads it. Each retirement
//! therefore has a number, and each guard remembers the count when it was made. If a slot is freed
//! as retirement 8, a guard with 7 still reads it, and a guard with 8 gets `None`.
//!
//! ```text
//!        claim             close               free            older guards end
//! free ───────> Appender ───────> ClosedSlot ──────> retired ─────────────────> free
//! ```
//!
//! # Invariants
//! 1. A slot is on the free list, or exactly one [`Appender`] or [`ClosedSlot`] for it exists, or
//!    it is retired (freed, waiting for guards), or its pages are just being given back, or its
//!    token was dropped (it stays as it is for good).
//! 2. Bytes below a slot's `written` do not change until the slot is back on the free list.
//! 3. A retired slot returns to the free list only when no guard made before it was retired lives;
//!    guards made after that are refused its bytes.

#![allow(unsafe_code)]

use std::io;
use std::ops::Range;
use std::sync::{Arc, PoisonError, Weak};

use crate::epoch::{self, Collector};
use crate::guard::Guard;
use crate::mapping::Mapping;
use crate::sync::{AtomicU32, AtomicU64, Mutex, MutexGuard, Ordering};

/// `Slot::retired` of a slot that is not retired.
const NOT_RETIRED: u64 = u64::MAX;

/// The attempts that `claim` makes to reclaim retired slots. Each advances the epoch, and garbage
/// is dropped when it is two epochs old.
const RECLAIM_ROUNDS: usize = 4;

/// The number of a slot in its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u32);

/// An append does not fit in its slot. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{needed} bytes do not fit in the {left} that are left in the segment")]
pub struct Full {
    /// Bytes asked for.
    pub needed: usize,
    /// Bytes that are left.
    pub left: usize,
}

/// The state of a slot. It has its own cache line, so that appends cause no false sharing.
#[derive(Debug)]
#[repr(align(64))]
struct SlotState {
    /// Bytes that are published. Grows while the slot has an appender.
    written: AtomicU32,
    /// The number of this slot's retirement, or [`NOT_RETIRED`].
    retired: AtomicU64,
}

#[derive(Debug)]
struct FreeList {
    /// Free slots whose pages are resident. They are claimed first.
    reusable: Vec<u32>,
    /// Free slots that were never used, or whose pages were given back.
    absent: Vec<u32>,
    /// Retired slots that guards still hold back, and one whose pages are being given back.
    held_back: u32,
}

#[derive(Debug)]
struct SlotTable {
    mapping: Mapping,
    slot_size: usize,
    slots: Box<[SlotState]>,
    free: Mutex<FreeList>,
    collector: Collector,
    /// Retirements so far; changed under `free`'s lock.
    retirements: AtomicU64,
}

/// A fixed number of equal slots of memory. Clones share the same memory.
#[derive(Clone, Debug)]
pub struct SegmentMemory {
    inner: Arc<SlotTable>,
}

impl SegmentMemory {
    /// Reserves `slots` slots of `slot_size` bytes. They take up memory as they are written to.
    ///
    /// # Errors
    /// If the system refuses the address space, or `slot_size` is 0 or at least 4 GiB.
    pub fn new(slots: u32, slot_size: usize) -> io::Result<Self> {
        let total = slot_size.checked_mul(slots as usize);
        let (Some(total), true) = (total, slot_size > 0 && u32::try_from(slot_size).is_ok()) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "impossible slot size"));
        };
        let new_slot =
            || SlotState { written: AtomicU32::new(0), retired: AtomicU64::new(NOT_RETIRED) };
        Ok(Self {
            inner: Arc::new(SlotTable {
                mapping: Mapping::reserve(total)?,
                slot_size,
                slots: (0..slots).map(|_| new_slot()).collect(),
                free: Mutex::new(FreeList {
                    reusable: Vec::new(),
                    absent: (0..slots).rev().collect(),
                    held_back: 0,
                }),
                collector: Collector::new(),
                retirements: AtomicU64::new(0),
            }),
        })
    }

    /// Bytes of one slot.
    #[must_use]
    pub fn slot_size(&self) -> usize {
        self.inner.slot_size
    }

    /// The total number of slots.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.inner.slots.len()
    }

    /// Slots that can be claimed now, or as soon as the guards that hold them back are gone.
    #[must_use]
    pub fn free_slots(&self) -> usize {
        let free = self.inner.lock_free();
        free.reusable.len() + free.absent.len() + free.held_back as usize
    }

    /// The number of slots whose pages may be resident.
    #[must_use]
    pub fn touched_slots(&self) -> usize {
        self.slots() - self.inner.lock_free().absent.len()
    }

    /// Takes an empty slot, or none if all are in use or held back by guards.
    ///
    /// A guard of the calling thread holds back the slots that the thread has freed under it.
    #[must_use]
    pub fn claim(&self) -> Option<Appender> {
        for _ in 0..RECLAIM_ROUNDS {
            let mut free = self.inner.lock_free();
            if let Some(slot) = free.reusable.pop().or_else(|| free.absent.pop()) {
                return Some(Appender { memory: Arc::clone(&self.inner), slot, written: 0 });
            }
            if free.held_back == 0 {
                return None;
            }
            // The flush may run `reclaim`, which takes this lock.
            drop(free);
            epoch::pin(&self.inner.collector).flush();
        }
        None
    }

    /// Frees a slot. It can be claimed again once every earlier guard is dropped (and perhaps one
    /// made shortly after). Earlier guards can still read the slot, and later guards cannot.
    pub fn free(&self, closed: ClosedSlot) {
        let ClosedSlot { memory, slot, .. } = closed;
        assert!(Arc::ptr_eq(&memory, &self.inner), "slot freed in another memory");
        memory.retire(slot);
    }

    /// Reclaims freed slots that no guard holds back. [`claim`](Self::claim) also does this when it
    /// finds no slot, but its caller may itself hold a guard.
    pub fn reclaim(&self) {
        if self.inner.lock_free().held_back > 0 {
            epoch::pin(&self.inner.collector).flush();
        }
    }

    /// Makes one more free slot resident, unless `ahead` free slots or `limit` slots in total are
    /// resident. Returns whether it did. This may take tens of milliseconds, so use a background
    /// thread.
    pub fn populate_next(&self, ahead: usize, limit: usize) -> bool {
        let free = self.inner.lock_free();
        let is_wanted = free.reusable.len() < ahead && self.slots() - free.absent.len() < limit;
        let Some(&next) = free.absent.last().filter(|_| is_wanted) else {
            return false;
        };
        drop(free);
        // Harmless if the slot is claimed meanwhile: its contents do not change.
        let start = next as usize * self.inner.slot_size;
        self.inner.mapping.populate(start..start + self.inner.slot_size);
        let mut free = self.inner.lock_free();
        if let Some(slot) = free.absent.pop_if(|slot| *slot == next) {
            free.reusable.insert(0, slot);
        }
        true
    }

    /// Makes all slots resident, as [`populate_next`](Self::populate_next) does with one.
    pub fn populate_all(&self) {
        let len = self.inner.mapping.len();
        let step = self.inner.slot_size;
        for start in (0..len).step_by(step) {
            self.inner.mapping.populate(start..(start + step).min(len));
            std::thread::yield_now();
        }
    }

    /// Returns the pages of one free slot to the system if more than `limit` slots are resident.
    /// Returns whether it did. Use a background thread.
    pub fn release_beyond(&self, limit: usize) -> bool {
        let slot = {
            let mut free = self.inner.lock_free();
            if self.slots() - free.absent.len() <= limit || free.reusable.is_empty() {
                return false;
            }
            // The slot is on neither list during the system call, but must still count as free.
            free.held_back += 1;
            free.reusable.swap_remove(0)
        };
        let start = slot as usize * self.inner.slot_size;
        // SAFETY: a slot taken from the free list has no appender and no reader (invariants 1 and
        // 3), and gets none until it is back on the list.
        unsafe { self.inner.mapping.release(start..start + self.inner.slot_size) };
        let mut free = self.inner.lock_free();
        free.held_back -= 1;
        free.absent.push(slot);
        true
    }

    /// A guard under which this memory can be read.
    #[must_use]
    pub fn pin(&self) -> Guard {
        // SeqCst, after the epoch is pinned, against the SeqCst store in `retire`: a guard that
        // does not see a retirement was pinned before it was deferred, so it holds it back.
        Guard::pin(&self.inner.collector, || self.inner.retirements.load(Ordering::SeqCst))
    }

    /// The bytes `range` of a slot, if they are all written.
    ///
    /// `None` also if the slot does not exist or was freed before the guard was made. The caller
    /// must then look its reference up again.
    ///
    /// # Panics
    /// If the guard is another memory's.
    #[must_use]
    pub fn slice<'g>(
        &'g self,
        guard: &'g Guard,
        slot: Slot,
        range: Range<usize>,
    ) -> Option<&'g [u8]> {
        let tail = self.tail(guard, slot, range.start)?;
        tail.get(..range.end.checked_sub(range.start)?)
    }

    /// All written bytes of a slot from `offset` on: for reading an entry whose length is in its
    /// own bytes, with one check. `None` as for [`slice`](Self::slice).
    ///
    /// # Panics
    /// If the guard is another memory's.
    #[must_use]
    #[inline]
    pub fn tail<'g>(&'g self, guard: &'g Guard, slot: Slot, offset: usize) -> Option<&'g [u8]> {
        assert!(guard.belongs_to(&self.inner.collector), "guard of another memory");
        let len = self.inner.readable(guard, slot)?.checked_sub(offset)?;
        let start = slot.0 as usize * self.inner.slot_size + offset;
        // SAFETY: the slot exists and the bytes end at its published length, so they lie in the
        // mapping, are initialised, and were written before the Release store whose value
        // `readable` acquired. They do not change while `guard` lives (invariants 2 and 3, upheld
        // by `Appender` and `retire`), and `'g` ends with both the guard and this memory.
        Some(unsafe { std::slice::from_raw_parts(self.inner.mapping.base().add(start), len) })
    }

    /// Asks the processor to fetch the cache line at an offset of a slot. Only a hint.
    #[inline]
    pub fn prefetch(&self, slot: Slot, offset: usize) {
        let at = (slot.0 as usize).wrapping_mul(self.inner.slot_size).wrapping_add(offset);
        if at < self.inner.mapping.len() {
            crate::mapping::prefetch(self.inner.mapping.base().wrapping_add(at));
        }
    }
}

impl SlotTable {
    fn lock_free(&self) -> MutexGuard<'_, FreeList> {
        // Nothing under this lock can panic half way.
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The published length of a slot that `guard` may read.
    #[inline]
    fn readable(&self, guard: &Guard, slot: Slot) -> Option<usize> {
        let state = self.slots.get(slot.0 as usize)?;
        // The order matters: a reader that sees the end of a retirement also sees the reset length.
        if state.retired.load(Ordering::Acquire) <= guard.retirements() {
            return None;
        }
        Some(state.written.load(Ordering::Acquire) as usize)
    }

    fn retire(self: &Arc<Self>, slot: u32) {
        let epoch = epoch::pin(&self.collector);
        {
            let mut free = self.lock_free();
            free.held_back += 1;
            let number = self.retirements.load(Ordering::Relaxed) + 1;
            self.slots[slot as usize].retired.store(number, Ordering::Release);
            self.retirements.store(number, Ordering::SeqCst);
        }
        // The table owns the collector, so a strong reference would form a cycle.
        let memory: Weak<Self> = Arc::downgrade(self);
        epoch.defer(move || {
            if let Some(memory) = memory.upgrade() {
                memory.reclaim(slot);
            }
        });
        // Otherwise the slot would wait in this thread's local bag until the thread frees more.
        epoch.flush();
    }

    /// Runs when no guard made before the slot's retirement lives.
    fn reclaim(&self, slot: u32) {
        let state = &self.slots[slot as usize];
        state.written.store(0, Ordering::Relaxed);
        state.retired.store(NOT_RETIRED, Ordering::Release);
        let mut free = self.lock_free();
        free.held_back -= 1;
        free.reusable.push(slot);
    }
}

/// The exclusive right to append to a slot. Dropping it leaks the slot, which stays readable.
#[derive(Debug)]
#[must_use = "a slot whose appender is dropped is in use for good"]
pub struct Appender {
    memory: Arc<SlotTable>,
    slot: u32,
    /// A copy of the slot's `written`, which only this appender changes.
    written: usize,
}

impl Appender {
    #[must_use]
    pub fn slot(&self) -> Slot {
        Slot(self.slot)
    }

    /// Bytes appended so far.
    #[must_use]
    pub fn written(&self) -> usize {
        self.written
    }

    /// Bytes that can still be appended.
    #[must_use]
    pub fn left(&self) -> usize {
        self.memory.slot_size - self.written
    }

    /// Appends `len` bytes: `fill` gets exactly those bytes to write (they may hold anything
    /// before), and when it returns, they are published to readers at once.
    ///
    /// # Errors
    /// [`Full`] if they do not fit; then `fill` is not called.
    pub fn append_with<R>(
        &mut self,
        len: usize,
        fill: impl FnOnce(&mut [u8]) -> R,
    ) -> Result<R, Full> {
        let left = self.left();
        if len > left {
            return Err(Full { needed: len, left });
        }
        let start = self.slot as usize * self.memory.slot_size + self.written;
        // SAFETY: the bytes lie in this slot, hence in the mapping, and are initialised (anonymous
        // memory is zeroed; a reused slot holds old bytes). They are above `written`, so no reader
        // has them, and this is the slot's only token (invariant 1) borrowed mutably.
        let bytes =
            unsafe { std::slice::from_raw_parts_mut(self.memory.mapping.base().add(start), len) };
        let result = fill(bytes);
        self.written += len;
        let state = &self.memory.slots[self.slot as usize];
        // Fits: `slot_size` was checked to be below 4 GiB.
        state.written.store(self.written as u32, Ordering::Release);
        Ok(result)
    }

    /// Appends a copy of `bytes`.
    ///
    /// # Errors
    /// [`Full`] if they do not fit.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Full> {
        self.append_with(bytes.len(), |buffer| buffer.copy_from_slice(bytes))
    }

    /// Gives up the right to append.
    pub fn close(self) -> ClosedSlot {
        ClosedSlot { memory: self.memory, slot: self.slot, written: self.written }
    }
}

/// A slot that can only be read and freed. Dropping it leaks the slot, which stays readable.
#[derive(Debug)]
#[must_use = "a slot whose token is dropped is in use for good"]
pub struct ClosedSlot {
    memory: Arc<SlotTable>,
    slot: u32,
    written: usize,
}

impl ClosedSlot {
    #[must_use]
    pub fn slot(&self) -> Slot {
        Slot(self.slot)
    }

    /// Bytes that were appended.
    #[must_use]
    pub fn written(&self) -> usize {
        self.written
    }
}
