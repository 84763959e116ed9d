//! A hash, list, set, sorted set or stream, while a command works on it.
//!
//! # Invariants
//! 1. Every change writes the collection's own object. So a transaction needs to check only that one.
//! 2. Part 0 of a collection names its present key and a bound of its parts' numbers, and the registry
//!    lists it. So its key can be removed, overwritten or expire at no cost, and a collector finds the
//!    parts.

use std::ops::Range;

use bytes::Bytes;
use ramkeep_wire::checksum::crc32c;
use ramkeep_wire::{KeyHasher, TableId};

use super::batch::BatchState;
use super::field_deadlines::FieldDeadlines;
use super::format::{read_number, write_number};
use super::tree::{Tree, damaged};
use super::{
    CollectionRoot, CommandResult, Entry, FixedLimit, KeyType, Keyspace, OBJECT_HEADER, REGISTRY,
    StoredValue, each, object_key, part_key,
};
use crate::limits::{MAX_MEMBER, MAX_STRING};

/// Bytes of the checksum before a member. Its first bit is 0.
pub(super) const SPOT_LEN: usize = 4;
/// The minimum registered bound on part numbers.
const FIRST_BOUND: u32 = 16;
/// Overdue fields that each change of a hash removes, beyond one for each deadline that it sets.
const PURGED_FIELDS: u64 = 32;
/// It removes no further one when that has taken this much memory, because long values are read for it.
const PURGE_MEMORY: usize = 4 << 20;

/// Part 0 of a large collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The id in the keys of its parts.
    pub id: u64,
    /// The upper bound on the numbers of its parts.
    pub bound: u32,
    /// The key of the collection's object.
    pub key: Bytes,
}

impl Registration {
    /// The key under which the registry lists a collection.
    #[must_use]
    pub fn listing(db: u8, id: u64) -> Bytes {
        [&[db][..], &id.to_be_bytes()].concat().into()
    }

    /// The value of an entry of the registry that is known to belong to this table.
    #[must_use]
    pub fn table_mark(hasher: &KeyHasher, table: TableId) -> [u8; 8] {
        hasher.hash(table, b"mark").0.to_le_bytes()
    }

    /// The database and the id in a key of the registry.
    #[must_use]
    pub fn listed_as(key: &[u8]) -> Option<(u8, u64)> {
        let (db, id) = key.split_first().filter(|(db, _)| **db < REGISTRY)?;
        Some((*db, u64::from_be_bytes(id.try_into().ok()?)))
    }

    /// Reads the part.
    #[must_use]
    pub fn read(id: u64, value: &Bytes) -> Option<Self> {
        let bound = u32::from_be_bytes(*value.first_chunk()?);
        (value.len() > 4).then(|| Self { id, bound, key: value.slice(4..) })
    }

    /// The value of the part.
    #[must_use]
    pub fn value(&self) -> Vec<u8> {
        [&self.bound.to_be_bytes()[..], &self.key].concat()
    }

    /// Whether the object of its key may still need the parts.
    #[must_use]
    pub fn is_used_by(&self, object: &StoredValue) -> bool {
        match object.kind() {
            KeyType::String => false,
            KeyType::Unknown => true,
            kind => Collection::of(&self.key, kind, object, None)
                .ok()
                .is_none_or(|collection| collection.tree.id == self.id),
        }
    }
}

/// An open collection. A command that changes it must save it.
#[derive(Debug)]
pub struct Collection {
    key: Bytes,
    kind: KeyType,
    pub(super) expires: Option<i64>,
    /// The number of fields ever added to a hash, which preserves their insertion order.
    added: u64,
    pub(super) tree: Tree,
    /// The id and the bound that its part 0 has for this key.
    registered: (u64, u32),
    pub(super) is_changed: bool,
    deadlines: FieldDeadlines,
    /// The time that decides about the fields of a hash. It is 0 until a deadline needs it.
    now: i64,
    /// The fields of a hash that are stored, although their deadlines have passed.
    overdue: u64,
    /// How many of them the save removes at most.
    purge_limit: u64,
}

