//! A B-tree whose nodes count their entries, so that an entry is found by its key or by its rank. The
//! root is in the collection's object, and each other node is a part.
//!
//! # Invariants
//! 1. An inner entry has the first key of its child, the child's number, count and stamp. No child is
//!    empty.
//! 2. Each write of a node draws a new stamp. So nodes with the stamps that their parents name are those
//!    of their root's time. Another stamp is an error and no panic: the transaction then has a conflict.
//! 3. The numbers of removed parts are used again, so the highest follows the size of the collection.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::{Buf, Bytes};
use fastrand::Rng;

use super::format::{NODE_BYTES, read_bytes, read_number, write_bytes, write_number};
use super::{CommandResult, Keyspace, Stop, each, part_key};

/// An entry counts so many bytes more, because each command takes its nodes apart.
const ENTRY_BYTES: usize = 24;
/// Free numbers in the root. More go into a chain of parts.
const MAX_FREE: usize = 64;

/// Steps of a look into a node, and of writing one.
const LOOK_STEPS: usize = 128;
const SPLICE_STEPS: usize = 1_024;

/// An element of a collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// What it is sorted by. Empty in a list.
    pub key: Bytes,
    /// The rest.
    pub value: Bytes,
}

#[derive(Clone, Debug, Default)]
pub(super) struct TreeNode {
    /// 0 for the root.
    stamp: u64,
    /// 0 for a leaf.
    pub(super) level: u64,
    pub(super) entries: Vec<Entry>,
}

/// What a parent says of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Child {
    pub(super) stamp: u64,
    pub(super) number: u32,
    pub(super) level: u64,
    pub(super) count: u64,
}

/// The B-tree of one collection: its root, and the nodes that were loaded or changed.
#[derive(Clone, Debug, Default)]
pub(super) struct Tree {
    /// In the keys of its parts. 0 while it has none.
    pub(super) id: u64,
    /// The highest number that a part has had.
    pub(super) parts: u32,
    pub(super) free: Vec<u32>,
    /// The part with more free numbers, or 0.
    pub(super) more_free: u32,
    pub(super) root: TreeNode,
    nodes: BTreeMap<u32, TreeNode>,
    changed: BTreeSet<u32>,
}

pub(super) fn damaged() -> Stop {
    "the collection is damaged; `ramkeep resp check --repair` keeps what is readable".into()
}

impl Entry {
    fn size(&self) -> usize {
        self.key.len() + self.value.len() + ENTRY_BYTES
    }
}

impl Child {
    /// The value of its entry.
    fn value(self) -> Bytes {
        let number = self.number.to_be_bytes();
        let fields = [&number[..], &self.count.to_be_bytes(), &self.stamp.to_be_bytes()];
        fields.concat().into()
    }
}

impl TreeNode {
    /// The node in a part.
    pub(super) fn of_part(mut part: Bytes) -> Option<Self> {
        let stamp = part.try_get_u64().ok()?;
        let node = Self::read(part)?;
        Some(Self { stamp, ..node })
    }

    fn to_part(&self) -> Vec<u8> {
        let mut value = Vec::from(self.stamp.to_be_bytes());
        self.write(&mut value);
        value
    }

    /// Whether it is the node that its parent names.
    pub(super) fn is(&self, child: Child) -> bool {
        self.stamp == child.stamp
            && self.level == child.level
            && self.count() == child.count
            && child.count > 0
    }

    /// Its entry in its parent, if it is the part with this number.
    fn entry(&self, number: u32) -> Entry {
        let child = Child { stamp: self.stamp, number, level: self.level, count: self.count() };
        Entry { key: self.entries[0].key.clone(), value: child.value() }
    }

    /// A leaf has none.
    pub(super) fn children(&self) -> impl DoubleEndedIterator<Item = Child> {
        let count = if self.level == 0 { 0 } else { self.entries.len() };
        (0..count).map(|at| self.child(at))
    }

    /// Flips each bit of the stamps that it names.
    pub(super) fn invert_stamps(&mut self) {
        let children = Vec::from_iter(self.children());
        for (entry, mut child) in self.entries.iter_mut().zip(children) {
            child.stamp = !child.stamp;
            entry.value = child.value();
        }
    }

