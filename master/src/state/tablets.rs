//! The tablets that this master owns. Looked up without a lock; changed under the writer's.
//!
//! # Invariants
//! 1. Tablets do not overlap.
//! 2. An [`Owned`] exists only for a table and key hash that lay in a tablet when it was made.
//!    Operations take one instead of table and hash, so that none can skip the lookup.

use std::collections::BTreeSet;

use ramkeep_wire::data::{HashRanges, Status};
use ramkeep_wire::entry::Object;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::transaction::{Participant, RecordKey};
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, ServerId, Spot, TableId, Version};

use crate::state::answer::{MutationAnswer, RefusedOp};

/// Proof that this master owns a key's tablet, with the key's table and hash. See [`Tablets`].
#[derive(Clone, Copy, Debug)]
pub struct Owned<'k> {
    table: TableId,
    hash: KeyHash,
    key: &'k [u8],
}

impl<'k> Owned<'k> {
    #[inline]
    pub fn table(self) -> TableId {
        self.table
    }

    #[inline]
    pub fn hash(self) -> KeyHash {
        self.hash
    }

    /// The key's place in the index.
    #[inline]
    pub fn spot(self) -> Spot {
        Spot::of_entry(self.table, self.key, self.hash)
    }

    #[inline]
    pub fn key(self) -> &'k [u8] {
        self.key
    }

    #[inline]
    pub(crate) fn location(self) -> (TableId, KeyHash) {
        (self.table, self.hash)
    }

    /// The same table and hash with another key.
    pub(crate) fn with_key(self, key: &[u8]) -> Owned<'_> {
        let Self { table, hash, .. } = self;
        Owned { table, hash, key }
    }

    /// The proof for an object that is stored here, in the log or in an adopted segment.
    pub(crate) fn of_object(object: &Object<'k>, hash: KeyHash) -> Self {
        Self { table: object.table, hash, key: object.key }
    }

    /// A record of a participant, which is owned if the participant's key is.
    pub(crate) fn of_record(participant: &Participant, key: &'k RecordKey) -> Self {
        let table = participant.table.shadow();
        let hash = participant.hash;
        Self { table, hash, key }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnedTablet {
    pub range: TabletGrant,
    /// The log's end when the tablet was taken. Recovery ignores its earlier entries
    /// (rule `ignore-entries-before-takeover`).
    pub takeover: LogPosition,
}

/// A grant that overlaps a tablet which this master has or recovers, but is not the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} overlaps a tablet that is owned or recovered already", describe(.grant))]
pub struct Overlap {
    pub grant: TabletGrant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    #[error(transparent)]
    Overlaps(#[from] Overlap),
    /// This master has no finished replay of the tablet.
    #[error("this master has no finished replay of {}", describe(.0))]
    NotReplayed(TabletGrant),
    /// Corrupt memory may hold objects from an earlier ownership and must be repaired first.
    #[error("{} cannot be taken until corrupt memory is repaired", describe(.0))]
    Corrupt(TabletGrant),
    /// The background sweep must first remove objects from an earlier ownership.
    #[error("{} cannot be taken until its old objects are swept", describe(.0))]
    Sweeping(TabletGrant),
    /// The order was delayed until after a move.
    #[error("{} is no new tablet: ranges of its table have moved away", describe(.0))]
    Released(TabletGrant),
}

/// The tablets at one time, ordered by table and first hash.
#[derive(Clone, Debug)]
pub struct Tablets {
    hasher: KeyHasher,
    owned: Vec<OwnedTablet>,
    /// Sorted ranges that are owned and not served, while a move hands them over.
    frozen: Vec<TabletGrant>,
    /// The sorted ranges of the last move from here, and its target.
    moved: (Vec<TabletGrant>, ServerId),
    /// Whether a key that the index lacks may have an object in adopted segments.
    pub(crate) is_adopting: bool,
}

impl Tablets {
    pub(crate) fn new(hasher: KeyHasher) -> Self {
        Self {
            hasher,
            owned: Vec::new(),
            frozen: Vec::new(),
            moved: Default::default(),
            is_adopting: false,
        }
    }

    /// Whether the master has adopted segments.
    pub fn is_adopting(&self) -> bool {
        self.is_adopting
    }

    #[inline]
    pub(crate) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Returns the proof of ownership, if this master serves `key`.
    #[must_use]
    #[inline]
    pub fn owned<'k>(&self, table: TableId, key: &'k [u8]) -> Option<Owned<'k>> {
        self.owned_at(table, key, self.hasher.hash(table, key))
    }

    /// Like [`Self::owned`], for a key whose hash is known.
    #[must_use]
    #[inline]
    pub(crate) fn owned_at<'k>(
        &self,
        table: TableId,
        key: &'k [u8],
        hash: KeyHash,
    ) -> Option<Owned<'k>> {
        let tablet = self.tablet_of(table, hash)?;
        debug_assert!(tablet.range.table == table);
        if !self.frozen.is_empty() && self.is_frozen(table, hash, hash) {
            return None;
        }
        Some(Owned { table, hash, key })
    }

    /// Like [`Self::owned_at`], for the key of a log entry, whose table may be a shadow.
    #[inline]
    pub(crate) fn owned_entry<'k>(
        &self,
        table: TableId,
        key: &'k [u8],
        hash: KeyHash,
    ) -> Option<Owned<'k>> {
        let owned = self.owned_at(table.base(), key, hash)?;
        Some(Owned { table, ..owned })
    }

    /// Divides hashes of a table into those that are owned and the others.
    pub(crate) fn divide(&self, table: TableId, hashes: &HashRanges) -> (HashRanges, HashRanges) {
        let mut own = Vec::new();
        let mut others = Vec::new();
        for &(first, last) in hashes {
            let mut rest = Some(first);
            while let Some(first) = rest {
                let Some(tablet) = self.overlapping(&TabletGrant { table, first, last }) else {
                    others.push((first, last));
                    break;
                };
                let part = (tablet.range.first.max(first), tablet.range.last.min(last));
                others.extend((first < part.0).then(|| (first, KeyHash(part.0.0 - 1))));
                own.push(part);
                rest = (part.1 < last).then(|| KeyHash(part.1.0 + 1));
            }
        }
        (own, others)
    }

    /// The answer for a key that is not served.
    #[cold]
    pub(crate) fn refusal(&self, table: TableId, hash: KeyHash) -> MutationAnswer {
        if self.is_frozen(table, hash, hash) {
            return MutationAnswer::refused(Status::RetryLater);
        }
        let (ranges, target) = &self.moved;
        let moved = first_overlap(ranges, &single_hash(table, hash));
        MutationAnswer {
            version: Version(moved.map_or(0, |_| target.0)),
            ..MutationAnswer::refused(Status::WrongServer)
        }
    }

    /// Whether any hash from `first` to `last` is being handed over.
    #[inline(never)]
    #[must_use]
    pub fn is_frozen(&self, table: TableId, first: KeyHash, last: KeyHash) -> bool {
        first_overlap(&self.frozen, &TabletGrant { table, first, last }).is_some()
    }

    /// Whether this master serves all hashes from `first` to `last`.
    #[must_use]
    pub fn owns_range(&self, table: TableId, first: KeyHash, last: KeyHash) -> bool {
        if self.is_frozen(table, first, last) {
            return false;
        }
        let mut at = first;
        while let Some(tablet) = self.tablet_of(table, at) {
            if last <= tablet.range.last {
                return true;
            }
            at = KeyHash(tablet.range.last.0 + 1);
        }
        false
    }

    pub fn iter(&self) -> impl Iterator<Item = &OwnedTablet> + '_ {
        self.owned.iter()
    }

    #[inline]
    pub(crate) fn tablet_of(&self, table: TableId, hash: KeyHash) -> Option<&OwnedTablet> {
        let after = self
            .owned
            .partition_point(|tablet| (tablet.range.table, tablet.range.first) <= (table, hash));
        let tablet = &self.owned[after.checked_sub(1)?];
        (tablet.range.table == table && hash <= tablet.range.last).then_some(tablet)
    }

    /// The index of the first tablet that could overlap `range`.
    fn position_of(&self, range: &TabletGrant) -> usize {
        let start = (range.table, range.first);
        self.owned.partition_point(|owned| (owned.range.table, owned.range.last) < start)
    }

    /// The first tablet that overlaps `range`.
    pub(crate) fn overlapping(&self, range: &TabletGrant) -> Option<&OwnedTablet> {
        let next = self.owned.get(self.position_of(range));
        next.filter(|owned| overlap(&owned.range, range))
    }

    /// The takeover position of exactly this tablet, if it is owned.
    pub(crate) fn takeover_of(&self, range: &TabletGrant) -> Option<LogPosition> {
        let owned = self.overlapping(range)?;
        (owned.range == *range).then_some(owned.takeover)
    }

    /// Adds a tablet with the takeover `position`, and returns its takeover. Idempotent.
    pub(crate) fn take(
        &mut self,
        grant: TabletGrant,
        position: LogPosition,
    ) -> Result<LogPosition, Overlap> {
        if grant.first > grant.last {
            return Err(Overlap { grant });
        }
        match self.overlapping(&grant) {
            Some(owned) if owned.range == grant => Ok(owned.takeover),
            Some(_) => Err(Overlap { grant }),
            None => {
                let tablet = OwnedTablet { range: grant, takeover: position };
                self.owned.insert(self.position_of(&grant), tablet);
                Ok(position)
            }
        }
    }

    /// Sets the sorted ranges that a move is handing over.
    pub(crate) fn set_frozen(&mut self, ranges: &[TabletGrant]) {
        self.frozen = ranges.to_vec();
    }

    /// Removes the sorted ranges that have moved, and redirects their keys to `target`.
    pub(crate) fn release(&mut self, ranges: &[TabletGrant], target: ServerId) {
        self.frozen.clear();
        self.moved = (ranges.to_vec(), target);
        ranges.iter().for_each(|range| self.remove_range(range));
    }

    /// Removes a range. What is left of a tablet keeps its takeover.
    pub(crate) fn remove_range(&mut self, range: &TabletGrant) {
        while let Some(&tablet) = self.overlapping(range) {
            let at = self.position_of(range);
            let left = tablet.range.without(range);
            self.owned.splice(at..=at, left.map(|range| OwnedTablet { range, ..tablet }));
        }
    }

    /// Merges the neighbours for which `may` returns true, and keeps the lower takeover.
    pub(crate) fn merge(&mut self, may: impl Fn(&OwnedTablet, &OwnedTablet) -> bool) {
        self.owned.dedup_by(|next, tablet| {
            let touch = tablet.range.table == next.range.table
                && tablet.range.last.0 + 1 == next.range.first.0;
            let merges = touch && may(tablet, next);
            if merges {
                tablet.range.last = next.range.last;
                tablet.takeover = tablet.takeover.min(next.takeover);
            }
            merges
        });
    }

    /// Removes all tablets of these tables. Returns the tables that had any.
    pub(crate) fn drop_tables(&mut self, tables: &[TableId]) -> BTreeSet<TableId> {
        let wanted: BTreeSet<_> = tables.iter().collect();
        let gone = |tablet: &mut OwnedTablet| wanted.contains(&tablet.range.table);
        let dropped = self.owned.extract_if(.., gone);
        dropped.map(|tablet| tablet.range.table).collect()
    }

    /// Panics unless the ranges are in the order that the binary searches need.
    pub(crate) fn check_invariants(&self) {
        check_ranges("owned", self.owned.iter().map(|tablet| &tablet.range));
        check_ranges("frozen", self.frozen.iter());
        check_ranges("moved", self.moved.0.iter());
    }

    /// Like [`Self::owned_at`], with the refusal for a key that is not served.
    #[inline]
    pub(crate) fn served<'k>(
        &self,
        table: TableId,
        key: &'k [u8],
        hash: KeyHash,
    ) -> Result<Owned<'k>, RefusedOp> {
        self.owned_at(table, key, hash).ok_or_else(|| RefusedOp(self.refusal(table, hash).status))
    }
}

