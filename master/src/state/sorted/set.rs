//! A sorted set of byte strings, which needs little more memory than the strings themselves.
//!
//! # Invariants
//! 1. A leaf has its strings in order, each after its length. They are at or above the leaf's bound,
//!    and below the next leaf's.
//! 2. The first leaf has the empty bound. No other leaf is empty.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// Maximum bytes of a leaf that has more than one string.
const MAX_LEAF: usize = 1_024;
/// Granularity of a leaf's capacity, in bytes.
const STEP: usize = 64;
/// Overhead of a leaf in the tree and the allocator, in bytes.
const LEAF_BYTES: usize = 112;
/// Escape value of the length byte: the real length follows as a u32.
const LONG: u8 = u8::MAX;

/// A sorted set of byte strings, packed into leaves.
#[derive(Debug, Default)]
pub(crate) struct SortedSet {
    leaves: BTreeMap<Box<[u8]>, Vec<u8>>,
    bytes: u64,
}

/// The strings of a leaf, each with the offset of its length.
fn strings(leaf: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut rest = leaf;
    std::iter::from_fn(move || {
        let at = leaf.len() - rest.len();
        let (len, after) = match rest.split_first()? {
            (&LONG, after) => {
                let (len, after) = after.split_first_chunk()?;
                (u32::from_le_bytes(*len) as usize, after)
            }
            (&len, after) => (usize::from(len), after),
        };
        let string;
        (string, rest) = after.split_at(len);
        Some((at, string))
    })
}

fn stored_len(string: &[u8]) -> usize {
    string.len() + if string.len() < LONG.into() { 1 } else { 5 }
}

/// Returns the offset of a string in a leaf, or its insertion point as the error.
fn search(leaf: &[u8], string: &[u8]) -> Result<usize, usize> {
    match strings(leaf).find(|(_, known)| *known >= string) {
        Some((at, known)) if known == string => Ok(at),
        Some((at, _)) => Err(at),
        None => Err(leaf.len()),
    }
}

fn size(bound: &[u8], leaf: &Vec<u8>) -> u64 {
    (LEAF_BYTES + bound.len() + leaf.capacity()) as u64
}

impl SortedSet {
    /// An approximate upper bound on the memory that a string of this length adds.
    pub(super) fn cost(len: usize) -> u64 {
        (len as u64 + 2) * 3 / 2
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn leaf_of(&mut self, string: &[u8]) -> Option<(&[u8], &mut Vec<u8>)> {
        let below = self.leaves.range_mut::<[u8], _>((Unbounded, Included(string)));
        below.map(|(bound, leaf)| (&**bound, leaf)).next_back()
    }

    fn put(&mut self, bound: Box<[u8]>, mut leaf: Vec<u8>) {
        leaf.shrink_to(leaf.len().next_multiple_of(STEP));
        self.bytes += size(&bound, &leaf);
        self.leaves.insert(bound, leaf);
    }

    fn take(&mut self, bound: &[u8]) -> Vec<u8> {
        let leaf = self.leaves.remove(bound).expect("it was just found");
        self.bytes -= size(bound, &leaf);
        leaf
    }

    pub(super) fn insert(&mut self, string: &[u8]) {
        if self.leaves.is_empty() {
            self.put(Box::default(), Vec::new());
        }
        let (bound, leaf) = self.leaf_of(string).expect("a leaf has the empty bound");
        let Err(at) = search(leaf, string) else {
            return;
        };
        let before = leaf.capacity();
        let end = leaf.len();
        let len = stored_len(string);
        leaf.reserve_exact((end + len).next_multiple_of(STEP) - end);
        leaf.resize(end + len, 0);
        leaf.copy_within(at..end, at + len);
        let (length, bytes) = leaf[at..at + len].split_at_mut(len - string.len());
        length[0] = string.len().min(LONG.into()) as u8;
        if length[0] == LONG {
            length[1..].copy_from_slice(&(string.len() as u32).to_le_bytes());
        }
        bytes.copy_from_slice(string);
        let grown = (leaf.capacity() - before) as u64;
        let full = (leaf.len() > MAX_LEAF).then(|| Box::<[u8]>::from(bound));
        self.bytes += grown;
        if let Some(bound) = full {
            self.split(bound);
        }
    }

    fn split(&mut self, bound: Box<[u8]>) {
        let mut leaf = self.take(&bound);
        let pairs = strings(&leaf).zip(strings(&leaf).skip(1));
        let middle = pairs.min_by_key(|(_, (at, _))| at.abs_diff(leaf.len() / 2));
        if let Some(((_, last), (at, first))) = middle {
            // The shortest bound that separates the two.
            let common = last.iter().zip(first).take_while(|(a, b)| a == b).count();
            self.put(first[..=common].into(), leaf[at..].to_vec());
            leaf.truncate(at);
        }
        self.put(bound, leaf);
    }

    pub(crate) fn remove(&mut self, string: &[u8]) {
        let Some((bound, leaf)) = self.leaf_of(string) else {
            return;
        };
        let Ok(at) = search(leaf, string) else { return };
        leaf.drain(at..at + stored_len(string));
        let before = leaf.capacity();
        leaf.shrink_to(leaf.len().next_multiple_of(STEP) + STEP);
        let freed = (before - leaf.capacity()) as u64;
        let small = (leaf.len() < MAX_LEAF / 4).then(|| (Box::<[u8]>::from(bound), leaf.len()));
        self.bytes -= freed;
        if let Some((bound, len)) = small {
            self.merge(&bound, len);
        }
    }

    /// Joins a small leaf to the one before it, if they fit. An empty set keeps no leaf.
    fn merge(&mut self, bound: &[u8], len: usize) {
        let mut below = self.leaves.range::<[u8], _>((Unbounded, Excluded(bound)));
        if let Some((first, leaf)) = below.next_back()
            && (len == 0 || leaf.len() + len <= MAX_LEAF)
        {
            let first = first.clone();
            let both = [self.take(&first), self.take(bound)].concat();
            self.put(first, both);
        }
        if self.leaves.len() == 1 && self.leaves.values().all(Vec::is_empty) {
            self.take(&[]);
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
        let is_below_end = move |string: &&[u8]| end.is_none_or(|end| *string < end);
        if is_reversed {
            let below = (Unbounded, end.map_or(Unbounded, Excluded));
            let leaves = self.leaves.range::<[u8], _>(below).rev();
            let all = leaves.flat_map(|(_, leaf)| Vec::from_iter(strings(leaf)).into_iter().rev());
            let all = all.map(|(_, string)| string).skip_while(move |string| !is_below_end(string));
            return Box::new(all.take_while(move |string| *string >= first));
        }
        let mut below = self.leaves.range::<[u8], _>((Unbounded, Included(first)));
        let above = self.leaves.range::<[u8], _>((Excluded(first), Unbounded));
        let leaves = below.next_back().into_iter().chain(above);
        let all = leaves.flat_map(|(_, leaf)| strings(leaf)).map(|entry| entry.1);
        Box::new(all.skip_while(move |string| *string < first).take_while(is_below_end))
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
        let padding = prop_oneof![8 => 0..40_usize, 1 => 240..260_usize, 1 => 1_000..1_100_usize];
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
