//! The log's side of cleaning: which segment is cleaned next, how survivors join the log, and how their
//! sources leave it. `store/cleaner/mod.rs` has the overview.
//!
//! Copying a source's live entries does not free it yet. A recovery replays the segments that the last digest
//! on the backups names. So at every moment, the segments of that digest must hold all live entries.
//!
//! Say that segments 1 and 65 each have 40 % live entries, and 129 is the head:
//!
//! ```text
//!  step                                        a recovery replays   function
//!  the live entries go into survivor 66        1 65 129             open_survivor, emptied
//!  66 is sealed, and sent to backups           1 65 129             add_survivor
//!  all its backups have 66, also on disk       1 65 129             survivor_closed
//!  the head gets the digest "66 129"           either               omit_cleaned
//!  that digest is durable: memory is freed     66 129               free_omitted
//! ```
//!
//! Replication frees the replicas of 1 and 65 still later, when the digest is on the backups' disks
//! (`replication/syncing.rs`). Otherwise a power failure could bring back the earlier digest, which names
//! segments that no backup has.
//!
//! An emptied source is *held* while the survivor with its entries is still open. It is *leaving* once it
//! needs no more work from the cleaner, and *ready* once the next digest may omit it.
//!
//! # Invariants
//! 1. A survivor's id is above the ids of its sources and below the head's id. The reason is a tablet's
//!    *takeover position*: the end of the log when this master began to receive the tablet. A recovery
//!    ignores the tablet's entries before that position. With these ids, a relocated entry never moves from
//!    after that position to before it (rules `free-sources-after-digest` and `relocate-only-live-entries`).
//! 2. Sources leave in the order in which their cleaning began. Each leaves with the first digest
//!    after all survivors with its entries are closed on all their backups.
//! 3. A digest that omits a segment takes effect when it is durable. Until then the segment keeps
//!    its memory and replicas, because a recovery may use the previous digest.
//! 4. Once an entry of a source is relocated, that source will leave.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ramkeep_memory::Slot;
use ramkeep_wire::entry::{NewEntry, SegmentHeader};
use ramkeep_wire::{LogPosition, SegmentId, SegmentKind};

use super::segment::{ClosedSegment, OpenSegment};
use super::{CLEANER_RESERVE, Log};

/// Number of ids reserved for survivors between two heads.
pub(super) const SURVIVOR_IDS: u64 = (1 << 6) - 1;

/// A segment that the cleaner is emptying or has emptied.
#[derive(Clone, Copy, Debug)]
pub(super) struct SourceSegment {
    pub(super) id: SegmentId,
    /// The last survivor that received one of its entries.
    within: Option<SegmentId>,
    /// Whether all its live entries are in survivors.
    is_empty: bool,
}

/// Counters of the cleaner's progress since the log was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleanerSteps {
    /// Segments whose cleaning has begun.
    pub begun: u64,
    /// Survivors that were sealed.
    pub sealed: u64,
    /// Survivors that are on all their backups.
    pub safe: u64,
    /// Digests that omitted a source.
    pub left_out: u64,
    /// Segments that have left the log.
    pub gone: u64,
}

/// The sources and survivors of the cleaning in progress.
#[derive(Debug, Default)]
pub(super) struct CleaningState {
    /// The survivor that is being filled.
    filling: Option<SegmentId>,
    /// The bytes that it has.
    filled: u32,
    /// The next survivor gets the id after this one: the newest survivor or the previous head.
    last: SegmentId,
    /// Survivors that are sealed, but not closed on all their backups yet.
    unreplicated: BTreeSet<SegmentId>,
    /// Survivors that are replicated, but that no durable digest may name yet. The value is the end of the
    /// first digest that names the survivor, once that digest is appended.
    unnamed: BTreeMap<SegmentId, Option<LogPosition>>,
    /// Closed heads that the backups have not synced to disk. Such a head cannot leave the log yet.
    unsynced: BTreeSet<SegmentId>,
    /// The sources, in the order in which their cleaning began.
    pub(super) sources: VecDeque<SourceSegment>,
    /// The sequence number of each source. Thousands may wait after a table is dropped, so a linear
    /// search of `sources` would be too slow.
    source_numbers: BTreeMap<SegmentId, u64>,
    /// How many sources the last digest omits, and where that digest ends.
    left_out: Option<(usize, LogPosition)>,
    /// Segments with corrupt memory, which must not be cleaned.
    corrupt: BTreeSet<SegmentId>,
    /// Sealed survivors that replication has not been told of yet.
    new: Vec<SegmentId>,
    /// Segments that have left the log, and that replication has not been told of yet.
    gone: Vec<SegmentId>,
    steps: CleanerSteps,
}