    fn read(mut bytes: Bytes) -> Option<Self> {
        let level = read_number(&mut bytes).filter(|level| *level < 64)?;
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            entries.push(Entry { key: read_bytes(&mut bytes)?, value: read_bytes(&mut bytes)? });
        }
        let is_child = |entry: &Entry| entry.value.len() == 20 && entry.value[4..7] == [0; 3];
        (level == 0 || (!entries.is_empty() && entries.iter().all(is_child))).then_some(Self {
            stamp: 0,
            level,
            entries,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_number(out, self.level);
        for entry in &self.entries {
            write_bytes(out, &entry.key);
            write_bytes(out, &entry.value);
        }
    }

    /// Its memory, without the bytes that its entries share with an object.
    fn memory(&self) -> usize {
        2 * size_of::<Self>() + self.entries.capacity() * size_of::<Entry>()
    }

    fn child(&self, at: usize) -> Child {
        // Each value of an inner node has these 20 bytes.
        let mut value = &self.entries[at].value[..];
        let number = value.get_u32();
        let count = value.get_u64();
        let stamp = value.get_u64();
        Child { stamp, number, level: self.level - 1, count }
    }

    /// The elements below its first `entries`.
    fn count_before(&self, entries: usize) -> u64 {
        match self.level {
            0 => entries as u64,
            _ => (0..entries).map(|at| self.child(at).count).sum(),
        }
    }

    fn count(&self) -> u64 {
        self.count_before(self.entries.len())
    }

    /// Divides it into nodes of about equal size.
    fn split(self, node_bytes: usize) -> Vec<Self> {
        let level = self.level;
        let size = self.entries.iter().map(Entry::size).sum::<usize>();
        let target = size.div_ceil(size.div_ceil(node_bytes).max(1));
        let fewest = 1 + usize::from(level > 0);
        let mut pieces = Vec::<Self>::new();
        let mut bytes = 0;
        for entry in self.entries {
            let is_full = bytes >= target || bytes + entry.size() > node_bytes;
            if pieces.last().is_none_or(|last| is_full && last.entries.len() >= fewest) {
                pieces.push(Self { stamp: 0, level, entries: Vec::new() });
                bytes = 0;
            }
            bytes += entry.size();
            pieces.last_mut().expect("there is one").entries.push(entry);
        }
        pieces
    }
}

/// The part with the next free list, or 0, and the numbers of this one.
pub(super) fn read_free(bytes: &mut Bytes) -> Option<(u32, Vec<u32>)> {
    let mut number = || u32::try_from(read_number(bytes)?).ok();
    let next = number()?;
    let count = number()?;
    Some((next, (0..count).map(|_| number()).collect::<Option<_>>()?))
}

impl Tree {
    /// A tree of these entries with a new id, and the values of its parts from number 1 on.
    pub(super) fn build(
        entries: Vec<Entry>,
        node_bytes: usize,
        random: &mut Rng,
    ) -> (Self, Vec<Vec<u8>>) {
        let mut parts = Vec::new();
        let mut root = TreeNode { entries, ..TreeNode::default() };
        loop {
            let level = root.level + 1;
            let mut pieces = root.split(node_bytes);
            if pieces.len() <= 1 {
                let tree = Self {
                    id: if parts.is_empty() { 0 } else { random.u64(1..) },
                    parts: parts.len() as u32,
                    root: pieces.pop().unwrap_or_default(),
                    ..Self::default()
                };
                return (tree, parts);
            }
            root = TreeNode { level, ..TreeNode::default() };
            for mut node in pieces {
                node.stamp = random.u64(..);
                parts.push(node.to_part());
                root.entries.push(node.entry(parts.len() as u32));
            }
        }
    }

    pub(super) fn read(mut bytes: Bytes) -> Option<Self> {
        let mut tree = Self { id: read_number(&mut bytes)?, ..Self::default() };
        if tree.id != 0 {
            tree.parts = read_number(&mut bytes)?.try_into().ok()?;
            (tree.more_free, tree.free) = read_free(&mut bytes)?;
        }
        tree.root = TreeNode::read(bytes)?;
        Some(tree)
    }

