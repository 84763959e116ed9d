//! Hashes.

use bytes::Bytes;

use super::Args;
use super::args::NOT_A_FLOAT;
use super::members::{in_order, open};
use super::strings::{finite_sum, sum};
use crate::data::{Collection, KeyType, Keyspace, Ran};
use crate::protocol::Reply;
use crate::protocol::numbers::{float, integer};

fn value(stored: Bytes) -> Bytes {
    Collection::unnumbered(stored).1
}

/// Sets a field to what `change` makes of its value, unless that is `None`.
fn update(
    keyspace: &mut Keyspace,
    hash: &mut Collection,
    field: &[u8],
    change: impl FnOnce(Option<Bytes>) -> Ran<Option<Bytes>>,
) -> Ran<()> {
    let old = hash.get(keyspace, field)?;
    if let Some(new) = change(old.clone().map(value))? {
        let stored = hash.numbered(old.as_ref(), &new);
        hash.set(keyspace, field, Some(stored))?;
    }
    Ok(())
}

/// Also `HMSET` and `HSETNX`.
pub(super) fn hset(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let pairs = args.pairs()?;
    let mut hash = Collection::open(keyspace, key, KeyType::Hash)?;
    let before = hash.len();
    hash.get_all(keyspace, pairs.iter().map(|[field, _]| field))?;
    for [field, new] in pairs {
        update(keyspace, &mut hash, field, |old| {
            Ok((old.is_none() || args.name != "hsetnx").then(|| new.clone()))
        })?;
    }
    let reply = if args.name == "hmset" { Reply::OK } else { (hash.len() - before).into() };
    hash.save(keyspace).map(|()| reply)
}

/// Also `HMGET` and `HSTRLEN`.
pub(super) fn hget(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let found = open(keyspace, &mut args)?.get_all(keyspace, args.rest)?;
    let mut values = found.into_iter().map(|stored| stored.map(value));
    Ok(match args.name {
        "hmget" => Reply::list(values),
        "hstrlen" => values.next().flatten().unwrap_or_default().len().into(),
        _ => values.next().flatten().into(),
    })
}

/// Also `HKEYS` and `HVALS`.
pub(super) fn hgetall(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let all = open(keyspace, &mut args)?.members(keyspace, 0..u64::MAX)?;
    let all = in_order(keyspace, KeyType::Hash, all)?.into_iter();
    Ok(match args.name {
        "hkeys" => Reply::list(all.map(|one| one.key)),
        "hvals" => Reply::list(all.map(|one| value(one.value))),
        _ => Reply::Map(all.map(|one| (one.key.into(), value(one.value).into())).collect()),
    })
}

pub(super) fn hincrby(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let field = args.word()?;
    let mut total = args.integer()?;
    let mut hash = Collection::open(keyspace, key, KeyType::Hash)?;
    update(keyspace, &mut hash, field, |old| {
        total = sum(
            old.map_or(Some(0), |old| integer(&old)).ok_or("hash value is not an integer")?,
            total,
        )?;
        Ok(Some(total.to_string().into()))
    })?;
    hash.save(keyspace).map(|()| total.into())
}

pub(super) fn hincrbyfloat(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let field = args.word()?;
    let amount = args.word()?;
    let mut total = None;
    if float(amount).ok_or(NOT_A_FLOAT)?.is_infinite() {
        return Err("value is NaN or Infinity".into());
    }
    let mut hash = Collection::open(keyspace, key, KeyType::Hash)?;
    update(keyspace, &mut hash, field, |old| {
        let old = old.unwrap_or_else(|| "0".into());
        float(&old).ok_or("hash value is not a float")?;
        total = Some(finite_sum(&old, amount)?);
        Ok(total.clone())
    })?;
    hash.save(keyspace).map(|()| total.into())
}