impl CleaningState {
    pub(super) fn new(head: SegmentId) -> Self {
        Self { last: head, ..Self::default() }
    }

    /// Records a rollover. Later survivors get ids above the `sealed` head.
    pub(super) fn rolled(&mut self, sealed: SegmentId) {
        self.last = sealed;
    }

    pub(super) fn is_filling(&self) -> bool {
        self.filling.is_some()
    }

    /// Number of sources that are ready to leave the log.
    pub(super) fn ready(&self) -> usize {
        // A survivor is *safe* once it is closed on all its backups. Survivors are filled in the order of
        // their ids. So if a source's last survivor is below the first unsafe one, all its entries are safe.
        let not_safe = self.unreplicated.first().copied().into_iter().chain(self.filling);
        let first = not_safe.min().unwrap_or(SegmentId(u64::MAX));
        let is_ready = |source: &&SourceSegment| {
            let is_synced = !self.unsynced.contains(&source.id);
            let has_safe_survivors = source.within < Some(first);
            planted::hook!(LEAVE_BEFORE_SURVIVORS => let has_safe_survivors = true);
            source.is_empty && is_synced && has_safe_survivors
        };
        // No source may leave before an earlier one. Say that source 1 has a removed object, and source 65
        // has its tombstone. The cleaner drops that tombstone, because it counts on 1 leaving first. If 65
        // left first, a recovery would bring the object back.
        self.sources.iter().take_while(is_ready).count()
    }

    /// Whether the next digest names the closed segment `id`, if that digest omits the first `left_out`
    /// sources.
    pub(super) fn names(&self, id: SegmentId, left_out: usize) -> bool {
        // Sources are numbered from the start of the log's life, and `gone` of them have left the
        // queue.
        let first_named = self.steps.gone + left_out as u64;
        !self.unreplicated.contains(&id)
            && self.source_numbers.get(&id).is_none_or(|number| *number >= first_named)
    }

    /// Checks the sources and survivors against the log's `closed` segments.
    pub(super) fn check_invariants(&self, closed: &BTreeMap<SegmentId, ClosedSegment>) {
        let CleanerSteps { begun, gone, .. } = self.steps;
        assert_eq!(gone + self.sources.len() as u64, begun, "a source was lost");
        assert_eq!(self.source_numbers.len(), self.sources.len(), "each source has one number");
        for (number, SourceSegment { id, within, is_empty }) in (gone..).zip(&self.sources) {
            assert!(closed.contains_key(id), "{id:?} is cleaned, but is not closed");
            assert!(!self.corrupt.contains(id), "{id:?} is cleaned, but is corrupt");
            assert_eq!(self.source_numbers.get(id), Some(&number), "{id:?} is out of order");
            assert!(*is_empty || number + 1 == begun, "{id:?} was abandoned before it was empty");
            assert!(within.is_none_or(|to| to > *id), "{id:?} is relocated down, to {within:?}");
        }
        let omitted = self.left_out.map_or(0, |(omitted, _)| omitted);
        let ready = self.ready();
        assert!(omitted <= ready, "a digest omits {omitted} sources, but only {ready} may leave");
        for id in self.unreplicated.union(&self.corrupt) {
            assert!(closed.contains_key(id), "{id:?} awaits a copy, but has left the log");
        }
    }

    #[inline]
    fn is_source(&self, id: SegmentId) -> bool {
        self.source_numbers.contains_key(&id)
    }
}

