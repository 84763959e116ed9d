//! A B-tree whose nodes count their entries, so that an entry is found by its key or by its rank. The
//! root is in the collection's object, and each other node is a part.
//!
//! A collection in one object would be rewritten and replicated whole for each change. The tree bounds
//! that write amplification to one path:
//!
//! ```text
//!   root:   [ "a": part 1, 40 entries | "k": part 3, 35 entries | "t": part 2, 25 entries ]
//!                     |                          |                         |
//!   leaves:      ranks 0..40                ranks 40..75              ranks 75..100
//! ```
//!
//! Rank 50 is entry 10 of part 3. An insert there writes part 3 with a new random *stamp*, and the root
//! with that stamp and the count 36. A reader that has the old root sees that the stamp does not fit.
//!
//! # Invariants
//! 1. An inner entry has the first key of its child, the child's number, count and stamp. No child is
//!    empty.
//! 2. Each write of a node draws a new stamp. So nodes with the stamps that their parents name are those
//!    of their root's time. Another stamp is an error and no panic: the transaction then has a conflict.
//! 3. The numbers of removed parts are used again, so the highest follows the size of the collection.
//!    Numbers on other masters than the root may be [skipped](super::placement).
//! 4. Nodes are split and merged by their [fill](super::fill), so the height is logarithmic. A stored tree may
//!    have any shape up to [`MAX_LEVEL`], and no result depends on its shape (rule `keep-trees-shallow`).

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use foldhash::HashMap;

use super::fill::{MAX_SINGLE_KEY, is_overfull, is_sparse, split};
use super::format::{object_key, read_number, write_number};
use super::merging::merge_sparse_nodes;
use super::node::{Child, PIECE, TreeNode};
use super::placement::PartHome;
use super::{CommandResult, Entry, Exceeded, KeyType, Keyspace, Stop, each, part_key, part_of};
use crate::limits::MAX_PENDING_CHANGES;

/// Size, in nodes, up to which a list's root stays a leaf. A short queue then needs no lock.
const LIST_ROOT: usize = 4;
/// A root of this level is not split, because the next level marks a piece.
const MAX_LEVEL: u64 = PIECE - 1;
/// Maximum count of free numbers in the root. More go into a chain of parts.
const MAX_FREE: usize = 64;
/// A larger part lies anywhere, so that long values spread over all masters.
const MAX_PLACED_BYTES: usize = 16 << 10;
/// A saved tree keeps this many nodes decoded, of at most this size each.
const MAX_KEPT_NODES: usize = 16;
const MAX_KEPT_BYTES: usize = 2 * super::NODE_BYTES;
/// Entries that are encoded at once. Even at their maximum size they fit a node's offsets.
const BUILD_BATCH: usize = 4_096;
/// Added to the highest part number in the root of a tree with [long keys](super::long_keys).
const LONG_KEYS_MARK: u64 = 1 << 32;

const FRESH: &str = "a new tree reads no part";

/// Cost in steps of a lookup in a node, and of writing one.
const LOOKUP_STEPS: usize = 128;
pub(super) const SPLICE_STEPS: usize = 1_024;

/// The B-tree of one collection: its root, and the nodes that were loaded or changed.
#[derive(Clone, Debug, Default)]
pub(super) struct Tree {
    /// The id in the keys of its parts, or 0 while it has none.
    pub(super) id: u64,
    /// The highest number that a part has had.
    pub(super) parts: u32,
    pub(super) free: Vec<u32>,
    /// The part with more free numbers, or 0.
    pub(super) more_free: u32,
    /// Whether a key may be in pieces. It stays set until the tree has no parts, or is rebuilt.
    pub(super) has_long_keys: bool,
    pub(super) is_stream: bool,
    pub(super) root: TreeNode,
    pub(super) nodes: HashMap<u32, TreeNode>,
    changed: BTreeSet<u32>,
    /// Whether a changed node may need a merge.
    has_sparse_nodes: bool,
    /// The long element that was read last, with its pieces. A command often asks for one twice.
    pub(super) joined: (Vec<Child>, Bytes),
    /// The client's key beside which changed parts are put. `None` lets them lie anywhere.
    pub(super) beside: Option<Bytes>,
}