/// The spot of a member: sets and hashes are sorted by it, and a scan's cursor is one.
fn spot(member: &[u8]) -> u32 {
    crc32c(member) >> 1
}

/// The key of a member's entry: its spot, then the member.
pub(super) fn member_key(member: &[u8]) -> Vec<u8> {
    [&spot(member).to_be_bytes()[..], member].concat()
}

pub(super) fn bound(tree: &Tree) -> u32 {
    // With powers of two, part 0 is rewritten only when the number of parts has doubled.
    tree.parts.max(FIRST_BOUND).checked_next_power_of_two().unwrap_or(u32::MAX)
}

impl Collection {
    /// Creates an empty collection that replaces the key's value when it is saved.
    pub(crate) fn new(key: &Bytes, kind: KeyType) -> Self {
        Self {
            key: key.clone(),
            kind: if kind.is_hash() { KeyType::Hash } else { kind },
            expires: None,
            added: 0,
            tree: Tree::new(kind),
            deadlines: FieldDeadlines::default(),
            now: 0,
            overdue: 0,
            purge_limit: PURGED_FIELDS,
            registered: (0, 0),
            is_changed: true,
        }
    }

    /// Opens the collection of a key, or an empty one if the key is absent.
    pub(crate) fn open(keyspace: &mut Keyspace, key: &Bytes, kind: KeyType) -> CommandResult<Self> {
        if let Some(held) = keyspace.batch.lend() {
            assert!(held.key == key && held.kind == kind, "a batch has one collection");
            return Ok(held);
        }
        let mut opened = match keyspace.get(key)? {
            Some(object) => {
                let saved = keyspace.last_saved.take_if(|(value, _)| *value == object.value);
                Self::of(key, kind, &object, saved.map(|(_, root)| root))?
            }
            None => Self { is_changed: false, ..Self::new(key, kind) },
        };
        opened.tree.beside = Some(key.clone());
        if opened.deadlines.count > 0 {
            opened.find_overdue(keyspace)?;
        }
        let bytes = size_of::<Self>() + opened.tree.root_memory();
        keyspace.meter.take(1, bytes)?;
        keyspace.meter.work(bytes / 2)?;
        Ok(opened)
    }

    /// Counts the overdue fields of a hash, and notes if its horizon does not cover them all.
    fn find_overdue(&mut self, keyspace: &mut Keyspace) -> CommandResult<()> {
        let times = [self.deadlines.horizon(), self.now(keyspace)?];
        let counts =
            each(times, |time| self.deadlines.count_overdue(&mut self.tree, keyspace, time))?;
        self.overdue = counts[1];
        if self.overdue > counts[0] && keyspace.clocks.are_supplied {
            keyspace.note_expiry(&self.key)?;
            // A hash that is saved under another key takes the expiry along.
            self.deadlines.expire_until(self.now);
        }
        Ok(())
    }

    /// The time that decides about the fields of a hash, in milliseconds since 1970. It is the master's,
    /// unless that has gone back behind the horizon.
    pub(crate) fn now(&mut self, keyspace: &mut Keyspace) -> CommandResult<i64> {
        if self.now == 0 {
            self.now = keyspace.clock_of(&self.key)?.now.max(self.deadlines.horizon());
        }
        Ok(self.now)
    }

    /// Whether a field with this stored deadline is gone.
    pub(crate) fn has_passed(&self, deadline: i64) -> bool {
        deadline <= self.now
    }

    /// Removes up to `limit` overdue fields of a hash, and saves it. Returns whether it had more.
    pub(crate) fn save_purged(
        mut self,
        keyspace: &mut Keyspace,
        limit: u64,
    ) -> CommandResult<bool> {
        let before = self.overdue;
        self.purge_limit = limit;
        self.purge(keyspace)?;
        // In a damaged hash, a removal may find nothing.
        let has_more = (1..before).contains(&self.overdue);
        self.purge_limit = 0;
        self.save(keyspace).map(|()| has_more)
    }

