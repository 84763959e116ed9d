//! The position from which a scan continues, and how a page advances it.
//!
//! # Invariants
//! 1. Each unfinished hash is in exactly one group, and the scan has returned the group's objects
//!    before its cursor. So each object is returned once, even if tablets are split or moved.

use std::ops::RangeInclusive;

use bytes::Bytes;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{ScanBounds, ScanCursor, ScanObject};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE, MIN_KEY};
use ramkeep_wire::{KeyHash, KeyHasher, Spot, TableId};

use crate::types::{Object, Page};

mod text;

/// The position from which a scan continues. The default is the beginning.
///
/// Another client can use it too. `to_string` gives text that is safe in a URL, and `parse` reads it. The text can
/// have some kilobytes, and is neither secret nor signed. A position fits only the table that it stems from, and
/// does not outlast a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPosition {
    /// The owner of this hash is asked first.
    near: KeyHash,
    /// The unfinished groups, as a stack.
    groups: Vec<ScannedRanges>,
    /// The size of every page. Its last spot is that of the group.
    bounds: Option<ScanBounds>,
    /// The table of the scan that has given out this position.
    pub(crate) table: Option<TableId>,
}

/// Hash ranges that share one cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ScannedRanges {
    hashes: Vec<RangeInclusive<KeyHash>>,
    at: Spot,
    after: Bytes,
    /// The last spot that belongs to the group.
    end: Spot,
}

impl Default for ScanPosition {
    fn default() -> Self {
        Self::sample(KeyHash(0), Spot(0))
    }
}

impl ScanPosition {
    /// The start of a partial scan: it returns the objects from `at` on, and asks the owner of
    /// `near` first.
    #[must_use]
    pub fn sample(near: KeyHash, at: Spot) -> Self {
        let everything = ScannedRanges {
            hashes: vec![KeyHash(0)..=KeyHash(u64::MAX)],
            at,
            after: Bytes::new(),
            end: ScanBounds::WIDEST.end,
        };
        let groups = vec![everything];
        Self { near, groups, bounds: None, table: None }
    }

    /// A position that covers all objects from `spot` on. With `keys`, each page only
    /// [lists](ScanBounds::keys) that number of keys.
    pub(crate) fn at(spot: Spot, keys: Option<u32>) -> Self {
        let bounds = keys.map(|keys| ScanBounds { keys, ..ScanBounds::WIDEST });
        Self { bounds, ..Self::sample(KeyHash(0), spot) }
    }

    /// Reorders the groups, so that the one that is furthest behind is scanned next.
    pub(crate) fn lowest_first(mut self) -> Self {
        self.groups.sort_by_key(|group| std::cmp::Reverse(group.at));
        self
    }

    /// Where the next page begins.
    pub(crate) fn spot(&self) -> Spot {
        self.next().at
    }

    fn next(&self) -> &ScannedRanges {
        self.groups.last().expect("a position is before something")
    }

    /// The hash that routes the next request.
    pub(crate) fn hash(&self) -> KeyHash {
        let hashes = &self.next().hashes;
        if hashes.iter().any(|range| range.contains(&self.near)) {
            self.near
        } else {
            *hashes[0].start()
        }
    }

    /// The cursor of the next request.
    pub(crate) fn cursor(&self) -> ScanCursor<'_> {
        let ScannedRanges { hashes, at, after, .. } = self.next();
        ScanCursor { hashes: hashes.clone(), at: *at, after }
    }

    /// The value of the next request.
    pub(crate) fn request(&self) -> Vec<u8> {
        let mut value = Vec::new();
        let bounds = ScanBounds { end: self.end(), ..self.bounds.unwrap_or(ScanBounds::WIDEST) };
        if self.bounds.is_some() || bounds != ScanBounds::WIDEST {
            bounds.write(&mut value);
        }
        self.cursor().write(&mut value);
        value
    }

    /// The last spot of the next group.
    fn end(&self) -> Spot {
        self.next().end
    }

    /// Splits the next group. `divide` returns the hashes to request now, then those for later.
    pub(crate) fn divide(
        &mut self,
        divide: impl FnOnce(&[RangeInclusive<KeyHash>]) -> [Vec<RangeInclusive<KeyHash>>; 2],
    ) {
        let Some(group) = self.groups.pop() else {
            return;
        };
        for hashes in divide(&group.hashes).into_iter().rev() {
            if !hashes.is_empty() {
                self.groups.push(ScannedRanges { hashes, ..group.clone() });
            }
        }
    }

    /// Reads a page and finds where the next begins: after its last object, or past the end of the
    /// tablet that was asked for.
    pub(crate) fn read_page(
        &self,
        hasher: &KeyHasher,
        table: TableId,
        page: &[u8],
    ) -> Result<Page, &'static str> {
        const MALFORMED: &str = "a malformed page of a scan";
        let page = Bytes::copy_from_slice(page);
        let mut reader = Reader(&page);
        let until = Spot(reader.u64().map_err(|_| MALFORMED)?);
        let cursor = self.cursor();
        let mut last = (cursor.at, cursor.after);
        let mut objects = Vec::new();
        while let Some(object) = ScanObject::read(&mut reader).map_err(|_| MALFORMED)? {
            let sizes = (object.key.len(), object.value.len());
            if !(MIN_KEY..=MAX_KEY).contains(&sizes.0) || sizes.1 > MAX_VALUE {
                return Err(MALFORMED);
            }
            let hash = hasher.hash(table, object.key);
            let at = (hash.spot(), object.key);
            let is_wanted = cursor.hashes.iter().any(|range| range.contains(&hash));
            if at <= last || at.0 > until || !is_wanted {
                return Err("a page of a scan that is out of order");
            }
            last = at;
            let value = page.slice_ref(object.value);
            let key = page.slice_ref(object.key);
            objects.push((key, Object::checked(value, object.version, object.attributes)?));
        }
        if until < cursor.at {
            return Err("a page of a scan that goes back");
        }
        if until > self.end() {
            return Err("a page of a scan that goes beyond its bounds");
        }
        let end = objects.last().filter(|_| last.0 == until);
        let next = self.clone().advance(until, end.map(|(key, _)| key.clone()).unwrap_or_default());
        Ok(Page { objects, next })
    }

    /// Advances past a page that covers the spots up to `until`. If `key` is not empty, the page
    /// covers the last spot only up to that key. Returns `None` after the last page.
    fn advance(mut self, until: Spot, key: Bytes) -> Option<Self> {
        let end = self.end();
        let group = self.groups.last_mut()?;
        let resume_point =
            if key.is_empty() { until.next().filter(|next| *next <= end) } else { Some(until) };
        match resume_point {
            Some(at) => {
                group.at = at;
                group.after = key;
            }
            None => drop(self.groups.pop()),
        }
        (!self.groups.is_empty()).then_some(self)
    }
}

