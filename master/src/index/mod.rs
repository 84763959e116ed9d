//! The index: from the [`Spot`] of a key to its reference, read by many without locks, changed by one writer.
//!
//! A bucket is a cache line: seven words of (16-bit tag, 48-bit reference), 0 when empty, and a
//! meta word of (32-bit version, link to an overflow bucket). Buckets are ordered by spot, like
//! scans. Inserts grow the index bucket by bucket; [`IndexWriter::shrink`] shrinks it.
//!
//! A reader loads the growth state and walks the bucket's chain. After a miss it checks that the
//! state still gives the same bucket and that the bucket's version is unchanged. If not, words may
//! have moved, and the reader retries. The caller compares the key of each hit, so a word from
//! another chain does no harm.
//!
//! Doubling a table of 100 million keys at once would stop the writer for seconds. So the index uses linear
//! hashing, and splits one bucket at a time. Say that it had 4 buckets, and has split the first:
//!
//! ```text
//!  top bits of the spot   000   001   01    10    11
//!  level 2                            [1]   [2]   [3]     bucket 1 splits next
//!  level 3                [0]   [1]
//!
//!  a bucket, 64 bytes     | word | word | word | word | word | word | word | version, link |
//!  a word                 | tag: 16 bits | slot: 25 bits | offset: 23 bits |
//! ```
//!
//! A spot that begins with 001 belongs to bucket 0 of level 2. That is split, so the reader takes one more
//! bit, and finds bucket 1 of level 3. Keys are only in the log. The tag saves reading those of other words.
//!
//! # Invariants
//! 1. Every entry is in exactly one word of its spot's chain. A moving entry is briefly in two.
//! 2. Removing or moving a word stores a new version in the chain's first bucket before the old
//!    word is zeroed. Replacing a chain stores a new growth state before its overflow buckets are
//!    reused or its memory is released. Versions are never reused, so a reader also detects a
//!    bucket that was merged and split again.
//! 3. Only the last bucket of a chain has empty words, and an overflow bucket is never all empty.
//! 4. Each level has its own mapping, which is never unmapped. A stale reader reads zeros.

mod bucket_id;
mod overflow;
mod reference;
mod sync;
mod writer;

#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom)))]
mod tests;

use std::hint::select_unpredictable;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use crossbeam_utils::CachePadded;
use ramkeep_memory::{AtomicArray, CacheLine, WORDS_PER_LINE};
use ramkeep_wire::Spot;

use bucket_id::{BucketId, Growth, MAX_LEVEL};
use overflow::{Overflow, OverflowBuckets};
pub use reference::{OFFSET_BITS, REFERENCE_BITS, Reference, SLOT_BITS};
use sync::{AtomicWord, Ordering, Statistic, pause};
pub use writer::{EntrySpots, IndexFull, IndexWriter};

/// The most bytes that the index grows by when `entries` entries are added.
#[must_use]
pub fn bytes_for(entries: u64) -> u64 {
    let tenths = entries.saturating_mul(writer::TENTHS_OF_BYTES_PER_ENTRY);
    // Add a margin for temporary chains of overflow buckets.
    tenths.div_ceil(10) + tenths / 160
}

/// Words of a bucket that hold references.
const ENTRIES: usize = WORDS_PER_LINE - 1;
/// Buckets of a chain that the fast path searches. They hold nearly all keys.
const LIKELY_BUCKETS: usize = 2;
const BUCKET_BYTES: u64 = 64;
/// Bytes that [`Index::populate_ahead`] keeps resident ahead of growth, a quarter of a second's
/// worth at two million inserts a second.
const POPULATE_AHEAD: u64 = 8 << 20;
/// At most about `1 / OVERFLOW_DIVISOR` of all buckets are overflow buckets.
const OVERFLOW_DIVISOR: u64 = 8;
/// The word of a bucket that holds version and link.
const META: usize = ENTRIES;
/// The level an index starts with; small where tests want to see it grow.
const FIRST_LEVEL: u32 = if cfg!(loom) {
    0
} else if cfg!(test) {
    1
} else {
    10
};

/// The state of an empty index.
const FIRST_GROWTH: Growth = Growth { level: FIRST_LEVEL, split: 0 };

/// The readers' view of the index. Created together with its only [`IndexWriter`].
#[derive(Debug)]
pub struct Index {
    /// A [`Growth`] as a word.
    growth: AtomicWord,
    /// The buckets of each level, reserved when the index grows into it.
    levels: [OnceLock<AtomicArray>; MAX_LEVEL as usize + 1],
    overflow: OverflowBuckets,
    max_level: u32,
    /// Each insert updates these statistics, so they are padded away from what readers load.
    entries: CachePadded<Statistic>,
    overflow_in_use: CachePadded<Statistic>,
    /// Overflow buckets that were ever used.
    overflow_touched: CachePadded<Statistic>,
}