/// A closed segment that the cleaner has chosen as a source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CleanableSegment {
    pub(crate) id: SegmentId,
    pub(crate) slot: Slot,
    pub(crate) length: u32,
}

impl CleanableSegment {
    fn of(id: SegmentId, closed: &ClosedSegment) -> Self {
        let info = closed.info();
        Self { id, slot: info.slot, length: info.length }
    }
}

impl Log {
    /// Opens a survivor if the log stays within `segments` segments. Keeps one segment free for a
    /// new head, unless the current head has room for another digest.
    pub(crate) fn open_survivor(&mut self, segments: usize) -> Option<OpenSegment> {
        let free = segments.saturating_sub(self.segment_count());
        let spare = usize::from(self.left_in_head() < self.digest_len(self.segment_count() + 1));
        let mut last = self.leaving.last;
        planted::hook!(SURVIVOR_ABOVE_HEAD => last = last.max(SegmentId(self.head.id.0 + SURVIVOR_IDS / 2)));
        let id = SegmentId(last.0 + 1);
        let is_below_head = id < self.head.id;
        planted::hook!(SURVIVOR_ABOVE_HEAD => let is_below_head = true);
        if !is_below_head {
            // The ids below the head are used up, so roll over. If that fails, the cleaner retries.
            let _ = self.roll(0, segments);
            return None;
        }
        // If the head has no room for another digest, the last free segment is kept for a new head. Without a
        // further digest no source could leave, and the log would stay full for ever.
        if free <= spare {
            return None;
        }
        let appender = self.memory.claim()?;
        let slot = appender.slot();
        let key = self.config.key.as_ref();
        let mut survivor = OpenSegment::new(id, SegmentKind::Survivor, appender, key);
        self.opened(slot, id);
        let header = self.header(id, SegmentKind::Survivor);
        survivor.append(&[header], header.encoded_len());
        self.leaving.last = id;
        debug_assert!(self.leaving.filling.is_none(), "one survivor is filled at a time");
        self.leaving.filling = Some(id);
        Some(survivor)
    }

    /// Adds the sealed survivor to the log, and queues it for replication.
    pub(crate) fn add_survivor(&mut self, survivor: OpenSegment) {
        let (id, closed) = survivor.close();
        self.leaving.steps.sealed += 1;
        debug_assert_eq!(self.leaving.filling, Some(id), "only the open survivor is sealed");
        debug_assert!(!self.closed.contains_key(&id), "no two segments share an id");
        self.leaving.filling = None;
        self.leaving.filled = 0;
        self.closed.insert(id, closed);
        if self.is_replicated() {
            self.leaving.unreplicated.insert(id);
            self.leaving.new.push(id);
        }
    }

    /// Lets readers see the survivor's entries before the backups have them. That is safe, because the
    /// originals are durable, and stay in the log until the survivor is replicated.
    #[inline]
    pub(crate) fn relocated(&self, survivor: &OpenSegment) {
        self.durability.relocated(survivor.slot(), survivor.length());
    }

    /// Records that a survivor is closed on all its backups. Idempotent.
    pub fn survivor_closed(&mut self, id: SegmentId) {
        let was_not = self.leaving.unreplicated.remove(&id);
        planted::hook!(SURVIVOR_MOVES_DURABLE => self.durability.set_head_durable(self.head.slot(), self.head.length()));
        self.leaving.steps.safe += u64::from(was_not);
        self.leaving.unnamed.extend(was_not.then_some((id, None)));
    }

    /// Records whether the backups have synced a closed head. Until then it stays in the log.
    pub fn set_head_synced(&mut self, id: SegmentId, is_synced: bool) {
        planted::hook!(UNSYNCED_HEAD_LEAVES => let is_synced = true);
        if is_synced {
            self.leaving.unsynced.remove(&id);
        } else {
            self.leaving.unsynced.insert(id);
        }
    }

    pub fn cleaner_steps(&self) -> CleanerSteps {
        self.leaving.steps
    }

