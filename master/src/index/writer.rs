//! The writer's side of the index: insert, replace, remove, and growth.
//!
//! # Invariants
//! 1. Each index has one writer, and every change needs a `&mut` to it.
//! 2. Every store that a reader may observe uses Release.
//! 3. An insert splits at most [`SPLITS_PER_INSERT`] buckets, so growing never pauses.
//! 4. Buckets are merged again only while there are twice as many as their entries need, so that
//!    the next inserts do not split them at once.

use std::hint::select_unpredictable;
use std::sync::Arc;

use ramkeep_memory::CacheLine;
use ramkeep_wire::Spot;

use super::bucket_id::{BucketId, Growth, MIN_VARYING_TAG_BITS};
use super::overflow::{FreeOverflow, Overflow};
use super::reference::{REFERENCE_BITS, Reference};
use super::sync::{AtomicWord, Ordering};
use super::{BUCKET_BYTES, ENTRIES, FIRST_GROWTH, Index, META};

/// Target size of the index, in tenths of a byte per entry. Buckets split while the index stays
/// below it. The mean chain has 1.2 buckets when a level is half split.
pub(super) const TENTHS_OF_BYTES_PER_ENTRY: u64 = if cfg!(loom) { 480 } else { 155 };
/// Maximum splits per insert. One split covers four entries at the target size, so two catch up
/// quickly after a burst of overflow buckets.
const SPLITS_PER_INSERT: usize = 2;
/// Prefetch distance, in splits, for the keys of a bucket.
const SPLITS_AHEAD: u64 = 4;
/// A chain with this many entries of one tag accepts no further key with that tag. Two random keys
/// share a tag once in 8,192 times: even a chain of 10,000 entries has 33 equal tags only once in
/// 10^34 times.
pub(super) const MAX_SAME_TAG: usize = 32;
/// A chain with this many buckets more than honest keys can need accepts no new keys. With random keys
/// a chain has at most 9 entries on average, and more than 112 once in 10^70 times.
pub(super) const MAX_CHAIN: u64 = 16;
/// A chain of at most this many buckets cannot be crowded.
const SHORT_CHAIN: usize = MAX_SAME_TAG / ENTRIES;
/// Number of buckets of an old level whose memory is released together: 2 MiB.
const RELEASE_STEP: u64 = if cfg!(any(test, loom)) { 2 } else { (2 << 20) / BUCKET_BYTES };
/// Position of the version in a meta word. The lower bits hold the link.
const VERSION_SHIFT: u32 = 32;
const LINK_MASK: u64 = (1 << VERSION_SHIFT) - 1;

/// The index has no bucket left for the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the index is full")]
pub struct IndexFull;

/// Gives the index the spots of log entries, which some splits and merges need.
pub trait EntrySpots {
    /// The spot of the indexed entry at `reference`. `None` if its memory is corrupt.
    fn spot_of(&self, reference: Reference) -> Option<Spot>;

    /// Hints that `spot_of` will soon be called for `reference`.
    fn prefetch_key(&self, reference: Reference) {
        let _ = reference;
    }
}

impl<F: Fn(Reference) -> Spot> EntrySpots for F {
    fn spot_of(&self, reference: Reference) -> Option<Spot> {
        Some(self(reference))
    }
}

/// The exclusive write handle of an [`Index`].
#[derive(Debug)]
pub struct IndexWriter {
    index: Arc<Index>,
    free: FreeOverflow,
    entries: u64,
    growth: Growth,
    /// The last version given to a first bucket. It wraps after 2^32 removals, splits and merges,
    /// which take longer than any lookup.
    version: u32,
    /// Number of buckets of the level being split whose memory was released.
    released: u64,
    /// Buckets of the next level up to which memory may have been touched.
    touched: u64,
    /// A corrupt entry that blocked a split or merge.
    corrupt: Option<Reference>,
    /// Buffers of splits and merges, reused to save allocations.
    scratch: ChainScratch,
}

#[derive(Debug, Default)]
struct ChainScratch {
    words: Vec<u64>,
    overflow: Vec<Overflow>,
}

