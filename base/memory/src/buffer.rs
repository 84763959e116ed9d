//! Small buffers whose memory goes back to the system as soon as they shrink or are dropped.
//!
//! The heap cannot do that: it keeps a page while any allocation lies in it. A mapping for each buffer
//! could, but a process may have only 65,530 mappings by default. So buffers take equal slots of a few
//! large mappings, which the whole process shares and never unmaps.
//!
//! # Invariants
//! 1. A slot belongs either to one buffer or to [`FREE_SLOTS`].
//! 2. Only the pages that hold a buffer's bytes are resident.

#![allow(unsafe_code)]

use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::mapping::Mapping;
use crate::pages;

const SLOTS_PER_MAPPING: usize = 128;

static FREE_SLOTS: Mutex<Vec<BufferSlot>> = Mutex::new(Vec::new());

/// The [`PageBuffer::MAX_LEN`] bytes of a mapping from `start` on.
#[derive(Clone, Copy, Debug)]
struct BufferSlot {
    mapping: &'static Mapping,
    start: usize,
}

fn free_slots() -> MutexGuard<'static, Vec<BufferSlot>> {
    FREE_SLOTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Up to [`Self::MAX_LEN`] bytes in pages of their own. They never move.
#[derive(Debug)]
pub struct PageBuffer {
    slot: BufferSlot,
    len: usize,
}

impl PageBuffer {
    /// A multiple of every size of pages.
    pub const MAX_LEN: usize = 128 << 10;

    /// The resident bytes of a buffer of this length.
    #[must_use]
    pub fn resident_bytes(len: usize) -> usize {
        pages::around(&(0..len)).end
    }

    /// Sets the length. Added bytes have any value.
    ///
    /// # Panics
    /// If `len` exceeds [`Self::MAX_LEN`].
    pub fn resize(&mut self, len: usize) {
        assert!(len <= Self::MAX_LEN, "a buffer of {len} bytes");
        if len < self.len {
            let BufferSlot { mapping, start } = self.slot;
            // SAFETY: the range lies in this buffer's slot (invariant 1), and `&mut self` proves that
            // no slice of the slot lives.
            unsafe { mapping.release(start + len..start + Self::resident_bytes(self.len)) };
        }
        self.len = len;
    }

    #[inline]
    fn start(&self) -> *mut u8 {
        self.slot.mapping.base().wrapping_add(self.slot.start)
    }
}

impl Default for PageBuffer {
    /// An empty buffer. Panics if the system refuses the address space, much as the heap would abort.
    fn default() -> Self {
        let mut free = free_slots();
        if free.is_empty() {
            let mapping = Mapping::reserve_small_pages(SLOTS_PER_MAPPING * Self::MAX_LEN);
            let mapping = &*Box::leak(Box::new(mapping.expect("the system has address space")));
            let starts = (0..mapping.len()).step_by(Self::MAX_LEN);
            free.extend(starts.map(|start| BufferSlot { mapping, start }));
        }
        Self { slot: free.pop().expect("it was just refilled"), len: 0 }
    }
}

impl Drop for PageBuffer {
    fn drop(&mut self) {
        self.resize(0);
        free_slots().push(self.slot);
    }
}

impl Deref for PageBuffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: `resize` keeps `len` within the slot, whose mapping is initialised and never
        // unmapped. Only this buffer reaches the slot (invariant 1).
        unsafe { std::slice::from_raw_parts(self.start(), self.len) }
    }
}

impl DerefMut for PageBuffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` proves that no other slice of the slot lives.
        unsafe { std::slice::from_raw_parts_mut(self.start(), self.len) }
    }
}