fn check_ranges<'a>(kind: &str, ranges: impl Iterator<Item = &'a TabletGrant>) {
    let mut previous_end = None;
    for range in ranges {
        let start = Some((range.table, range.first));
        assert!(range.first <= range.last, "the {kind} {range:?} is empty");
        assert!(previous_end < start, "the {kind} {range:?} overlaps or is out of order");
        previous_end = Some((range.table, range.last));
    }
}

/// The first of the sorted, disjoint `ranges` that overlaps `range`.
pub(crate) fn first_overlap(ranges: &[TabletGrant], range: &TabletGrant) -> Option<TabletGrant> {
    let at = ranges.partition_point(|other| (other.table, other.last) < (range.table, range.first));
    ranges.get(at).copied().filter(|other| overlap(other, range))
}

/// Whether two ranges have a hash in common.
pub(crate) fn overlap(left: &TabletGrant, right: &TabletGrant) -> bool {
    left.table == right.table && left.first <= right.last && right.first <= left.last
}

/// All hashes of a table.
pub(crate) fn whole(table: &TableId) -> TabletGrant {
    TabletGrant { table: *table, first: KeyHash(0), last: KeyHash(u64::MAX) }
}

/// The range that has only this hash.
pub(crate) fn single_hash(table: TableId, hash: KeyHash) -> TabletGrant {
    TabletGrant { table, first: hash, last: hash }
}