impl ChainScratch {
    fn clear(&mut self) {
        self.words.clear();
        self.overflow.clear();
    }
}

impl IndexWriter {
    pub(super) fn new(index: Arc<Index>) -> Self {
        let free = FreeOverflow::of(&index.overflow);
        let growth = Growth::of_word(index.growth.load(Ordering::Acquire));
        Self {
            index,
            free,
            entries: 0,
            growth,
            version: 0,
            released: 0,
            touched: 0,
            corrupt: None,
            scratch: ChainScratch::default(),
        }
    }

    pub fn index(&self) -> &Arc<Index> {
        &self.index
    }

    /// Adds an entry. The caller guarantees that its key has none; the index does not check.
    ///
    /// # Errors
    /// [`IndexFull`] if there is no bucket for it; nothing has changed then.
    pub fn insert(
        &mut self,
        spot: Spot,
        reference: Reference,
        spots: &impl EntrySpots,
    ) -> Result<(), IndexFull> {
        let bucket_id = self.growth.bucket_id(spot);
        let word = bucket_id.tag(spot) << REFERENCE_BITS | reference.bits();
        // The word goes in before any split, which could replace `bucket_id`.
        self.add(bucket_id, word)?;
        self.entries += 1;
        for _ in 0..SPLITS_PER_INSERT {
            if !self.should_split() || !self.split_next(spots) {
                break;
            }
        }
        self.publish_stats();
        Ok(())
    }

    /// Splits up to `limit` buckets while the index [is small](Index::is_small_for) for `entries`.
    /// Returns false if it cannot grow.
    pub fn grow_for(&mut self, entries: u64, limit: usize, spots: &impl EntrySpots) -> bool {
        (0..limit).all(|_| !self.index.is_small_for(entries) || self.split_next(spots))
    }

    /// Whether the chain of `spot` has enough collisions to indicate hash flooding. Each operation
    /// on such a chain is slow.
    #[must_use]
    #[inline]
    pub fn is_crowded(&self, spot: Spot) -> bool {
        let bucket_id = self.growth.bucket_id(spot);
        let is_long = self.chain(bucket_id).nth(SHORT_CHAIN).is_some();
        is_long && self.is_flooded(bucket_id, spot)
    }

    /// Honest keys can be dense in a small index, because moves and scans go in the order of buckets.
    /// When a million keys move to an empty master, the first thousand all belong to the first of its
    /// 1,024 buckets. The same happens when a program removes what it scans, and the index shrinks
    /// around the rest. So a chain may be as long as all the buckets that it would become in a full
    /// master. That allowance halves with each level, so chosen keys use it up as they grow the index.
    #[cold]
    fn is_flooded(&self, bucket_id: BucketId, spot: Spot) -> bool {
        let buckets = self.chain(bucket_id).count() as u64;
        let has_same_tag = |word: &&AtomicWord| {
            word.load(Ordering::Relaxed) >> REFERENCE_BITS == bucket_id.tag(spot)
        };
        let words = self.chain(bucket_id).flat_map(|line| &line[..ENTRIES]);
        // Chains get long, too, if there is no memory for more buckets.
        let mean = self.entries / ENTRIES as u64 / self.growth.buckets();
        let when_full = 1_u64 << (self.index.max_level - bucket_id.level);
        // Twice the mean, because keys spread unevenly over the tags.
        let per_tag_when_full = (2 * ENTRIES * when_full as usize) >> MIN_VARYING_TAG_BITS;
        buckets > MAX_CHAIN + mean.max(when_full)
            || words.filter(has_same_tag).count() >= MAX_SAME_TAG.max(per_tag_when_full)
    }

    fn chain(&self, bucket_id: BucketId) -> impl Iterator<Item = &CacheLine> {
        let next = |line: &&CacheLine| linked(line).map(|next| self.index.overflow.line(next));
        std::iter::successors(Some(self.first_line(bucket_id)), next)
    }

