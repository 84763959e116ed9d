//! A node of a collection's tree. It stays encoded, so a change copies its bytes and takes no entry apart.
//!
//! ```text
//!  part:    stamp u64 | level | entry ...
//!  entry:   key length | key | value length | value       the lengths are varints
//!  or:      head length | head | pieces length | child ... | value length | value
//!  child:   number u32 | count u64 | stamp u64            big-endian
//! ```
//!
//! # Invariants
//! 1. Each entry of an inner node has one [`Child`] as its value.
//! 2. The value of a *long* entry of a leaf lists the *pieces* that hold the element.
//! 3. An entry with a [long key](super::long_keys) has the key's head, and lists the pieces of the key.

use std::ops::Range;

use bytes::{Buf, Bytes};

use super::format::{read_number, write_number};

/// The level of a piece. No tree is so high.
pub(super) const PIECE: u64 = 64;
/// Added to the length of a long entry's value, and of a long key's head. Releases without such pieces refuse
/// the node.
const LONG: u64 = 1 << 32;
/// Bytes of a [`Child`].
pub(super) const CHILD_LEN: usize = 20;
/// Size penalty for each entry, because every command parses the entries of its nodes.
const ENTRY_BYTES: usize = 22;
/// Most nodes have fewer entries. Their spans stay below 1 KiB, up to which glibc caches allocations.
const USUAL_ENTRIES: usize = 48;

/// An element of a collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The sort key, which is empty in a list.
    pub key: Bytes,
    pub value: Bytes,
}

/// A reference from a parent to a child, or from a long entry to a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Child {
    pub(super) stamp: u64,
    pub(super) number: u32,
    pub(super) level: u64,
    /// The elements below it, or the bytes of a piece.
    pub(super) count: u64,
}

/// Where an entry lies in its node. It begins where the one before it ends.
#[derive(Clone, Copy, Debug)]
struct EntrySpan {
    key: u32,
    key_end: u32,
    value: u32,
    end: u32,
    is_long: bool,
    has_long_key: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct TreeNode {
    /// 0 for the root.
    pub(super) stamp: u64,
    /// 0 for a leaf.
    pub(super) level: u64,
    /// Its entries, or the bytes of a piece.
    pub(super) body: Bytes,
    spans: Vec<EntrySpan>,
    /// As in a [`Child`].
    pub(super) count: u64,
}

impl Child {
    #[inline]
    fn read(mut bytes: &[u8], level: u64) -> Self {
        Self { number: bytes.get_u32(), count: bytes.get_u64(), stamp: bytes.get_u64(), level }
    }

    fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.number.to_be_bytes());
        out.extend_from_slice(&self.count.to_be_bytes());
        out.extend_from_slice(&self.stamp.to_be_bytes());
    }

    /// Appends its entry for an inner node. `node` is the child itself.
    pub(super) fn write_entry(self, node: &TreeNode, out: &mut Vec<u8>) {
        out.extend_from_slice(node.encoded_key(0));
        out.push(CHILD_LEN as u8);
        self.write(out);
    }
}

/// Appends the key of an entry, if that key is in pieces.
pub(super) fn write_long_key(head: &[u8], pieces: &[Child], out: &mut Vec<u8>) {
    write_number(out, LONG + head.len() as u64);
    out.extend_from_slice(head);
    write_number(out, (pieces.len() * CHILD_LEN) as u64);
    pieces.iter().for_each(|piece| piece.write(out));
}

/// Appends the value of a long entry.
pub(super) fn write_long_value(pieces: &[Child], out: &mut Vec<u8>) {
    write_number(out, LONG + (pieces.len() * CHILD_LEN) as u64);
    out.reserve(pieces.len() * CHILD_LEN);
    pieces.iter().for_each(|piece| piece.write(out));
}

impl EntrySpan {
    /// Parses the span of the entry at `start`.
    #[inline]
    fn read(body: &[u8], start: usize) -> Option<Self> {
        let length_at = |at: usize| match body.get(at..)? {
            [short @ ..0x80, ..] => Some((u64::from(*short), at + 1)),
            mut rest => Some((read_number(&mut rest)?, body.len() - rest.len())),
        };
        let (key_len, key) = length_at(start)?;
        let key_end = key.checked_add((key_len & !LONG) as usize)?;
        let has_long_key = key_len & LONG != 0;
        let mut behind_key = key_end;
        if has_long_key {
            let (pieces_len, pieces) = length_at(key_end)?;
            behind_key = pieces.checked_add(pieces_len as usize)?;
        }
        let (value_len, value) = length_at(behind_key)?;
        let end = value.checked_add((value_len & !LONG) as usize)?;
        (end <= body.len()).then_some(Self {
            key: key as u32,
            key_end: key_end as u32,
            value: value as u32,
            end: u32::try_from(end).ok()?,
            is_long: value_len & LONG != 0,
            has_long_key,
        })
    }

    fn key(self) -> Range<usize> {
        self.key as usize..self.key_end as usize
    }