pub(super) fn damaged() -> Stop {
    "the collection is damaged; `ramkeep resp check --repair` keeps what is readable".into()
}

/// The part with the next free list, or 0, and the numbers of this one.
pub(super) fn read_free(bytes: &mut Bytes) -> Option<(u32, Vec<u32>)> {
    let mut number = || u32::try_from(read_number(bytes)?).ok();
    let next = number()?;
    let count = number()?;
    Some((next, (0..count).map(|_| number()).collect::<Option<_>>()?))
}

/// The key of the part with the next free list, after the part with this key and value.
#[must_use]
pub fn next_free_list(key: &[u8], mut value: Bytes) -> Option<Bytes> {
    let (next, _) = read_free(&mut value)?;
    (next != 0).then_some(part_key(part_of(key)?.0, next))
}

impl Tree {
    /// An empty tree for a collection of this type.
    pub(super) fn new(kind: KeyType) -> Self {
        Self { is_stream: kind == KeyType::Stream, ..Self::default() }
    }

    /// A tree of these entries with a new id, and the values of its parts from number 1 on.
    pub(super) fn build(
        kind: KeyType,
        entries: &[Entry],
        node_bytes: usize,
        seed: u64,
    ) -> (Self, Vec<Vec<u8>>) {
        let mut keyspace = Keyspace::new(0, 0, seed);
        keyspace.node_bytes = node_bytes;
        let mut tree = Self::new(kind);
        let mut nodes = Vec::new();
        // The batches are of equal length, because a short last one would give a sparse leaf.
        let batches = entries.len().div_ceil(BUILD_BATCH);
        for batch in 0..batches {
            let some =
                &entries[entries.len() * batch / batches..entries.len() * (batch + 1) / batches];
            let leaf = TreeNode::new(0, tree.encode(&mut keyspace, some).expect(FRESH));
            nodes.extend(split(leaf, node_bytes));
        }
        while nodes.len() > 1 {
            nodes = split(tree.parent_of(&mut keyspace, nodes).expect(FRESH), node_bytes);
        }
        tree.root = nodes.pop().unwrap_or_default();
        tree.into_parts()
    }

    /// The same for a long string, which has pieces whatever its length.
    pub(super) fn build_string(text: &Bytes, node_bytes: usize, seed: u64) -> (Self, Vec<Vec<u8>>) {
        let mut keyspace = Keyspace::new(0, 0, seed);
        keyspace.node_bytes = node_bytes;
        let mut tree = Self::default();
        tree.replace_pieces(&mut keyspace, 0..0, text).expect(FRESH);
        tree.into_parts()
    }

    fn into_parts(mut self) -> (Self, Vec<Vec<u8>>) {
        let mut nodes = std::mem::take(&mut self.nodes);
        let numbers = std::mem::take(&mut self.changed).into_iter();
        let parts = numbers.map(|number| nodes.remove(&number).expect(FRESH).to_part());
        (self, parts.collect())
    }

    /// Decodes a tree. Returns `None` if it is malformed or empty, as an empty one is never stored.
    pub(super) fn read(kind: KeyType, mut bytes: Bytes) -> Option<Self> {
        let mut tree = Self { id: read_number(&mut bytes)?, ..Self::new(kind) };
        if tree.id != 0 {
            let marked = read_number(&mut bytes)?;
            tree.has_long_keys = marked & LONG_KEYS_MARK != 0;
            tree.parts = (marked & !LONG_KEYS_MARK).try_into().ok()?;
            (tree.more_free, tree.free) = read_free(&mut bytes)?;
        }
        tree.root = TreeNode::read(bytes).filter(|root| root.level != PIECE)?;
        let has_children = tree.root.children().next().is_some();
        (tree.len() > 0 && has_children == (tree.id != 0)).then_some(tree)
    }

    fn write_free(&self, out: &mut Vec<u8>) {
        for number in [self.more_free, self.free.len() as u32].iter().chain(&self.free) {
            write_number(out, (*number).into());
        }
    }

