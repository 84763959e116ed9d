//! Follows the log of a live master: indexes the segments that it closes, and drops those that its
//! cleaner frees. Nothing here is durable, and any inconsistency restarts the follower.
//!
//! The follower has only closed segments, and gets them late. Say that the cleaner copies `x` from segment 1
//! into survivor 66, and a client then removes `x`:
//!
//! ```text
//!  segment   has               state at the standby
//!  1         x, version 4      indexed
//!  66        x, version 4      listed, but the replica has not arrived
//!  129       tombstone of x    indexed
//! ```
//!
//! When 66 arrives, its `x` loses against the tombstone, which the index keeps for this purpose. Had the
//! follower dropped 129 first, `x` would be back.
//!
//! # Invariants
//! 1. Segments are indexed in ascending order, and never past a missing one. A survivor may arrive
//!    late, with objects that have since died. So no segment is dropped while there is a gap below
//!    an indexed segment: it may hold the only evidence of those deaths (rule `standby-indexes-in-order`).
//! 2. Only entries of the master's tablets apply, from their takeovers on. For a new tablet, the
//!    segments since its takeover are reindexed. A range that returns invalidates the
//!    follower (rule `standby-follows-takeovers`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use ramkeep_memory::Slot;
use ramkeep_wire::entry::{DigestItem, Entry};
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::limits::MAX_TABLETS;
use ramkeep_wire::order::{LostTablet, TabletGrant};
use ramkeep_wire::standby::DataSize;
use ramkeep_wire::{KeyHash, LogPosition, SegmentId, SegmentKind, ServerId};

use crate::index::Reference;
use crate::state::{
    Completions, DamagedLoan, IndexedReplica, LentReplica, NewKeyEntry, Remainder, Removals,
    ReplicaIndex, Tablets,
};
use crate::store::engine::Store;

/// Bytes per step, unless one entry is longer.
const STEP_BYTES: usize = 16 << 10;
/// The usual number of small objects among them.
const STEP_ENTRIES: usize = 128;
/// Prefetch distance, in entries, for a key's currently indexed entry.
const PREFETCH_DISTANCE: usize = 8;
/// Maximum freed segments whose frames a follower pins while it waits for a missing segment.
const MAX_PINNED: usize = 16;

/// The latest state of a master's log.
#[derive(Clone, Debug, Default)]
pub struct FollowedLog {
    /// Its closed segments, each with this server's replica once that is ready.
    pub segments: BTreeMap<SegmentId, Option<LentReplica>>,
    pub tablets: Vec<LostTablet>,
    /// Its live data.
    pub size: DataSize,
    /// The sorted indexes of its tables.
    pub indexes: Indexes,
}

/// A pass through the entries of one replica.
#[derive(Clone, Copy, Debug)]
struct Walk {
    slot: Slot,
    at: usize,
    is_drop: bool,
    /// Whether the replica is a head, and the index has exactly the segments that were listed before it. Each of its
    /// overwrites then names the segment in which the index has their key (rule `replace-unread-only-if-unique`).
    is_next_head: bool,
}

/// The state that a follower hands to a failover.
#[derive(Debug)]
pub(crate) struct FollowedData {
    pub(crate) replicas: ReplicaIndex,
    /// The segments of the last digest that are indexed, and the others.
    pub(crate) indexed: Vec<DigestItem>,
    pub(crate) unindexed: Vec<DigestItem>,
    pub(crate) calls: Completions,
    pub(crate) removals: Removals,
    pub(crate) remainder: Remainder,
}

/// The index of another master's log, in this server's replicas of it.
#[derive(Debug)]
pub struct Follower {
    master: ServerId,
    log: FollowedLog,
    /// All ranges that the master has had since this follower began.
    tablets: Tablets,
    pub(super) replicas: ReplicaIndex,
    /// The slots of the replicas that the index may name.
    slots: BTreeMap<SegmentId, Slot>,
    /// The segments in `slots` that are not indexed completely.
    unfinished: BTreeSet<SegmentId>,
    /// The segments in `slots` that the log no longer lists.
    unlisted: BTreeSet<SegmentId>,
    /// The listed segments that are not indexed completely.
    pending: BTreeSet<SegmentId>,
    /// The highest segment whose indexing has begun.
    highest: SegmentId,
    walk: Option<Walk>,
    /// The copy of the entries of one step.
    buffer: Vec<u8>,
    /// Whether the follower is idle until the next update.
    is_caught_up: bool,
    /// Results of calls that clients may still retry.
    calls: Completions,
    removals: Removals,
    is_invalidated: bool,
}

