//! Keys that are too long for a node, such as a job of 70 kB in a sorted set.
//!
//! A parent repeats the first key of each child, so several keys must fit one object. A node therefore has
//! only the *head* of a long key, and references to the [pieces](super::pieces) that hold the whole key. Most
//! comparisons end within the head. A search loads the pieces only if the searched key begins with that head:
//!
//! ```text
//!   leaf:   [ "job-1" | "job-2 aaa" -> pieces 4, 5 | "job-2 aaa" -> pieces 7, 8 | "job-3 bbb" -> pieces 2, 6 ]
//!
//!   a search for "job-2 aaa...z" compares with the whole second and third keys, but never loads 2 and 6
//! ```
//!
//! # Invariants
//! 1. Entries are in the order of their whole keys, however long a beginning they share.
//! 2. The pieces of a key belong to its entry in the leaf. Inner entries repeat the references. They never
//!    outlive the pieces, because a change of a leaf rewrites the entries above it.
//! 3. The root of a tree with long keys is marked, so that release 0.1.7 cannot decode it. That release would
//!    otherwise take the leaves for damaged, and its repair would drop them.
//!
//! # Rejected alternatives
//! - **The head and a digest as the key.** Keys with the same head would be in the order of their digests.
//!   The jobs of one queue often have the same score and a long common beginning.
//!
//! # Limits
//! - A search among n keys with the same head loads about log2(n) of them, one after the other.
//! - A change of an entry's value writes its long key again.

use std::cmp::Ordering;
use std::ops::Range;

use super::fill::MAX_SINGLE_KEY;
use super::format::{scaled, write_bytes};
use super::node::{Child, write_long_key};
use super::pieces::{PIECE_BYTES, length};
use super::tree::Tree;
use super::{CommandResult, Entry, FixedLimit, Keyspace, each};
use crate::limits::MAX_SHORT_MEMBER;

impl Tree {
    /// Whether the key of this entry needs pieces. No entry that release 0.1.7 can write does.
    fn is_long_key(&self, entry: &Entry, node_bytes: usize) -> bool {
        let most = scaled(MAX_SHORT_MEMBER, node_bytes) + (MAX_SINGLE_KEY - MAX_SHORT_MEMBER);
        // An entry of a stream can name both a group and a consumer.
        let is_pair = self.is_stream && entry.key.len() + entry.value.len() <= 2 * most;
        entry.key.len() > most && !is_pair
    }

    /// Appends the key of a new entry, and makes pieces of a long one.
    pub(super) fn encode_key(
        &mut self,
        keyspace: &mut Keyspace,
        entry: &Entry,
        out: &mut Vec<u8>,
    ) -> CommandResult<()> {
        if !self.is_long_key(entry, keyspace.node_bytes) {
            write_bytes(out, &entry.key);
            return Ok(());
        }
        keyspace.stores_long_keys.ok_or(FixedLimit::MemberBeforeUpgrade)?;
        self.has_long_keys = true;
        let head = &entry.key[..keyspace.node_bytes / 2];
        write_long_key(head, &self.store_pieces(keyspace, &entry.key, PIECE_BYTES)?, out);
        Ok(())
    }

    /// Finds a key in a loaded node, as `slice::binary_search` does.
    pub(super) fn search(
        &mut self,
        keyspace: &mut Keyspace,
        number: Option<u32>,
        key: &[u8],
    ) -> CommandResult<Result<usize, usize>> {
        if !self.has_long_keys {
            return Ok(self.node(number).search(key));
        }
        let mut open = 0..self.node(number).len();
        while !open.is_empty() {
            let middle = open.start.midpoint(open.end);
            let node = self.node(number);
            let head = node.key(middle);
            let order = if node.has_long_key(middle) && key.starts_with(head) {
                let pieces = node.key_pieces(middle);
                self.compare_pieces(keyspace, &pieces, key)?
            } else {
                head.cmp(key)
            };
            match order {
                Ordering::Less => open.start = middle + 1,
                Ordering::Equal => return Ok(Ok(middle)),
                Ordering::Greater => open.end = middle,
            }
        }
        Ok(Err(open.start))
    }

    /// Compares the key in these pieces with `key`.
    fn compare_pieces(
        &mut self,
        keyspace: &mut Keyspace,
        pieces: &[Child],
        mut key: &[u8],
    ) -> CommandResult<Ordering> {
        each(pieces, |piece| self.load(keyspace, *piece))?;
        for piece in pieces {
            let stored = &self.nodes[&piece.number].body[..];
            let front;
            (front, key) = key.split_at(stored.len().min(key.len()));
            keyspace.meter.work(front.len())?;
            if stored != front {
                return Ok(stored.cmp(front));
            }
        }
        Ok(if key.is_empty() { Ordering::Equal } else { Ordering::Less })
    }

    /// The entry with this rank as its leaf has it: a long key is cut to its head, and no piece is loaded.
    pub(super) fn stored_entry(
        &mut self,
        keyspace: &mut Keyspace,
        rank: u64,
    ) -> CommandResult<Option<Entry>> {
        if rank >= self.len() {
            return Ok(None);
        }
        let (leaf, first) = self.leaves(keyspace, &(rank..rank + 1))?[0];
        Ok(Some(self.node(leaf).entry((rank - first) as usize)))
    }

    /// Shortens a range of ranks, so that it ends with the long key that takes their total above `bytes`.
    pub(super) fn ranks_within(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
        bytes: usize,
    ) -> CommandResult<Range<u64>> {
        if !self.has_long_keys {
            return Ok(ranks);
        }
        let mut total = 0;
        for (leaf, first) in self.leaves(keyspace, &ranks)? {
            let node = self.node(leaf);
            for rank in first.max(ranks.start)..ranks.end.min(first + node.count) {
                total += length(&node.key_pieces((rank - first) as usize));
                if total > bytes {
                    return Ok(ranks.start..rank + 1);
                }
            }
        }
        Ok(ranks)
    }
}