    /// Appends the root, and writes the parts that have changed.
    pub(super) fn write(
        &mut self,
        keyspace: &mut Keyspace,
        out: &mut Vec<u8>,
    ) -> CommandResult<()> {
        // A merge grows a node, for which a full cluster may have no memory.
        if self.has_sparse_nodes && !keyspace.is_cluster_full {
            merge_sparse_nodes(self, keyspace)?;
        }
        if self.root.children().next().is_none() {
            // The collector removes any remaining parts.
            self.id = 0;
        }
        if self.id != 0 {
            for number in &self.changed {
                self.set_part(keyspace, *number, Some(self.nodes[number].to_part()));
            }
        }
        self.write_root(out);
        Ok(())
    }

    /// The tree as it would be read after its write, but with a few nodes loaded.
    pub(super) fn into_saved(mut self) -> Self {
        self.nodes.retain(|number, node| {
            node.body.len() <= MAX_KEPT_BYTES && (node.level > 0 || self.changed.contains(number))
        });
        if self.nodes.len() > MAX_KEPT_NODES {
            self.nodes.clear();
        }
        self.nodes.shrink_to(MAX_KEPT_NODES);
        self.changed.clear();
        Self { has_sparse_nodes: false, joined: Default::default(), ..self }
    }

    pub(super) fn write_root(&self, out: &mut Vec<u8>) {
        write_number(out, self.id);
        if self.id != 0 {
            let mark = if self.has_long_keys { LONG_KEYS_MARK } else { 0 };
            write_number(out, u64::from(self.parts) | mark);
            self.write_free(out);
        }
        self.root.write(out);
    }

    fn set_part(&self, keyspace: &mut Keyspace, number: u32, value: Option<Vec<u8>>) {
        keyspace.set_part((keyspace.db, part_key(self.id, number)), value);
    }

    fn part(
        &self,
        keyspace: &mut Keyspace,
        number: u32,
        stamp: Option<u64>,
    ) -> CommandResult<Bytes> {
        keyspace.part((keyspace.db, part_key(self.id, number)), stamp)?.ok_or_else(damaged)
    }

    pub(super) fn len(&self) -> u64 {
        self.root.count
    }

    pub(super) fn root_memory(&self) -> usize {
        self.root.memory()
    }

    /// Charges `steps` for each level.
    fn work(&self, keyspace: &mut Keyspace, steps: usize) -> CommandResult<()> {
        Ok(keyspace.meter.work((self.root.level as usize + 1) * steps)?)
    }

    pub(super) fn load(&mut self, keyspace: &mut Keyspace, child: Child) -> CommandResult<()> {
        let node = match self.nodes.get(&child.number) {
            Some(loaded) => loaded,
            None => {
                let part = self.part(keyspace, child.number, Some(child.stamp))?;
                let node = TreeNode::of_part(part).ok_or_else(damaged)?;
                keyspace.meter.take(1, node.memory())?;
                self.nodes.entry(child.number).or_insert(node)
            }
        };
        node.is(child).ok_or_else(damaged)
    }

    /// A loaded node; `None` is the root.
    pub(super) fn node(&self, number: Option<u32>) -> &TreeNode {
        number.map_or(&self.root, |number| &self.nodes[&number])
    }

    /// The node of a child, if this command has changed it.
    pub(super) fn changed_node(&self, child: Child) -> Option<&TreeNode> {
        self.nodes.get(&child.number).filter(|_| self.changed.contains(&child.number))
    }

    /// The number of entries below `key`, and the value of `key`.
    pub(super) fn rank(
        &mut self,
        keyspace: &mut Keyspace,
        key: &[u8],
    ) -> CommandResult<(u64, Option<Bytes>)> {
        let (leaf, before) = self.leaf_of(keyspace, key)?;
        Ok(match self.search(keyspace, leaf, key)? {
            Ok(at) => (before + at as u64, Some(self.value(keyspace, leaf, at)?)),
            Err(at) => (before + at as u64, None),
        })
    }