/// Whether a request has from one to `limit` hash ranges, which are sorted and disjoint.
pub(crate) fn are_valid_ranges(hashes: &HashRanges, limit: usize) -> bool {
    (1..=limit).contains(&hashes.len())
        && hashes.iter().all(|(first, last)| first <= last)
        && hashes.is_sorted_by(|range, next| range.1 < next.0)
}

/// The number of hashes in a range.
pub(crate) fn width(range: &TabletGrant) -> u128 {
    u128::from(range.last.0 - range.first.0) + 1
}

/// A range, as messages name it.
pub(crate) fn describe(range: &TabletGrant) -> String {
    format!("the range {:016x} to {:016x} of table {}", range.first.0, range.last.0, range.table)
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::SegmentId;

    use super::*;

    fn grant(table: u32, first: u64, last: u64) -> TabletGrant {
        TabletGrant { table: TableId(table), first: KeyHash(first), last: KeyHash(last) }
    }

    fn at(offset: u32) -> LogPosition {
        LogPosition::new(SegmentId(1), offset)
    }

    #[test]
    fn a_key_is_owned_if_and_only_if_its_hash_is_in_a_tablet() {
        let mut tablets = Tablets::new(KeyHasher::default());
        tablets.take(grant(2, 10, 20), at(1)).unwrap();
        tablets.take(grant(2, 30, 40), at(2)).unwrap();
        tablets.take(grant(4, 0, u64::MAX), at(3)).unwrap();
        let owned = |table, hash| tablets.owned_at(TableId(table), b"k", KeyHash(hash)).is_some();
        for (hash, expected) in
            [(9, false), (10, true), (20, true), (21, false), (30, true), (40, true), (41, false)]
        {
            assert_eq!(owned(2, hash), expected, "hash {hash}");
        }
        assert!(owned(4, 0) && owned(4, u64::MAX));
        assert!(!owned(1, 15) && !owned(3, 15) && !owned(5, 15));
    }

    #[test]
    fn a_range_is_owned_only_without_holes() {
        let mut tablets = Tablets::new(KeyHasher::default());
        tablets.take(grant(1, 10, 20), at(1)).unwrap();
        tablets.take(grant(1, 21, 30), at(1)).unwrap();
        tablets.take(grant(1, 32, u64::MAX), at(1)).unwrap();
        let owns = |first, last| tablets.owns_range(TableId(1), KeyHash(first), KeyHash(last));
        assert!(owns(10, 30) && owns(15, 25) && owns(40, u64::MAX));
        assert!(!owns(9, 12) && !owns(25, 35) && !owns(31, 31));
    }

    #[test]
    fn a_repeated_grant_changes_nothing_and_an_overlapping_one_is_refused() {
        let mut tablets = Tablets::new(KeyHasher::default());
        assert_eq!(tablets.take(grant(1, 10, 20), at(5)), Ok(at(5)));
        assert_eq!(tablets.take(grant(1, 10, 20), at(9)), Ok(at(5)));
        assert_eq!(tablets.iter().count(), 1);
        tablets.take(grant(1, 20, 30), at(9)).expect_err("20 is in both");
        tablets.take(grant(1, 5, 1), at(9)).expect_err("an empty range is not a tablet");
        let tables = [TableId(1), TableId(2)];
        assert_eq!(tablets.drop_tables(&tables), BTreeSet::from([TableId(1)]));
        assert_eq!(tablets.drop_tables(&tables), BTreeSet::new());
        assert_eq!(tablets.take(grant(1, 20, 30), at(9)), Ok(at(9)));
    }
}
