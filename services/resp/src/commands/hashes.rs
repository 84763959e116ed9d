//! Hashes.

use bytes::Bytes;

use super::Args;
use super::args::NOT_A_FLOAT;
use super::keys::Existing;
use super::members::in_order;
use super::strings::{finite_sum, sum};
use crate::data::{Collection, CommandResult, Entry, KeyType, Keyspace};
use crate::protocol::Reply;
use crate::protocol::numbers::{float, integer};

pub(super) fn value(stored: Bytes) -> Bytes {
    Collection::unnumbered(stored).1
}

/// Sets a field to the result of `change` on its old value, unless that result is `None`.
pub(super) fn update(
    keyspace: &mut Keyspace,
    hash: &mut Collection,
    field: &[u8],
    change: impl FnOnce(Option<Bytes>) -> CommandResult<Option<Bytes>>,
) -> CommandResult<()> {
    let old = hash.get(keyspace, field)?;
    if let Some(new) = change(old.clone().map(value))? {
        let stored = hash.numbered(old.as_ref(), &new);
        hash.set(keyspace, field, Some(stored))?;
    }
    Ok(())
}

/// Like [`update`], but a field that exists keeps its time to live.
pub(super) fn update_keeping_ttl(
    keyspace: &mut Keyspace,
    hash: &mut Collection,
    field: &[u8],
    change: impl FnOnce(Option<Bytes>) -> CommandResult<Option<Bytes>>,
) -> CommandResult<()> {
    let deadline = hash.deadline(keyspace, field)?.filter(|at| !hash.has_passed(*at));
    update(keyspace, hash, field, change)?;
    hash.set_deadline(keyspace, field, deadline)
}

/// Sets fields. The reply is the number of new ones.
pub(super) fn hset(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    existing: Existing,
) -> CommandResult {
    let key = args.word()?;
    let pairs = args.pairs()?;
    let mut hash = Collection::open(keyspace, key, KeyType::Hash)?;
    let before = hash.len();
    // One fetch brings all leaves. The loop alone would run the command again for each.
    if pairs.len() > 1 && !hash.is_packed() {
        hash.get_all(keyspace, pairs.iter().map(|[field, _]| field))?;
    }
    for [field, new] in pairs {
        update(keyspace, &mut hash, field, |old| {
            let is_set = old.is_none() || existing == Existing::Overwrite;
            Ok(is_set.then(|| new.clone()))
        })?;
    }
    let added = hash.len() - before;
    hash.save(keyspace)?;
    Ok(added.into())
}

pub(super) fn hmset(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    hset(keyspace, args, Existing::Overwrite)?;
    Ok(Reply::OK)
}

/// The values of the fields that a request names.
fn named_values(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
) -> CommandResult<impl Iterator<Item = Option<Bytes>> + use<>> {
    let key = args.word()?;
    let found = keyspace.look_up_fields(|keyspace| {
        Collection::open(keyspace, key, KeyType::Hash)?.get_all(keyspace, args.rest)
    })?;
    Ok(found.into_iter().map(|stored| stored.map(value)))
}

pub(super) fn hget(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    Ok(named_values(keyspace, args)?.next().flatten().into())
}

pub(super) fn hmget(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    Ok(Reply::list(named_values(keyspace, args)?))
}

pub(super) fn hstrlen(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let found = named_values(keyspace, args)?.next().flatten();
    Ok(found.unwrap_or_default().len().into())
}

/// All fields of a request's hash, the oldest first.
fn all_fields(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult<Vec<Entry>> {
    let fields =
        Collection::open(keyspace, args.word()?, KeyType::Hash)?.members(keyspace, 0..u64::MAX)?;
    in_order(keyspace, KeyType::Hash, fields)
}

pub(super) fn hgetall(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let fields = all_fields(keyspace, args)?.into_iter();
    Ok(Reply::Map(fields.map(|field| (field.key.into(), value(field.value).into())).collect()))
}

pub(super) fn hkeys(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let fields = all_fields(keyspace, args)?.into_iter();
    Ok(Reply::list(fields.map(|field| field.key)))
}

pub(super) fn hvals(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let fields = all_fields(keyspace, args)?.into_iter();
    Ok(Reply::list(fields.map(|field| value(field.value))))
}

pub(super) fn hincrby(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let field = args.word()?;
    let mut total = args.integer()?;
    let mut hash = Collection::open(keyspace, key, KeyType::Hash)?;
    update_keeping_ttl(keyspace, &mut hash, field, |old| {
        let old = old.map_or(Some(0), |old| integer(&old));
        total = sum(old.ok_or("hash value is not an integer")?, total)?;
        Ok(Some(total.to_string().into()))
    })?;
    hash.save(keyspace)?;
    Ok(total.into())
}

pub(super) fn hincrbyfloat(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let field = args.word()?;
    let amount = args.word()?;
    let mut total = None;
    if float(amount).ok_or(NOT_A_FLOAT)?.is_infinite() {
        return Err("value is NaN or Infinity".into());
    }
    let mut hash = Collection::open(keyspace, key, KeyType::Hash)?;
    update_keeping_ttl(keyspace, &mut hash, field, |old| {
        let old = old.unwrap_or_else(|| "0".into());
        float(&old).ok_or("hash value is not a float")?;
        total = Some(finite_sum(&old, amount)?);
        Ok(total.clone())
    })?;
    hash.save(keyspace)?;
    Ok(total.into())
}