    /// Merges up to `limit` pairs of buckets while the index is sparse. Returns whether work
    /// remains.
    pub fn shrink(&mut self, limit: usize, spots: &impl EntrySpots) -> bool {
        for _ in 0..limit {
            if !self.is_sparse() || !self.merge_last(spots) {
                return false;
            }
        }
        self.is_sparse()
    }

    /// The corrupt entry that has blocked a split or merge since the last call, if any.
    pub fn take_corrupt(&mut self) -> Option<Reference> {
        self.corrupt.take()
    }

    #[must_use]
    #[inline]
    pub fn has(&self, spot: Spot, reference: Reference) -> bool {
        self.find(self.growth.bucket_id(spot), spot, reference).is_some()
    }

    /// Atomically replaces `old` with `new`. Returns false if `old` is not in the index.
    #[inline]
    pub fn replace(&mut self, spot: Spot, old: Reference, new: Reference) -> bool {
        let bucket_id = self.growth.bucket_id(spot);
        let Some(found) = self.find(bucket_id, spot, old) else {
            return false;
        };
        // No word moves, so the version stays. A reader gets the old entry or the new one.
        found.store(bucket_id.tag(spot) << REFERENCE_BITS | new.bits(), Ordering::Release);
        true
    }

    /// Removes an entry. Returns false if it is not in the index.
    pub fn remove(&mut self, spot: Spot, reference: Reference) -> bool {
        let version = self.next_version();
        let bucket_id = self.growth.bucket_id(spot);
        let Some(found) = self.find(bucket_id, spot, reference) else {
            return false;
        };
        let first = self.first_line(bucket_id);
        let (before_last, last) = self.last_two(first);
        let last_word = last.map_or(first, |last| self.index.overflow.line(last))[..ENTRIES]
            .iter()
            .rfind(|word| word.load(Ordering::Relaxed) != 0)
            .expect("the last bucket of a chain that holds an entry is not empty");
        // The last word fills the gap, so that gaps stay in the last bucket. It is in both words
        // until the version says that it moved.
        let moved = last_word.load(Ordering::Relaxed);
        if !std::ptr::eq(found, last_word) {
            found.store(moved, Ordering::Release);
        }
        let meta = &first[META];
        let link = meta.load(Ordering::Relaxed) & LINK_MASK;
        // A reader may have passed the gap already. If it then sees the zero, it must also see the
        // new version, so that it retries.
        meta.store(version | link, Ordering::Release);
        last_word.store(0, Ordering::Release);
        let emptied = last.filter(|&last| is_empty(self.index.overflow.line(last)));
        if let Some(last) = emptied {
            set_link(before_last, None);
            self.free.recycle(last);
        }
        self.entries -= 1;
        self.publish_stats();
        true
    }