impl Follower {
    /// A follower that has indexed nothing.
    ///
    /// # Errors
    /// If the system has no address space for its index.
    pub fn new(store: &Store, master: ServerId) -> io::Result<Self> {
        let budget = store.writer().account().budget();
        let calls = Completions::with_ended_clients(store.writer().completions().ended());
        let buckets = budget / size_of::<ramkeep_memory::CacheLine>() as u64;
        let buckets = usize::try_from(buckets).unwrap_or(usize::MAX).min(1 << 31);
        Ok(Self {
            master,
            log: FollowedLog::default(),
            tablets: Tablets::new(*store.hasher()),
            replicas: ReplicaIndex::new(*store.hasher(), buckets)?,
            slots: BTreeMap::new(),
            unfinished: BTreeSet::new(),
            unlisted: BTreeSet::new(),
            pending: BTreeSet::new(),
            highest: SegmentId(0),
            walk: None,
            buffer: Vec::new(),
            is_caught_up: false,
            calls,
            removals: Removals::default(),
            is_invalidated: false,
        })
    }

    pub fn master(&self) -> ServerId {
        self.master
    }

    /// Whether this follower cannot continue, and must be replaced.
    pub fn is_invalidated(&self) -> bool {
        self.is_invalidated
    }

    /// How many listed segments are indexed, and how many are not.
    pub fn progress(&self) -> (usize, usize) {
        (self.log.segments.len() - self.pending.len(), self.pending.len())
    }

    /// Whether it is between two segments, where its progress changes.
    pub fn is_between_segments(&self) -> bool {
        self.walk.is_none() && !self.is_caught_up
    }

    /// Applies the latest state of the log. A new loan of an indexed replica replaces the old one.
    pub fn follow(&mut self, log: FollowedLog) {
        self.follow_tablets(&log.tablets);
        if log.indexes != self.log.indexes {
            self.replicas.define_sorted(&log.indexes);
        }
        for (id, slot) in &self.slots {
            if let Some(Some(new)) = log.segments.get(id)
                && let Some(IndexedReplica { replica, .. }) = self.replicas.slots.at_mut(*slot)
                && replica.certificate == new.certificate
                && replica.len() == new.len()
            {
                *replica = new.clone();
            }
        }
        self.pending = log.segments.keys().copied().filter(|id| !self.is_indexed(*id)).collect();
        self.unlisted =
            self.slots.keys().copied().filter(|id| !log.segments.contains_key(id)).collect();
        self.log = log;
    }

    /// Forgets the results of the clients whose leases `store` knows to have ended.
    pub fn forget_ended_clients(&mut self, store: &Store) {
        let pages = store.writer().completions().ended().pages();
        pages.iter().for_each(|page| self.calls.clients_ended(page));
    }

    /// Adds the master's current tablets to those that are followed.
    pub fn follow_tablets(&mut self, tablets: &[LostTablet]) {
        self.is_caught_up = false;
        for lost in tablets {
            if self.knows(lost) {
                continue;
            }
            planted::hook!(FOLLOW_RETURNED_RANGE => self.tablets.remove_range(&lost.range));
            // The index may hold the range's objects from before it left, and they may have been
            // removed elsewhere since.
            self.is_invalidated |= self.tablets.overlapping(&lost.range).is_some()
                || self.tablets.take(lost.range, lost.takeover).is_err();
            planted::hook!(FOLLOW_SKIPS_NEW_TABLET => continue);
            // These segments were indexed while the tablet was unknown, so its entries were
            // skipped.
            let since = self.slots.range(lost.takeover.segment()..);
            self.unfinished.extend(since.map(|(id, _)| *id));
            self.pending.extend(self.unfinished.difference(&self.unlisted));
            self.walk.take_if(|walk| !walk.is_drop);
        }
        self.is_invalidated |= self.tablets.iter().count() > MAX_TABLETS;
    }

    /// Whether all of a tablet is known. A merge lowers a takeover without making more entries count,
    /// whereas a range that returns has a higher one.
    fn knows(&self, lost: &LostTablet) -> bool {
        let TabletGrant { table, mut first, last } = lost.range;
        while let Some(known) = self.tablets.tablet_of(table, first)
            && known.takeover >= lost.takeover
        {
            if last <= known.range.last {
                return true;
            }
            first = KeyHash(known.range.last.0 + 1);
        }
        false
    }

    /// Indexes or drops some entries. Returns false if there is nothing to do.
    ///
    /// # Errors
    /// If a replica is damaged. That invalidates the follower.
    pub fn step(&mut self) -> Result<bool, DamagedLoan> {
        if self.is_invalidated || self.is_caught_up {
            return Ok(false);
        }
        let Some(walk) = self.walk.take().or_else(|| self.next_walk()) else {
            self.is_caught_up = true;
            return Ok(false);
        };
        let stepped = if walk.is_drop { self.drop_some(walk) } else { self.index_some(walk) };
        self.is_invalidated |= stepped.is_err();
        stepped.map(|()| true)
    }