    /// Chooses the next source: the segment with the best [score](Self::score). Returns `None` if even
    /// cleaning all segments would not free a whole one.
    ///
    /// `left` is the free bytes of the open survivor. While a survivor is open, only segments with lower ids
    /// qualify (invariant 1). `live_bytes` gives the bytes that cleaning a slot would relocate.
    ///
    /// The choice falls back to the oldest segment in two cases:
    /// - No single segment gains anything, but several together do. Cleaning them in order packs them.
    /// - The gain is in live tombstones. A tombstone is newer than its object, so cleaning the oldest
    ///   segments first removes the objects, and their tombstones then die.
    pub(crate) fn choose_source(
        &self,
        left: usize,
        live_bytes: impl Fn(Slot) -> u64,
    ) -> Option<CleanableSegment> {
        let below = self.leaving.filling.unwrap_or(self.head.id);
        let size = self.segment_size() as u64;
        let mut best = None;
        let mut oldest = None;
        let mut all = left as u64;
        let mut tombstones = 0;
        let mut segments = 0;
        // The cleaner cannot remove a corrupt or adopted segment. So tombstones for its objects stay live.
        let corrupt = self.leaving.corrupt.iter().chain([&SegmentId::ADOPTED]);
        let corrupt: Vec<Slot> = corrupt.filter_map(|id| self.slot_of(*id)).collect();
        for (id, closed) in &self.closed {
            if !self.is_cleanable(*id) {
                continue;
            }
            let slot = closed.slot.slot();
            let live = live_bytes(slot);
            let free = size.saturating_sub(live);
            // All other tombstones die when their objects' segments are cleaned, so they are a
            // possible gain.
            let lasting = corrupt.iter().map(|of| self.usage.tombstones_of(slot, *of));
            tombstones += self.usage.tombstones(slot) - lasting.sum::<u64>();
            all += free;
            segments += 1;
            // A segment above the open survivor counts towards the total gain, but cannot be chosen: only a
            // later survivor may take its entries (invariant 1).
            let is_too_high = *id >= below;
            planted::hook!(SURVIVOR_BELOW_SOURCE => let is_too_high = false);
            if is_too_high {
                continue;
            }
            let choice = CleanableSegment::of(*id, closed);
            oldest = oldest.or(Some(choice));
            let score = self.score(*id, slot, live);
            if free > self.usage.waste_of(slot) && best.is_none_or(|(known, _)| score > known) {
                // A segment without live entries is always worth cleaning, and none is better.
                if live == 0 {
                    return Some(choice);
                }
                best = Some((score, choice));
            }
        }
        // Cleaning is worth it only if it frees a whole segment beyond the unused ends that the survivors
        // will have.
        let kept = size + self.usage.waste(segments);
        match best {
            Some((_, best)) if all >= kept => Some(best),
            _ => oldest.filter(|_| all + tombstones >= kept),
        }
    }

    /// The segments with at most `bytes` live bytes that can be cleaned now, the oldest first.
    /// `live_bytes` is as for [`Self::choose_source`].
    pub(crate) fn sources_with_at_most(
        &self,
        bytes: u64,
        live_bytes: impl Fn(Slot) -> u64,
    ) -> impl Iterator<Item = CleanableSegment> {
        let below = self.leaving.filling.unwrap_or(self.head.id);
        let all = self.closed.range(..below);
        all.map(|(id, closed)| CleanableSegment::of(*id, closed))
            .filter(move |segment| live_bytes(segment.slot) <= bytes)
            .filter(|segment| self.is_cleanable(segment.id))
    }

    /// How much a segment with `live` bytes is worth cleaning: gain times age, divided by cost (Rumble et
    /// al., FAST'14, section 3.1).
    ///
    /// The gain is the bytes that cleaning frees. The cost is reading the segment and writing its live bytes.
    /// Age counts because a young segment is still losing entries, so waiting makes it cheaper. Say that
    /// segment A is 1/4 live at age 10, and B is 1/2 live at age 30. A scores 0.75 * 10 / 1.25 = 6, and B
    /// scores 0.5 * 30 / 1.5 = 10. So B is cleaned first.
    pub(super) fn score(&self, id: SegmentId, slot: Slot, live: u64) -> u128 {
        let size = self.segment_size() as u64;
        let gain = size.saturating_sub(live + self.usage.waste_of(slot));
        // The age is that of the segment, so a survivor starts young. Using the age of its entries instead
        // causes 50 % more copying under uniform overwrites.
        let age = self.head.id.0.saturating_sub(id.0).max(1);
        match live {
            0 => u128::MAX,
            _ => u128::from(gain) * u128::from(age) / u128::from(size + live),
        }
    }