    /// The collection in an object, whose root may be `decoded` already.
    fn of(
        key: &Bytes,
        kind: KeyType,
        object: &StoredValue,
        decoded: Option<CollectionRoot>,
    ) -> CommandResult<Self> {
        object.contents(kind)?;
        let root = decoded.or_else(|| CollectionRoot::read(&object.value)).ok_or_else(damaged)?;
        Ok(Self {
            expires: object.expires,
            added: root.added,
            deadlines: root.deadlines,
            registered: (root.tree.id, bound(&root.tree)),
            tree: root.tree,
            is_changed: false,
            ..Self::new(key, kind)
        })
    }

    /// Writes the collection if it has changed. An empty one is removed. A batch writes it at its end.
    pub(crate) fn save(mut self, keyspace: &mut Keyspace) -> CommandResult<()> {
        if matches!(keyspace.batch, BatchState::Lent) {
            keyspace.batch = BatchState::Held(self);
            return Ok(());
        } else if !self.is_changed {
            return Ok(());
        }
        self.purge(keyspace)?;
        let has_deadlines = self.deadlines.count > 0;
        if has_deadlines {
            self.deadlines.summarize(&mut self.tree, keyspace)?;
        }
        let mut value =
            StoredValue::header(if has_deadlines { KeyType::ExpiringHash } else { self.kind });
        write_number(&mut value, self.added);
        self.tree.write(keyspace, &mut value)?;
        if has_deadlines {
            self.deadlines.write(&mut value);
        }
        keyspace.changes_large_collection |=
            self.kind != KeyType::LongString && (self.tree.id != 0 || self.registered.0 != 0);
        let mut is_registered = self.registered == (self.tree.id, bound(&self.tree));
        planted::hook!(BOUND_UNREGISTERED => is_registered = self.registered.0 == self.tree.id);
        if self.tree.id != 0 && !is_registered {
            let key = Registration::listing(keyspace.db, self.tree.id);
            let registration = Registration {
                id: self.tree.id,
                bound: bound(&self.tree),
                key: object_key(&self.key)?,
            };
            let value = registration.value();
            keyspace.set_part((keyspace.db, part_key(self.tree.id, 0)), Some(value));
            keyspace.set_part((REGISTRY, key), Some(Vec::new()));
        }
        let object = StoredValue { value: value.into(), is_counter: false, expires: self.expires };
        let exists = self.len() > 0;
        if self.tree.id != 0 && !has_deadlines {
            let root = CollectionRoot {
                kind: self.kind,
                added: self.added,
                deadlines: FieldDeadlines::default(),
                tree: self.tree.into_saved(),
            };
            keyspace.last_saved = Some((object.value.clone(), root));
        }
        keyspace.set(&self.key, exists.then_some(object))
    }

    /// Removes some overdue fields of a hash.
    fn purge(&mut self, keyspace: &mut Keyspace) -> CommandResult<()> {
        let count = self.overdue.min(self.purge_limit);
        if count == 0 {
            return Ok(());
        }
        let overdue = self.deadlines.earliest(&mut self.tree, keyspace, count, PURGE_MEMORY)?;
        // Their leaves are fetched together, but not the pieces of long values.
        each(&overdue, |field| {
            let deadline = self.deadlines.prefetch(&mut self.tree, keyspace, field);
            deadline.and(self.tree.leaf_of(keyspace, &member_key(field)))
        })?;
        let limit = keyspace.meter.taken() + PURGE_MEMORY;
        for field in &overdue {
            self.set(keyspace, field, None)?;
            if keyspace.meter.taken() > limit {
                break;
            }
        }
        Ok(())
    }

    /// Moves the collection to another key in its database.
    pub(crate) fn rename(&mut self, key: &Bytes) {
        self.key = key.clone();
        self.is_changed = true;
        planted::hook!(RENAME_UNREGISTERED => return);
        // The save must rewrite part 0. With the old key there, a collector would take the
        // parts for garbage.
        self.registered = (0, 0);
    }

