//! Assembles a consistent collection from parts that were read at different times.
//!
//! # Invariants
//! 1. A node counts for a root only if it has the stamp that its parent names. So a whole is the
//!    collection of its root's time, whenever each part was read (rule `match-collection-stamps`).
//! 2. A node stays when its part is read again. So a collection that changes needs only its changes read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::node::{Child, TreeNode};
use super::tree::read_free;
use super::{CollectionContents, CollectionRoot, Entry};

/// The parts of one large collection that were read so far.
#[derive(Clone, Debug, Default)]
pub struct GatheredParts {
    /// The nodes by number and stamp, each with the version of its object.
    nodes: BTreeMap<(u32, u64), (Bytes, u64)>,
    /// The most recently read value of each part.
    pub(super) latest: BTreeMap<u32, Bytes>,
    /// The nodes whose subtrees are complete.
    complete: BTreeSet<Child>,
}

/// Follows the free lists of a collection. A number that is listed twice, or is in use, would let a
/// command overwrite a node.
#[derive(Debug)]
pub struct FreeNumbers {
    taken: BTreeSet<u32>,
    highest: u32,
    next: u32,
}

impl GatheredParts {
    /// Records the value and version of a part, or its absence.
    pub fn add(&mut self, number: u32, part: Option<(Bytes, u64)>) {
        let Some((value, version)) = part else {
            self.latest.remove(&number);
            return;
        };
        self.latest.insert(number, value.clone());
        if let Some(stamp) = value.first_chunk() {
            let key = (number, u64::from_be_bytes(*stamp));
            self.nodes.entry(key).or_insert((value, version));
        }
    }

    /// The node that a parent names.
    pub(super) fn node(&self, child: Child) -> Option<TreeNode> {
        planted::hook!(GATHER_IGNORES_STAMPS => return self.latest_node(child.number));
        let (value, _) = self.nodes.get(&(child.number, child.stamp))?;
        TreeNode::of_part(value.clone()).filter(|node| node.is(child))
    }

    /// The node that a part had when it was read last, whatever its stamp.
    pub(super) fn latest_node(&self, number: u32) -> Option<TreeNode> {
        TreeNode::of_part(self.latest.get(&number)?.clone())
    }

    fn join(&self, pieces: &[Child]) -> Option<Bytes> {
        let bodies = pieces.iter().map(|piece| Some(self.node(*piece)?.body));
        Some(bodies.collect::<Option<Vec<Bytes>>>()?.concat().into())
    }

    /// The whole key of an entry. `None` if it lacks a piece.
    pub(super) fn key(&self, node: &TreeNode, at: usize) -> Option<Bytes> {
        if node.has_long_key(at) {
            self.join(&node.key_pieces(at))
        } else {
            Some(node.entry(at).key)
        }
    }

    /// The entries of a leaf with their whole keys and values. `None` for one that lacks a piece.
    pub(super) fn elements(&self, leaf: &TreeNode) -> impl Iterator<Item = Option<Entry>> {
        (0..leaf.len()).map(|at| {
            let value =
                if leaf.is_long(at) { self.join(&leaf.pieces(at))? } else { leaf.entry(at).value };
            Some(Entry { key: self.key(leaf, at)?, value })
        })
    }

    /// The numbers of the missing children of a part's latest value. If the part is newer than its
    /// root, the next root probably needs them.
    #[must_use]
    pub fn missing_children(&self, number: u32) -> Vec<u32> {
        let node = self.latest_node(number).unwrap_or_default();
        let lacks = |child: &Child| !self.nodes.contains_key(&(child.number, child.stamp));
        let lacking = node.children().filter(lacks);
        lacking.map(|child| child.number).collect()
    }

    /// The numbers of the missing nodes below `root` whose parents are present.
    pub fn lacking(&mut self, root: &CollectionRoot) -> Vec<u32> {
        let mut lacking = Vec::new();
        self.collect_missing(&root.tree.root, &mut BTreeSet::new(), &mut lacking);
        lacking
    }

    fn collect_missing(
        &mut self,
        parent: &TreeNode,
        seen: &mut BTreeSet<u32>,
        lacking: &mut Vec<u32>,
    ) {
        for child in parent.children() {
            if self.complete.contains(&child) {
                continue;
            }
            let before = lacking.len();
            let is_first = seen.insert(child.number);
            match is_first.then(|| self.node(child)).flatten() {
                Some(node) => self.collect_missing(&node, seen, lacking),
                None => lacking.push(child.number),
            }
            if lacking.len() == before {
                self.complete.insert(child);
            }
        }
    }

    /// All nodes below `root`, the leaves in their order. `None` if they make no tree.
    fn tree(&mut self, root: &CollectionRoot) -> Option<Vec<Child>> {
        if !self.lacking(root).is_empty() {
            return None;
        }
        let mut all = Vec::new();
        let mut seen = BTreeSet::new();
        let mut pending = Vec::from_iter(root.tree.root.children().rev());
        while let Some(child) = pending.pop() {
            if !seen.insert(child.number) {
                return None;
            }
            pending.extend(self.node(child)?.children().rev());
            all.push(child);
        }
        Some(all)
    }

    /// The number, the value and the version of each node below `root`, if the collection is whole.
    pub fn whole(&mut self, root: &CollectionRoot) -> Option<Vec<(u32, Bytes, u64)>> {
        let tree = self.tree(root)?;
        let part = |child: Child| {
            let (value, version) = self.nodes.get(&(child.number, child.stamp))?;
            Some((child.number, value.clone(), *version))
        };
        tree.into_iter().map(part).collect()
    }

    /// The elements, if the collection is whole.
    pub fn contents(&mut self, root: &CollectionRoot) -> Option<CollectionContents> {
        let mut entries = match root.tree.root.level {
            0 => self.elements(&root.tree.root).collect::<Option<_>>()?,
            _ => Vec::new(),
        };
        for leaf in self.tree(root)?.into_iter().filter(|child| child.level == 0) {
            for element in self.elements(&self.node(leaf)?) {
                entries.push(element?);
            }
        }
        Some(CollectionContents {
            kind: root.kind,
            added: root.added,
            entries,
            deadlines: root.deadlines,
        })
    }

    /// Begins to follow the free lists. `None` if the collection is not whole, or the root's own list is
    /// wrong.
    pub fn free_numbers(&mut self, root: &CollectionRoot) -> Option<FreeNumbers> {
        let mut numbers = FreeNumbers {
            taken: self.tree(root)?.iter().map(|child| child.number).collect(),
            highest: root.tree.parts,
            next: 0,
        };
        let is_valid = numbers.take_list(root.tree.more_free, &root.tree.free);
        is_valid.then_some(numbers)
    }
}

impl FreeNumbers {
    /// The part with the next list, unless all were taken.
    #[must_use]
    pub fn next_part(&self) -> Option<u32> {
        (self.next != 0).then_some(self.next)
    }

    /// Consumes the value of that part. Returns whether it is valid.
    pub fn take_part(&mut self, mut value: Bytes) -> bool {
        let list = read_free(&mut value).filter(|_| value.is_empty());
        list.is_some_and(|(next, free)| self.take_list(next, &free))
    }

    fn take_list(&mut self, next: u32, free: &[u32]) -> bool {
        self.next = next;
        let mut all = free.iter().copied().chain(self.next_part());
        all.all(|number| (1..=self.highest).contains(&number) && self.taken.insert(number))
    }
}
