//! A sorted set of byte strings, which needs little more memory than the strings themselves.
//!
//! Each leaf has pages of its own, which go back to the system when the leaf shrinks. On the heap, the
//! strings of a dropped set would share their pages with those of other sets. These pages would stay
//! resident, while the log grows into the memory that the account calls free.
//!
//! # Invariants
//! 1. The strings of a leaf are at or above the leaf's bound, and below the next leaf's.
//! 2. The first leaf has the empty bound. No other leaf is empty.
//! 3. [`SortedSet::bytes`] covers the set's resident memory, except for a part of one page.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use ramkeep_memory::PageBuffer;

use super::leaf::{Leaf, MAX_LEAF, live_len};

/// Overhead of a leaf in the tree and in the page tables, in bytes.
const LEAF_BYTES: usize = 384;
/// A leaf with fewer live bytes is merged with the one before it, if they fit.
const MIN_LEAF: usize = MAX_LEAF / 4;

/// A sorted set of byte strings, packed into leaves.
#[derive(Debug, Default)]
pub(crate) struct SortedSet {
    leaves: BTreeMap<Box<[u8]>, Leaf>,
    bytes: u64,
    weight: u64,
}

/// The memory that is charged for a leaf. The first leaf is not rounded up to pages, so that a small set
/// grows in small steps.
fn size(bound: &[u8], leaf: &Leaf) -> u64 {
    let bytes = match bound {
        [] => leaf.charged_bytes(),
        _ => LEAF_BYTES + bound.len() + PageBuffer::resident_bytes(leaf.charged_bytes()),
    };
    bytes as u64
}

/// The leaf in which a string belongs, with its bound.
fn leaf_of<'a>(
    leaves: &'a mut BTreeMap<Box<[u8]>, Leaf>,
    string: &[u8],
) -> Option<(&'a [u8], &'a mut Leaf)> {
    let below = leaves.range_mut::<[u8], _>((Unbounded, Included(string)));
    below.map(|(bound, leaf)| (&**bound, leaf)).next_back()
}

impl SortedSet {
    /// An approximate upper bound on the memory that a string of this length adds.
    pub(super) fn cost(len: usize) -> u64 {
        (len as u64 + 2) * 3 / 2
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The sum of the [costs](Self::cost) of the strings. Unlike [`Self::bytes`], it does not depend on how
    /// full the leaves are, so it is the same on any master.
    pub(crate) fn weight(&self) -> u64 {
        self.weight
    }

    /// Stores sorted strings from `bound` on, in as many leaves as they need.
    fn put(&mut self, bound: &[u8], strings: &[&[u8]]) {
        let live: usize = strings.iter().map(|string| live_len(string.len())).sum();
        if live <= MAX_LEAF || strings.len() == 1 {
            let leaf = Leaf::new(strings);
            self.bytes += size(bound, &leaf);
            self.leaves.insert(bound.into(), leaf);
            return;
        }
        let (lower, upper) = strings.split_at(strings.len() / 2);
        // The shortest bound that separates the two halves.
        let common =
            lower[lower.len() - 1].iter().zip(upper[0]).take_while(|(a, b)| a == b).count();
        self.put(bound, lower);
        self.put(&upper[0][..=common], upper);
    }

    fn take(&mut self, bound: &[u8]) -> Leaf {
        let leaf = self.leaves.remove(bound).expect("it was just found");
        self.bytes -= size(bound, &leaf);
        leaf
    }

    pub(super) fn insert(&mut self, string: &[u8]) {
        let Some((bound, leaf)) = leaf_of(&mut self.leaves, string) else {
            self.weight += Self::cost(string.len());
            return self.put(&[], &[string]);
        };
        let Err(rank) = leaf.search(string) else {
            return;
        };
        self.weight += Self::cost(string.len());
        if leaf.live_bytes() + live_len(string.len()) <= MAX_LEAF {
            self.bytes -= size(bound, leaf);
            leaf.insert(rank, string);
            self.bytes += size(bound, leaf);
        } else {
            let bound = bound.to_vec();
            let full = self.take(&bound);
            let mut strings = Vec::from_iter(full.strings());
            strings.insert(rank, string);
            self.put(&bound, &strings);
        }
    }

    pub(crate) fn remove(&mut self, string: &[u8]) {
        let Some((bound, leaf)) = leaf_of(&mut self.leaves, string) else {
            return;
        };
        let Ok(rank) = leaf.search(string) else { return };
        self.weight -= Self::cost(string.len());
        self.bytes -= size(bound, leaf);
        leaf.remove(rank);
        self.bytes += size(bound, leaf);
        let live = leaf.live_bytes();
        if live < MIN_LEAF {
            let bound = bound.to_vec();
            self.merge(&bound, live);
        }
    }

    /// Joins a small leaf with `live` bytes to the one before it, if they fit. An empty set keeps no leaf.
    fn merge(&mut self, bound: &[u8], live: usize) {
        let mut below = self.leaves.range::<[u8], _>((Unbounded, Excluded(bound)));
        if let Some((first, leaf)) = below.next_back()
            && (live == 0 || leaf.live_bytes() + live <= MAX_LEAF)
        {
            let first = first.clone();
            let both = [self.take(&first), self.take(bound)];
            self.put(&first, &Vec::from_iter(both.iter().flat_map(Leaf::strings)));
        }
        if self.bytes == 0 {
            self.leaves.clear();
        }
    }

    /// Frees some leaves of a set that is no longer used.
    pub(super) fn free(&mut self, leaves: usize) {
        for (bound, leaf) in std::iter::from_fn(|| self.leaves.pop_last()).take(leaves) {
            self.bytes -= size(&bound, &leaf);
        }
    }

    /// The strings from `first` on and below `end`.
    pub(crate) fn between<'a>(
        &'a self,
        first: &'a [u8],
        end: Option<&'a [u8]>,
        is_reversed: bool,
    ) -> SortedStrings<'a> {
        if end.is_some_and(|end| end <= first) {
            return Box::new(std::iter::empty());
        }
        let mut below = self.leaves.range::<[u8], _>((Unbounded, Included(first)));
        let above =
            self.leaves.range::<[u8], _>((Excluded(first), end.map_or(Unbounded, Excluded)));
        let leaves = below.next_back().into_iter().chain(above);
        let strings = leaves.flat_map(move |(_, leaf)| leaf.between(first, end));
        if is_reversed { Box::new(strings.rev()) } else { Box::new(strings) }
    }
}