    /// As [`Self::step`]. If that has nothing to do, does some of the work that no failover waits for:
    /// shrinks the hash index, or builds a new sorted index.
    ///
    /// # Errors
    /// If a replica is damaged. That invalidates the follower.
    pub fn work(&mut self) -> Result<bool, DamagedLoan> {
        if self.step()? || self.is_invalidated {
            return Ok(!self.is_invalidated);
        }
        let worked = self.replicas.shrink().and_then(|more| Ok(more || self.replicas.sort()?));
        self.is_invalidated |= worked.is_err();
        worked
    }

    pub fn sorted_bytes(&self) -> u64 {
        self.replicas.sorted.bytes
    }

    fn is_indexed(&self, id: SegmentId) -> bool {
        self.slots.contains_key(&id) && !self.unfinished.contains(&id)
    }

    fn next_walk(&mut self) -> Option<Walk> {
        let mut pending = self.pending.iter().map(|id| (id, &self.log.segments[id]));
        let next = pending.next();
        planted::hook!(FOLLOW_PAST_GAP => let next = next.into_iter().chain(pending).find(|(_, replica)| replica.is_some()));
        // A pending segment below an indexed one is a late survivor. Its objects may have died, and
        // a freed segment may hold the only proof.
        let may_drop = next.is_none_or(|(id, _)| *id > self.highest);
        planted::hook!(DROP_BEFORE_SURVIVORS => let may_drop = true);
        if may_drop && let Some(id) = self.unlisted.first() {
            return Some(Walk { slot: self.slots[id], at: 0, is_drop: true, is_next_head: false });
        }
        let (&id, replica) = next?;
        let slot = match (self.slots.get(&id), replica) {
            (Some(slot), _) => *slot,
            (None, Some(replica)) => self.replicas.slots.add(id, replica.clone()),
            (None, None) => {
                // Each freed segment that is kept occupies a frame which the backup needs. Starting
                // over releases them.
                self.is_invalidated |= self.unlisted.len() > MAX_PINNED;
                return None;
            }
        };
        self.slots.insert(id, slot);
        self.unfinished.insert(id);
        let is_newest = id > self.highest;
        self.highest = self.highest.max(id);
        // Its header tells whether it is a head.
        Some(Walk { slot, at: 0, is_drop: false, is_next_head: is_newest })
    }

    fn index_some(&mut self, mut walk: Walk) -> Result<(), DamagedLoan> {
        let indexed = self.replicas.slots.at(walk.slot).expect("a walk has its replica");
        let id = indexed.id;
        let replica = indexed.replica.clone();
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut batch = Vec::with_capacity(STEP_ENTRIES);
        let mut is_foreign = false;
        let end = replica.visit_entries(walk.at, STEP_BYTES, &mut buffer, |at, entry| {
            let header =
                if let Entry::SegmentHeader(header) = &entry { Some(header) } else { None };
            let own_header = header.filter(|it| it.master == self.master && it.segment == id);
            // Checksums show that entries are intact. Only the header shows that the frame holds
            // the right segment.
            is_foreign |= own_header.is_some() != (at == 0);
            walk.is_next_head &= own_header.is_none_or(|header| header.kind == SegmentKind::Head);
            if !is_foreign
                && let Some(hash) = self.record_metadata(&entry, LogPosition::new(id, at as u32))
            {
                let spot = entry.spot(hash);
                self.replicas.index().prefetch(spot);
                let victim = overwritten_segment(&entry).filter(|_| walk.is_next_head);
                let last_in = victim.and_then(|victim| self.slots.get(&victim).copied());
                let reference = Reference::new(walk.slot, at);
                batch.push(NewKeyEntry { entry, spot, reference, last_in });
            }
        });
        let at = end.filter(|_| !is_foreign).ok_or(DamagedLoan(id))?;
        batch.iter().for_each(|new| self.replicas.index().prefetch_overflow(new.spot));
        for (turn, new) in batch.iter().enumerate() {
            if let Some(later) = batch.get(turn + PREFETCH_DISTANCE)
                && later.last_in.is_none()
            {
                self.replicas.prefetch_likely(later.spot);
            }
            self.is_invalidated |= !self.replicas.record(new)?;
        }
        self.buffer = buffer;
        if at < replica.len() {
            self.walk = Some(Walk { at, ..walk });
        } else {
            self.unfinished.remove(&id);
            self.pending.remove(&id);
        }
        Ok(())
    }

