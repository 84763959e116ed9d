//! Lists.

use std::ops::Range;

use bytes::Bytes;

use super::Args;
use super::args::{MultiPop, SYNTAX, ranks};
use super::blocking::first_non_empty;
use crate::data::{Collection, CommandResult, Entry, KeyType, Keyspace};
use crate::protocol::Reply;

/// Number of elements that a search reads first. The searched range then quadruples in each step.
const INITIAL_SEARCH_WINDOW: u64 = 256;
/// The options that name an end.
pub(super) const ENDS: &[(&str, ListEnd)] = &[("left", ListEnd::Left), ("right", ListEnd::Right)];

/// An end of a list. The left one has rank 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListEnd {
    Left,
    Right,
}

/// When a push adds its elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushCondition {
    Always,
    IfExists,
}

impl ListEnd {
    /// The end from which a number counts. A negative one counts from the right.
    fn of_sign(number: i64) -> Self {
        if number < 0 { Self::Right } else { Self::Left }
    }

    /// The ranks of the elements at these distances from this end, in a list of `len` elements.
    fn ranks(self, distances: Range<u64>, len: u64) -> Range<u64> {
        match self {
            Self::Left => distances,
            Self::Right => len - distances.end..len - distances.start,
        }
    }
}

pub(super) fn entries<'e>(elements: impl IntoIterator<Item = &'e Bytes>) -> Vec<Entry> {
    let entry = |value: &Bytes| Entry { key: Bytes::new(), value: value.clone() };
    elements.into_iter().map(entry).collect()
}

fn push_to(
    keyspace: &mut Keyspace,
    list: &mut Collection,
    end: ListEnd,
    elements: &[Bytes],
) -> CommandResult<()> {
    let (at, new) = match end {
        ListEnd::Left => (0, entries(elements.iter().rev())),
        ListEnd::Right => (list.len(), entries(elements)),
    };
    list.splice(keyspace, at..at, new).map(drop)
}

/// Takes up to `count` elements from one end, and saves the list.
pub(super) fn pop_from(
    keyspace: &mut Keyspace,
    mut list: Collection,
    end: ListEnd,
    count: u64,
) -> CommandResult<Vec<Bytes>> {
    let len = list.len();
    let ranks = end.ranks(0..count.min(len), len);
    let mut taken = list.splice(keyspace, ranks, Vec::new())?;
    if end == ListEnd::Right {
        taken.reverse();
    }
    list.save(keyspace)?;
    Ok(taken.into_iter().map(|entry| entry.value).collect())
}

/// The ranks of up to `count` elements equal to `wanted`, among the first `max_count` from one end.
fn search(
    keyspace: &mut Keyspace,
    list: &mut Collection,
    wanted: &Bytes,
    end: ListEnd,
    max_count: u64,
    count: u64,
) -> CommandResult<Vec<u64>> {
    let len = list.len();
    let max_count = max_count.min(len);
    let mut done = 0;
    let mut found = Vec::new();
    while done < max_count && (found.len() as u64) < count {
        let until = max_count.min(INITIAL_SEARCH_WINDOW.max(4 * done));
        let ranks = end.ranks(done..until, len);
        let all = ranks.clone().zip(list.range(keyspace, ranks)?);
        let mut here =
            Vec::from_iter(all.filter(|(_, entry)| entry.value == wanted).map(|(rank, _)| rank));
        if end == ListEnd::Right {
            here.reverse();
        }
        found.extend(here);
        done = until;
    }
    found.truncate(count.try_into().unwrap_or(usize::MAX));
    Ok(found)
}

pub(super) fn push(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    end: ListEnd,
    condition: PushCondition,
) -> CommandResult {
    let mut list = Collection::open(keyspace, args.word()?, KeyType::List)?;
    if list.len() > 0 || condition == PushCondition::Always {
        push_to(keyspace, &mut list, end, args.rest)?;
    }
    let len = list.len();
    list.save(keyspace)?;
    Ok(len.into())
}

pub(super) fn pop(keyspace: &mut Keyspace, mut args: Args<'_>, end: ListEnd) -> CommandResult {
    if args.rest.len() > 2 {
        return Err(args.wrong_arity());
    }
    let key = args.word()?;
    let count = args.last_count()?;
    let list = Collection::open(keyspace, key, KeyType::List)?;
    let is_absent = list.len() == 0;
    let mut taken = pop_from(keyspace, list, end, count.unwrap_or(1))?;
    Ok(match count {
        None => taken.pop().into(),
        Some(_) if is_absent => Reply::NullArray,
        Some(_) => Reply::list(taken),
    })
}

pub(super) fn lmpop(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let MultiPop { keys, end, count } = args.multi_pop(ENDS)?;
    let Some((key, list)) = first_non_empty(keyspace, keys, KeyType::List)? else {
        return Ok(Reply::NullArray);
    };
    Ok(Reply::list([key.clone().into(), Reply::list(pop_from(keyspace, list, end, count)?)]))
}

pub(super) fn lmove(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let from = args.word()?;
    let to = args.word()?;
    let from_end = args.one_of(ENDS)?;
    let to_end = args.one_of(ENDS)?;
    move_element(keyspace, from, from_end, to, to_end)
}

