//! The consumer groups of a stream, their consumers and their pending entries (`docs/format.md`).
//!
//! # Invariants
//! 1. A pending entry stands in the tree twice: under its group, and under its consumer. Only the first
//!    has a value, and a second without it counts for nothing.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::format::{read_number, write_bytes, write_number};
use super::tree::damaged;
use super::{CommandResult, FixedLimit, Keyspace, OpenStream, StreamId, each};
use crate::limits::MAX_MEMBER;

/// The first bytes of the tree's keys.
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
const OWNED: u8 = 5;

/// A consumer group and its read position.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerGroup {
    pub(crate) name: Bytes,
    pub(crate) delivered: StreamId,
    /// The number of entries ever added up to `delivered`, if known.
    pub(crate) entries_read: Option<u64>,
}

/// An entry that was delivered to a consumer and is not acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct PendingEntry {
    pub(crate) id: StreamId,
    /// The time of its last delivery, in milliseconds since 1970.
    pub(crate) time: i64,
    pub(crate) deliveries: u64,
    pub(crate) consumer: Bytes,
}

fn prefix(tag: u8, names: &[&Bytes]) -> Vec<u8> {
    let mut key = vec![tag];
    names.iter().for_each(|name| write_bytes(&mut key, name));
    key
}

/// The key that ends with a name, so that such keys sort by their names.
fn named(mut prefix: Vec<u8>, name: &[u8]) -> CommandResult<Vec<u8>> {
    FixedLimit::Member.check(name.len(), MAX_MEMBER)?;
    prefix.extend_from_slice(name);
    Ok(prefix)
}

impl ConsumerGroup {
    fn read(name: Bytes, mut value: Bytes) -> CommandResult<Self> {
        let delivered = StreamId::read(&mut value).ok_or_else(damaged)?;
        Ok(Self { name, delivered, entries_read: read_number(&mut value) })
    }

    /// The key prefix of the group's pending entries, or of those of one consumer.
    fn pending_prefix(&self, consumer: Option<&Bytes>) -> Vec<u8> {
        match consumer {
            Some(consumer) => prefix(OWNED, &[&self.name, consumer]),
            None => prefix(PENDING, &[&self.name]),
        }
    }
}

impl PendingEntry {
    fn read(id: StreamId, mut value: Bytes) -> CommandResult<Self> {
        let (time, deliveries) =
            read_number(&mut value).zip(read_number(&mut value)).ok_or_else(damaged)?;
        Ok(Self { id, time: time as i64, deliveries, consumer: value })
    }

    /// The milliseconds since its last delivery.
    pub(crate) fn idle(&self, now: i64) -> i64 {
        now.saturating_sub(self.time).max(0)
    }
}

impl OpenStream {
    pub(crate) fn group(
        &mut self,
        keyspace: &mut Keyspace,
        name: &Bytes,
    ) -> CommandResult<Option<ConsumerGroup>> {
        let (_, value) = self.tree.rank(keyspace, &named(vec![GROUP], name)?)?;
        value.map(|value| ConsumerGroup::read(name.clone(), value)).transpose()
    }

    pub(crate) fn groups(&mut self, keyspace: &mut Keyspace) -> CommandResult<Vec<ConsumerGroup>> {
        let ranks = self.ranks_under(keyspace, &[GROUP])?;
        each(self.tree.range(keyspace, ranks)?, |entry| {
            ConsumerGroup::read(entry.key.slice(1..), entry.value)
        })
    }

    pub(crate) fn put_group(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
    ) -> CommandResult<()> {
        let mut value = Vec::new();
        group.delivered.write(&mut value);
        group.entries_read.into_iter().for_each(|count| write_number(&mut value, count));
        self.tree
            .set_entry(keyspace, named(vec![GROUP], &group.name)?, Some(value.into()))
            .map(drop)
    }

    /// Removes a group with its consumers and pending entries. Returns whether it existed.
    pub(crate) fn remove_group(
        &mut self,
        keyspace: &mut Keyspace,
        name: &Bytes,
    ) -> CommandResult<bool> {
        for tag in [CONSUMER, PENDING, OWNED] {
            let ranks = self.ranks_under(keyspace, &prefix(tag, &[name]))?;
            self.tree.splice(keyspace, ranks, Vec::new())?;
        }
        Ok(self.tree.set_entry(keyspace, named(vec![GROUP], name)?, None)?.is_some())
    }

