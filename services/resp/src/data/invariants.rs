//! Verifies the tree of a whole collection: its counts, its order, its height and the fill of its nodes.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::collection::SPOT_LEN;
use super::fill::{is_overfull, is_sparse};
use super::node::{PIECE, TreeNode};
use super::{BY_SCORE, CollectionRoot, GatheredParts, KeyType, SCORE_END};

/// An invariant that a tree breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeFault {
    /// A part is absent, is named twice, or lacks the stamp, level or count that its parent names.
    Counts,
    /// The keys do not rise, or an inner entry lacks the first key of its child.
    Order,
    /// A member of a sorted set lacks one of its two entries.
    Unpaired,
    /// The tree is higher than a binary tree of its entries.
    Height,
    /// A node other than the root is sparse or overfull.
    Fill,
}

impl TreeFault {
    /// Whether commands can fail or give wrong answers. The other faults only cost time and memory.
    #[must_use]
    pub fn is_damage(self) -> bool {
        !matches!(self, Self::Height | Self::Fill)
    }
}

/// A walk through all nodes, in the order of their keys.
struct InvariantWalk<'a> {
    parts: &'a GatheredParts,
    kind: KeyType,
    node_bytes: usize,
    visited: BTreeSet<u32>,
    last_key: Option<Bytes>,
    /// The scores and members of a sorted set whose second entries have not come yet.
    unpaired: BTreeSet<(Bytes, Bytes)>,
    is_well_filled: bool,
}

/// Verifies the collection with this root and these parts.
///
/// # Errors
/// The first damage, or else a fault of the tree's shape.
pub fn check_invariants(
    root: &CollectionRoot,
    parts: &GatheredParts,
    node_bytes: usize,
) -> Result<(), TreeFault> {
    let mut walk = InvariantWalk {
        parts,
        kind: root.kind,
        node_bytes,
        visited: BTreeSet::new(),
        last_key: None,
        unpaired: BTreeSet::new(),
        is_well_filled: true,
    };
    let top = &root.tree.root;
    walk.visit(top)?;
    require(walk.unpaired.is_empty(), TreeFault::Unpaired)?;
    require(top.level <= top.count.max(2).ilog2().into(), TreeFault::Height)?;
    require(walk.is_well_filled, TreeFault::Fill)
}

fn require(holds: bool, fault: TreeFault) -> Result<(), TreeFault> {
    holds.ok_or(fault)
}

impl InvariantWalk<'_> {
    fn visit(&mut self, node: &TreeNode) -> Result<(), TreeFault> {
        if node.level == 0 && !matches!(self.kind, KeyType::List | KeyType::LongString) {
            self.visit_keys(node)?;
        }
        for (at, child) in node.children().enumerate() {
            require(self.visited.insert(child.number), TreeFault::Counts)?;
            let below = self.parts.node(child).ok_or(TreeFault::Counts)?;
            if below.level != PIECE {
                require(node.encoded_key(at) == below.encoded_key(0), TreeFault::Order)?;
                self.record_fill(&below);
                self.visit(&below)?;
            }
        }
        Ok(())
    }

    fn record_fill(&mut self, node: &TreeNode) {
        // A leaf beside a large value cannot be merged. Only sets and sorted sets have no such values.
        let may_be_sparse =
            node.level == 0 && !matches!(self.kind, KeyType::Set | KeyType::SortedSet);
        self.is_well_filled &= !is_overfull(node, self.node_bytes);
        self.is_well_filled &= may_be_sparse || !is_sparse(node, self.node_bytes);
    }

    fn visit_keys(&mut self, leaf: &TreeNode) -> Result<(), TreeFault> {
        for at in 0..leaf.len() {
            let key = self.parts.key(leaf, at).ok_or(TreeFault::Counts)?;
            require(self.last_key.as_ref().is_none_or(|last| *last < key), TreeFault::Order)?;
            if self.kind == KeyType::SortedSet {
                require(self.pair(&key, leaf.entry(at).value), TreeFault::Unpaired)?;
            }
            self.last_key = Some(key);
        }
        Ok(())
    }

    /// Takes an entry of a sorted set. Returns false if it is malformed, or a second entry without a first.
    fn pair(&mut self, key: &Bytes, value: Bytes) -> bool {
        if key.first() == Some(&BY_SCORE) {
            key.len() >= SCORE_END
                && self.unpaired.remove(&(key.slice(1..SCORE_END), key.slice(SCORE_END..)))
        } else {
            key.len() >= SPOT_LEN && self.unpaired.insert((value, key.slice(SPOT_LEN..)))
        }
    }
}