pub(super) fn rpoplpush(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let from = args.word()?;
    let to = args.word()?;
    move_element(keyspace, from, ListEnd::Right, to, ListEnd::Left)
}

fn move_element(
    keyspace: &mut Keyspace,
    from: &Bytes,
    from_end: ListEnd,
    to: &Bytes,
    to_end: ListEnd,
) -> CommandResult {
    let mut source = Collection::open(keyspace, from, KeyType::List)?;
    if from == to && source.len() == 1 {
        // Popping the only element would remove the list, and with it the time to live.
        return element_at(keyspace, &mut source, 0);
    }
    let mut taken = pop_from(keyspace, source, from_end, 1)?;
    if !taken.is_empty() {
        let mut target = Collection::open(keyspace, to, KeyType::List)?;
        push_to(keyspace, &mut target, to_end, &taken)?;
        target.save(keyspace)?;
    }
    Ok(taken.pop().into())
}

pub(super) fn lrange(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let start = args.integer()?;
    let stop = args.integer()?;
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let found = list.range(keyspace, ranks(start, stop, list.len()))?;
    Ok(Reply::list(found.into_iter().map(|entry| entry.value)))
}

pub(super) fn lindex(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut list = Collection::open(keyspace, args.word()?, KeyType::List)?;
    let at = if list.len() == 0 { 0 } else { args.integer()? };
    element_at(keyspace, &mut list, at)
}

fn element_at(keyspace: &mut Keyspace, list: &mut Collection, at: i64) -> CommandResult {
    let found = list.range(keyspace, ranks(at, at, list.len()))?.pop();
    Ok(found.map(|entry| entry.value).into())
}

pub(super) fn lset(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut list = Collection::open(keyspace, args.word()?, KeyType::List)?;
    if list.len() == 0 {
        return Err("no such key".into());
    }
    let at = args.integer()?;
    let ranks = ranks(at, at, list.len());
    if ranks.is_empty() {
        return Err("index out of range".into());
    }
    list.splice(keyspace, ranks, entries(args.rest))?;
    list.save(keyspace)?;
    Ok(Reply::OK)
}

pub(super) fn ltrim(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let start = args.integer()?;
    let stop = args.integer()?;
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let len = list.len();
    let kept = ranks(start, stop, list.len());
    // If little stays, a new tree is cheaper, because the old parts are left to the collector
    // unread. But it needs memory before any is freed.
    if kept.is_empty() || (kept.end - kept.start < len.div_ceil(2) && !keyspace.is_cluster_full) {
        let kept = list.range(keyspace, kept)?;
        list.clear();
        list.splice(keyspace, 0..0, kept)?;
    } else {
        // The end goes first, so that the ranks at the start stay valid.
        list.splice(keyspace, kept.end..len, Vec::new())?;
        list.splice(keyspace, 0..kept.start, Vec::new())?;
    }
    list.save(keyspace)?;
    Ok(Reply::OK)
}

pub(super) fn linsert(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let offset = args.one_of(&[("before", 0), ("after", 1)])?;
    let pivot = args.word()?;
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let Some(at) = search(keyspace, &mut list, pivot, ListEnd::Left, u64::MAX, 1)?.pop() else {
        return Ok(Reply::Integer(if list.len() == 0 { 0 } else { -1 }));
    };
    let at = at + offset;
    let len = list.len() + 1;
    list.splice(keyspace, at..at, entries(args.rest))?;
    list.save(keyspace)?;
    Ok(len.into())
}

/// Maps a count of 0 to no limit.
fn or_all(count: u64) -> u64 {
    if count == 0 { u64::MAX } else { count }
}

pub(super) fn lrem(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let count = args.integer()?;
    let element = args.word()?;
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let wanted = or_all(count.unsigned_abs());
    let mut found =
        search(keyspace, &mut list, element, ListEnd::of_sign(count), u64::MAX, wanted)?;
    found.sort_unstable();
    // From the end, because a removal shifts the ranks behind it.
    for at in found.iter().rev() {
        list.splice(keyspace, *at..at + 1, Vec::new())?;
    }
    list.save(keyspace)?;
    Ok(found.len().into())
}

pub(super) fn lpos(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    const NO_RANK: &str = "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list";
    let key = args.word()?;
    let element = args.word()?;
    let mut rank = 1;
    let mut count = None;
    let mut max_count = u64::MAX;
    while let Some(option) = args.option() {
        match option.as_str() {
            "rank" => {
                rank = args.integer()?;
                if rank == 0 {
                    return Err(NO_RANK.into());
                }
            }
            "count" => count = Some(or_all(args.at_least(0, "COUNT can't be negative")?)),
            "maxlen" => max_count = or_all(args.at_least(0, "MAXLEN can't be negative")?),
            _ => return Err(SYNTAX.into()),
        }
    }
    if rank == i64::MIN {
        return Err("value is out of range".into());
    }
    let mut list = Collection::open(keyspace, key, KeyType::List)?;
    let skipped = rank.unsigned_abs() - 1;
    let wanted = skipped.saturating_add(count.unwrap_or(1));
    let found = search(keyspace, &mut list, element, ListEnd::of_sign(rank), max_count, wanted)?;
    let mut found = found.into_iter().skip(skipped as usize);
    Ok(if count.is_some() { Reply::list(found) } else { found.next().into() })
}
