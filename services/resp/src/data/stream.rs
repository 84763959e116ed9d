//! A stream: its entries, and the state that outlasts them (`docs/format.md`).
//!
//! # Invariants
//! 1. The state is an entry of the tree, right behind the newest entries. So a stream without entries
//!    exists, and an append mostly changes one leaf.
//! 2. All counts follow from ranks in the tree. So whatever a repair keeps of a stream is consistent.

use std::fmt;
use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use foldhash::quality::FixedState;
use ramkeep_wire::indexes::prefix_end;

use super::format::{read_bytes, read_number, write_bytes, write_number};
use super::tree::damaged;
use super::{Collection, CommandResult, Entry, KeyType, Keyspace, NODE_BYTES};
use crate::protocol::Reply;

/// The first bytes of the tree's keys. Those of consumer groups are higher.
const ENTRY: &[u8] = &[0];
const STATE: &[u8] = &[1];
/// Minimum number of trimmed entries at which a trim may rebuild the tree.
const LONG_TRIM: u64 = 500;
/// More entries than this do not fit into a root, so their stream has parts whatever its groups do.
const MAX_ENTRIES_IN_ROOT: u64 = (NODE_BYTES / size_of::<StreamId>()) as u64;

/// The id of an entry: milliseconds, and a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId(pub(crate) u128);

impl StreamId {
    pub(crate) const MIN: Self = Self(0);
    pub(crate) const MAX: Self = Self(u128::MAX);

    pub(crate) fn new(millis: u64, sequence: u64) -> Self {
        Self(u128::from(millis) << 64 | u128::from(sequence))
    }

    pub(crate) fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(crate) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// The tree key that consists of `prefix` and this id.
    pub(super) fn key(self, prefix: &[u8]) -> Vec<u8> {
        [prefix, &self.0.to_be_bytes()].concat()
    }

    pub(super) fn of_key(key: &[u8]) -> Self {
        Self(key.last_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes)))
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        write_number(out, self.millis());
        write_number(out, self.0 as u64);
    }

    pub(super) fn read(input: &mut Bytes) -> Option<Self> {
        Some(Self::new(read_number(input)?, read_number(input)?))
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.0 as u64)
    }
}

impl From<StreamId> for Reply {
    fn from(id: StreamId) -> Self {
        id.to_string().into()
    }
}

/// An entry with its encoded fields and values.
#[derive(Clone, Debug)]
pub(crate) struct StreamEntry {
    pub(crate) id: StreamId,
    pub(crate) fields: Bytes,
}

impl StreamEntry {
    pub(crate) fn into_reply(mut self, keyspace: &mut Keyspace) -> CommandResult {
        let mut words = Vec::new();
        while let Some(word) = read_bytes(&mut self.fields) {
            keyspace.meter.take(4, size_of::<Reply>())?;
            words.push(word.into());
        }
        Ok(Reply::Array(vec![self.id.into(), Reply::Array(words)]))
    }
}

/// The metadata of a stream, which outlives its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamState {
    /// The last id. Each new entry gets a higher one, regardless of its front's clock.
    pub(crate) last: StreamId,
    pub(crate) highest_deleted: StreamId,
    pub(crate) added: u64,
}

impl StreamState {
    fn read(mut bytes: Bytes) -> Option<Self> {
        let last = StreamId::read(&mut bytes)?;
        Some(Self {
            last,
            highest_deleted: StreamId::read(&mut bytes)?,
            added: read_number(&mut bytes)?,
        })
    }

    fn to_bytes(self) -> Bytes {
        let mut out = Vec::new();
        self.last.write(&mut out);
        self.highest_deleted.write(&mut out);
        write_number(&mut out, self.added);
        out.into()
    }
}

/// A stream while a command works on it. A command that changes it must save it.
#[derive(Debug)]
pub(crate) struct OpenStream {
    pub(super) tree: Collection,
    pub(crate) state: StreamState,
    stored: Option<StreamState>,
    /// The number of its entries, which have the first ranks.
    pub(crate) len: u64,
}

impl OpenStream {
    /// Opens the stream of a key, if there is one.
    pub(crate) fn open(keyspace: &mut Keyspace, key: &Bytes) -> CommandResult<Option<Self>> {
        let mut tree = Collection::open(keyspace, key, KeyType::Stream)?;
        if tree.len() == 0 {
            return Ok(None);
        }
        let (len, stored) = tree.rank(keyspace, STATE)?;
        let stored =
            stored.map(|bytes| StreamState::read(bytes).ok_or_else(damaged)).transpose()?;
        let mut stream = Self { tree, state: stored.unwrap_or_default(), stored, len };
        // A repair may have lost the state, or have kept an earlier one.
        stream.state.last =
            stream.state.last.max(stream.id_at(keyspace, len.wrapping_sub(1))?.unwrap_or_default());
        stream.state.added = stream.state.added.max(len);
        Ok(Some(stream))
    }

    pub(crate) fn open_or_create(keyspace: &mut Keyspace, key: &Bytes) -> CommandResult<Self> {
        match Self::open(keyspace, key)? {
            Some(stream) => Ok(stream),
            None => Ok(Self {
                tree: Collection::new(key, KeyType::Stream),
                state: StreamState::default(),
                stored: None,
                len: 0,
            }),
        }
    }

    pub(crate) fn save(mut self, keyspace: &mut Keyspace) -> CommandResult<()> {
        if self.stored != Some(self.state) {
            self.store_state(keyspace, Vec::new())?;
        }
        self.tree.save(keyspace)
    }

