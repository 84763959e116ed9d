//! Sets.

use bytes::Bytes;

use super::Args;
use super::combining::{Combination, Sources};
use super::members::{in_order, sample};
use crate::data::{Collection, CommandResult, Entry, KeyType, Keyspace};
use crate::protocol::Reply;

fn add_all<'m>(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    members: impl Iterator<Item = &'m Bytes> + Clone,
) -> CommandResult<()> {
    for (member, known) in members.clone().zip(set.get_all(keyspace, members)?) {
        if known.is_none() {
            set.set(keyspace, member, Some(Bytes::new()))?;
        }
    }
    Ok(())
}

fn reply(keyspace: &mut Keyspace, members: Vec<Entry>) -> CommandResult {
    let members = in_order(keyspace, KeyType::Set, members)?.into_iter();
    Ok(Reply::Set(members.map(|member| member.key.into()).collect()))
}

pub(super) fn sadd(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut set = Collection::open(keyspace, args.word()?, KeyType::Set)?;
    let before = set.len();
    add_all(keyspace, &mut set, args.rest.iter())?;
    let added = set.len() - before;
    set.save(keyspace)?;
    Ok(added.into())
}

pub(super) fn smismember(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut set = Collection::open(keyspace, args.word()?, KeyType::Set)?;
    let found = set.get_all(keyspace, args.rest)?;
    Ok(Reply::list(found.iter().map(Option::is_some)))
}

pub(super) fn smembers(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let members =
        Collection::open(keyspace, args.word()?, KeyType::Set)?.members(keyspace, 0..u64::MAX)?;
    reply(keyspace, members)
}

pub(super) fn spop(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    args.at_most(2)?;
    let key = args.word()?;
    let count = args.last_count()?;
    let mut set = Collection::open(keyspace, key, KeyType::Set)?;
    let mut taken = sample(keyspace, &mut set, count.unwrap_or(1) as i64)?;
    // Dropping the whole tree is cheaper than removing each member.
    if taken.len() as u64 == set.len() {
        set.clear();
    }
    set.remove_all(keyspace, &Vec::from_iter(taken.iter().map(|member| member.key.clone())))?;
    set.save(keyspace)?;
    Ok(if count.is_some() {
        reply(keyspace, taken)?
    } else {
        taken.pop().map(|member| member.key).into()
    })
}

pub(super) fn smove(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let from = args.word()?;
    let to = args.word()?;
    let member = args.rest;
    let mut source = Collection::open(keyspace, from, KeyType::Set)?;
    // As in Redis, an absent source gives 0 even if the target has the wrong type.
    if source.len() == 0 {
        return Ok(false.into());
    }
    let mut target = Collection::open(keyspace, to, KeyType::Set)?;
    let is_there = source.get(keyspace, &member[0])?.is_some();
    // With one key, the two handles would overwrite each other's change.
    if is_there && from != to {
        add_all(keyspace, &mut target, member.iter())?;
        source.remove_all(keyspace, member)?;
        source.save(keyspace)?;
        target.save(keyspace)?;
    }
    Ok(is_there.into())
}

fn combined(
    keyspace: &mut Keyspace,
    combination: Combination,
    keys: &[Bytes],
) -> CommandResult<Vec<Entry>> {
    let sources = Sources::open(keyspace, keys, |keyspace, key| {
        Collection::open(keyspace, key, KeyType::Set)
    })?;
    let all = combination.apply(keyspace, sources.deduplicated(), |_, _, _| 0.0)?;
    Ok(all.into_iter().map(|(key, _)| Entry { key, value: Bytes::new() }).collect())
}

pub(super) fn combine(
    keyspace: &mut Keyspace,
    args: Args<'_>,
    combination: Combination,
) -> CommandResult {
    let members = combined(keyspace, combination, args.rest)?;
    reply(keyspace, members)
}

pub(super) fn store(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    combination: Combination,
) -> CommandResult {
    let target = Collection::new(args.word()?, KeyType::Set);
    let members = combined(keyspace, combination, args.rest)?;
    let entries = members.iter().map(|member| Collection::entry(&member.key, Bytes::new()));
    target.fill(keyspace, entries)?;
    Ok(members.len().into())
}

/// The `LIMIT` that may end `SINTERCARD` and `ZINTERCARD`.
pub(super) fn limit(mut args: Args<'_>) -> CommandResult<usize> {
    let mut limit = 0;
    while args.takes("limit") {
        limit = args.at_least(0, "LIMIT can't be negative")?;
    }
    args.end()?;
    Ok(if limit == 0 { usize::MAX } else { limit as usize })
}

pub(super) fn sintercard(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let count = args.at_least(1, "numkeys should be greater than 0")?;
    let keys = args.words(count, "Number of keys can't be greater than number of args")?;
    let limit = limit(args)?;
    Ok(combined(keyspace, Combination::Intersection, keys)?.len().min(limit).into())
}