/// Methods that split a scan into lanes.
#[cfg(feature = "shell")]
impl ScanPosition {
    /// One position for each group.
    pub(crate) fn into_groups(self) -> impl Iterator<Item = Self> {
        let Self { near, groups, bounds, table } = self;
        groups.into_iter().map(move |group| Self { near, groups: vec![group], bounds, table })
    }

    /// One position with all that is left of `lanes`, at the moment when the caller has got none of the objects of
    /// a page. The page was requested at this position, and leads to `next`. Its group is the last of the result.
    pub(crate) fn before_page<'l>(
        &self,
        next: Option<&Self>,
        lanes: impl Iterator<Item = &'l Self>,
    ) -> Self {
        let requested = self.next();
        // The hashes of other masters still have the cursor of the request.
        let is_elsewhere =
            |group: &&ScannedRanges| (group.at, &group.after) == (requested.at, &requested.after);
        let elsewhere = next.iter().flat_map(|next| &next.groups).filter(is_elsewhere);
        let mut own = requested.clone();
        for range in elsewhere.clone().flat_map(|group| &group.hashes) {
            own.hashes = own.hashes.iter().flat_map(|kept| without(kept, range)).collect();
        }
        let others = lanes.flat_map(|lane| &lane.groups).chain(elsewhere).cloned();
        Self { groups: others.chain([own]).collect(), ..Self::default() }
    }

    /// Advances the last group past an object.
    pub(crate) fn pass(&mut self, hash: KeyHash, key: Bytes) {
        let group = self.groups.last_mut().expect("a position is before something");
        group.at = hash.spot();
        group.after = key;
    }

    /// Limits each page to `bytes`.
    pub(crate) fn limit_page(&mut self, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.bounds = Some(ScanBounds { bytes, ..ScanBounds::WIDEST });
    }

    /// Splits off the second half of the remaining spots, if more than `min_spots` remain. Only a
    /// position with a single group is split.
    pub(crate) fn split_off(&mut self, min_spots: u64) -> Option<Self> {
        let [group] = &mut self.groups[..] else {
            return None;
        };
        let left = group.end.0 - group.at.0;
        if left <= min_spots {
            return None;
        }
        let middle = Spot(group.at.0 + left / 2);
        let second = ScannedRanges { at: middle.next()?, after: Bytes::new(), ..group.clone() };
        group.end = middle;
        Some(Self { groups: vec![second], ..*self })
    }
}

/// The parts of `range` before and after `hole`.
#[cfg(feature = "shell")]
fn without(
    range: &RangeInclusive<KeyHash>,
    hole: &RangeInclusive<KeyHash>,
) -> impl Iterator<Item = RangeInclusive<KeyHash>> {
    let before =
        hole.start().0.checked_sub(1).map(|last| *range.start()..=KeyHash(last).min(*range.end()));
    let after =
        hole.end().0.checked_add(1).map(|first| KeyHash(first).max(*range.start())..=*range.end());
    before.into_iter().chain(after).filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    type Ranges = Vec<RangeInclusive<KeyHash>>;

    fn ranges<const N: usize>(of: [(u64, u64); N]) -> Ranges {
        of.map(|(first, last)| KeyHash(first)..=KeyHash(last)).into()
    }

    fn resume_point(position: &ScanPosition) -> (Ranges, Spot) {
        let cursor = position.cursor();
        (cursor.hashes, cursor.at)
    }

    #[test]
    fn tablets_that_move_while_they_are_scanned_go_on_where_they_were() {
        let end = Spot(u64::MAX);
        let none = Bytes::new();
        let mut position = ScanPosition::default();
        position.divide(|_| [ranges([(0, 99)]), ranges([(100, u64::MAX)])]);
        let mut position = position.advance(Spot(7), Bytes::from_static(b"k")).unwrap();
        // The middle of the range has moved to another master.
        position.divide(|_| [ranges([(0, 9), (50, 99)]), ranges([(10, 49)])]);
        assert_eq!(resume_point(&position), (ranges([(0, 9), (50, 99)]), Spot(7)));
        let position = position.advance(Spot(8), none.clone()).unwrap();
        assert_eq!(resume_point(&position), (ranges([(0, 9), (50, 99)]), Spot(9)));
        let position = position.advance(end, none.clone()).unwrap();
        assert_eq!(resume_point(&position), (ranges([(10, 49)]), Spot(7)));
        let position = position.advance(end, none.clone()).unwrap();
        assert_eq!(resume_point(&position), (ranges([(100, u64::MAX)]), Spot(0)));
        assert_eq!(position.advance(end, none), None);
    }
}
