//! Lists.

use bytes::Bytes;

use super::Args;
use super::args::{SYNTAX, ranks};
use super::members::open;
use crate::data::{Collection, Entry, KeyType, Keyspace, Ran};
use crate::protocol::Reply;

/// A search looks at so many elements first, and then at four times as many each time.
const FIRST_SEARCHED: u64 = 256;

pub(super) fn entries<'e>(elements: impl IntoIterator<Item = &'e Bytes>) -> Vec<Entry> {
    let entry = |value: &Bytes| Entry { key: Bytes::new(), value: value.clone() };
    elements.into_iter().map(entry).collect()
}

fn push_to(
    keyspace: &mut Keyspace,
    list: &mut Collection,
    is_right: bool,
    elements: &[Bytes],
) -> Ran<()> {
    let (at, new) = if is_right {
        (list.len(), entries(elements))
    } else {
        (0, entries(elements.iter().rev()))
    };
    list.splice(keyspace, at..at, new).map(drop)
}

/// Takes up to `count` elements from one end, and saves the list.
fn pop_from(
    keyspace: &mut Keyspace,
    mut list: Collection,
    is_right: bool,
    count: u64,
) -> Ran<Vec<Bytes>> {
    let len = list.len();
    let count = count.min(list.len());
    let mut taken =
        list.splice(keyspace, if is_right { len - count..len } else { 0..count }, Vec::new())?;
    if is_right {
        taken.reverse();
    }
    list.save(keyspace).map(|()| taken.into_iter().map(|one| one.value).collect())
}

/// The ranks of up to `count` elements that are `wanted`, among the first `most` from one end.
fn search(
    keyspace: &mut Keyspace,
    list: &mut Collection,
    wanted: &Bytes,
    (is_right, most): (bool, u64),
    count: u64,
) -> Ran<Vec<u64>> {
    let len = list.len();
    let most = most.min(list.len());
    let mut done = 0;
    let mut found = Vec::new();
    while done < most && (found.len() as u64) < count {
        let until = most.min(FIRST_SEARCHED.max(4 * done));
        let ranks = if is_right { len - until..len - done } else { done..until };
        let all = ranks.clone().zip(list.range(keyspace, ranks)?);
        let mut here =
            Vec::from_iter(all.filter(|(_, one)| one.value == wanted).map(|(rank, _)| rank));
        if is_right {
            here.reverse();
        }
        found.extend(here);
        done = until;
    }
    found.truncate(count.try_into().unwrap_or(usize::MAX));
    Ok(found)
}

pub(super) fn push(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let mut list = open(keyspace, &mut args)?;
    if list.len() > 0 || !args.name.ends_with('x') {
        push_to(keyspace, &mut list, args.name.starts_with('r'), args.rest)?;
    }
    let len = list.len();
    list.save(keyspace).map(|()| len.into())
}

pub(super) fn pop(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    if args.rest.len() > 2 {
        return Err(args.wrong_arity());
    }
    let key = args.word()?;
    let count = args.last_count()?;
    let list = Collection::open(keyspace, key, KeyType::List)?;
    let is_absent = list.len() == 0;
    let mut taken = pop_from(keyspace, list, args.name == "rpop", count.unwrap_or(1))?;
    Ok(match count {
        None => taken.pop().into(),
        Some(_) if is_absent => Reply::NullArray,
        Some(_) => Reply::list(taken),
    })
}

pub(super) fn lmpop(keyspace: &mut Keyspace, args: Args<'_>) -> Ran {
    let (keys, is_right, count) = args.multi_pop(["left", "right"])?;
    for key in keys {
        let list = Collection::open(keyspace, key, KeyType::List)?;
        if list.len() > 0 {
            return Ok(Reply::list([
                key.clone().into(),
                Reply::list(pop_from(keyspace, list, is_right, count)?),
            ]));
        }
    }
    Ok(Reply::NullArray)
}

