//! The times to live of a hash's fields (`docs/format.md`).
//!
//! A read needs the deadline of one field, and a purge needs the earliest deadlines. So the tree has both
//! orders. If `a` expires at 900, `b` never, and `c` at 700:
//!
//! ```text
//!  fields: a b c | by name: a=900 c=700 | by time: 700,c 900,a
//! ```
//!
//! At the time 800, one lookup of a rank finds that 1 field is overdue, so `HLEN` is 2.
//!
//! # Invariants
//! 1. A field with a deadline has two further entries behind all fields: one by its name, and one by its time.
//! 2. Reads skip overdue fields. Each write removes some. While others remain, the root has a *horizon*:
//!    fields with deadlines up to that time are gone, whatever any clock shows.
//! 3. If all fields have deadlines, the object expires with the last. The key's own deadline is then in the
//!    summary.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use ramkeep_wire::redis_keys::HashDeadlines;

use super::collection::{SPOT_LEN, member_key};
use super::format::{KeyType, StoredValue};
use super::keyspace::Keyspace;
use super::node::Entry;
use super::tree::{Tree, damaged};
use super::{CommandResult, each};

/// The first bytes of the two entries. They are above that of every field.
const BY_NAME: u8 = 0xfe;
const BY_TIME: u8 = 0xff;
/// Bytes of an entry by time before its field.
const TIME_END: usize = 9;

/// The summary at the end of the root. All times are in milliseconds since 1970, on the master's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldDeadlines {
    /// The fields that have a deadline.
    pub(super) count: u64,
    /// The earliest of them, or the negated horizon. Either way no field is overdue before it.
    first: i64,
    /// The key's own deadline, or 0. It counts only with `last`.
    of_key: i64,
    /// The latest deadline if all fields have one, and else 0.
    last: i64,
}

fn by_name(field: &[u8]) -> Vec<u8> {
    [&[BY_NAME], field].concat()
}

fn by_time(deadline: i64, field: &[u8]) -> Vec<u8> {
    [&[BY_TIME], &deadline.to_be_bytes()[..], field].concat()
}

/// The field and the deadline in either of the two entries.
fn parse(entry: &Entry) -> Option<(Bytes, i64)> {
    match entry.key.split_first()? {
        (&BY_NAME, _) => {
            Some((entry.key.slice(1..), i64::from_be_bytes(*entry.value.first_chunk()?)))
        }
        (&BY_TIME, rest) => {
            rest.first_chunk().map(|time| (entry.key.slice(TIME_END..), i64::from_be_bytes(*time)))
        }
        _ => None,
    }
}

/// The object of a key, with the key's own deadline. `None` for a hash that has ended.
pub(super) fn as_seen(
    keyspace: &mut Keyspace,
    key: &Bytes,
    object: StoredValue,
) -> CommandResult<Option<StoredValue>> {
    let Some(hash) = HashDeadlines::of(&object.value) else {
        return Ok(Some(object));
    };
    if has_ended(&object.value) {
        return Ok(None);
    }
    let clock = keyspace.clock_of(key)?;
    if hash.end() <= clock.now {
        return keyspace.note_expiry(key).map(|()| None);
    }
    let expires = hash.of_key.map(|at| at.saturating_sub(clock.ahead));
    Ok(Some(StoredValue { expires, ..object }))
}

/// The inverse of [`as_seen`].
pub(super) fn as_stored(
    keyspace: &mut Keyspace,
    key: &Bytes,
    object: StoredValue,
) -> CommandResult<StoredValue> {
    let summary = FieldDeadlines::of_root(&object.value);
    if summary.last == 0 {
        return Ok(object);
    }
    let ahead = keyspace.clock_of(key)?.ahead;
    let of_key = object.expires.map_or(0, |at| at.saturating_add(ahead));
    let value = FieldDeadlines { of_key, ..summary }.put_into(&object.value);
    let expires = HashDeadlines::of(&value).map(|hash| hash.end().saturating_sub(ahead));
    Ok(StoredValue { value, is_counter: false, expires })
}