    fn is_cleanable(&self, id: SegmentId) -> bool {
        let leaving = &self.leaving;
        let is_known = leaving.unreplicated.contains(&id) || leaving.corrupt.contains(&id);
        !is_known && !leaving.is_source(id)
    }

    /// Marks a segment's memory as corrupt. Returns whether the segment will be repaired.
    pub(crate) fn mark_corrupt(&mut self, id: SegmentId) -> bool {
        let is_source = self.leaving.is_source(id);
        let can_be_repaired = self.closed.contains_key(&id) && !is_source;
        if can_be_repaired && self.leaving.corrupt.insert(id) {
            tracing::error!(segment = %id, "corrupt segment in memory; asking a backup for a copy");
        }
        // A corrupt source is not marked, because its cleaning has begun, perhaps from a backup's copy. The
        // corrupt bytes are gone when the source leaves.
        (can_be_repaired || is_source) && self.is_replicated()
    }

    /// The corrupt segments, which need a backup's copy.
    pub(crate) fn corrupt(&self) -> &BTreeSet<SegmentId> {
        &self.leaving.corrupt
    }

    /// Begins to clean a corrupt segment from its copy. `None` if it has left the log.
    pub(crate) fn repair(&mut self, id: SegmentId) -> Option<CleanableSegment> {
        let was_corrupt = self.leaving.corrupt.remove(&id);
        let closed = self.closed.get(&id).filter(|_| was_corrupt)?;
        let choice = CleanableSegment::of(id, closed);
        self.begin_source(id).then_some(choice)
    }

    /// Registers a segment as the current source. Returns false if it is known to be corrupt.
    pub(crate) fn begin_source(&mut self, id: SegmentId) -> bool {
        // The cleaner verifies without the lock, and another thread may have found damage
        // meanwhile.
        if self.leaving.corrupt.contains(&id) {
            return false;
        }
        let earlier = self.leaving.source_numbers.insert(id, self.leaving.steps.begun);
        debug_assert!(earlier.is_none(), "a segment is cleaned once");
        let last = self.leaving.sources.back();
        debug_assert!(last.is_none_or(|source| source.is_empty), "one source is cleaned at a time");
        self.leaving.steps.begun += 1;
        self.leaving.sources.push_back(SourceSegment { id, within: None, is_empty: false });
        true
    }

    /// Records that a survivor received an entry of the current source.
    #[inline]
    pub(crate) fn record_relocation(&mut self, survivor: &OpenSegment) {
        self.leaving.filled = survivor.length();
        let source = self.current_source();
        debug_assert!(source.id < survivor.id, "a survivor's id is above those of its sources");
        source.within = Some(survivor.id);
    }

    /// Records that all live entries of the current source are in survivors.
    pub(crate) fn emptied(&mut self) {
        self.current_source().is_empty = true;
    }

    #[inline]
    fn current_source(&mut self) -> &mut SourceSegment {
        let source = self.leaving.sources.back_mut().expect("the cleaner has begun a source");
        debug_assert!(!source.is_empty, "a source is emptied once");
        source
    }

    /// Survivors that are sealed, but not on all their backups yet.
    pub(crate) fn unreplicated_survivors(&self) -> usize {
        self.leaving.unreplicated.len()
    }

    /// The number of sources that wait to leave.
    pub(crate) fn waiting_sources(&self) -> usize {
        self.leaving.sources.len()
    }

    /// Counts the *leaving* sources, which need no more work from the cleaner. They wait only for backups or
    /// a snapshot.
    pub(crate) fn leaving_sources(&self) -> usize {
        self.sealed_sources().count()
    }