    /// Checks all chains and the counters. It reads no key, so it also holds over a corrupt log.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        let published = Growth::of_word(self.index.growth.load(Ordering::Relaxed));
        assert_eq!(published, self.growth, "readers see another growth state");
        assert_eq!(self.index.len(), self.entries, "readers see another number of entries");
        let mut entries = 0;
        let mut overflow = 0;
        let mut next = Some(Spot(0));
        while let Some(spot) = next {
            let bucket_id = self.growth.bucket_id(spot);
            for (depth, line) in self.chain(bucket_id).enumerate() {
                let used = check_bucket(bucket_id, line);
                assert!(depth == 0 || used > 0, "{bucket_id:?} has an empty overflow bucket");
                entries += used as u64;
                overflow += u64::from(depth > 0);
            }
            next = bucket_id.spots().1.next();
        }
        assert_eq!(entries, self.entries, "the chains have another number of entries");
        assert_eq!(overflow, self.free.in_use(), "overflow buckets are leaked or shared");
        let published = self.index.overflow_in_use.load(Ordering::Relaxed);
        assert_eq!(published, overflow, "readers see another number of overflow buckets");
    }

    /// A fresh version. Never 0, because released memory reads as 0.
    fn next_version(&mut self) -> u64 {
        self.version = self.version.wrapping_add(1).max(1);
        u64::from(self.version) << VERSION_SHIFT
    }

    fn publish_stats(&self) {
        let index = &self.index;
        index.entries.store(self.entries, Ordering::Relaxed);
        index.overflow_in_use.store(self.free.in_use(), Ordering::Relaxed);
        index.overflow_touched.store(self.free.touched(), Ordering::Relaxed);
    }

    fn first_line(&self, bucket_id: BucketId) -> &CacheLine {
        self.index.level(bucket_id.level).line(bucket_id.bucket as usize)
    }

    #[inline]
    fn find(&self, bucket_id: BucketId, spot: Spot, reference: Reference) -> Option<&AtomicWord> {
        let sought = bucket_id.tag(spot) << REFERENCE_BITS | reference.bits();
        let mut line = self.first_line(bucket_id);
        loop {
            // Avoid a branch on the word's position, which is unpredictable.
            let at = (0..ENTRIES).fold(ENTRIES, |found, at| {
                select_unpredictable(line[at].load(Ordering::Relaxed) == sought, at, found)
            });
            if at < ENTRIES {
                return Some(&line[at]);
            }
            line = self.index.overflow.line(linked(line)?);
        }
    }

    /// The last bucket of a chain, if it is an overflow bucket, and the bucket before it.
    fn last_two<'a>(&'a self, first: &'a CacheLine) -> (&'a CacheLine, Option<Overflow>) {
        let mut before = first;
        let mut last = linked(first);
        while let Some(overflow) = last {
            let line = self.index.overflow.line(overflow);
            let Some(next) = linked(line) else { break };
            before = line;
            last = Some(next);
        }
        (before, last)
    }

    /// Puts a word into the first gap of a chain, adding an overflow bucket if there is none.
    #[inline]
    fn add(&mut self, bucket_id: BucketId, word: u64) -> Result<(), IndexFull> {
        let index = &*self.index;
        let mut line = index.level(bucket_id.level).line(bucket_id.bucket as usize);
        while let Some(overflow) = linked(line) {
            line = index.overflow.line(overflow);
        }
        // The words of a bucket come before its gaps.
        let is_taken = |word: &&AtomicWord| word.load(Ordering::Relaxed) != 0;
        if let Some(gap) = line[..ENTRIES].get(line[..ENTRIES].iter().filter(is_taken).count()) {
            gap.store(word, Ordering::Release);
            return Ok(());
        }
        let overflow = self.free.take().ok_or(IndexFull)?;
        fill(index.overflow.line(overflow), &[word], Overflow::link(None));
        // The link comes last, so that no reader enters a bucket with the words of its earlier
        // chain.
        set_link(line, Some(overflow));
        Ok(())
    }

    fn should_split(&self) -> bool {
        let with_another = self.growth.buckets() + self.free.in_use() + 1;
        with_another * BUCKET_BYTES * 10 <= self.entries * TENTHS_OF_BYTES_PER_ENTRY
    }

    /// Whether the index could give memory back by shrinking.
    pub fn is_sparse(&self) -> bool {
        self.growth != FIRST_GROWTH && self.index.takes_more_than(4)
    }

    /// Undoes the last split. Returns false if overflow buckets are lacking or an entry is corrupt.
    pub(super) fn merge_last(&mut self, spots: &impl EntrySpots) -> bool {
        let growth = self.growth.before();
        let bucket_id = BucketId { level: growth.level, bucket: growth.split };
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        for child in bucket_id.children() {
            self.gather(child, &mut scratch);
        }
        // The new chain is built while readers use the old ones, so it cannot reuse their overflow
        // buckets.
        let enough = self.free.left() >= scratch.words.len() / ENTRIES;
        let keeps = bucket_id.split_keeps_tags();
        let merges = enough && (keeps || self.retag(bucket_id, &mut scratch.words, spots));
        if merges {
            self.write_chain(bucket_id, &scratch.words);
            self.release_ahead(growth);
            self.publish_growth(growth, &mut scratch);
        }
        self.scratch = scratch;
        merges
    }

    /// Publishes the new buckets to readers and frees the old overflow buckets.
    fn publish_growth(&mut self, growth: Growth, scratch: &mut ChainScratch) {
        self.growth = growth;
        let state = &self.index.growth;
        state.store(growth.word(), Ordering::Release);
        // Readers may still walk the old chain. The new state makes them retry, so only now may its
        // buckets be reused.
        let before = scratch.overflow.drain(..);
        before.for_each(|overflow| self.free.recycle(overflow));
        self.publish_stats();
    }

    /// Splits the next bucket into two of the next level. Returns false if the index cannot grow.
    pub(super) fn split_next(&mut self, spots: &impl EntrySpots) -> bool {
        let growth = self.growth;
        let bucket_id = BucketId { level: growth.level, bucket: growth.split };
        if growth.level == self.index.max_level || !self.index.reserve_level(growth.level + 1) {
            return false;
        }
        if !bucket_id.split_keeps_tags() {
            self.prefetch_keys(bucket_id, spots);
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        self.gather(bucket_id, &mut scratch);
        // Two chains never take more overflow buckets than the one they come from.
        let enough = self.free.left() >= scratch.overflow.len();
        let splits = enough && self.distribute(bucket_id, &mut scratch.words, spots);
        if splits {
            self.publish_growth(growth.next(), &mut scratch);
            self.release_behind(growth);
        }
        self.scratch = scratch;
        splits
    }

    /// Prefetches the keys that the split after the next few will read.
    fn prefetch_keys(&self, next: BucketId, spots: &impl EntrySpots) {
        let bucket = next.bucket + SPLITS_AHEAD;
        if bucket < 1 << next.level {
            let words = &self.first_line(BucketId { bucket, ..next })[..ENTRIES];
            let words = words.iter().map(|word| word.load(Ordering::Relaxed));
            let references = words.filter_map(Reference::of_word);
            references.for_each(|reference| spots.prefetch_key(reference));
        }
    }

    /// Adds a chain's words and overflow buckets to `scratch`.
    fn gather(&self, bucket_id: BucketId, scratch: &mut ChainScratch) {
        for line in self.chain(bucket_id) {
            let words = line[..ENTRIES].iter().map(|word| word.load(Ordering::Relaxed));
            scratch.words.extend(words.filter(|&word| word != 0));
            scratch.overflow.extend(linked(line));
        }
    }

    /// Writes the words of `bucket_id` to the two buckets that replace it, which readers do not see
    /// yet. Returns false if an entry is corrupt; the chain then stays until the entry is repaired.
    fn distribute(
        &mut self,
        bucket_id: BucketId,
        words: &mut [u64],
        spots: &impl EntrySpots,
    ) -> bool {
        // Partitioned in place: the first bucket's words, then the second's.
        let mut firsts = 0;
        for at in 0..words.len() {
            if !bucket_id.goes_to_second(words[at]) {
                words.swap(firsts, at);
                firsts += 1;
            }
        }
        let [first, second] = bucket_id.children();
        let (of_first, of_second) = words.split_at_mut(firsts);
        let keeps = bucket_id.split_keeps_tags();
        let known =
            keeps || (self.retag(first, of_first, spots) && self.retag(second, of_second, spots));
        if known {
            self.write_chain(first, of_first);
            self.write_chain(second, of_second);
        }
        known
    }

    /// Recomputes the tags of `words` for `bucket_id`. Returns false if an entry does not hash to
    /// `bucket_id`.
    fn retag(&mut self, bucket_id: BucketId, words: &mut [u64], spots: &impl EntrySpots) -> bool {
        let references = words.iter().copied().filter_map(Reference::of_word);
        references.for_each(|reference| spots.prefetch_key(reference));
        for word in words {
            let Some(known) = retag(bucket_id, *word, spots) else {
                self.corrupt = Reference::of_word(*word);
                return false;
            };
            *word = known;
        }
        true
    }

    /// Writes an unpublished bucket, with the overflow buckets that it needs.
    fn write_chain(&mut self, bucket_id: BucketId, words: &[u64]) {
        let mut chunks = words.chunks(ENTRIES);
        let first = chunks.next().unwrap_or(&[]);
        let mut next = None;
        // Build from the end, so that each bucket links to a complete one.
        for chunk in chunks.rev() {
            let overflow = self.free.take().expect("counted before the split");
            let link = Overflow::link(next);
            fill(self.index.overflow.line(overflow), chunk, link);
            next = Some(overflow);
        }
        let meta = self.next_version() | Overflow::link(next);
        fill(self.first_line(bucket_id), first, meta);
    }

    /// Releases the memory of split buckets in steps.
    fn release_behind(&mut self, before: Growth) {
        let done = before.split + 1;
        let level_done = self.growth.level != before.level;
        if done - self.released >= RELEASE_STEP || level_done {
            let old = self.index.level(before.level);
            old.release(self.released as usize..done as usize);
            self.released = if level_done { 0 } else { done };
        }
        self.touched = if level_done { 0 } else { self.touched.max(2 * done) };
    }

    /// Releases the memory of merged buckets in steps, as the growth state becomes `next`.
    fn release_ahead(&mut self, next: Growth) {
        if next.level < self.growth.level {
            // The level ahead is now unused. Of the lower level, all buckets but the last are
            // released.
            let ahead = self.growth.level + 1;
            if self.touched > 0 {
                self.index.level(ahead).release(0..self.touched as usize);
            }
            self.touched = 1 << self.growth.level;
            self.released = next.split;
        }
        self.released = self.released.min(next.split);
        let unused = 2 * next.split + 2;
        if self.touched - unused >= RELEASE_STEP {
            let ahead = self.index.level(next.level + 1);
            ahead.release(unused as usize..self.touched as usize);
            self.touched = unused;
        }
    }
}

