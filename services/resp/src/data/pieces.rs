//! Elements that are too long for a leaf. Their bytes are in *pieces*, which are parts with stamps like
//! the nodes. So the neighbours of such an element change without touching it.

use std::ops::Range;

use bytes::Bytes;

use super::format::{MAX_INLINE_ELEMENT, scaled, write_bytes};
use super::node::{Child, PIECE, TreeNode, write_long_value};
use super::tree::{Tree, damaged};
use super::{CommandResult, Entry, Keyspace, each};

/// The size of the pieces of an element or a key, which is only replaced whole.
pub(super) const PIECE_BYTES: usize = 128 << 10;
/// The size of the pieces of a string. A change rewrites one piece and the root, which for the longest
/// string is about as large.
pub(super) const STRING_PIECE_BYTES: usize = 16 << 10;

/// The total length of these pieces.
pub(super) fn length(pieces: &[Child]) -> usize {
    pieces.iter().map(|piece| piece.count as usize).sum()
}

/// The pieces that have these bytes, or else the last one.
pub(super) fn covering(pieces: &[Child], bytes: &Range<usize>) -> Range<usize> {
    let holder = |byte: usize| {
        let mut end = 0;
        let has_it = |piece: &Child| {
            end += piece.count as usize;
            byte < end
        };
        pieces.iter().position(has_it).unwrap_or(pieces.len() - 1)
    };
    holder(bytes.start)..holder(bytes.end - 1) + 1
}

impl Tree {
    /// An entry of a loaded leaf, with its whole key and value.
    pub(super) fn element(
        &mut self,
        keyspace: &mut Keyspace,
        leaf: Option<u32>,
        at: usize,
    ) -> CommandResult<Entry> {
        let node = self.node(leaf);
        if !node.has_long_key(at) && !node.is_long(at) {
            return Ok(node.entry(at));
        }
        let key = match &node.key_pieces(at)[..] {
            [] => Ok(node.entry(at).key),
            pieces => self.join(keyspace, pieces),
        };
        // The error is deferred, so that one fetch brings the pieces of both.
        let value = self.value(keyspace, leaf, at);
        Ok(Entry { key: key?, value: value? })
    }

    /// The whole value of an entry of a loaded leaf.
    pub(super) fn value(
        &mut self,
        keyspace: &mut Keyspace,
        leaf: Option<u32>,
        at: usize,
    ) -> CommandResult<Bytes> {
        let node = self.node(leaf);
        if !node.is_long(at) {
            return Ok(node.entry(at).value);
        }
        let pieces = node.pieces(at);
        self.join(keyspace, &pieces)
    }

    /// Loads and concatenates these pieces.
    pub(super) fn join(
        &mut self,
        keyspace: &mut Keyspace,
        pieces: &[Child],
    ) -> CommandResult<Bytes> {
        if self.joined.0 != pieces {
            each(pieces, |piece| self.load(keyspace, *piece))?;
            keyspace.meter.take(1, length(pieces))?;
            keyspace.meter.work(length(pieces))?;
            let body = |piece: &Child| &self.nodes[&piece.number].body;
            let joined = match pieces {
                [only] => body(only).clone(),
                _ => Vec::from_iter(pieces.iter().map(|piece| &body(piece)[..])).concat().into(),
            };
            self.joined = (pieces.to_vec(), joined);
        }
        Ok(self.joined.1.clone())
    }

    /// Encodes entries for a leaf, and makes pieces of the long ones.
    pub(super) fn encode(
        &mut self,
        keyspace: &mut Keyspace,
        entries: &[Entry],
    ) -> CommandResult<Vec<u8>> {
        let mut encoded = Vec::with_capacity(256);
        for entry @ Entry { value, .. } in entries {
            self.encode_key(keyspace, entry, &mut encoded)?;
            if value.len() > scaled(MAX_INLINE_ELEMENT, keyspace.node_bytes) {
                write_long_value(&self.store_pieces(keyspace, value, PIECE_BYTES)?, &mut encoded);
            } else {
                write_bytes(&mut encoded, value);
            }
        }
        Ok(encoded)
    }

    pub(super) fn store_pieces(
        &mut self,
        keyspace: &mut Keyspace,
        bytes: &Bytes,
        size: usize,
    ) -> CommandResult<Vec<Child>> {
        let chunks = bytes.chunks(scaled(size, keyspace.node_bytes));
        chunks
            .map(|chunk| self.store(keyspace, TreeNode::new(PIECE, bytes.slice_ref(chunk))))
            .collect()
    }

    /// The pieces of a long string. There is at least one.
    pub(super) fn string_pieces(&self) -> CommandResult<Vec<Child>> {
        let is_string = self.root.len() == 1 && self.root.is_long(0);
        is_string.then(|| self.root.pieces(0)).ok_or_else(damaged)
    }

    /// Replaces a range of a long string's pieces by new bytes.
    pub(super) fn replace_pieces(
        &mut self,
        keyspace: &mut Keyspace,
        old: Range<usize>,
        new: &Bytes,
    ) -> CommandResult<()> {
        let mut pieces = self.string_pieces().unwrap_or_else(|_| self.root.children().collect());
        pieces[old.clone()].iter().for_each(|piece| self.release(keyspace, piece.number));
        pieces.splice(old, self.store_pieces(keyspace, new, STRING_PIECE_BYTES)?);
        let mut entry = Vec::new();
        write_bytes(&mut entry, &[]);
        write_long_value(&pieces, &mut entry);
        self.root = TreeNode::new(0, entry);
        Ok(())
    }
}
