//! Where a scan goes on.
//!
//! # Invariants
//! 1. Each hash of which objects may come stands in one group, and of that what is before its place was seen. So an
//!    object comes once, however the tablets are cut and moved meanwhile.

use std::ops::RangeInclusive;

use bytes::Bytes;
use ramkeep_wire::data::ScanCursor;
use ramkeep_wire::{KeyHash, Spot};

/// Where a scan goes on; the default is the beginning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPosition {
    /// Whoever has this hash is asked first.
    near: KeyHash,
    /// What is left, the next last.
    groups: Vec<ScannedRanges>,
}

/// Hashes of which the objects before some place were seen.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ScannedRanges {
    hashes: Vec<RangeInclusive<KeyHash>>,
    at: Spot,
    after: Bytes,
}

impl Default for ScanPosition {
    fn default() -> Self {
        Self::sample(KeyHash(0), Spot(0))
    }
}

impl ScanPosition {
    /// For a scan of some objects only: those at this place or after it, beginning with those of the server that has this
    /// hash.
    pub(crate) fn sample(near: KeyHash, at: Spot) -> Self {
        let everything = ScannedRanges {
            hashes: vec![KeyHash(0)..=KeyHash(u64::MAX)],
            at,
            after: Bytes::new(),
        };
        let groups = vec![everything];
        Self { near, groups }
    }

    fn next(&self) -> &ScannedRanges {
        self.groups.last().expect("a position is before something")
    }

    /// Whoever has this hash is asked next.
    pub(crate) fn hash(&self) -> KeyHash {
        let hashes = &self.next().hashes;
        match hashes.iter().any(|range| range.contains(&self.near)) {
            true => self.near,
            false => *hashes[0].start(),
        }
    }

    /// What is asked for next.
    pub(crate) fn cursor(&self) -> ScanCursor<'_> {
        let ScannedRanges { hashes, at, after } = self.next();
        ScanCursor {
            hashes: hashes.clone(),
            at: *at,
            after,
        }
    }

    /// Leaves for later what `divide` puts second: who is asked does not have it.
    pub(crate) fn divide(
        &mut self,
        divide: impl FnOnce(&[RangeInclusive<KeyHash>]) -> [Vec<RangeInclusive<KeyHash>>; 2],
    ) {
        let Some(group) = self.groups.pop() else {
            return;
        };
        for hashes in divide(&group.hashes).into_iter().rev() {
            if !hashes.is_empty() {
                self.groups.push(ScannedRanges {
                    hashes,
                    ..group.clone()
                });
            }
        }
    }

    /// A page was taken that shows all up to this spot, and there up to this key if it is not empty. None after the last.
    pub(crate) fn go_on(mut self, until: Spot, key: Bytes) -> Option<Self> {
        let group = self.groups.last_mut()?;
        let place = match key.is_empty() {
            true => until.next(),
            false => Some(until),
        };
        match place {
            Some(at) => (group.at, group.after) = (at, key),
            None => drop(self.groups.pop()),
        }
        (!self.groups.is_empty()).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Ranges = Vec<RangeInclusive<KeyHash>>;

    fn ranges<const N: usize>(of: [(u64, u64); N]) -> Ranges {
        of.map(|(first, last)| KeyHash(first)..=KeyHash(last))
            .into()
    }

    fn place(position: &ScanPosition) -> (Ranges, Spot) {
        let cursor = position.cursor();
        (cursor.hashes, cursor.at)
    }

    #[test]
    fn tablets_that_move_while_they_are_scanned_go_on_where_they_were() {
        let (end, none) = (Spot(u64::MAX), Bytes::new());
        let mut position = ScanPosition::default();
        position.divide(|_| [ranges([(0, 99)]), ranges([(100, u64::MAX)])]);
        let mut position = position.go_on(Spot(7), Bytes::from_static(b"k")).unwrap();
        // The middle of it is somebody else's now.
        position.divide(|_| [ranges([(0, 9), (50, 99)]), ranges([(10, 49)])]);
        assert_eq!(place(&position), (ranges([(0, 9), (50, 99)]), Spot(7)));
        let position = position.go_on(Spot(8), none.clone()).unwrap();
        assert_eq!(place(&position), (ranges([(0, 9), (50, 99)]), Spot(9)));
        let position = position.go_on(end, none.clone()).unwrap();
        assert_eq!(place(&position), (ranges([(10, 49)]), Spot(7)));
        let position = position.go_on(end, none.clone()).unwrap();
        assert_eq!(place(&position), (ranges([(100, u64::MAX)]), Spot(0)));
        assert_eq!(position.go_on(end, none), None);
    }
}