    /// The references to the pieces of a long key. Another key has an empty range at its end.
    fn key_pieces(self, body: &[u8]) -> Range<usize> {
        let mut rest = &body[self.key_end as usize..];
        let len = self.has_long_key.then(|| read_number(&mut rest)).flatten().unwrap_or(0);
        let start = body.len() - rest.len();
        start..start + len as usize
    }

    fn value(self) -> Range<usize> {
        self.value as usize..self.end as usize
    }

    /// The same entry, if the byte at `from` moves to `to`.
    fn moved(self, from: usize, to: usize) -> Self {
        let [key, key_end, value, end] =
            [self.key, self.key_end, self.value, self.end].map(|at| at - from as u32 + to as u32);
        Self { key, key_end, value, end, ..self }
    }
}

impl TreeNode {
    /// The node with these entries, or the piece with these bytes. `None` if they are malformed.
    fn parse(level: u64, body: Bytes) -> Option<Self> {
        let mut spans = Vec::with_capacity((body.len() / CHILD_LEN).min(USUAL_ENTRIES));
        let mut start = if level == PIECE { body.len() } else { 0 };
        while start < body.len() {
            let span = EntrySpan::read(&body, start)?;
            let value = &body[span.value()];
            // Sums of counts must not overflow.
            let is_child = |bytes: &[u8]| bytes.len() == CHILD_LEN && bytes[4..7] == [0; 3];
            let are_pieces =
                |bytes: &[u8]| !bytes.is_empty() && bytes.chunks(CHILD_LEN).all(is_child);
            let is_valid_key = !span.has_long_key || are_pieces(&body[span.key_pieces(&body)]);
            let is_valid_value = if span.is_long {
                level == 0 && are_pieces(value)
            } else {
                level == 0 || is_child(value)
            };
            spans.push((is_valid_key && is_valid_value).then_some(span)?);
            start = span.end as usize;
        }
        Some(Self { stamp: 0, level, body, spans, count: 0 }.counted())
    }

    fn counted(self) -> Self {
        let count = match self.level {
            PIECE => self.body.len() as u64,
            _ => self.count_of(0..self.len()),
        };
        Self { count, ..self }
    }

    /// The node of entries that were just encoded, or a piece.
    pub(super) fn new(level: u64, body: impl Into<Bytes>) -> Self {
        Self::parse(level, body.into()).expect("this module has written the entries")
    }

    /// Reads a level, and the entries that follow it.
    pub(super) fn read(mut bytes: Bytes) -> Option<Self> {
        let level = read_number(&mut bytes)?;
        (level == 0 || (level <= PIECE && !bytes.is_empty())).then(|| Self::parse(level, bytes))?
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.reserve_exact(1 + self.body.len());
        write_number(out, self.level);
        out.extend_from_slice(&self.body);
    }

    pub(super) fn of_part(mut part: Bytes) -> Option<Self> {
        let stamp = part.try_get_u64().ok()?;
        Some(Self { stamp, ..Self::read(part)? })
    }

    pub(super) fn to_part(&self) -> Vec<u8> {
        [&self.stamp.to_be_bytes()[..], &[self.level as u8], &self.body].concat()
    }

    /// The reference to this node, if it is stored as the part with this number.
    pub(super) fn as_child(&self, number: u32) -> Child {
        Child { stamp: self.stamp, number, level: self.level, count: self.count }
    }

    /// Whether it is the node that its parent names.
    pub(super) fn is(&self, child: Child) -> bool {
        self.as_child(child.number) == child && child.count > 0
    }

    /// The number of its entries.
    pub(super) fn len(&self) -> usize {
        self.spans.len()
    }

    /// The key of an entry, or the head of a long key.
    pub(super) fn key(&self, at: usize) -> &[u8] {
        &self.body[self.spans[at].key()]
    }

    /// All bytes of an entry in front of its value's length.
    pub(super) fn encoded_key(&self, at: usize) -> &[u8] {
        &self.body[self.start(at)..self.spans[at].key_pieces(&self.body).end]
    }

    pub(super) fn has_long_key(&self, at: usize) -> bool {
        self.spans[at].has_long_key
    }

    /// The pieces of an entry's key. Only a long key has any.
    pub(super) fn key_pieces(&self, at: usize) -> Vec<Child> {
        self.pieces_in(self.spans[at].key_pieces(&self.body))
    }

    /// The stored bytes of an entry's value.
    pub(super) fn value_len(&self, at: usize) -> usize {
        self.spans[at].value().len()
    }