    fn write_free(&self, out: &mut Vec<u8>) {
        for number in [self.more_free, self.free.len() as u32].iter().chain(&self.free) {
            write_number(out, (*number).into());
        }
    }

    /// Appends the root, and writes the parts that have changed.
    pub(super) fn write(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) {
        if self.root.level == 0 {
            // Whatever parts are left, the collector removes.
            self.id = 0;
        }
        if self.id != 0 {
            for number in &self.changed {
                self.set_part(keyspace, *number, Some(self.nodes[number].to_part()));
            }
        }
        self.write_root(out);
    }

    pub(super) fn write_root(&self, out: &mut Vec<u8>) {
        write_number(out, self.id);
        if self.id != 0 {
            write_number(out, self.parts.into());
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
        self.root.count()
    }

    /// The memory of its root.
    pub(super) fn root_memory(&self) -> usize {
        self.root.memory()
    }

    /// Counts so many steps for each level.
    fn work(&self, keyspace: &mut Keyspace, steps: usize) -> CommandResult<()> {
        Ok(keyspace.meter.work((self.root.level as usize + 1) * steps)?)
    }

    fn load(&mut self, keyspace: &mut Keyspace, child: Child) -> CommandResult<()> {
        if !self.nodes.contains_key(&child.number) {
            let part = self.part(keyspace, child.number, Some(child.stamp))?;
            let node = TreeNode::of_part(part).ok_or_else(damaged)?;
            keyspace.meter.take(1, node.memory())?;
            self.nodes.insert(child.number, node);
        }
        let node = &self.nodes[&child.number];
        node.is(child).then_some(()).ok_or_else(damaged)
    }

    /// A loaded node; `None` is the root.
    fn node(&self, number: Option<u32>) -> &TreeNode {
        number.map_or(&self.root, |number| &self.nodes[&number])
    }

    /// The number of entries below `key`, and the value of `key`.
    pub(super) fn rank(
        &mut self,
        keyspace: &mut Keyspace,
        key: &[u8],
    ) -> CommandResult<(u64, Option<Bytes>)> {
        self.work(keyspace, LOOK_STEPS + key.len())?;
        let mut number = None;
        let mut before = 0;
        loop {
            let node = self.node(number);
            if node.level == 0 {
                let at = node.entries.partition_point(|entry| *entry.key < *key);
                let found = node.entries.get(at).filter(|entry| entry.key == key);
                return Ok((before + at as u64, found.map(|entry| entry.value.clone())));
            }
            let at = node.entries.partition_point(|entry| *entry.key <= *key).saturating_sub(1);
            let child = node.child(at);
            number = Some(child.number);
            before += node.count_before(at);
            self.load(keyspace, child)?;
        }
    }

    /// The entries with these ranks, as far as there are such.
    pub(super) fn range(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
    ) -> CommandResult<Vec<Entry>> {
        self.work(keyspace, 2 * LOOK_STEPS)?;
        // The nodes of one level, each with its first rank.
        let mut level = vec![(None, 0)];
        for _ in 0..self.root.level {
            let mut children = Vec::new();
            for (number, mut first) in level {
                let node = self.node(number);
                for child in (0..node.entries.len()).map(|at| node.child(at)) {
                    let is_wanted = first.max(ranks.start) < ranks.end.min(first + child.count);
                    children.extend(is_wanted.then_some((child, first)));
                    first += child.count;
                }
            }
            level = each(children, |(child, first)| {
                self.load(keyspace, child).map(|()| (Some(child.number), first))
            })?;
        }
        let all =
            level.into_iter().flat_map(|(number, first)| (first..).zip(&self.node(number).entries));
        let count = ranks.end.min(self.len()).saturating_sub(ranks.start) as usize;
        keyspace.meter.take(count, size_of::<Entry>())?;
        let mut found = Vec::with_capacity(count);
        let wanted = all.filter(|(rank, _)| ranks.contains(rank));
        found.extend(wanted.map(|(_, entry)| entry.clone()));
        Ok(found)
    }

    /// Puts `new` in the place of the entries with these ranks, and returns those. After an error the
    /// tree must not be used.
    pub(super) fn splice(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
        mut new: Vec<Entry>,
    ) -> CommandResult<Vec<Entry>> {
        self.work(keyspace, SPLICE_STEPS)?;
        // The entries go into nodes, and their bytes into parts.
        let bytes = new.iter().map(|one| one.size() + 2 * size_of::<Entry>());
        keyspace.meter.take(1, bytes.sum())?;
        let old = self.range(keyspace, ranks.clone())?;
        if ranks.start > self.len() {
            return Err(damaged());
        }
        let mut root = std::mem::take(&mut self.root);
        self.splice_below(keyspace, &mut root, ranks.start, old.len() as u64, &mut new)?;
        loop {
            let level = root.level;
            let mut pieces = root.split(keyspace.node_bytes);
            if pieces.len() > 1 {
                root =
                    TreeNode { stamp: 0, level: level + 1, entries: self.store(keyspace, pieces)? };
                continue;
            }
            root = pieces.pop().unwrap_or_default();
            if root.level == 0 || root.entries.len() > 1 || self.stays_below(keyspace, &root)? {
                self.root = root;
                return Ok(old);
            }
            root = self.take(keyspace, root.child(0))?;
        }
    }

    /// Whether the only child of a root stays a part, because a full cluster has no room for its copy.
    fn stays_below(&mut self, keyspace: &mut Keyspace, root: &TreeNode) -> CommandResult<bool> {
        if !keyspace.is_frugal {
            return Ok(false);
        }
        let child = root.child(0);
        self.load(keyspace, child)?;
        let entries = self.nodes[&child.number].entries.iter();
        Ok(entries.map(Entry::size).sum::<usize>() > NODE_BYTES)
    }

    fn splice_below(
        &mut self,
        keyspace: &mut Keyspace,
        node: &mut TreeNode,
        mut start: u64,
        mut left: u64,
        new: &mut Vec<Entry>,
    ) -> CommandResult<()> {
        if node.level == 0 {
            node.entries.splice(start as usize..(start + left) as usize, new.drain(..));
            return Ok(());
        }
        let mut at = 0;
        // An insert between two children goes to the first, which a search for its key has read.
        while at + 1 < node.entries.len() && node.child(at).count < start + left.min(1) {
            start -= node.child(at).count;
            at += 1;
        }
        loop {
            let here = left.min(node.child(at).count - start);
            let mut child = self.take(keyspace, node.child(at))?;
            self.splice_below(keyspace, &mut child, start, here, new)?;
            let entries = self.store(keyspace, child.split(keyspace.node_bytes))?;
            let stored = entries.len();
            node.entries.splice(at..=at, entries);
            at += stored;
            start = 0;
            left -= here;
            if left == 0 {
                return Ok(());
            }
        }
    }

    /// Removes a part, and frees its number.
    fn take(&mut self, keyspace: &mut Keyspace, child: Child) -> CommandResult<TreeNode> {
        self.load(keyspace, child)?;
        self.changed.remove(&child.number);
        let mut chain = None;
        if self.free.len() < MAX_FREE {
            self.free.push(child.number);
        } else {
            self.write_free(chain.insert(Vec::new()));
            self.more_free = child.number;
            self.free = Vec::new();
        }
        self.set_part(keyspace, child.number, chain);
        self.nodes.remove(&child.number).ok_or_else(damaged)
    }

    /// Makes parts of these nodes. Returns their entries for the parent.
    fn store(
        &mut self,
        keyspace: &mut Keyspace,
        nodes: Vec<TreeNode>,
    ) -> CommandResult<Vec<Entry>> {
        let mut entries = Vec::new();
        for mut node in nodes {
            let number = self.unused_number(keyspace)?;
            node.stamp = keyspace.random.u64(..);
            entries.push(node.entry(number));
            self.nodes.insert(number, node);
            self.changed.insert(number);
        }
        Ok(entries)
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
        (self.more_free, self.free) =
            read_free(&mut self.part(keyspace, number, None)?).ok_or_else(damaged)?;
        Ok(number)
    }
}
