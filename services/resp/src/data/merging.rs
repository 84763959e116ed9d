//! Merges the nodes that a command has left sparse with their siblings.
//!
//! That happens once, at the end of the command. Each part that a command misses makes it run again, so a
//! pass asks for all the siblings that it needs together.
//!
//! # Invariants
//! 1. A pass visits only the nodes that the command has changed, and their siblings.
//! 2. Each merge lowers the number of nodes, or of sparse nodes.

use super::fill::{is_sparse, split};
use super::node::TreeNode;
use super::tree::{SPLICE_STEPS, Tree, damaged};
use super::{CommandResult, Keyspace, Stop};

/// An only child has no sibling until its parent is merged, so a balanced tree needs up to one pass for each
/// level. A deeper tree gets lower over several commands.
const MAX_PASSES: usize = 16;

/// One pass over the changed nodes, from the leaves to the root.
struct MergePass<'a> {
    tree: &'a mut Tree,
    keyspace: &'a mut Keyspace,
    has_merged: bool,
    misses_siblings: bool,
}

/// Merges the sparse nodes among those that have changed. After an error the tree must not be used.
pub(super) fn merge_sparse_nodes(tree: &mut Tree, keyspace: &mut Keyspace) -> CommandResult<()> {
    for _ in 0..MAX_PASSES {
        let mut root = std::mem::take(&mut tree.root);
        let mut pass = MergePass { tree, keyspace, has_merged: false, misses_siblings: false };
        pass.visit(&mut root)?;
        if pass.misses_siblings {
            return Err(Stop::Missing);
        }
        let has_merged = pass.has_merged;
        tree.set_root(keyspace, root)?;
        if !has_merged {
            break;
        }
    }
    Ok(())
}

impl MergePass<'_> {
    fn visit(&mut self, node: &mut TreeNode) -> CommandResult<()> {
        if node.level == 0 {
            return Ok(());
        }
        self.keyspace.meter.work(SPLICE_STEPS + node.size())?;
        if node.level > 1 {
            self.visit_children(node)?;
        }
        let mut at = 0;
        while at < node.len() && node.len() > 1 {
            let changed = self.tree.changed_node(node.child(at));
            let needs_merge =
                changed.is_some_and(|child| is_sparse(child, self.keyspace.node_bytes));
            let left = at.min(node.len() - 2);
            at = if needs_merge && self.merge(node, left)? { left } else { at + 1 };
        }
        Ok(())
    }

    fn visit_children(&mut self, node: &mut TreeNode) -> CommandResult<()> {
        // Backwards, because a split shifts the entries behind it.
        for at in (0..node.len()).rev() {
            let child = node.child(at);
            if self.tree.changed_node(child).is_none() {
                continue;
            }
            let mut below = self.tree.take(self.keyspace, child)?;
            self.visit(&mut below)?;
            // A merge can put a longer key into the node, which may then need a split.
            let mut entries = Vec::new();
            self.tree.store_again(self.keyspace, child, below, &mut entries)?;
            node.replace(at..at + 1, &entries);
        }
        Ok(())
    }

    /// Joins the child at `left` with the next one, or evens the two out. Returns whether that has helped.
    fn merge(&mut self, parent: &mut TreeNode, left: usize) -> CommandResult<bool> {
        let pair = [parent.child(left), parent.child(left + 1)];
        if pair[0].number == pair[1].number {
            return Err(damaged());
        }
        for child in pair {
            match self.tree.load(self.keyspace, child) {
                Err(Stop::Missing) => {
                    self.misses_siblings = true;
                    return Ok(false);
                }
                loaded => loaded?,
            }
        }
        let node_bytes = self.keyspace.node_bytes;
        let joined = pair.map(|child| &self.tree.node(Some(child.number)).body[..]).concat();
        self.keyspace.meter.work(SPLICE_STEPS + joined.len())?;
        let nodes = split(TreeNode::new(parent.level - 1, joined), node_bytes);
        // Such a result is no progress, and the caller would merge the same pair forever.
        if nodes.len() > 1 && nodes.iter().any(|node| is_sparse(node, node_bytes)) {
            return Ok(false);
        }
        let mut entries = Vec::new();
        self.tree.store_instead(self.keyspace, &pair, nodes, &mut entries)?;
        parent.replace(left..left + 2, &entries);
        self.has_merged = true;
        Ok(true)
    }
}
