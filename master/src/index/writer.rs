//! The writer's side of the index: insert, replace, remove, and growth.
//!
//! # Invariants
//! 1. There is one writer per index, and changing takes `&mut` of it.
//! 2. Every store that a reader may meet is a Release store.
//! 3. An insert splits at most [`SPLITS_PER_INSERT`] buckets, so growing never pauses.
//! 4. Buckets are merged again only while there are twice as many as their entries need, so that
//!    the next inserts do not split them at once.

use std::hint::select_unpredictable;
use std::sync::Arc;

use ramkeep_memory::CacheLine;
use ramkeep_wire::KeyHash;

use super::overflow::{FreeOverflow, Overflow};
use super::place::{BucketId, Growth};
use super::reference::{REFERENCE_BITS, Reference};
use super::sync::{AtomicWord, Ordering};
use super::{BUCKET_BYTES, ENTRIES, FIRST_GROWTH, Index, META};

/// The room the index may take, in tenths of a byte per entry: buckets split as long as that leaves
/// it below. Enough for chains of 1.2 buckets in the mean when a level is half split.
pub(super) const TENTHS_OF_BYTES_PER_ENTRY: u64 = if cfg!(loom) { 480 } else { 155 };
/// A split adds a bucket, worth four entries at the above; two per insert catch up quickly after
/// many overflow buckets came together.
const SPLITS_PER_INSERT: usize = 2;
/// The keys of a bucket are prefetched this many splits before its own.
const SPLITS_AHEAD: u64 = 4;
/// A chain with this many entries of one tag accepts no further key with that tag. Two random keys
/// share a tag once in 8,192 times: even a chain of 10,000 entries has 33 equal tags only once in
/// 10^34 times.
pub(super) const MAX_ALIKE: usize = 32;
/// A chain longer than this many buckets accepts no new keys. With random keys a chain has at most
/// 9 entries on average, and more than 112 once in 10^70 times.
pub(super) const MAX_CHAIN: u64 = 16;
/// A chain of at most this many buckets cannot be crowded.
const SHORT_CHAIN: usize = MAX_ALIKE / ENTRIES;
/// Memory of an old level is given back in steps of this many buckets: 2 MiB.
const RELEASE_STEP: u64 = if cfg!(any(test, loom)) { 2 } else { (2 << 20) / BUCKET_BYTES };
/// Where the version stands in a meta word; the link is below.
const VERSION_SHIFT: u32 = 32;
const LINK_MASK: u64 = (1 << VERSION_SHIFT) - 1;

/// The index has no bucket left for the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the index is full")]
pub struct IndexFull;

/// What the index asks of the log: a split needs the hashes of some entries anew.
pub trait EntryHashes {
    /// The key hash of the indexed entry at `reference`. `None` if its memory is corrupt.
    fn hash_of(&self, reference: Reference) -> Option<KeyHash>;

    /// Announces that `hash_of` will be asked about `reference`. Only a hint.
    fn prefetch_key(&self, reference: Reference) {
        let _ = reference;
    }
}

impl<F: Fn(Reference) -> KeyHash> EntryHashes for F {
    fn hash_of(&self, reference: Reference) -> Option<KeyHash> {
        Some(self(reference))
    }
}

