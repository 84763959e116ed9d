//! How full a node is, and where a full node is split.
//!
//! The *weight* of a node is its size, except that a large key counts only as an eighth of a node. A parent
//! repeats the first key of each child. So nodes with large keys must be larger, or the tree would be deep
//! and consist mostly of repeated keys.
//!
//! # Invariants
//! 1. A split gives nodes that weigh at most `node_bytes`, unless they have a single entry.
//! 2. A split gives no sparse node, except for a leaf beside a large value (rule `keep-trees-shallow`).
//!
//! # Rejected alternatives
//! - **Shortened keys in inner nodes.** They would make nodes with large keys smaller, but fronts of
//!   releases 0.1.1 and 0.1.2 would insert into the wrong leaf.
//!
//! # Limits
//! - A removal in a full cluster merges no nodes.
//! - A change among members of up to 64 KiB rewrites about six of them for each level of the tree.

use std::ops::Range;

use ramkeep_wire::limits::MAX_VALUE;

use super::NODE_BYTES;
use super::node::{CHILD_LEN, TreeNode};
use crate::limits::MAX_SHORT_MEMBER;

/// The number of large keys that fill a node.
const LARGE_KEYS_PER_NODE: usize = 8;
/// A longer key is [in pieces](super::long_keys), or else counts twice. Only streams have the second kind,
/// which names both a group and a consumer.
pub(super) const MAX_SINGLE_KEY: usize = MAX_SHORT_MEMBER + 64;

const _: () = assert!(LARGE_KEYS_PER_NODE * MAX_SINGLE_KEY + 2 * NODE_BYTES < MAX_VALUE);

fn entry_weight(node: &TreeNode, at: usize, node_bytes: usize) -> usize {
    let size = node.size_of(at..at + 1);
    let key_len = node.key(at).len();
    if node.level == 0 && key_len == 0 {
        return size;
    }
    let shares = if key_len > MAX_SINGLE_KEY { 2 } else { 1 };
    let of_value = node.value_len(at).saturating_sub(CHILD_LEN);
    size.min(shares * (node_bytes / LARGE_KEYS_PER_NODE) + of_value)
}

fn weight(node: &TreeNode, entries: Range<usize>, node_bytes: usize) -> usize {
    entries.map(|at| entry_weight(node, at, node_bytes)).sum()
}

/// Whether a node must be split.
pub(super) fn is_overfull(node: &TreeNode, node_bytes: usize) -> bool {
    node.len() > 1
        && node.size() > node_bytes
        && weight(node, 0..node.len(), node_bytes) > node_bytes
}

/// Whether a node is at most three eighths full, and should be merged with a sibling.
pub(super) fn is_sparse(node: &TreeNode, node_bytes: usize) -> bool {
    let mut filled = 0;
    (0..node.len()).all(|at| {
        filled += entry_weight(node, at, node_bytes);
        filled <= node_bytes * 3 / 8
    })
}

/// Divides a node into full nodes, of which the last two share their entries evenly. An empty node gives none.
pub(super) fn split(node: TreeNode, node_bytes: usize) -> Vec<TreeNode> {
    if !is_overfull(&node, node_bytes) {
        return Vec::from_iter((node.len() > 0).then_some(node));
    }
    let mut boundaries = vec![0];
    let mut filled = 0;
    for at in 0..node.len() {
        let next = entry_weight(&node, at, node_bytes);
        if at > 0 && filled + next > node_bytes {
            boundaries.push(at);
            filled = 0;
        }
        filled += next;
    }
    if let [.., start, last] = &mut boundaries[..] {
        let even = middle(&node, *start..node.len(), node_bytes);
        planted::hook!(UNEVEN_SPLIT => let even = *last);
        *last = even;
    }
    boundaries.push(node.len());
    boundaries.windows(2).map(|pair| node.slice(pair[0]..pair[1])).collect()
}

/// The index that divides the weight of two or more entries most evenly.
fn middle(node: &TreeNode, entries: Range<usize>, node_bytes: usize) -> usize {
    let total = weight(node, entries.clone(), node_bytes);
    let mut before = 0;
    let boundaries = (entries.start + 1..entries.end).map(|at| {
        before += entry_weight(node, at - 1, node_bytes);
        (total.abs_diff(2 * before), at)
    });
    boundaries.min().map_or(entries.end, |(_, at)| at)
}