    /// Loads the leaf to which `key` belongs. Returns it with its first rank.
    pub(super) fn leaf_of(
        &mut self,
        keyspace: &mut Keyspace,
        key: &[u8],
    ) -> CommandResult<(Option<u32>, u64)> {
        self.work(keyspace, LOOKUP_STEPS + key.len().min(MAX_SINGLE_KEY))?;
        let mut number = None;
        let mut before = 0;
        for _ in 0..self.root.level {
            // A key below all others belongs to the first child.
            let at = self.search(keyspace, number, key)?.unwrap_or_else(|at| at.saturating_sub(1));
            let node = self.node(number);
            let child = node.child(at);
            number = Some(child.number);
            before += node.count_before(at);
            self.load(keyspace, child)?;
        }
        Ok((number, before))
    }

    /// Loads the leaves with these ranks. Returns each with its first rank.
    pub(super) fn leaves(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: &Range<u64>,
    ) -> CommandResult<Vec<(Option<u32>, u64)>> {
        self.work(keyspace, 2 * LOOKUP_STEPS)?;
        let mut level = vec![(None, 0)];
        for _ in 0..self.root.level {
            let mut children = Vec::new();
            for (number, before) in level {
                let node = self.node(number);
                let (mut at, skipped) = node.entry_with(ranks.start.saturating_sub(before));
                let mut first = before + skipped;
                while at < node.len() && first < ranks.end {
                    let end = first + node.count_below(at);
                    if first.max(ranks.start) < ranks.end.min(end) {
                        children.push((node.child(at), first));
                    }
                    first = end;
                    at += 1;
                }
            }
            // A whole level is requested together, so a range takes one fetch for each level.
            level = each(children, |(child, first)| {
                self.load(keyspace, child).map(|()| (Some(child.number), first))
            })?;
        }
        Ok(level)
    }

    /// The entries with these ranks, clamped to the tree's length.
    pub(super) fn range(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
    ) -> CommandResult<Vec<Entry>> {
        let count = ranks.end.min(self.len()).saturating_sub(ranks.start) as usize;
        if count == 0 {
            return Ok(Vec::new());
        }
        let leaves = self.leaves(keyspace, &ranks)?;
        keyspace.meter.take(count, size_of::<Entry>())?;
        let mut found = Vec::with_capacity(count);
        each(leaves, |(leaf, first)| {
            let wanted =
                ranks.start.saturating_sub(first)..self.node(leaf).count.min(ranks.end - first);
            each(wanted, |at| {
                self.element(keyspace, leaf, at as usize).map(|entry| found.push(entry))
            })
            .map(drop)
        })?;
        Ok(found)
    }

    /// Replaces the entries with these ranks by `new`, and returns the old ones. After an error the
    /// tree must not be used.
    pub(super) fn splice(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
        new: &[Entry],
    ) -> CommandResult<Vec<Entry>> {
        let old = self.range(keyspace, ranks.clone())?;
        self.replace(keyspace, ranks.start..ranks.start + old.len() as u64, new)?;
        Ok(old)
    }

    /// Like [`Self::splice`], for entries that exist, and that the caller has read already.
    pub(super) fn replace(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
        new: &[Entry],
    ) -> CommandResult<()> {
        self.work(keyspace, SPLICE_STEPS)?;
        // The entries are encoded, and then copied into their leaf.
        let bytes =
            new.iter().map(|entry| entry.key.len() + entry.value.len() + size_of::<Entry>());
        let bytes = bytes.sum();
        if bytes > MAX_PENDING_CHANGES {
            keyspace.meter.refuse(Exceeded::Changes);
        }
        keyspace.meter.take(2, bytes)?;
        if ranks.end > self.len() {
            return Err(damaged());
        }
        let mut root = std::mem::take(&mut self.root);
        self.splice_below(keyspace, &mut root, ranks.start, ranks.end - ranks.start, new)?;
        self.set_root(keyspace, root)
    }