    /// Puts the same elements under a key of the database `db`.
    pub(crate) fn copy_to(
        &mut self,
        keyspace: &mut Keyspace,
        db: u8,
        key: &Bytes,
    ) -> CommandResult<()> {
        let all = self.range(keyspace, 0..u64::MAX)?;
        let mut copy = Self {
            expires: self.expires,
            added: self.added,
            deadlines: self.deadlines,
            now: self.now,
            overdue: self.overdue,
            ..Self::new(key, self.kind)
        };
        keyspace.within(db, |keyspace| {
            copy.tree.splice(keyspace, 0..0, &all)?;
            copy.save(keyspace)
        })
    }

    /// Removes all elements without reading them.
    pub(crate) fn clear(&mut self) {
        self.is_changed |= self.len() > 0;
        self.tree = Tree::new(self.kind);
    }

    /// The number of elements.
    pub(crate) fn len(&self) -> u64 {
        self.stored_len().saturating_sub(self.overdue)
    }

    /// Whether it is a hash that stores overdue fields. [`Self::members`] then reads all fields.
    pub(crate) fn has_overdue_fields(&self) -> bool {
        self.overdue > 0
    }

    /// The number of elements, with the overdue ones. A sorted set has two entries for each.
    fn stored_len(&self) -> u64 {
        self.deadlines.fields(&self.tree) >> u8::from(self.kind == KeyType::SortedSet)
    }

    /// Whether the collection fits in its root object, without parts.
    pub(crate) fn is_packed(&self) -> bool {
        self.tree.id == 0
    }

    /// Estimates the memory of the parts from the leaves of `samples` evenly spaced entries.
    pub(crate) fn memory_of_parts(
        &mut self,
        keyspace: &mut Keyspace,
        samples: u64,
    ) -> CommandResult<u64> {
        let of_part = (OBJECT_HEADER + part_key(0, 0).len() + size_of::<u64>()) as u64;
        let entries = self.tree.len();
        let samples = samples.min(entries);
        let per_entry = each(0..samples, |at| {
            let rank = (2 * at + 1) * entries / (2 * samples);
            let (number, _) = self.tree.leaves(keyspace, &(rank..rank + 1))?[0];
            let leaf = self.tree.node(number);
            let own = number.map_or(0, |_| leaf.body.len() as u64 + of_part);
            let pieces: u64 = leaf.children().map(|piece| piece.count + of_part).sum();
            Ok((own + pieces) as f64 / leaf.count as f64)
        })?;
        Ok((per_entry.iter().sum::<f64>() * entries as f64 / samples as f64) as u64)
    }

    /// The entries with these ranks.
    pub(crate) fn range(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
    ) -> CommandResult<Vec<Entry>> {
        self.tree.range(keyspace, ranks)
    }

    /// The number of entries below a key, and that key's value.
    pub(crate) fn rank(
        &mut self,
        keyspace: &mut Keyspace,
        key: &[u8],
    ) -> CommandResult<(u64, Option<Bytes>)> {
        self.tree.rank(keyspace, key)
    }

    /// Replaces the entries with these ranks, and returns them.
    pub(crate) fn splice(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
        new: Vec<Entry>,
    ) -> CommandResult<Vec<Entry>> {
        self.check_lengths(&new)?;
        if ranks.is_empty() && new.is_empty() {
            return Ok(new);
        }
        self.is_changed = true;
        self.tree.splice(keyspace, ranks, &new)
    }

    /// Replaces entries that the caller has read already.
    pub(super) fn replace(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
        new: &[Entry],
    ) -> CommandResult<()> {
        self.check_lengths(new)?;
        self.is_changed = true;
        self.tree.replace(keyspace, ranks, new)
    }