    /// Finds a key in a node without long keys, as `slice::binary_search` does.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.spans.binary_search_by(|span| self.body[span.key()].cmp(key))
    }

    /// An entry as it is stored.
    pub(super) fn entry(&self, at: usize) -> Entry {
        let span = self.spans[at];
        Entry { key: self.body.slice(span.key()), value: self.body.slice(span.value()) }
    }

    pub(super) fn is_long(&self, at: usize) -> bool {
        self.spans[at].is_long
    }

    /// The child of an entry of an inner node.
    pub(super) fn child(&self, at: usize) -> Child {
        Child::read(&self.body[self.spans[at].value()], self.level - 1)
    }

    /// The elements below an entry of an inner node.
    #[inline]
    pub(super) fn count_below(&self, at: usize) -> u64 {
        let count = self.body[self.spans[at].value as usize + size_of::<u32>()..].first_chunk();
        u64::from_be_bytes(*count.expect("the entry has a child"))
    }

    /// The entry of an inner node that has the element of this rank, or else the last entry. Returns it with
    /// the rank of its first element. The search begins at the nearer end, where lists and streams change.
    pub(super) fn entry_with(&self, rank: u64) -> (usize, u64) {
        if rank < self.count / 2 {
            let mut at = 0;
            let mut first = 0;
            while first + self.count_below(at) <= rank {
                first += self.count_below(at);
                at += 1;
            }
            return (at, first);
        }
        let mut at = self.len() - 1;
        let mut first = self.count - self.count_below(at);
        while first > rank {
            at -= 1;
            first -= self.count_below(at);
        }
        (at, first)
    }

    /// The elements below the entries in front of this one.
    pub(super) fn count_before(&self, at: usize) -> u64 {
        if at < self.len() / 2 {
            self.count_of(0..at)
        } else {
            self.count - self.count_of(at..self.len())
        }
    }

    /// The byte ranges of these entries' references to their own parts. An inner entry does not own the pieces
    /// of its key.
    fn references(&self, entries: Range<usize>) -> impl DoubleEndedIterator<Item = Range<usize>> {
        let all = self.spans[entries].iter();
        let all = all.filter(|span| span.is_long || span.has_long_key || self.level > 0);
        all.flat_map(|span| {
            let of_key = if self.level == 0 { span.key_pieces(&self.body) } else { 0..0 };
            let of_value = if span.is_long || self.level > 0 { span.value() } else { 0..0 };
            [of_key, of_value]
        })
    }

    /// The children or the pieces of these entries.
    pub(super) fn children_of(
        &self,
        entries: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Child> {
        let level = self.level.checked_sub(1).unwrap_or(PIECE);
        let all = self.references(entries).flat_map(|value| self.body[value].chunks(CHILD_LEN));
        all.map(move |bytes| Child::read(bytes, level))
    }

    /// The pieces of a long entry's value.
    pub(super) fn pieces(&self, at: usize) -> Vec<Child> {
        self.pieces_in(self.spans[at].value())
    }

    fn pieces_in(&self, references: Range<usize>) -> Vec<Child> {
        let (all, _) = self.body[references].as_chunks::<CHILD_LEN>();
        all.iter().map(|bytes| Child::read(bytes, PIECE)).collect()
    }

    /// All parts that it names.
    pub(super) fn children(&self) -> impl DoubleEndedIterator<Item = Child> {
        self.children_of(0..self.len())
    }

    /// Flips each bit of the stamps that it names.
    pub(super) fn invert_stamps(&mut self) {
        let mut body = self.body.to_vec();
        for value in self.references(0..self.len()) {
            for child in body[value].chunks_mut(CHILD_LEN) {
                child[CHILD_LEN - size_of::<u64>()..].iter_mut().for_each(|byte| *byte = !*byte);
            }
        }
        self.body = body.into();
    }

    /// Its memory, without the bytes that it shares with an object.
    pub(super) fn memory(&self) -> usize {
        2 * size_of::<Self>() + self.spans.capacity() * size_of::<EntrySpan>()
    }

    /// The elements in and below these entries.
    pub(super) fn count_of(&self, entries: Range<usize>) -> u64 {
        match self.level {
            0 => entries.len() as u64,
            _ => entries.map(|at| self.count_below(at)).sum(),
        }
    }

    /// Where an entry begins, or the last one ends.
    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.spans[before].end as usize)
    }

    /// Its bytes, with an allowance for each entry.
    pub(super) fn size(&self) -> usize {
        self.size_of(0..self.len())
    }

    pub(super) fn size_of(&self, entries: Range<usize>) -> usize {
        self.start(entries.end) - self.start(entries.start) + entries.len() * ENTRY_BYTES
    }

    /// Replaces these entries by the encoded entries in `new`.
    pub(super) fn replace(&mut self, entries: Range<usize>, new: &[u8]) {
        let start = self.start(entries.start);
        let end = self.start(entries.end);
        let kept = self.len() - entries.len();
        self.count -= self.count_of(entries.clone());
        if new.len() == end - start {
            // This copies the bytes only if they are shared.
            let mut body = Vec::from(std::mem::take(&mut self.body));
            body[start..end].copy_from_slice(new);
            self.body = body.into();
        } else {
            self.body = [&self.body[..start], new, &self.body[end..]].concat().into();
            for span in &mut self.spans[entries.end..] {
                *span = span.moved(end, start + new.len());
            }
        }
        let read = |at| EntrySpan::read(&self.body[..start + new.len()], at);
        let spans = std::iter::successors(read(start), |last| read(last.end as usize));
        self.spans.splice(entries.clone(), spans);
        self.count += self.count_of(entries.start..entries.start + self.len() - kept);
    }

    /// A node with these of its entries.
    pub(super) fn slice(&self, entries: Range<usize>) -> Self {
        Self::new(self.level, self.body.slice(self.start(entries.start)..self.start(entries.end)))
    }
}