/// Also `RPOPLPUSH`.
pub(super) fn lmove(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let from = args.word()?;
    let to = args.word()?;
    let (from_right, to_right) = match args.name {
        "lmove" => (args.either("left", "right")?, args.either("left", "right")?),
        _ => (true, false),
    };
    let source = Collection::open(keyspace, from, KeyType::List)?;
    if from == to && source.len() == 1 {
        // Without its element the list would lose its deadline.
        return lindex(keyspace, Args { name: "lindex", rest: &[from.clone(), "0".into()] });
    }
    let mut taken = pop_from(keyspace, source, from_right, 1)?;
    if !taken.is_empty() {
        let mut target = Collection::open(keyspace, to, KeyType::List)?;
        push_to(keyspace, &mut target, to_right, &taken)?;
        target.save(keyspace)?;
    }
    Ok(taken.pop().into())
}

pub(super) fn lrange(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let start = args.integer()?;
    let stop = args.integer()?;
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let found = list.range(keyspace, ranks(start, stop, list.len()))?;
    Ok(Reply::list(found.into_iter().map(|one| one.value)))
}

pub(super) fn lindex(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let mut list = open(keyspace, &mut args)?;
    let at = if list.len() == 0 { 0 } else { args.integer()? };
    Ok(list.range(keyspace, ranks(at, at, list.len()))?.pop().map(|one| one.value).into())
}

pub(super) fn lset(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let mut list =
        Some(open(keyspace, &mut args)?).filter(|list| list.len() > 0).ok_or("no such key")?;
    let at = args.integer()?;
    let ranks = Some(ranks(at, at, list.len()))
        .filter(|ranks| !ranks.is_empty())
        .ok_or("index out of range")?;
    list.splice(keyspace, ranks, entries(args.rest))?;
    list.save(keyspace).map(|()| Reply::OK)
}

pub(super) fn ltrim(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let start = args.integer()?;
    let stop = args.integer()?;
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let len = list.len();
    let kept = ranks(start, stop, list.len());
    if kept.is_empty() || (kept.end - kept.start < len.div_ceil(2) && !keyspace.is_frugal) {
        let kept = list.range(keyspace, kept)?;
        list.clear();
        list.splice(keyspace, 0..0, kept)?;
    } else {
        list.splice(keyspace, kept.end..len, Vec::new())?;
        list.splice(keyspace, 0..kept.start, Vec::new())?;
    }
    list.save(keyspace).map(|()| Reply::OK)
}

pub(super) fn linsert(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let is_after = args.either("before", "after")?;
    let pivot = args.word()?;
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let Some(at) = search(keyspace, &mut list, pivot, (false, u64::MAX), 1)?.pop() else {
        return Ok(Reply::Integer(-i64::from(list.len() > 0)));
    };
    let at = at + u64::from(is_after);
    let len = list.len() + 1;
    list.splice(keyspace, at..at, entries(args.rest))?;
    list.save(keyspace).map(|()| len.into())
}

/// 0 stands for all.
fn or_all(count: u64) -> u64 {
    if count == 0 { u64::MAX } else { count }
}

pub(super) fn lrem(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let count = args.integer()?;
    let element = args.word()?;
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let mut found =
        search(keyspace, &mut list, element, (count < 0, u64::MAX), or_all(count.unsigned_abs()))?;
    found.sort_unstable();
    for at in found.iter().rev() {
        list.splice(keyspace, *at..at + 1, Vec::new())?;
    }
    list.save(keyspace).map(|()| found.len().into())
}

pub(super) fn lpos(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    const NO_RANK: &str = "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list";
    let key = args.word()?;
    let element = args.word()?;
    let mut rank = 1;
    let mut count = None;
    let mut most = u64::MAX;
    while let Some(option) = args.option() {
        match option.as_str() {
            "rank" => {
                rank = Some(args.integer()?).filter(|rank| *rank != 0).ok_or(NO_RANK)?;
            }
            "count" => count = Some(or_all(args.at_least(0, "COUNT can't be negative")?)),
            "maxlen" => most = or_all(args.at_least(0, "MAXLEN can't be negative")?),
            _ => return Err(SYNTAX.into()),
        }
    }
    if rank == i64::MIN {
        return Err("value is out of range".into());
    }
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let skipped = rank.unsigned_abs() - 1;
    let found = search(
        keyspace,
        &mut list,
        element,
        (rank < 0, most),
        skipped.saturating_add(count.unwrap_or(1)),
    )?;
    let mut found = found.into_iter().skip(skipped as usize);
    Ok(if count.is_some() { Reply::list(found) } else { found.next().into() })
}