    fn sealed_sources(&self) -> impl Iterator<Item = &SourceSegment> {
        let CleaningState { sources, filling, .. } = &self.leaving;
        let is_held = |source: &SourceSegment| filling.is_some() && source.within == *filling;
        sources.iter().take_while(move |source| source.is_empty && !is_held(source))
    }

    /// The bytes that cleaning will gain from the sources that are not leaving yet: their size, less the
    /// bytes that are or will be in the open survivor. `leaving` is [`Self::leaving_sources`].
    pub(crate) fn gain_of_open_survivor(&self, leaving: usize) -> u64 {
        let CleaningState { sources, filled, .. } = &self.leaving;
        let current = sources.back().filter(|source| !source.is_empty);
        let uncopied = current.and_then(|source| self.live_bytes(source.id)).unwrap_or(0);
        let whole = (sources.len() - leaving) * self.segment_size();
        (whole as u64).saturating_sub(uncopied + u64::from(*filled))
    }

    /// How many segments of the cleaner's reserve the log may use on top of the limit for clients (rule
    /// `share-memory-with-cleaner`).
    ///
    /// The open survivor counts as one. Each leaving source counts as another, because its memory will refill
    /// the reserve without further cleaning.
    ///
    /// The last segment of the reserve is never lent: a new head may need it for the digest that frees those
    /// sources. A growing index can take that segment's memory. So a second segment is kept, unless the
    /// digest fits in the head (`digest_fits`).
    #[inline]
    pub(crate) fn lent_segments(&self, digest_fits: bool) -> usize {
        let filling = usize::from(self.leaving.is_filling());
        // A leaving source still takes frames on the backups. While frames are scarce, the log must not grow
        // in its place.
        if self.frames.are_scarce() {
            return filling;
        }
        planted::hook!(LEND_THE_DIGESTS_ROOM => let digest_fits = true);
        let most = CLEANER_RESERVE - 1 - usize::from(!digest_fits);
        filling + self.sealed_sources().take(most - filling).count()
    }

    /// Whether a digest still fits after a group of `len` bytes, in the head that would take this group.
    #[inline]
    pub(crate) fn digest_fits_behind(&self, len: usize) -> bool {
        let segments = self.segment_count() + 1;
        let left = self.left_in_head().checked_sub(len);
        let left = left.unwrap_or_else(|| self.new_head_capacity(segments).saturating_sub(len));
        left >= self.digest_len(segments)
    }

    /// Counts the *held* sources, which cannot leave until the open survivor is sealed.
    pub(crate) fn held_sources(&self) -> usize {
        let filling = self.leaving.filling;
        let is_held = |source: &&SourceSegment| filling.is_some() && source.within == filling;
        self.leaving.sources.iter().filter(is_held).count()
    }

    /// Whether the open survivor holds at least one source, while at least `others` further sources wait to
    /// leave. Sources leave in order, so a held source blocks all later ones.
    pub(crate) fn survivor_blocks(&self, others: usize) -> bool {
        let waiting = self.waiting_sources();
        waiting > others && (1..=waiting - others).contains(&self.held_sources())
    }

    /// Whether the segment `victim` stays in the log longer than the current source. If so, the source's
    /// tombstones for objects in `victim` must be relocated, or a recovery would bring those objects back.
    #[inline]
    pub(crate) fn outlives(&self, victim: SegmentId) -> bool {
        let leaving = &self.leaving;
        let is_new = || leaving.filling == Some(victim) || leaving.unreplicated.contains(&victim);
        planted::hook!(FORGET_NEW_SURVIVORS if is_new() => return false);
        let is_there = self.slots.contains_key(&victim);
        // Sources leave in order, so another source leaves no later than the current one.
        is_there && !leaving.is_source(victim)
    }

    /// The slot of a segment, or of the survivor that is being filled.
    #[inline]
    pub(crate) fn slot_of(&self, id: SegmentId) -> Option<Slot> {
        self.slots.get(&id).copied()
    }

    /// Appends a digest that omits the sources that can leave. Rolls over if the head has no room.
    pub(crate) fn omit_cleaned(&mut self, segments: usize) {
        // The log tracks only the latest digest that omits sources. A second digest would replace the first,
        // whose sources would then wait until the second is durable.
        if self.leaving.left_out.is_some() || self.leaving.ready() == 0 {
            return;
        }
        // If the log is rolling over already or lacks memory, a later call retries.
        let _ = self.append_digest(segments);
    }