    /// Makes this node the root, with more levels if it is overfull, and fewer if it has only one child.
    pub(super) fn set_root(
        &mut self,
        keyspace: &mut Keyspace,
        mut root: TreeNode,
    ) -> CommandResult<()> {
        let count = root.count;
        loop {
            let is_short_list = root.level == 0
                && root.len() > 0
                && root.key(0).is_empty()
                && root.size() <= LIST_ROOT * keyspace.node_bytes;
            let is_highest = root.level == MAX_LEVEL && root.len() > 0;
            if !is_short_list && !is_highest && is_overfull(&root, keyspace.node_bytes) {
                root = self.parent_of(keyspace, split(root, keyspace.node_bytes))?;
                continue;
            } else if root.len() == 0 {
                root = TreeNode::default();
            }
            if root.level == 0 || root.len() > 1 || self.stays_below(keyspace, &root)? {
                assert_eq!(root.count, count, "a change of the height keeps all entries");
                self.root = root;
                return Ok(());
            }
            let only = root.child(0);
            root = self.take(keyspace, only)?;
            self.release(keyspace, only.number);
        }
    }

    /// Whether the only child of a root stays a part, because a full cluster has no memory for its copy.
    fn stays_below(&mut self, keyspace: &mut Keyspace, root: &TreeNode) -> CommandResult<bool> {
        if !keyspace.is_cluster_full {
            return Ok(false);
        }
        let child = root.child(0);
        self.load(keyspace, child)?;
        Ok(self.nodes[&child.number].size() > keyspace.node_bytes)
    }

    fn splice_below(
        &mut self,
        keyspace: &mut Keyspace,
        node: &mut TreeNode,
        mut start: u64,
        mut left: u64,
        mut new: &[Entry],
    ) -> CommandResult<()> {
        if node.level == 0 {
            let entries = start as usize..(start + left) as usize;
            node.children_of(entries.clone())
                .for_each(|piece| self.release(keyspace, piece.number));
            node.replace(entries, &self.encode(keyspace, new)?);
            return Ok(());
        }
        // An insert between two children goes to the first, which a search for its key has read.
        let (first, skipped) = node.entry_with(start.saturating_sub(u64::from(left == 0)));
        start -= skipped;
        let mut at = first;
        let mut entries = Vec::with_capacity(64);
        while at == first || left > 0 {
            let child = node.child(at);
            let here = left.min(child.count - start);
            let mut below = self.take(keyspace, child)?;
            let size = below.size();
            self.splice_below(keyspace, &mut below, start, here, std::mem::take(&mut new))?;
            // A sparse leaf that grows lies beside a large value, so a merge would not help.
            let may_merge = below.len() > 0 && (below.level > 0 || below.size() < size);
            // A node that has kept its size since its last change was checked then.
            let is_checked = below.size() == size && self.changed.contains(&child.number);
            self.has_sparse_nodes |=
                may_merge && !is_checked && is_sparse(&below, keyspace.node_bytes);
            self.store_again(keyspace, child, below, &mut entries)?;
            at += 1;
            start = 0;
            left -= here;
        }
        node.replace(first..at, &entries);
        Ok(())
    }

    /// Takes a node out, to be stored again or released.
    pub(super) fn take(
        &mut self,
        keyspace: &mut Keyspace,
        child: Child,
    ) -> CommandResult<TreeNode> {
        self.load(keyspace, child)?;
        self.nodes.remove(&child.number).ok_or_else(damaged)
    }

    /// Removes a part, and frees its number.
    pub(super) fn release(&mut self, keyspace: &mut Keyspace, number: u32) {
        self.changed.remove(&number);
        self.nodes.remove(&number);
        let mut chain = None;
        if self.free.len() < MAX_FREE {
            self.free.push(number);
        } else {
            // Each change rewrites the root, so its list must stay short. The freed part stores the
            // full list instead.
            self.write_free(chain.insert(Vec::new()));
            self.more_free = number;
            self.free = Vec::new();
        }
        self.set_part(keyspace, number, chain);
    }