    /// Records completions and removals. Returns the hash of an object or tombstone to index.
    fn record_metadata(&mut self, entry: &Entry<'_>, at: LogPosition) -> Option<KeyHash> {
        let (table, hash) = entry.table_and_hash(self.tablets.hasher())?;
        let counts =
            self.tablets.tablet_of(table, hash).is_some_and(|tablet| at >= tablet.takeover);
        match entry {
            Entry::Completion(completion) => {
                // An ack id holds for all calls of its client, so it applies even if the entry's
                // tablet does not count.
                if self.calls.apply_ack(completion) && counts {
                    self.calls.replayed(completion, LogPosition::ZERO, None);
                }
                return None;
            }
            Entry::Tombstone(dead) if counts && !dead.table.is_shadow() => {
                self.removals.record_table(table, dead.version);
            }
            Entry::Tombstone(_)
            | Entry::Object(_)
            | Entry::SafeVersion(_)
            | Entry::SegmentHeader(_)
            | Entry::Digest(_)
            | Entry::Active(_) => {}
        }
        counts.then_some(hash)
    }

    /// Removes a batch of a freed segment's entries from the index. Releases the replica at the
    /// end.
    fn drop_some(&mut self, walk: Walk) -> Result<(), DamagedLoan> {
        let indexed = self.replicas.slots.at(walk.slot).expect("a walk has its replica");
        let id = indexed.id;
        // Survivors have usually replaced all its live entries, so the walk often ends early.
        if indexed.references == 0 {
            self.replicas.slots.release(walk.slot);
            self.slots.remove(&id);
            if !self.unlisted.remove(&id) {
                // A later listing has named it again.
                self.pending.insert(id);
            }
            self.unfinished.remove(&id);
            return Ok(());
        }
        let mut batch = Vec::with_capacity(STEP_ENTRIES);
        // If references remain after the last entry, the replica is not what was indexed, and the read
        // at its end fails.
        let end =
            indexed.replica.visit_entries(walk.at, STEP_BYTES, &mut self.buffer, |at, entry| {
                if matches!(entry, Entry::Object(_) | Entry::Tombstone(_))
                    && let Some((_, hash)) =
                        entry.table_and_hash(self.tablets.hasher()).filter(|_| at > 0)
                {
                    let spot = entry.spot(hash);
                    self.replicas.index().prefetch(spot);
                    batch.push((spot, Reference::new(walk.slot, at)));
                }
            });
        let at = end.ok_or(DamagedLoan(id))?;
        batch.iter().for_each(|(spot, _)| self.replicas.index().prefetch_overflow(*spot));
        batch.into_iter().for_each(|(spot, reference)| self.replicas.forget(spot, reference));
        self.walk = Some(Walk { at, ..walk });
        Ok(())
    }

    /// Consumes the follower for a failover of `tablets`, given the log's last `digest`. `None` if
    /// the index is unusable for that (rule `standby-stays-behind-end`).
    pub(crate) fn into_data(
        self,
        digest: &[DigestItem],
        tablets: &Tablets,
    ) -> Option<FollowedData> {
        let is_held = |item: &&DigestItem| self.slots.contains_key(&item.segment);
        let (indexed, unindexed): (Vec<DigestItem>, Vec<DigestItem>) =
            digest.iter().partition(is_held);
        // The digest is the crashed master's own word. A replica that differs from it is not a part
        // of the log.
        let fits = |item: &DigestItem| {
            let held = self.replicas.slots.at(self.slots[&item.segment]);
            self.is_indexed(item.segment)
                && held.is_some_and(|held| {
                    held.replica.certificate == item.certificate
                        && held.replica.len() == item.length as usize
                })
        };
        if self.is_invalidated || indexed.is_empty() || !indexed.iter().all(fits) {
            return None;
        }
        let remainder = Remainder::new(&self.log.size, &self.log.tablets, tablets);
        let Self { replicas, calls, removals, .. } = self;
        Some(FollowedData { replicas, indexed, unindexed, calls, removals, remainder })
    }

    /// Flips a bit of an indexed replica. Returns false if there is no such byte.
    pub fn flip(&mut self, segment: SegmentId, offset: usize) -> bool {
        self.replicas.slots.flip(segment, offset).is_some()
    }
}

/// The segment of the version that an entry overwrites. Only the writes of clients name one, and that version then was
/// the key's highest in the log. A tombstone names a segment too, but a replay logs tombstones in any order.
fn overwritten_segment(entry: &Entry<'_>) -> Option<SegmentId> {
    if let Entry::Object(object) = entry { object.replaces } else { None }
}