    fn check_lengths(&self, new: &[Entry]) -> CommandResult<()> {
        let is_too_long = |value: &Bytes| {
            value.len() > MAX_STRING
                && self.kind != KeyType::Stream
                && (self.kind != KeyType::Hash
                    || Self::unnumbered(value.clone()).1.len() > MAX_STRING)
        };
        if new.iter().any(|entry| is_too_long(&entry.value)) {
            return Err(FixedLimit::Element.into());
        }
        Ok(())
    }

    /// Sets or removes the entry of a key. Returns its old value.
    pub(crate) fn set_entry(
        &mut self,
        keyspace: &mut Keyspace,
        key: Vec<u8>,
        value: Option<Bytes>,
    ) -> CommandResult<Option<Bytes>> {
        let (at, old) = self.rank(keyspace, &key)?;
        let new = value.map(|value| Entry { key: key.into(), value });
        if old.is_some() || new.is_some() {
            self.replace(keyspace, at..at + u64::from(old.is_some()), new.as_slice())?;
        }
        Ok(old)
    }

    /// The value of a member.
    pub(crate) fn get(
        &mut self,
        keyspace: &mut Keyspace,
        member: &[u8],
    ) -> CommandResult<Option<Bytes>> {
        // The error is deferred, so that one fetch brings the leaves of both lookups.
        let is_overdue = self.is_overdue(keyspace, member);
        let (_, value) = self.rank(keyspace, &member_key(member))?;
        Ok(if is_overdue? { None } else { value })
    }

    fn is_overdue(&mut self, keyspace: &mut Keyspace, field: &[u8]) -> CommandResult<bool> {
        Ok(self.overdue > 0
            && self.deadline(keyspace, field)?.is_some_and(|at| self.has_passed(at)))
    }

    /// The deadline of a field of a hash.
    pub(crate) fn deadline(
        &mut self,
        keyspace: &mut Keyspace,
        field: &[u8],
    ) -> CommandResult<Option<i64>> {
        self.deadlines.of_field(&mut self.tree, keyspace, field)
    }

    /// Sets or removes the deadline of a field that exists. One that has passed removes the field.
    pub(crate) fn set_deadline(
        &mut self,
        keyspace: &mut Keyspace,
        field: &[u8],
        new: Option<i64>,
    ) -> CommandResult<()> {
        if let Some(at) = new
            && at <= self.now(keyspace)?
        {
            return self.set(keyspace, field, None).map(drop);
        }
        // Removals so keep up with a client that sets many deadlines in each command.
        self.purge_limit += 1;
        self.is_changed |= self.deadlines.replace(&mut self.tree, keyspace, field, new)? != new;
        Ok(())
    }