    /// Writes the state, and these entries in front of it.
    fn store_state(&mut self, keyspace: &mut Keyspace, mut new: Vec<Entry>) -> CommandResult<()> {
        let old = self.len..self.len + u64::from(self.stored.replace(self.state).is_some());
        self.len += new.len() as u64;
        new.push(Entry { key: STATE.into(), value: self.state.to_bytes() });
        self.tree.replace(keyspace, old, &new)
    }

    /// Adds an entry whose id is above the last.
    pub(crate) fn append(
        &mut self,
        keyspace: &mut Keyspace,
        id: StreamId,
        words: &[Bytes],
    ) -> CommandResult<()> {
        let mut fields = Vec::new();
        words.iter().for_each(|word| write_bytes(&mut fields, word));
        self.state.last = id;
        self.state.added = self.state.added.saturating_add(1);
        self.store_state(keyspace, vec![Entry { key: id.key(ENTRY).into(), value: fields.into() }])
    }

    /// Removes the entries with these ranks.
    pub(crate) fn remove(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
    ) -> CommandResult<u64> {
        let removed = self.tree.splice(keyspace, ranks, Vec::new())?.len() as u64;
        self.len -= removed;
        Ok(removed)
    }

    /// Removes the oldest entries. If far less stays, it builds a new tree, and leaves the old to the collector.
    pub(crate) fn trim(&mut self, keyspace: &mut Keyspace, count: u64) -> CommandResult<u64> {
        let rest = count..self.tree.len();
        if count < LONG_TRIM.max(2 * (rest.end - rest.start)) || keyspace.is_cluster_full {
            return self.remove(keyspace, 0..count);
        }
        let kept = self.tree.range(keyspace, rest)?;
        self.tree.clear();
        self.tree.splice(keyspace, 0..0, kept)?;
        self.len -= count;
        Ok(count)
    }

    /// A digest that changes with the entries, but not with the consumer groups.
    ///
    /// The state and the length show every append and removal. They do not show that another stream has
    /// taken the key, but the random id of the parts does. A short stream gains and loses its parts as its
    /// pending entries come and go, so its entries stand in for that id.
    pub(crate) fn digest_of_entries(
        &mut self,
        keyspace: &mut Keyspace,
    ) -> CommandResult<Option<u64>> {
        let mut hasher = FixedState::default().build_hasher();
        (self.state.to_bytes(), self.len).hash(&mut hasher);
        let tree = &mut self.tree.tree;
        if self.len > MAX_ENTRIES_IN_ROOT {
            tree.id.hash(&mut hasher);
            return Ok((tree.id != 0).then(|| hasher.finish()));
        }
        for (leaf, first) in tree.leaves(keyspace, &(0..self.len))? {
            let leaf = tree.node(leaf);
            for at in 0..leaf.len().min((self.len - first) as usize) {
                // A long entry holds the random stamps of its pieces, so those need not be read.
                let Entry { key, value } = leaf.entry(at);
                (key, value).hash(&mut hasher);
            }
        }
        Ok(Some(hasher.finish()))
    }

    /// The id of the entry with this rank. Its fields are not read.
    pub(crate) fn id_at(
        &mut self,
        keyspace: &mut Keyspace,
        rank: u64,
    ) -> CommandResult<Option<StreamId>> {
        if rank >= self.len {
            return Ok(None);
        }
        let (leaf, first) = self.tree.tree.leaves(keyspace, &(rank..rank + 1))?[0];
        Ok(Some(StreamId::of_key(self.tree.tree.node(leaf).key((rank - first) as usize))))
    }

    /// The entries with these ranks.
    pub(crate) fn entries(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
    ) -> CommandResult<Vec<StreamEntry>> {
        let all = self.tree.range(keyspace, ranks.start..ranks.end.min(self.len))?.into_iter();
        Ok(all
            .map(|entry| StreamEntry { id: StreamId::of_key(&entry.key), fields: entry.value })
            .collect())
    }

    pub(crate) fn entry(
        &mut self,
        keyspace: &mut Keyspace,
        id: StreamId,
    ) -> CommandResult<Option<StreamEntry>> {
        Ok(self.tree.rank(keyspace, &id.key(ENTRY))?.1.map(|fields| StreamEntry { id, fields }))
    }

    /// The ranks of the entries with these ids.
    pub(crate) fn ranks(
        &mut self,
        keyspace: &mut Keyspace,
        ids: &RangeInclusive<StreamId>,
    ) -> CommandResult<Range<u64>> {
        self.ranks_of_ids(keyspace, ENTRY, ids)
    }

    /// The ranks of the keys that have these ids behind a prefix.
    pub(super) fn ranks_of_ids(
        &mut self,
        keyspace: &mut Keyspace,
        prefix: &[u8],
        ids: &RangeInclusive<StreamId>,
    ) -> CommandResult<Range<u64>> {
        let mut above = ids.end().key(prefix);
        // This is the lowest key above the last id, also if that id has no successor.
        above.push(0);
        self.ranks_between(keyspace, &ids.start().key(prefix), &above)
    }

    /// The ranks of the keys with this prefix.
    pub(super) fn ranks_under(
        &mut self,
        keyspace: &mut Keyspace,
        prefix: &[u8],
    ) -> CommandResult<Range<u64>> {
        self.ranks_between(keyspace, prefix, &prefix_end(prefix).expect("its first byte is low"))
    }

    fn ranks_between(
        &mut self,
        keyspace: &mut Keyspace,
        first: &[u8],
        above: &[u8],
    ) -> CommandResult<Range<u64>> {
        // Both lookups run before either error returns, so they share their fetches.
        let [start, end] = [first, above].map(|key| self.tree.rank(keyspace, key));
        let start = start?.0;
        Ok(start..end?.0.max(start))
    }
}