    /// Stores a node or a piece as a new part.
    pub(super) fn store(
        &mut self,
        keyspace: &mut Keyspace,
        node: TreeNode,
    ) -> CommandResult<Child> {
        let highest = self.parts;
        let number = self.unused_number(keyspace)?;
        Ok(self.store_as(keyspace, node, number, highest))
    }

    /// Stores a node under this number, or under one beside the root. No part above `highest` exists yet.
    fn store_as(
        &mut self,
        keyspace: &mut Keyspace,
        mut node: TreeNode,
        mut number: u32,
        highest: u32,
    ) -> Child {
        if node.body.len() <= MAX_PLACED_BYTES
            && let Some(better) =
                self.home(keyspace).and_then(|home| home.better_than(number, self.parts))
        {
            // A skipped number is not listed as free, or it would be tried again and again.
            if number <= highest {
                self.changed.remove(&number);
                self.nodes.remove(&number);
                self.set_part(keyspace, number, None);
            }
            self.parts = better;
            number = better;
        }
        node.stamp = keyspace.random.u64(..);
        let child = node.as_child(number);
        self.nodes.insert(number, node);
        self.changed.insert(number);
        child
    }

    /// Stores a node that was taken out and changed, and appends its entries for the parent. It has none if it
    /// is empty, and several if it must be split.
    pub(super) fn store_again(
        &mut self,
        keyspace: &mut Keyspace,
        old: Child,
        node: TreeNode,
        entries: &mut Vec<u8>,
    ) -> CommandResult<()> {
        if node.len() == 0 || is_overfull(&node, keyspace.node_bytes) {
            return self.store_instead(keyspace, &[old], split(node, keyspace.node_bytes), entries);
        }
        let child = self.store_as(keyspace, node, old.number, self.parts);
        child.write_entry(&self.nodes[&child.number], entries);
        Ok(())
    }

    /// Stores nodes as parts that replace the `old` ones, and appends their entries for the parent.
    pub(super) fn store_instead(
        &mut self,
        keyspace: &mut Keyspace,
        old: &[Child],
        nodes: Vec<TreeNode>,
        entries: &mut Vec<u8>,
    ) -> CommandResult<()> {
        let (reused, surplus) = old.split_at(old.len().min(nodes.len()));
        surplus.iter().for_each(|child| self.release(keyspace, child.number));
        // The first nodes reuse these numbers at once.
        self.free.extend(reused.iter().map(|child| child.number));
        for node in nodes {
            let child = self.store(keyspace, node)?;
            child.write_entry(&self.nodes[&child.number], entries);
        }
        Ok(())
    }

    /// Stores the nodes of one level as parts, and returns their parent.
    fn parent_of(
        &mut self,
        keyspace: &mut Keyspace,
        nodes: Vec<TreeNode>,
    ) -> CommandResult<TreeNode> {
        let level = nodes[0].level + 1;
        let mut entries = Vec::new();
        self.store_instead(keyspace, &[], nodes, &mut entries)?;
        Ok(TreeNode::new(level, entries))
    }

    /// Where changed parts should lie. If they may lie anywhere, the tree does not ask again.
    fn home(&mut self, keyspace: &Keyspace) -> Option<PartHome> {
        let key = self.beside.take()?;
        let placement = keyspace.placement.clone()?;
        let master = placement.home_of(keyspace.db, &object_key(&key).ok()?)?;
        self.beside = Some(key);
        Some(PartHome { placement, db: keyspace.db, collection: self.id, master })
    }

    fn unused_number(&mut self, keyspace: &mut Keyspace) -> CommandResult<u32> {
        if self.id == 0 {
            self.id = keyspace.random.u64(1..);
        }
        if let Some(number) = self.free.pop() {
            return Ok(number);
        }
        let number = self.more_free;
        if number == 0 {
            self.parts = self.parts.checked_add(1).ok_or_else(damaged)?;
            return Ok(self.parts);
        }
        // The part's list moves into the root, which frees the part's own number.
        (self.more_free, self.free) =
            read_free(&mut self.part(keyspace, number, None)?).ok_or_else(damaged)?;
        Ok(number)
    }
}