impl Index {
    /// An empty index that may grow to `max_buckets` buckets (rounded up to a power of two), and as
    /// many overflow buckets. Only address space is taken for them.
    ///
    /// # Errors
    /// If the system refuses the address space, or `max_buckets` is 2^32 or more.
    pub fn new(max_buckets: usize) -> io::Result<(Arc<Self>, IndexWriter)> {
        let max_buckets = max_buckets.max(1 << FIRST_LEVEL);
        let first = OnceLock::from(AtomicArray::new(1 << FIRST_LEVEL)?);
        let mut levels = [const { OnceLock::new() }; MAX_LEVEL as usize + 1];
        levels[FIRST_LEVEL as usize] = first;
        let index = Arc::new(Self {
            growth: AtomicWord::new(FIRST_GROWTH.word()),
            levels,
            overflow: OverflowBuckets::new(max_buckets)?,
            max_level: max_buckets.next_power_of_two().ilog2(),
            entries: Statistic::new(0).into(),
            overflow_in_use: Statistic::new(0).into(),
            overflow_touched: Statistic::new(0).into(),
        });
        Ok((Arc::clone(&index), IndexWriter::new(index)))
    }

    /// Finds the reference with this spot for which `matches` returns true.
    ///
    /// Calls `matches` for references with the right tag, perhaps repeatedly, and perhaps for other
    /// keys. The caller must already hold a guard of the segment memory to read them.
    #[inline]
    pub fn lookup(
        &self,
        spot: Spot,
        mut matches: impl FnMut(Reference) -> bool,
    ) -> Option<Reference> {
        loop {
            let chain = self.chain(spot);
            let tag = chain.bucket_id.tag(spot);
            let found = self.walk(&chain, |word| {
                if word >> REFERENCE_BITS != tag {
                    return None;
                }
                Reference::of_word(word).filter(|&reference| matches(reference))
            });
            // The caller has compared the key of a hit, so it is right whatever has moved. A miss
            // may have overlooked a moving word.
            if found.is_some() || self.unchanged(&chain, spot) {
                return found;
            }
            pause();
        }
    }

    /// Fast path: returns a reference with the tag of `spot` from the start of its chain, without
    /// branching on its position. It nearly always belongs to the key. Only
    /// [`lookup`](Self::lookup) can show that a key is absent.
    #[inline(always)]
    pub(crate) fn likely(&self, spot: Spot) -> Option<Reference> {
        let chain = self.chain(spot);
        let tag = chain.bucket_id.tag(spot);
        let mut line = chain.first;
        for _ in 0..LIKELY_BUCKETS {
            let found = line[..ENTRIES].iter().rfold(0, |found, word| {
                let word = word.load(Ordering::Acquire);
                select_unpredictable(word >> REFERENCE_BITS == tag, word, found)
            });
            if found != 0 {
                return Reference::of_word(found);
            }
            let next = Overflow::linked(line[META].load(Ordering::Acquire))?;
            line = self.overflow.line(next);
        }
        None
    }

    /// Replaces the contents of `references` with the references in the bucket of `spot`. Returns
    /// the range of spots that the bucket covers.
    ///
    /// Every entry that exists throughout the call appears once, in no particular order. A scan
    /// continues at the spot after the range and misses no such entry. If buckets were merged
    /// meanwhile, the next range starts earlier, and the scan has already seen its lower spots.
    pub fn bucket_at(&self, spot: Spot, references: &mut Vec<Reference>) -> RangeInclusive<Spot> {
        loop {
            references.clear();
            let chain = self.chain(spot);
            self.walk(&chain, |word| {
                references.extend(Reference::of_word(word));
                None::<()>
            });
            if self.unchanged(&chain, spot) {
                // A moving word may have been seen twice.
                references.sort_unstable();
                references.dedup();
                let (first, last) = chain.bucket_id.spots();
                return first..=last;
            }
            pause();
        }
    }

    #[inline]
    pub fn prefetch(&self, spot: Spot) {
        let bucket_id = Growth::of_word(self.growth.load(Ordering::Acquire)).bucket_id(spot);
        self.level(bucket_id.level).prefetch(bucket_id.bucket as usize);
    }

    /// Prefetches the first overflow bucket of `spot`, if any. Call once the bucket itself is
    /// cached.
    #[inline]
    pub fn prefetch_overflow(&self, spot: Spot) {
        if let Some(next) = Overflow::linked(self.chain(spot).meta) {
            self.overflow.prefetch(next);
        }
    }

