//! Finds what is readable of a collection whose parts do not fit its root.
//!
//! An element is *certain* if the stamps lead from the root to its leaf. A child that is not there leaves a
//! *gap*, which the other parts of the collection fill, whatever their stamps.
//!
//! # Invariants
//! 1. Each certain element is kept as it is, and in a list in its order.
//! 2. A part of another time adds elements only in a gap. So it cannot bring back what an intact leaf shows
//!    to be removed.
//! 3. A member of a sorted set is kept if either of its two entries is.
//! 4. A long element or key is kept with all its pieces, or not at all.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use ramkeep_wire::indexes::prefix_end;

use super::collection::{SPOT_LEN, member_key};
use super::format::{BY_SCORE, SCORE_END, read_number};
use super::node::{Child, PIECE, TreeNode};
use super::{CollectionContents, CollectionRoot, Entry, GatheredParts, KeyType};

/// The losses of a damaged collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CollectionDamage {
    /// The elements that its root counts.
    pub elements: u64,
    /// The elements that are readable.
    pub kept: u64,
    /// The readable elements that come from parts older or newer than the root.
    pub uncertain: u64,
    /// The list indexes, as the root counts them, whose elements are lost or uncertain.
    pub gaps: Vec<Range<u64>>,
}

impl CollectionDamage {
    /// A lower bound on the number of lost elements.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.elements.saturating_sub(self.kept)
    }
}

/// A missing child.
struct Gap {
    child: Child,
    /// The certain entries before it.
    after: usize,
    /// Its lowest key.
    from: Bytes,
    /// The lowest key after it, if there is one.
    until: Option<Bytes>,
}

/// A traversal of the nodes that are reachable through matching stamps.
struct TreeWalk<'a> {
    parts: &'a GatheredParts,
    certain: Vec<Entry>,
    gaps: Vec<Gap>,
    /// The parts whose entries are taken.
    used: BTreeSet<u32>,
}

/// The readable elements of a collection, and what it has lost.
#[must_use]
pub fn salvage(
    root: &CollectionRoot,
    parts: &GatheredParts,
) -> (CollectionContents, CollectionDamage) {
    // A repair that has not ended leaves an inverted root.
    let inverted = root.clone().inverted();
    let is_there = |child| parts.node(child).is_some();
    let was_inverted = inverted.tree.root.children().any(is_there);
    let root = if was_inverted { &inverted } else { root };
    let mut walk = TreeWalk { parts, certain: Vec::new(), gaps: Vec::new(), used: BTreeSet::new() };
    walk.descend(&root.tree.root, &Bytes::new(), None);
    let mut damage = CollectionDamage { elements: root.elements(), ..CollectionDamage::default() };
    let mut entries = match root.kind {
        KeyType::List | KeyType::LongString => walk.list(&mut damage),
        kind => walk.members(kind, &mut damage),
    };
    let mut deadlines = root.deadlines;
    if root.kind == KeyType::ExpiringHash {
        deadlines.repair(&mut entries, |key| walk.is_in_gap(key));
        damage.kept = entries.len() as u64 - 2 * deadlines.count;
        damage.uncertain = damage.uncertain.min(damage.kept);
    }
    let fields = entries.iter().take(damage.kept as usize).filter(|_| root.kind.is_hash());
    let positions = fields.filter_map(|field| read_number(&mut &field.value[..]));
    let contents = CollectionContents {
        kind: root.kind,
        added: positions.fold(root.added, u64::max),
        entries,
        deadlines,
    };
    (contents, damage)
}

/// The key and the value that a member has in the first half of a tree. `None` for an entry that no
/// command can have written.
fn as_member(kind: KeyType, entry: Entry) -> Option<(Bytes, Bytes)> {
    if kind == KeyType::SortedSet && entry.key.first() == Some(&BY_SCORE) {
        let member = member_key(entry.key.get(SCORE_END..)?);
        return Some((member.into(), entry.key.slice(1..SCORE_END)));
    }
    (matches!(kind, KeyType::Stream | KeyType::ExpiringHash) || entry.key.len() >= SPOT_LEN)
        .then_some((entry.key, entry.value))
}

