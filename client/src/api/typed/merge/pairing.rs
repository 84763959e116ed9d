//! Finds out which element of an array has become which element of the array's next state.
//!
//! A closure returns a whole new array, and does not tell what it has moved, changed, added or removed. So
//! the elements are recognised by their contents, in three steps:
//!
//! ```text
//!  old                   new
//!  {"id":1,"count":5}    {"id":3,"count":1}    1. equal to the third
//!  {"id":2,"count":5}    {"id":1,"count":6}    2. has the id of the first
//!  {"id":3,"count":1}    {"id":7,"count":9}       new
//!  {"id":4,"count":1}    {"id":8,"count":1}    3. is in the place of the fourth, and has its count
//! ```
//!
//! # Invariants
//! 1. No old element is the origin of two new ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use super::text::{Fields, canonical, fields};

/// For each new element, the index of the old element from which it comes.
pub(super) fn origins(old: &[&str], new: &[&str]) -> Vec<Option<usize>> {
    let mut pairing = Pairing { origins: vec![None; new.len()], is_taken: vec![false; old.len()] };
    pairing.pair_equal(&canonical_texts(old), &canonical_texts(new));
    if pairing.origins.contains(&None) {
        let old = objects(old);
        let new = objects(new);
        pairing.pair_by_identifier(&old, &new);
        pairing.pair_by_place(&old, &new);
    }
    pairing.origins
}

fn canonical_texts(elements: &[&str]) -> Vec<String> {
    elements.iter().map(|element| canonical(element)).collect()
}

/// The fields of each element. An element that is no object has none.
fn objects<'a>(elements: &[&'a str]) -> Vec<Fields<'a>> {
    elements.iter().map(|element| fields(element).unwrap_or_default()).collect()
}

/// The index of the object with each value of a field. `None` unless the field tells all objects apart.
fn index_by<'a>(objects: &[Fields<'a>], name: &str) -> Option<BTreeMap<&'a str, usize>> {
    let mut index = BTreeMap::new();
    for (at, object) in objects.iter().enumerate() {
        if index.insert(object.get(name)?, at).is_some() {
            return None;
        }
    }
    Some(index)
}

struct Pairing {
    origins: Vec<Option<usize>>,
    /// Whether each old element is an origin.
    is_taken: Vec<bool>,
}

impl Pairing {
    /// Pairs two elements, unless one of them has a partner.
    fn pair(&mut self, old: usize, new: usize) {
        if self.origins[new].is_none() && !self.is_taken[old] {
            self.origins[new] = Some(old);
            self.is_taken[old] = true;
        }
    }

    /// Several old elements may be equal. So those that have kept their distance from the start or the end
    /// come first, and the others pair in their order.
    fn pair_equal(&mut self, old: &[String], new: &[String]) {
        let is_equal = |pair: &(usize, usize)| old[pair.0] == new[pair.1];
        let from_start = (0..old.len()).zip(0..new.len());
        let from_end = (0..old.len()).rev().zip((0..new.len()).rev());
        let ends = from_start.clone().take_while(is_equal).chain(from_end.take_while(is_equal));
        for (old_at, new_at) in ends.chain(from_start.filter(is_equal)) {
            self.pair(old_at, new_at);
        }
        let mut unpaired = BTreeMap::<_, VecDeque<_>>::new();
        for at in (0..old.len()).filter(|at| !self.is_taken[*at]) {
            unpaired.entry(&old[at]).or_default().push_back(at);
        }
        for (new_at, text) in new.iter().enumerate() {
            if self.origins[new_at].is_none()
                && let Some(old_at) = unpaired.get_mut(text).and_then(VecDeque::pop_front)
            {
                self.pair(old_at, new_at);
            }
        }
    }

    /// An *identifier* is a field that tells all old elements apart, and also all new ones. A count can do that
    /// by chance. So a string in the first field is preferred, and then the field that pairs the most elements.
    fn pair_by_identifier(&mut self, old: &[Fields<'_>], new: &[Fields<'_>]) {
        let Some(first) = new.first() else { return };
        let identifiers = first.iter().enumerate().filter_map(|(position, (name, value))| {
            let old = index_by(old, name)?;
            let new = index_by(new, name)?;
            let pairs = new.iter().filter_map(|(value, at)| Some((*old.get(value)?, *at)));
            Some((position == 0 && value.starts_with('"'), Vec::from_iter(pairs)))
        });
        let best = identifiers.min_by_key(|(is_name, pairs)| Reverse((*is_name, pairs.len())));
        for (old_at, new_at) in best.into_iter().flat_map(|(_, pairs)| pairs) {
            self.pair(old_at, new_at);
        }
    }

    /// Pairs the elements that follow the same paired element. An object that has several fields, and shares
    /// the value of none, has replaced the old one.
    fn pair_by_place(&mut self, old: &[Fields<'_>], new: &[Fields<'_>]) {
        let mut place = 0;
        for (new_at, object) in new.iter().enumerate() {
            if let Some(before) = old.get(place)
                && (object.len() <= 1
                    || object.iter().any(|(name, value)| before.get(name) == Some(value)))
            {
                self.pair(place, new_at);
            }
            place = self.origins[new_at].unwrap_or(place) + 1;
        }
    }
}
