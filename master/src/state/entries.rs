//! Entries in segment memory, read through their references under a guard.

use ramkeep_memory::{Guard, SegmentMemory};
use ramkeep_wire::entry::{Object, object_in_memory};
use ramkeep_wire::{KeyHash, KeyHasher, Spot};

use crate::index::{Index, Reference};
use crate::state::tablets::Owned;

/// Cache lines of an object to prefetch: the header, a short key and the start of the value.
pub(super) const PREFETCHED_LINES: usize = 3;
pub(super) const LINE: usize = 64;
/// Where a short key ends in its entry.
const SHORT_KEY_END: usize = 48;

/// Segment memory with a guard under which it may be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entries<'g> {
    hasher: &'g KeyHasher,
    memory: &'g SegmentMemory,
    guard: &'g Guard,
}

/// An object with its location in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocatedObject<'g> {
    pub(crate) object: Object<'g>,
    pub(crate) reference: Reference,
}

impl LocatedObject<'_> {
    /// The offset of the entry's end in its segment.
    #[inline]
    pub(crate) fn end(&self) -> u32 {
        // An entry ends within its segment, which is shorter than 16 MiB.
        (self.reference.offset() + self.object.entry_len()) as u32
    }
}

impl<'g> Entries<'g> {
    #[inline]
    pub(crate) fn new(hasher: &'g KeyHasher, memory: &'g SegmentMemory, guard: &'g Guard) -> Self {
        Self { hasher, memory, guard }
    }

    /// The object at `reference`. `None` if the entry is no object, or the guard was pinned too
    /// late.
    #[inline(always)]
    pub(crate) fn object(self, reference: Reference) -> Option<Object<'g>> {
        let bytes = self.memory.tail(self.guard, reference.slot(), reference.offset())?;
        object_in_memory(bytes)
    }

    /// The object of a key.
    #[inline(always)]
    pub(crate) fn find(self, index: &Index, owned: Owned<'_>) -> Option<LocatedObject<'g>> {
        if let Some(likely) = index.likely(owned.spot())
            && let Some(found) = self.of_key(likely, owned)
        {
            return Some(found);
        }
        self.search(index, owned)
    }

    #[inline(always)]
    fn of_key(self, reference: Reference, owned: Owned<'_>) -> Option<LocatedObject<'g>> {
        let object = self.object(reference)?;
        let is_it = object.table == owned.table() && object.key == owned.key();
        is_it.then_some(LocatedObject { object, reference })
    }

    #[inline(never)]
    fn search(self, index: &Index, owned: Owned<'_>) -> Option<LocatedObject<'g>> {
        let mut found = None;
        index.lookup(owned.spot(), |reference| {
            found = self.of_key(reference, owned);
            found.is_some()
        })?;
        found
    }

    /// Fills in the likely location of each hash's object, and prefetches its first cache line.
    /// More lines per object would exceed a core's outstanding fetches.
    pub(crate) fn locate(
        self,
        index: &Index,
        hashes: &[KeyHash],
        likely: &mut [Option<Reference>],
    ) {
        hashes.iter().for_each(|hash| index.prefetch(hash.spot()));
        for (likely, hash) in likely.iter_mut().zip(hashes) {
            *likely = index.likely(hash.spot());
            if let Some(reference) = likely {
                self.memory.prefetch(reference.slot(), reference.offset());
            }
        }
    }

    /// Prefetches the start of an object.
    #[inline]
    pub(crate) fn prefetch(self, reference: Reference) {
        for line in 0..PREFETCHED_LINES {
            self.memory.prefetch(reference.slot(), reference.offset() + line * LINE);
        }
    }

    /// Prefetches the first object whose tag matches `spot`.
    #[inline]
    pub(crate) fn prefetch_likely(self, index: &Index, spot: Spot) {
        if let Some(reference) = index.likely(spot) {
            self.prefetch(reference);
        }
    }

    #[inline]
    pub(crate) fn hash(self, object: &Object<'_>) -> KeyHash {
        self.hasher.hash(object.table, object.key)
    }

    #[inline]
    pub(crate) fn spot(self, object: &Object<'_>) -> Spot {
        Spot::of_entry(object.table, object.key, self.hash(object))
    }

    #[inline]
    pub(crate) fn prefetch_key(self, reference: Reference) {
        for offset in [0, SHORT_KEY_END] {
            self.memory.prefetch(reference.slot(), reference.offset() + offset);
        }
    }
}