/// Checks one bucket of a chain, and returns the number of its entries.
fn check_bucket(bucket_id: BucketId, line: &CacheLine) -> usize {
    let mut used = 0;
    let words = line[..ENTRIES].iter().map(|word| word.load(Ordering::Relaxed));
    for (at, word) in words.enumerate().filter(|(_, word)| *word != 0) {
        assert_eq!(at, used, "{bucket_id:?} has a gap before an entry");
        assert!(bucket_id.admits(word), "{bucket_id:?} holds {word:#x} of another bucket");
        used += 1;
    }
    assert!(used == ENTRIES || linked(line).is_none(), "{bucket_id:?} overflows at {used} entries");
    used
}

/// The next overflow bucket. Relaxed suffices, because the writer reads its own stores.
fn linked(line: &CacheLine) -> Option<Overflow> {
    Overflow::linked(line[META].load(Ordering::Relaxed))
}

/// Changes the link of a bucket, and leaves its version.
fn set_link(line: &CacheLine, next: Option<Overflow>) {
    let version = line[META].load(Ordering::Relaxed) & !LINK_MASK;
    line[META].store(version | Overflow::link(next), Ordering::Release);
}

fn is_empty(line: &CacheLine) -> bool {
    line[..ENTRIES].iter().all(|word| word.load(Ordering::Relaxed) == 0)
}

/// Sets every word of a bucket: `words`, then empty ones, then version and link.
fn fill(line: &CacheLine, words: &[u64], meta: u64) {
    for (at, word) in line[..ENTRIES].iter().enumerate() {
        word.store(words.get(at).copied().unwrap_or(0), Ordering::Release);
    }
    line[META].store(meta, Ordering::Release);
}

/// The word with its tag for `bucket_id`. `None` if its entry is unreadable or hashes elsewhere.
fn retag(bucket_id: BucketId, word: u64, spots: &impl EntrySpots) -> Option<u64> {
    let reference = Reference::of_word(word)?;
    let (first, last) = bucket_id.spots();
    let spot = spots.spot_of(reference)?;
    let belongs = (first..=last).contains(&spot);
    belongs.then(|| bucket_id.tag(spot) << REFERENCE_BITS | reference.bits())
}