    /// Records which sources the digest just appended omits, and which survivors it is the first to name.
    pub(super) fn record_digest(&mut self) {
        let appended = self.appended_position();
        let durable = self.durability.position();
        self.leaving.unnamed.retain(|_, end| *end.get_or_insert(appended) > durable);
        let ready = self.leaving.ready();
        self.leaving.left_out = (ready > 0).then_some((ready, appended));
        self.leaving.steps.left_out += u64::from(ready > 0);
    }

    /// Frees the segments that the last digest omits, once that digest is durable and no snapshot
    /// holds them.
    pub(crate) fn free_omitted(&mut self) {
        let durable = self.durability.position();
        planted::hook!(FREE_BEFORE_DURABLE => let durable = LogPosition(u64::MAX));
        let is_due = |left_out: &mut (usize, LogPosition)| left_out.1 <= durable;
        let Some((omitted, end)) = self.leaving.left_out.take_if(is_due) else {
            return;
        };
        let sources = self.leaving.sources.iter().take(omitted);
        // A source that a snapshot still reads also keeps the later ones, because they leave in
        // order.
        let count = sources.take_while(|source| !self.export.holds(source.id)).count();
        self.leaving.left_out = (count < omitted).then_some((omitted - count, end));
        for source in self.leaving.sources.drain(..count) {
            debug_assert!(source.is_empty, "only an emptied source is freed");
            let closed = self.closed.remove(&source.id);
            let closed = closed.expect("a source is in the log until it has left");
            let number = self.leaving.source_numbers.remove(&source.id);
            debug_assert_eq!(number, Some(self.leaving.steps.gone), "sources leave in order");
            self.slots.remove(&source.id);
            self.usage.left(closed.slot.slot());
            // Readers may still be inside the segment. Its slot is reused only after their guards
            // have ended.
            self.memory.free(closed.slot);
            self.leaving.gone.push(source.id);
            self.leaving.steps.gone += 1;
        }
    }

    /// The closed segments that a standby may index. A survivor is listed only once a durable digest names it
    /// (rule `standby-stays-behind-end`). In the standby's index, the survivor's copies replace their
    /// originals. If the last digest lacked the survivor, the standby would not adopt it, and those objects
    /// would seem absent.
    pub fn listed_segments(&self) -> impl Iterator<Item = SegmentId> {
        let durable = self.durability.position();
        let CleaningState { unreplicated, unnamed, .. } = &self.leaving;
        let is_named = move |id: &SegmentId| {
            planted::hook!(FOLLOW_UNNAMED_SURVIVOR => return true);
            unnamed.get(id).is_none_or(|end| end.is_some_and(|end| end <= durable))
        };
        self.closed.keys().copied().filter(|id| !unreplicated.contains(id)).filter(is_named)
    }

    /// The oldest segment that is in the log, or whose removal replication has not seen yet.
    pub(crate) fn oldest_segment(&self) -> SegmentId {
        let all = self.closed.keys().next().into_iter().chain(&self.leaving.gone).copied();
        let all = all.chain(self.previous_head()).chain([self.head.id]);
        all.min().unwrap_or_default()
    }

    /// The segments that have left the log since the last call.
    pub fn take_gone(&mut self) -> Vec<SegmentId> {
        self.free_omitted();
        std::mem::take(&mut self.leaving.gone)
    }

    /// The survivors that were sealed since the last call.
    pub fn take_survivors(&mut self) -> Vec<SegmentId> {
        std::mem::take(&mut self.leaving.new)
    }

    /// The first entry of a segment.
    pub(super) fn header<'a>(&self, segment: SegmentId, kind: SegmentKind) -> NewEntry<'a> {
        NewEntry::SegmentHeader(SegmentHeader {
            kind,
            cluster: self.config.cluster,
            master: self.config.master,
            segment,
            size: self.config.segment_size,
        })
    }
}