    /// The values of members. A command fetches them all before it changes the first.
    pub(crate) fn get_all<'m>(
        &mut self,
        keyspace: &mut Keyspace,
        members: impl IntoIterator<Item = &'m Bytes>,
    ) -> CommandResult<Vec<Option<Bytes>>> {
        each(members, |member| {
            let deadline = self.deadlines.prefetch(&mut self.tree, keyspace, member);
            deadline.and(self.get(keyspace, member))
        })
    }

    /// Sets or removes a member, and removes its deadline. Returns its old value.
    pub(crate) fn set(
        &mut self,
        keyspace: &mut Keyspace,
        member: &[u8],
        value: Option<Bytes>,
    ) -> CommandResult<Option<Bytes>> {
        if value.is_some() {
            FixedLimit::Member.check(member.len(), MAX_MEMBER)?;
        }
        let deadline = self.deadlines.replace(&mut self.tree, keyspace, member, None)?;
        let was_overdue = deadline.is_some_and(|at| self.has_passed(at));
        self.overdue = self.overdue.saturating_sub(was_overdue.into());
        Ok(self.set_entry(keyspace, member_key(member), value)?.filter(|_| !was_overdue))
    }

    pub(crate) fn entry(member: &[u8], value: Bytes) -> Entry {
        Entry { key: member_key(member).into(), value }
    }

    /// Fills an empty collection with entries of distinct keys, and saves it.
    pub(crate) fn fill(
        mut self,
        keyspace: &mut Keyspace,
        new: impl Iterator<Item = Entry>,
    ) -> CommandResult<()> {
        let mut entries = each(new, |entry| {
            keyspace.meter.take(1, size_of::<Entry>() + entry.key.len())?;
            Ok(entry)
        })?;
        entries.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        self.splice(keyspace, 0..0, entries)?;
        self.save(keyspace)
    }

    /// Removes members. Returns how many there were.
    pub(crate) fn remove_all(
        &mut self,
        keyspace: &mut Keyspace,
        members: &[Bytes],
    ) -> CommandResult<u64> {
        let before = self.len();
        // One fetch brings all leaves. The loop alone would run the command again for each.
        self.get_all(keyspace, members)?;
        for member in members {
            self.set(keyspace, member, None)?;
        }
        Ok(before.saturating_sub(self.len()))
    }

    /// The members with these ranks, as the keys of entries.
    pub(crate) fn members(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
    ) -> CommandResult<Vec<Entry>> {
        if self.overdue == 0 {
            return self.stored_members(keyspace, ranks);
        }
        let all = self.live_members(keyspace, 0..u64::MAX)?;
        Ok(all.into_iter().take(ranks.end as usize).skip(ranks.start as usize).collect())
    }

    /// The stored members with these ranks, except the overdue ones.
    fn live_members(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
    ) -> CommandResult<Vec<Entry>> {
        let mut found = self.stored_members(keyspace, ranks)?;
        let mut overdue =
            each(&found, |member| self.is_overdue(keyspace, &member.key))?.into_iter();
        found.retain(|_| overdue.next() == Some(false));
        Ok(found)
    }

    fn stored_members(
        &mut self,
        keyspace: &mut Keyspace,
        ranks: Range<u64>,
    ) -> CommandResult<Vec<Entry>> {
        let mut found = self.range(keyspace, ranks.start..ranks.end.min(self.stored_len()))?;
        for entry in &mut found {
            entry.key = entry.key.slice(SPOT_LEN.min(entry.key.len())..);
        }
        Ok(found)
    }

    /// About `count` members from a cursor on, and the next cursor. That is 0 at the end.
    pub(crate) fn scan(
        &mut self,
        keyspace: &mut Keyspace,
        cursor: u64,
        count: u64,
    ) -> CommandResult<(Vec<Entry>, u64)> {
        let rank_of = |collection: &mut Self, keyspace: &mut Keyspace, spot: u64| {
            CommandResult::Ok(
                collection.rank(keyspace, &(spot.min(1 << 31) as u32).to_be_bytes())?.0,
            )
        };
        let first = rank_of(self, keyspace, cursor)?;
        let count = if self.is_packed() { u64::MAX } else { count };
        let last = self.stored_members(keyspace, first..first.saturating_add(count))?.pop();
        // Members can share a spot, and a cursor cannot point between them. So the page takes all
        // of its last spot.
        let next = last.map_or(u64::MAX, |last| u64::from(spot(&last.key)) + 1);
        let end = rank_of(self, keyspace, next)?;
        Ok((
            self.live_members(keyspace, first..end)?,
            if end < self.stored_len() { next } else { 0 },
        ))
    }

    /// Prefixes a hash field's value with its insertion number. `old` is its stored value, if any.
    pub(crate) fn numbered(&mut self, old: Option<&Bytes>, value: &[u8]) -> Bytes {
        self.added += u64::from(old.is_none());
        let mut stored = Vec::with_capacity(value.len() + 3);
        write_number(&mut stored, old.map_or(self.added, |old| Self::unnumbered(old.clone()).0));
        stored.extend_from_slice(value);
        stored.into()
    }

    /// Splits a stored hash value into the field's insertion number and its value.
    pub(crate) fn unnumbered(mut stored: Bytes) -> (u64, Bytes) {
        (read_number(&mut stored).unwrap_or(0), stored)
    }
}