/// The root of a hash with expiring fields, with this horizon.
pub(super) fn expired_until(root: &[u8], horizon: i64) -> Bytes {
    FieldDeadlines { first: -horizon, ..FieldDeadlines::of_root(root) }.put_into(root)
}

/// Whether a root records that its whole hash has expired.
pub(super) fn has_ended(root: &[u8]) -> bool {
    HashDeadlines::of(root)
        .is_some_and(|hash| hash.end() <= FieldDeadlines::of_root(root).horizon())
}

impl FieldDeadlines {
    pub(super) const LEN: usize = 32;

    /// The summary in a key's value. It is empty unless that is a hash with expiring fields.
    pub(super) fn of_root(value: &[u8]) -> Self {
        let end = value
            .last_chunk::<{ Self::LEN }>()
            .filter(|_| KeyType::of(value) == KeyType::ExpiringHash);
        end.map_or_else(Self::default, |end| {
            let mut rest = &end[..];
            Self {
                count: rest.get_u64(),
                first: rest.get_i64(),
                of_key: rest.get_i64(),
                last: rest.get_i64(),
            }
        })
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        for number in [self.count as i64, self.first, self.of_key, self.last] {
            out.extend_from_slice(&number.to_be_bytes());
        }
    }

    /// A root with this summary in place of its own.
    fn put_into(self, root: &[u8]) -> Bytes {
        let mut value = root[..root.len() - Self::LEN].to_vec();
        self.write(&mut value);
        value.into()
    }

    /// The time up to which the root records its fields as expired, or 0.
    pub(super) fn horizon(self) -> i64 {
        self.first.saturating_neg().max(0)
    }

    /// Whether fields or the key may be overdue at `now`, and the horizon does not cover that.
    pub(super) fn may_have_new_expiry(self, now: i64) -> bool {
        let is_key_overdue = self.last != 0 && (1..=now).contains(&self.of_key);
        self.count > 0 && (self.first <= now || is_key_overdue) && self.horizon() < now
    }

    /// The entries of a tree that are fields, overdue or not.
    pub(super) fn fields(self, tree: &Tree) -> u64 {
        tree.len().saturating_sub(self.count.saturating_mul(2))
    }

    pub(super) fn of_field(
        self,
        tree: &mut Tree,
        keyspace: &mut Keyspace,
        field: &[u8],
    ) -> CommandResult<Option<i64>> {
        if self.count == 0 {
            return Ok(None);
        }
        let (_, value) = tree.rank(keyspace, &by_name(field))?;
        value.map(|mut value| value.try_get_i64().map_err(|_| damaged())).transpose()
    }

    /// Loads the leaves that a change of this field's deadline needs.
    pub(super) fn prefetch(
        self,
        tree: &mut Tree,
        keyspace: &mut Keyspace,
        field: &[u8],
    ) -> CommandResult<()> {
        if let Some(deadline) = self.of_field(tree, keyspace, field)? {
            tree.rank(keyspace, &by_time(deadline, field))?;
        }
        Ok(())
    }

    /// Sets or removes the deadline of a field. Returns the one that it had.
    pub(super) fn replace(
        &mut self,
        tree: &mut Tree,
        keyspace: &mut Keyspace,
        field: &[u8],
        new: Option<i64>,
    ) -> CommandResult<Option<i64>> {
        let old = self.of_field(tree, keyspace, field)?;
        if old == new {
            return Ok(old);
        }
        let entries = [
            Some((by_name(field), new.map(|at| Bytes::copy_from_slice(&at.to_be_bytes())))),
            old.map(|at| (by_time(at, field), None)),
            new.map(|at| (by_time(at, field), Some(Bytes::new()))),
        ];
        for (key, value) in entries.into_iter().flatten() {
            let (at, had) = tree.rank(keyspace, &key)?;
            let entry = value.map(|value| Entry { key: key.into(), value });
            tree.replace(keyspace, at..at + u64::from(had.is_some()), entry.as_slice())?;
        }
        self.count = self.count + u64::from(new.is_some()) - u64::from(old.is_some());
        Ok(old)
    }