/// Distinct strings, ascending or descending.
pub(super) type SortedStrings<'a> = Box<dyn Iterator<Item = &'a [u8]> + 'a>;

/// Merges two sorted sequences without duplicates.
pub(crate) fn union<'a>(
    left: SortedStrings<'a>,
    right: SortedStrings<'a>,
    is_reversed: bool,
) -> SortedStrings<'a> {
    let mut both = [left.peekable(), right.peekable()];
    Box::new(std::iter::from_fn(move || {
        let firsts = both.iter_mut().filter_map(|side| side.peek().copied());
        let next = if is_reversed { firsts.max() } else { firsts.min() }?;
        for side in &mut both {
            side.next_if_eq(&next);
        }
        Some(next)
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn string() -> impl Strategy<Value = Vec<u8>> {
        let padding = prop_oneof![
            16 => 0..40_usize,
            4 => 240..260_usize,
            4 => 4_000..4_020_usize,
            1 => MAX_LEAF - 20..MAX_LEAF + 10_000,
        ];
        (any::<u8>(), padding).prop_map(|(first, padding)| vec![first / 4; 1 + padding / 3 * 3])
    }

    proptest! {
        #[test]
        fn a_union_has_each_string_once(
            both in prop::array::uniform2(prop::collection::vec(string(), 0..60)),
            is_reversed: bool,
        ) {
            let mut sets = [SortedSet::default(), SortedSet::default()];
            for (set, strings) in sets.iter_mut().zip(&both) {
                strings.iter().for_each(|string| set.insert(string));
            }
            let [left, right] = sets.each_ref().map(|set| set.between(&[], None, is_reversed));
            let mut found = Vec::from_iter(union(left, right, is_reversed));
            if is_reversed {
                found.reverse();
            }
            prop_assert_eq!(found, Vec::from_iter(BTreeSet::from_iter(both.concat())));
        }

        #[test]
        fn it_holds_what_a_plain_set_holds(
            steps in prop::collection::vec((string(), prop::bool::weighted(0.6)), 0..600),
            first in string(),
            end in prop::option::of(string()),
        ) {
            let mut set = SortedSet::default();
            let mut model = BTreeSet::new();
            for (string, inserts) in steps {
                if inserts { (set.insert(&string), model.insert(string)) } else { (set.remove(&string), model.remove(&string)) };
            }
            let is_inside = |key: &&Vec<u8>| **key >= first && end.as_ref().is_none_or(|end| *key < end);
            let mut expected = Vec::from_iter(model.iter().filter(is_inside).cloned());
            for is_reversed in [false, true] {
                let found = Vec::from_iter(set.between(&first, end.as_deref(), is_reversed));
                prop_assert_eq!(&found, &expected);
                expected.reverse();
            }
            let sizes = set.leaves.iter().map(|(bound, leaf)| size(bound, leaf));
            prop_assert_eq!(set.bytes(), sizes.sum::<u64>());
            let costs = model.iter().map(|string| SortedSet::cost(string.len()));
            prop_assert_eq!(set.weight(), costs.sum::<u64>());
            model.iter().rev().for_each(|string| set.remove(string));
            prop_assert_eq!(set.bytes(), 0);
        }
    }

    #[test]
    fn a_set_whose_first_leaf_empties_first_takes_no_memory_in_the_end() {
        let mut set = SortedSet::default();
        let strings = [[1; MAX_LEAF], [2; MAX_LEAF]];
        for string in &strings {
            set.insert(string);
        }
        assert_eq!(set.leaves.len(), 2);
        for string in &strings {
            set.remove(string);
        }
        assert_eq!(set.bytes(), 0);
    }

    #[test]
    fn a_set_that_loses_most_strings_all_over_shrinks_with_them() {
        let string = |number: usize| format!("{:0200}", number * 7_919 % 10_000).into_bytes();
        let mut set = SortedSet::default();
        (0..10_000).for_each(|number| set.insert(&string(number)));
        (1_000..10_000).for_each(|number| set.remove(&string(number)));
        assert_eq!(set.between(&[], None, false).count(), 1_000);
        assert!(set.bytes() <= 1_000 * SortedSet::cost(200), "{}", set.bytes());
    }

    #[test]
    #[ignore = "long"]
    fn a_key_of_twenty_bytes_takes_no_more_than_its_cost_in_any_order() {
        for step in [1, 99_991, 7_919] {
            let mut set = SortedSet::default();
            for number in 0..100_000_u64 {
                set.insert(format!("{:020}", number * step % 100_000).as_bytes());
            }
            assert!(set.bytes() / 100_000 <= SortedSet::cost(20), "{}", set.bytes());
        }
    }
}