    /// Faults in the memory that the index grows into next: a quarter of its size, at most 8 MiB.
    /// This can take milliseconds, which writers then save. Call from a background thread, about
    /// ten times a second.
    pub fn populate_ahead(&self) {
        // Do not fault in memory that shrinking has just released.
        if self.takes_more_than(3) {
            return;
        }
        let ahead = (self.bytes() / 4).min(POPULATE_AHEAD) / BUCKET_BYTES;
        self.populate_buckets(ahead);
        let overflow = self.overflow_touched.load(Ordering::Relaxed);
        self.overflow.populate(overflow..overflow + ahead / 8);
    }

    /// Faults in the buckets that the next splits write, so that the writer's lock need not wait.
    pub fn populate_buckets(&self, count: u64) {
        let growth = Growth::of_word(self.growth.load(Ordering::Acquire));
        let level = growth.level + 1;
        let next = 2 * growth.split;
        self.populate(level, next..next + count);
        // Near the end of a level, the next splits reach into the level after it.
        self.populate(level + 1, 0..(next + count).saturating_sub(1 << level));
    }

    /// Whether the index must grow to hold `entries`. Allows for their overflow buckets.
    #[must_use]
    pub fn is_small_for(&self, entries: u64) -> bool {
        let needed = entries.saturating_mul(writer::TENTHS_OF_BYTES_PER_ENTRY) / 10;
        self.bytes() < needed - needed / OVERFLOW_DIVISOR
    }

    fn populate(&self, level: u32, buckets: std::ops::Range<u64>) {
        if level <= self.max_level && !buckets.is_empty() && self.reserve_level(level) {
            self.level(level).populate(buckets.start as usize..buckets.end as usize);
        }
    }

    /// Reserves address space for the buckets of `level`. If that fails, the index continues with
    /// longer chains.
    fn reserve_level(&self, level: u32) -> bool {
        let reservation = &self.levels[level as usize];
        if reservation.get().is_none() {
            let Ok(buckets) = AtomicArray::new(1 << level) else {
                return false;
            };
            // If another thread was faster, its reservation is kept.
            let _mine = reservation.set(buckets);
        }
        true
    }

    pub fn len(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of the buckets in use, overflow buckets included.
    pub fn bytes(&self) -> u64 {
        let buckets = Growth::of_word(self.growth.load(Ordering::Acquire)).buckets();
        (buckets + self.overflow_in_use.load(Ordering::Relaxed)) * BUCKET_BYTES
    }

    /// Whether the index uses more than `halves / 2` times the memory that its entries need.
    fn takes_more_than(&self, halves: u64) -> bool {
        self.bytes() * 20 > self.len() * writer::TENTHS_OF_BYTES_PER_ENTRY * halves
    }

    #[inline]
    fn level(&self, level: u32) -> &AtomicArray {
        // Acquiring the state that names a level makes its reservation visible.
        self.levels[level as usize].get().expect("a level is reserved before the state names it")
    }

    #[inline]
    fn chain(&self, spot: Spot) -> Chain<'_> {
        let bucket_id = Growth::of_word(self.growth.load(Ordering::Acquire)).bucket_id(spot);
        let first = self.level(bucket_id.level).line(bucket_id.bucket as usize);
        // Load the version first: it tells later whether the other words moved.
        let meta = first[META].load(Ordering::Acquire);
        Chain { bucket_id, first, meta }
    }

    /// Visits the words of a chain until `visit` returns `Some`.
    #[inline]
    fn walk<R>(&self, chain: &Chain<'_>, mut visit: impl FnMut(u64) -> Option<R>) -> Option<R> {
        let mut line = chain.first;
        let mut meta = chain.meta;
        loop {
            for word in &line[..ENTRIES] {
                let found = visit(word.load(Ordering::Acquire));
                if found.is_some() {
                    return found;
                }
            }
            line = self.overflow.line(Overflow::linked(meta)?);
            meta = line[META].load(Ordering::Acquire);
        }
    }

    /// Whether no word has moved since `chain` was loaded. The loads in between use Acquire, so
    /// this check cannot be reordered before them. Every store that hides a word uses Release, and
    /// follows a change of the version or growth state (invariant 2).
    #[inline]
    fn unchanged(&self, chain: &Chain<'_>, spot: Spot) -> bool {
        let growth = Growth::of_word(self.growth.load(Ordering::Acquire));
        growth.bucket_id(spot) == chain.bucket_id
            && chain.first[META].load(Ordering::Acquire) == chain.meta
    }
}

/// A bucket and its overflow buckets, as they were when a walk began.
struct Chain<'a> {
    bucket_id: BucketId,
    first: &'a CacheLine,
    meta: u64,
}