    /// The names of a group's consumers, and when each was last seen.
    pub(crate) fn consumers(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
    ) -> CommandResult<Vec<(Bytes, i64)>> {
        let prefix = prefix(CONSUMER, &[&group.name]);
        let ranks = self.ranks_under(keyspace, &prefix)?;
        each(self.tree.range(keyspace, ranks)?, |mut entry| {
            Ok((
                entry.key.slice(prefix.len()..),
                read_number(&mut entry.value).ok_or_else(damaged)? as i64,
            ))
        })
    }

    /// Updates a consumer's seen time. Returns whether the consumer is new.
    pub(crate) fn touch_consumer(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
        name: &Bytes,
    ) -> CommandResult<bool> {
        let mut time = Vec::new();
        write_number(&mut time, keyspace.stream_time as u64);
        let key = named(prefix(CONSUMER, &[&group.name]), name)?;
        Ok(self.tree.set_entry(keyspace, key, Some(time.into()))?.is_none())
    }

    /// Removes a consumer and its pending entries. Returns their number.
    pub(crate) fn remove_consumer(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
        name: &Bytes,
    ) -> CommandResult<usize> {
        let ranks =
            self.pending_ranks(keyspace, group, Some(name), &(StreamId::MIN..=StreamId::MAX))?;
        let all = self.pending_at(keyspace, group, ranks)?;
        all.iter()
            .try_for_each(|entry| self.remove_pending(keyspace, group, entry.id).map(drop))?;
        self.tree.set_entry(keyspace, named(prefix(CONSUMER, &[&group.name]), name)?, None)?;
        Ok(all.len())
    }

    /// The ranks of the pending entries with these ids, of a group or of one of its consumers.
    pub(crate) fn pending_ranks(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
        consumer: Option<&Bytes>,
        ids: &RangeInclusive<StreamId>,
    ) -> CommandResult<Range<u64>> {
        self.ranks_of_ids(keyspace, &group.pending_prefix(consumer), ids)
    }

    /// The pending entries with such ranks.
    pub(crate) fn pending_at(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
        ranks: Range<u64>,
    ) -> CommandResult<Vec<PendingEntry>> {
        let all = self.tree.range(keyspace, ranks)?;
        keyspace.meter.take(all.len(), 8 * size_of::<PendingEntry>())?;
        let found = each(all, |entry| {
            if entry.value.is_empty() {
                self.pending(keyspace, group, StreamId::of_key(&entry.key))
            } else {
                PendingEntry::read(StreamId::of_key(&entry.key), entry.value).map(Some)
            }
        })?;
        Ok(found.into_iter().flatten().collect())
    }

    /// The pending entry with this id. It also loads what a change of that entry needs.
    pub(crate) fn pending(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
        id: StreamId,
    ) -> CommandResult<Option<PendingEntry>> {
        let (_, Some(value)) = self.tree.rank(keyspace, &id.key(&group.pending_prefix(None)))?
        else {
            return Ok(None);
        };
        let found = PendingEntry::read(id, value)?;
        self.tree.rank(keyspace, &id.key(&group.pending_prefix(Some(&found.consumer))))?;
        Ok(Some(found))
    }

    pub(crate) fn put_pending(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
        new: &PendingEntry,
    ) -> CommandResult<()> {
        let mut value = Vec::new();
        write_number(&mut value, new.time as u64);
        write_number(&mut value, new.deliveries);
        value.extend_from_slice(&new.consumer);
        self.replace_pending(keyspace, group, new.id, Some(value.into()))?;
        let owned = new.id.key(&group.pending_prefix(Some(&new.consumer)));
        self.tree.set_entry(keyspace, owned, Some(Bytes::new())).map(drop)
    }

    /// Removes a pending entry. Returns whether it existed.
    pub(crate) fn remove_pending(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
        id: StreamId,
    ) -> CommandResult<bool> {
        self.replace_pending(keyspace, group, id, None)
    }

    fn replace_pending(
        &mut self,
        keyspace: &mut Keyspace,
        group: &ConsumerGroup,
        id: StreamId,
        value: Option<Bytes>,
    ) -> CommandResult<bool> {
        let Some(old) =
            self.tree.set_entry(keyspace, id.key(&group.pending_prefix(None)), value)?
        else {
            return Ok(false);
        };
        let owned = id.key(&group.pending_prefix(Some(&PendingEntry::read(id, old)?.consumer)));
        self.tree.set_entry(keyspace, owned, None).map(|_| true)
    }
}