impl TreeWalk<'_> {
    fn descend(&mut self, node: &TreeNode, from: &Bytes, until: Option<&Bytes>) {
        if node.level == 0 {
            return self.take_leaf(node);
        }
        for (at, child) in node.children().enumerate() {
            let from = if at == 0 { from } else { &self.gap_start(node, at) };
            let next = (at + 1 < node.len()).then(|| self.gap_end(node, at + 1));
            let until = next.as_ref().or(until);
            match self.parts.node(child) {
                Some(below) if self.used.insert(child.number) => self.descend(&below, from, until),
                _ => self.gaps.push(Gap {
                    child,
                    after: self.certain.len(),
                    from: from.clone(),
                    until: until.cloned(),
                }),
            }
        }
    }

    /// The key of an entry, as the start of a gap. If a long key lacks a piece, only its head is known. The gap
    /// then leaves out all keys with that head, because they may belong to an intact leaf (invariant 2).
    fn gap_start(&self, node: &TreeNode, at: usize) -> Bytes {
        let behind_head = || prefix_end(node.key(at)).map(Bytes::from);
        self.parts.key(node, at).or_else(behind_head).unwrap_or_else(|| node.entry(at).key)
    }

    /// The same for the end of a gap.
    fn gap_end(&self, node: &TreeNode, at: usize) -> Bytes {
        self.parts.key(node, at).unwrap_or_else(|| node.entry(at).key)
    }

    /// An element that lacks a piece leaves a gap that nothing fills.
    fn take_leaf(&mut self, leaf: &TreeNode) {
        for (at, element) in self.parts.elements(leaf).enumerate() {
            if element.is_none() {
                let child = Child { stamp: 0, number: 0, level: PIECE, count: 1 };
                let from = self.gap_start(leaf, at);
                self.gaps.push(Gap {
                    child,
                    after: self.certain.len(),
                    until: Some(from.clone()),
                    from,
                });
            }
            self.certain.extend(element);
        }
    }

    /// The parts that no stamp leads to, and their nodes.
    fn unused(&self) -> impl Iterator<Item = (u32, TreeNode)> {
        let numbers = self.parts.latest.keys().copied();
        let numbers = numbers.filter(|number| !self.used.contains(number));
        numbers.filter_map(|number| Some((number, self.parts.latest_node(number)?)))
    }

    fn is_in_gap(&self, key: &Bytes) -> bool {
        let gaps = &self.gaps[..self.gaps.partition_point(|gap| gap.from <= key)];
        let reaches = |gap: &Gap| gap.until.as_ref().is_none_or(|until| key < until);
        gaps.last().is_some_and(reaches)
    }

    /// The entries of a hash, a set or a sorted set.
    fn members(&mut self, kind: KeyType, damage: &mut CollectionDamage) -> Vec<Entry> {
        let certain = std::mem::take(&mut self.certain).into_iter();
        let mut members = BTreeMap::from_iter(certain.filter_map(|entry| as_member(kind, entry)));
        let certain = members.len() as u64;
        // The intact entries of a sorted set may have all members between them.
        if certain < damage.elements || kind == KeyType::ExpiringHash {
            let leaves = self.unused().filter(|(_, node)| node.level == 0);
            let entries =
                leaves.flat_map(|(_, leaf)| Vec::from_iter(self.parts.elements(&leaf).flatten()));
            let in_gaps = entries.filter(|entry| self.is_in_gap(&entry.key));
            for (key, value) in in_gaps.filter_map(|entry| as_member(kind, entry)) {
                members.entry(key).or_insert(value);
            }
        }
        damage.kept = members.len() as u64;
        damage.uncertain = damage.kept - certain;
        let mut by_score = Vec::new();
        for (key, score) in members.iter().filter(|_| kind == KeyType::SortedSet) {
            by_score.push(Entry {
                key: [&[BY_SCORE], &score[..], &key[SPOT_LEN..]].concat().into(),
                value: Bytes::new(),
            });
        }
        by_score.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        let by_member = members.into_iter().map(|(key, value)| Entry { key, value });
        by_member.chain(by_score).collect()
    }

    /// The elements in and below a part that are not yet taken, whatever their stamps.
    fn follow(&mut self, number: u32) -> Vec<Entry> {
        let mut elements = Vec::new();
        let mut pending = vec![number];
        while let Some(number) = pending.pop() {
            let is_new = number != 0 && self.used.insert(number);
            match is_new.then(|| self.parts.latest_node(number)).flatten() {
                Some(leaf) if leaf.level == 0 => {
                    elements.extend(self.parts.elements(&leaf).flatten());
                }
                Some(inner) => pending.extend(inner.children().rev().map(|child| child.number)),
                None => {}
            }
        }
        elements
    }

    /// The elements of a list. They have no keys, so a gap first takes the part with its number. The gaps
    /// that are still too short then take the parts that nothing names.
    fn list(&mut self, damage: &mut CollectionDamage) -> Vec<Entry> {
        let gaps = std::mem::take(&mut self.gaps);
        let fillings = Vec::from_iter(gaps.iter().map(|gap| self.follow(gap.child.number)));
        let order = |(number, node): (u32, TreeNode)| (Reverse(node.level), number);
        let mut unnamed = BTreeSet::from_iter(self.unused().map(order));
        let mut certain = std::mem::take(&mut self.certain).into_iter();
        let mut elements = Vec::new();
        let mut taken = 0;
        let mut skipped = 0;
        for (gap, mut filling) in gaps.iter().zip(fillings) {
            while gap.child.level != PIECE
                && (filling.len() as u64) < gap.child.count
                && let Some((_, number)) = unnamed.pop_first()
            {
                filling.extend(self.follow(number));
            }
            damage.uncertain += filling.len() as u64;
            elements.extend(certain.by_ref().take(gap.after - taken));
            elements.extend(filling);
            taken = gap.after;
            let first = taken as u64 + skipped;
            skipped += gap.child.count;
            match damage.gaps.last_mut() {
                Some(last) if last.end == first => last.end += gap.child.count,
                _ => damage.gaps.push(first..first + gap.child.count),
            }
        }
        elements.extend(certain);
        damage.kept = elements.len() as u64;
        elements
    }
}