    /// The rank of the first entry by time.
    fn first_rank(self, tree: &Tree) -> u64 {
        tree.len().saturating_sub(self.count)
    }

    /// The number of fields that are overdue at `now`.
    pub(super) fn count_overdue(
        self,
        tree: &mut Tree,
        keyspace: &mut Keyspace,
        now: i64,
    ) -> CommandResult<u64> {
        if self.count == 0 || now == 0 || now < self.first {
            return Ok(0);
        }
        let (rank, _) = tree.rank(keyspace, &by_time(now.saturating_add(1), &[]))?;
        Ok(rank.saturating_sub(self.first_rank(tree)))
    }

    /// The `count` fields with the earliest deadlines, or fewer if their long names exceed `bytes`.
    pub(super) fn earliest(
        self,
        tree: &mut Tree,
        keyspace: &mut Keyspace,
        count: u64,
        bytes: usize,
    ) -> CommandResult<Vec<Bytes>> {
        let first = self.first_rank(tree);
        let ranks = tree.ranks_within(keyspace, first..first + count, bytes)?;
        each(tree.range(keyspace, ranks)?, |entry| Ok(parse(&entry).ok_or_else(damaged)?.0))
    }

    /// Updates the times in the summary, before the root is written. The horizon stays while it covers a field.
    pub(super) fn summarize(
        &mut self,
        tree: &mut Tree,
        keyspace: &mut Keyspace,
    ) -> CommandResult<()> {
        let times = each([self.first_rank(tree), tree.len().saturating_sub(1)], |rank| {
            Ok(tree.stored_entry(keyspace, rank)?.as_ref().and_then(parse).ok_or_else(damaged)?.1)
        })?;
        self.set_first(times[0]);
        self.last = if self.fields(tree) == self.count { times[1] } else { 0 };
        Ok(())
    }

    fn set_first(&mut self, earliest: i64) {
        if earliest > self.horizon() {
            self.first = earliest;
        }
    }

    /// Moves the horizon forward to `now`.
    pub(super) fn expire_until(&mut self, now: i64) {
        self.first = -now.max(self.horizon());
    }

    /// Makes the salvaged entries of a hash consistent. The entry by name decides about a field's deadline,
    /// and so does its absence. The entry by time counts only if the first one `may_be_lost`.
    pub(super) fn repair(
        &mut self,
        entries: &mut Vec<Entry>,
        may_be_lost: impl Fn(&Bytes) -> bool,
    ) {
        let others =
            entries.split_off(entries.partition_point(|entry| entry.key.first() < Some(&BY_NAME)));
        entries.retain(|entry| entry.key.len() >= SPOT_LEN);
        let has_field = |(field, _): &(Bytes, i64)| {
            entries.binary_search_by_key(&&member_key(field)[..], |entry| &entry.key[..]).is_ok()
        };
        let (named, timed) =
            others.split_at(others.partition_point(|entry| entry.key[0] == BY_NAME));
        let timed =
            timed.iter().filter_map(parse).filter(|(field, _)| may_be_lost(&by_name(field).into()));
        let mut deadlines = BTreeMap::new();
        deadlines.extend(timed.chain(named.iter().filter_map(parse)).filter(has_field));
        self.count = deadlines.len() as u64;
        self.set_first(deadlines.values().copied().min().unwrap_or(0));
        for (field, at) in deadlines {
            entries.push(Entry {
                key: by_name(&field).into(),
                value: Bytes::copy_from_slice(&at.to_be_bytes()),
            });
            entries.push(Entry { key: by_time(at, &field).into(), value: Bytes::new() });
        }
        entries.sort_unstable_by(|left, right| left.key.cmp(&right.key));
    }
}