/// The right to change an [`Index`]; there is one per index.
#[derive(Debug)]
pub struct IndexWriter {
    index: Arc<Index>,
    free: FreeOverflow,
    entries: u64,
    growth: Growth,
    /// The last version given to a first bucket. It wraps after 2^32 removals, splits and merges,
    /// which take longer than any lookup.
    version: u32,
    /// Buckets of the level being split whose memory was given back.
    released: u64,
    /// Buckets of the next level up to which memory may have been touched.
    touched: u64,
    /// A corrupt entry that blocked a split or merge.
    rotten: Option<Reference>,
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
            rotten: None,
            scratch: ChainScratch::default(),
        }
    }

    /// The index that this writes to.
    #[must_use]
    pub fn index(&self) -> &Arc<Index> {
        &self.index
    }

    /// Adds an entry. The caller knows that its key has none yet; the index does not look.
    ///
    /// # Errors
    /// [`IndexFull`] if there is no bucket for it; nothing has changed then.
    pub fn insert(
        &mut self,
        hash: KeyHash,
        reference: Reference,
        hashes: &impl EntryHashes,
    ) -> Result<(), IndexFull> {
        let place = self.growth.place(hash);
        let word = place.tag(hash) << REFERENCE_BITS | reference.bits();
        self.add(place, word)?;
        self.entries += 1;
        for _ in 0..SPLITS_PER_INSERT {
            if !self.has_room_to_split() || !self.split_next(hashes) {
                break;
            }
        }
        self.publish_figures();
        Ok(())
    }

    /// Splits up to `most` buckets while the index [is small](Index::is_small_for) for `entries`.
    /// Returns false if it cannot grow.
    pub fn grow_for(&mut self, entries: u64, most: usize, hashes: &impl EntryHashes) -> bool {
        (0..most).all(|_| !self.index.is_small_for(entries) || self.split_next(hashes))
    }

    /// Whether the chain of `hash` has so many collisions that the keys must be chosen on purpose.
    /// Each operation on such a chain is slow.
    #[must_use]
    #[inline]
    pub fn is_crowded(&self, hash: KeyHash) -> bool {
        let place = self.growth.place(hash);
        let is_long = self.chain(place).nth(SHORT_CHAIN).is_some();
        is_long && self.is_chosen(place, hash)
    }

    #[cold]
    fn is_chosen(&self, place: BucketId, hash: KeyHash) -> bool {
        let buckets = self.chain(place).count() as u64;
        let is_alike =
            |word: &&AtomicWord| word.load(Ordering::Relaxed) >> REFERENCE_BITS == place.tag(hash);
        let words = self.chain(place).flat_map(|line| &line[..ENTRIES]);
        // Chains get long, too, if there is no memory for more buckets.
        let mean = self.entries / ENTRIES as u64 / self.growth.buckets();
        buckets > MAX_CHAIN + mean || words.filter(is_alike).count() >= MAX_ALIKE
    }

    /// The buckets of a chain.
    fn chain(&self, place: BucketId) -> impl Iterator<Item = &CacheLine> {
        let next = |line: &&CacheLine| linked(line).map(|next| self.index.overflow.line(next));
        std::iter::successors(Some(self.first_line(place)), next)
    }

    /// Merges up to `most` pairs of buckets while the index is sparse. Returns whether work
    /// remains.
    pub fn shrink(&mut self, most: usize, hashes: &impl EntryHashes) -> bool {
        for _ in 0..most {
            if !self.is_sparse() || !self.merge_last(hashes) {
                return false;
            }
        }
        self.is_sparse()
    }

    /// The corrupt entry that has blocked a split or merge since the last call, if any.
    pub fn take_rotten(&mut self) -> Option<Reference> {
        self.rotten.take()
    }

    /// Whether the index has this entry.
    #[must_use]
    #[inline]
    pub fn has(&self, hash: KeyHash, reference: Reference) -> bool {
        self.find(self.growth.place(hash), hash, reference).is_some()
    }

    /// Makes the word of `old` point to `new`, at once for all readers. False if `old` is not
    /// there.
    #[inline]
    pub fn replace(&mut self, hash: KeyHash, old: Reference, new: Reference) -> bool {
        let place = self.growth.place(hash);
        let Some(found) = self.find(place, hash, old) else {
            return false;
        };
        found.store(place.tag(hash) << REFERENCE_BITS | new.bits(), Ordering::Release);
        true
    }

    /// Takes an entry out. False if it is not there.
    pub fn remove(&mut self, hash: KeyHash, reference: Reference) -> bool {
        let version = self.next_version();
        let place = self.growth.place(hash);
        let Some(found) = self.find(place, hash, reference) else {
            return false;
        };
        let first = self.first_line(place);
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
        meta.store(version | link, Ordering::Release);
        last_word.store(0, Ordering::Release);
        let emptied = last.filter(|&last| is_empty(self.index.overflow.line(last)));
        if let Some(last) = emptied {
            set_link(before_last, None);
            self.free.give_back(last);
        }
        self.entries -= 1;
        self.publish_figures();
        true
    }

    /// A fresh version. Never 0, because released memory reads as 0.
    fn next_version(&mut self) -> u64 {
        self.version = self.version.wrapping_add(1).max(1);
        u64::from(self.version) << VERSION_SHIFT
    }

    fn publish_figures(&self) {
        let index = &self.index;
        index.entries.store(self.entries, Ordering::Relaxed);
        index.overflow_in_use.store(self.free.in_use(), Ordering::Relaxed);
        index.overflow_touched.store(self.free.touched(), Ordering::Relaxed);
    }

    fn first_line(&self, place: BucketId) -> &CacheLine {
        self.index.level(place.level).line(place.bucket as usize)
    }

    #[inline]
    fn find(&self, place: BucketId, hash: KeyHash, reference: Reference) -> Option<&AtomicWord> {
        let sought = place.tag(hash) << REFERENCE_BITS | reference.bits();
        let mut line = self.first_line(place);
        loop {
            // Without a branch on the word's place, which no processor can predict.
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
    fn add(&mut self, place: BucketId, word: u64) -> Result<(), IndexFull> {
        let index = &*self.index;
        let mut line = index.level(place.level).line(place.bucket as usize);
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
        set_link(line, Some(overflow));
        Ok(())
    }

    fn has_room_to_split(&self) -> bool {
        let with_another = self.growth.buckets() + self.free.in_use() + 1;
        with_another * BUCKET_BYTES * 10 <= self.entries * TENTHS_OF_BYTES_PER_ENTRY
    }

    /// Whether the index could give memory back by shrinking.
    pub fn is_sparse(&self) -> bool {
        self.growth != FIRST_GROWTH && self.index.takes_more_than(4)
    }

    /// Replaces the two buckets that were split last by the one that they came from. False if that
    /// can't be done now.
    pub(super) fn merge_last(&mut self, hashes: &impl EntryHashes) -> bool {
        let growth = self.growth.before();
        let place = BucketId { level: growth.level, bucket: growth.split };
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        for child in place.children() {
            self.gather(child, &mut scratch);
        }
        let enough = self.free.left() >= scratch.words.len() / ENTRIES;
        let keeps = place.split_keeps_tags();
        let merges = enough && (keeps || self.retag(place, &mut scratch.words, hashes));
        if merges {
            self.write_chain(place, &scratch.words);
            self.release_ahead(growth);
            self.take_over(growth, &mut scratch);
        }
        self.scratch = scratch;
        merges
    }

    /// Publishes the new buckets to readers and frees the old overflow buckets.
    fn take_over(&mut self, growth: Growth, scratch: &mut ChainScratch) {
        self.growth = growth;
        let state = &self.index.growth;
        state.store(growth.word(), Ordering::Release);
        let before = scratch.overflow.drain(..);
        before.for_each(|overflow| self.free.give_back(overflow));
        self.publish_figures();
    }

    /// Replaces the next bucket in line by two of the next level. False if the index cannot grow.
    pub(super) fn split_next(&mut self, hashes: &impl EntryHashes) -> bool {
        let growth = self.growth;
        let place = BucketId { level: growth.level, bucket: growth.split };
        if growth.level == self.index.max_level || !self.index.reserve_level(growth.level + 1) {
            return false;
        }
        if !place.split_keeps_tags() {
            self.prefetch_keys(place, hashes);
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.clear();
        self.gather(place, &mut scratch);
        // Two chains never take more overflow buckets than the one they come from.
        let enough = self.free.left() >= scratch.overflow.len();
        let splits = enough && self.distribute(place, &mut scratch.words, hashes);
        if splits {
            self.take_over(growth.next(), &mut scratch);
            self.release_behind(growth);
        }
        self.scratch = scratch;
        splits
    }

    /// Prefetches the keys that the split after the next few will read.
    fn prefetch_keys(&self, next: BucketId, hashes: &impl EntryHashes) {
        let bucket = next.bucket + SPLITS_AHEAD;
        if bucket < 1 << next.level {
            let words = &self.first_line(BucketId { bucket, ..next })[..ENTRIES];
            let words = words.iter().map(|word| word.load(Ordering::Relaxed));
            let references = words.filter_map(Reference::of_word);
            references.for_each(|reference| hashes.prefetch_key(reference));
        }
    }

    /// Adds the words of a chain, and its overflow buckets.
    fn gather(&self, place: BucketId, scratch: &mut ChainScratch) {
        for line in self.chain(place) {
            let words = line[..ENTRIES].iter().map(|word| word.load(Ordering::Relaxed));
            scratch.words.extend(words.filter(|&word| word != 0));
            scratch.overflow.extend(linked(line));
        }
    }

    /// Writes the words of `place` to the two buckets that replace it, which readers do not see
    /// yet. Returns false if an entry is corrupt; the chain then stays until the entry is repaired.
    fn distribute(
        &mut self,
        place: BucketId,
        words: &mut [u64],
        hashes: &impl EntryHashes,
    ) -> bool {
        // Partitioned in place: the first bucket's words, then the second's.
        let mut firsts = 0;
        for at in 0..words.len() {
            if !place.goes_to_second(words[at]) {
                words.swap(firsts, at);
                firsts += 1;
            }
        }
        let [first, second] = place.children();
        let (of_first, of_second) = words.split_at_mut(firsts);
        let keeps = place.split_keeps_tags();
        let known =
            keeps || (self.retag(first, of_first, hashes) && self.retag(second, of_second, hashes));
        if known {
            self.write_chain(first, of_first);
            self.write_chain(second, of_second);
        }
        known
    }

    /// Recomputes the tags of `words` for `place`. Returns false if an entry does not hash to
    /// `place`.
    fn retag(&mut self, place: BucketId, words: &mut [u64], hashes: &impl EntryHashes) -> bool {
        let references = words.iter().copied().filter_map(Reference::of_word);
        references.for_each(|reference| hashes.prefetch_key(reference));
        for word in words {
            let Some(known) = retag(place, *word, hashes) else {
                self.rotten = Reference::of_word(*word);
                return false;
            };
            *word = known;
        }
        true
    }

    /// Writes a bucket that readers do not know yet, with as many overflow buckets as it takes.
    fn write_chain(&mut self, place: BucketId, words: &[u64]) {
        let mut chunks = words.chunks(ENTRIES);
        let first = chunks.next().unwrap_or(&[]);
        let mut next = None;
        // From the end, so that each links to one that is complete.
        for chunk in chunks.rev() {
            let overflow = self.free.take().expect("counted before the split");
            let link = Overflow::link(next);
            fill(self.index.overflow.line(overflow), chunk, link);
            next = Some(overflow);
        }
        let meta = self.next_version() | Overflow::link(next);
        fill(self.first_line(place), first, meta);
    }

    /// Gives memory of split buckets back, in steps.
    fn release_behind(&mut self, before: Growth) {
        let done = before.split + 1;
        let level_done = self.growth.level != before.level;
        if done - self.released >= RELEASE_STEP || level_done {
            let old = self.index.level(before.level);
            old.release(self.released as usize..done as usize);
            self.released = if level_done { 0 } else { done };
        }
        self.touched = match level_done {
            true => 0,
            false => self.touched.max(2 * done),
        };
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

/// The overflow bucket that follows a bucket. The writer's own stores need no ordering to it.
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

/// The word with its tag for `place`. `None` if its entry is unreadable or hashes elsewhere.
fn retag(place: BucketId, word: u64, hashes: &impl EntryHashes) -> Option<u64> {
    let reference = Reference::of_word(word)?;
    let (first, last) = place.spots();
    let hash = hashes.hash_of(reference)?;
    let belongs = (first..=last).contains(&hash.spot());
    belongs.then(|| place.tag(hash) << REFERENCE_BITS | reference.bits())
}
