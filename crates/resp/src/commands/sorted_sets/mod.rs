//! Sorted sets: single members.
//!
//! # Invariants
//! 1. Each member has two entries in one tree: as in a hash, with its score as the value, and under
//!    [`BY_SCORE`], its score and itself. So the second half of the ranks is the order by score.

pub(super) mod algebra;
pub(super) mod ranges;

use std::ops::Range;

use bytes::Bytes;

use super::Args;
use super::args::SYNTAX;
use super::members::open;
use crate::data::{BY_SCORE, Collection, Entry, KeyType, Keyspace, Ran, SCORE_END, each};
use crate::protocol::Reply;

/// A member and its score.
pub(super) type Scored = (Bytes, f64);

/// A number whose order is that of the score.
fn sortable(score: f64) -> u64 {
    // The sum makes 0 of -0.
    (score + 0.0).to_bits() ^ if score < 0.0 { u64::MAX } else { 1 << 63 }
}

/// The score in the value of a member. That of a plain set has 1.
pub(super) fn score_of(value: &[u8]) -> f64 {
    let bits = value.first_chunk().map_or(sortable(1.0), |bytes| u64::from_be_bytes(*bytes));
    f64::from_bits(bits ^ if bits >> 63 == 0 { u64::MAX } else { 1 << 63 })
}

fn by_score(sortable: u64, member: &[u8]) -> Vec<u8> {
    [&[BY_SCORE][..], &sortable.to_be_bytes(), member].concat()
}

/// The members below this score and member.
fn rank_of(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    sortable: u64,
    member: &[u8],
) -> Ran<u64> {
    Ok(set.rank(keyspace, &by_score(sortable, member))?.0.saturating_sub(set.len()))
}

/// The members with these ranks, the lowest score first.
pub(super) fn between(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    ranks: Range<u64>,
) -> Ran<Vec<Scored>> {
    let len = set.len();
    let end = ranks.end.min(set.len());
    let keys =
        set.range(keyspace, len + ranks.start.min(end)..len + end)?.into_iter().map(|one| one.key);
    Ok(keys
        .filter(|key| key.len() >= SCORE_END)
        .map(|key| (key.slice(SCORE_END..), score_of(&key[1..])))
        .collect())
}

/// Fetches all that a change of these members to these scores needs.
fn prepare<'m>(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    members: impl Iterator<Item = (&'m Bytes, Option<f64>)>,
) -> Ran<()> {
    let fetched = each(members, |(member, new)| {
        let old = set.get(keyspace, member).map(|old| old.map(|old| score_of(&old)));
        let rank = |score: Ran<Option<f64>>| {
            score?.map(|score| rank_of(keyspace, set, sortable(score), member)).transpose()
        };
        each([old, Ok(new)], rank)
    });
    fetched.map(drop)
}

/// Sets or removes a member. Returns whether it was there.
fn set_score(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    member: &[u8],
    score: Option<f64>,
) -> Ran<bool> {
    let old = set.set(
        keyspace,
        member,
        score.map(|score| sortable(score).to_be_bytes().to_vec().into()),
    )?;
    if let Some(old) = &old {
        set.set_entry(keyspace, by_score(sortable(score_of(old)), member), None)?;
    }
    if let Some(score) = score {
        set.set_entry(keyspace, by_score(sortable(score), member), Some(Bytes::new()))?;
    }
    Ok(old.is_some())
}

/// Removes members. Returns how many there were.
fn remove_all<'m>(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    members: impl Iterator<Item = &'m Bytes> + Clone,
) -> Ran<u64> {
    prepare(keyspace, set, members.clone().map(|member| (member, None)))?;
    members.map(|member| set_score(keyspace, set, member, None).map(u64::from)).sum()
}

/// Fills an empty set, and saves it. Returns its size.
fn fill(keyspace: &mut Keyspace, set: Collection, members: &[Scored]) -> Ran {
    let both = members.iter().flat_map(|(member, score)| {
        let key = by_score(sortable(*score), member).into();
        let value = Bytes::new();
        [
            Collection::entry(member, sortable(*score).to_be_bytes().to_vec().into()),
            Entry { key, value },
        ]
    });
    set.fill(keyspace, both).map(|()| members.len().into())
}

fn reply(members: Vec<Scored>, has_scores: bool) -> Reply {
    match has_scores {
        true => Reply::Pairs(
            members.into_iter().map(|(member, score)| (member.into(), score.into())).collect(),
        ),
        false => Reply::list(members.into_iter().map(|(member, _)| member)),
    }
}

/// The options of `ZADD`: NX, XX, GT, LT, CH and INCR.
fn add_options(args: &mut Args<'_>) -> Ran<[bool; 6]> {
    let mut given = [false, false, false, false, false, args.name == "zincrby"];
    while let Some(at) = ["nx", "xx", "gt", "lt", "ch", "incr"]
        .iter()
        .position(|one| args.name == "zadd" && args.takes(one))
    {
        given[at] = true;
    }
    let [nx, xx, gt, lt, _, adds] = given;
    Err(match args.rest.len() {
        len if len == 0 || len % 2 == 1 => SYNTAX,
        _ if nx && xx => "XX and NX options at the same time are not compatible",
        _ if (nx && (gt || lt)) || (gt && lt) => {
            "GT, LT, and/or NX options at the same time are not compatible"
        }
        3.. if adds => "INCR option supports a single increment-element pair",
        _ => return Ok(given),
    }
    .into())
}

/// Also `ZINCRBY`.
pub(super) fn zadd(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let [nx, xx, gt, lt, counts_changes, adds] = add_options(&mut args)?;
    let pairs = each(0..args.rest.len() / 2, |_| Ok((args.float()?, args.word()?)))?;
    let mut set = Collection::open(keyspace, key, KeyType::SortedSet)?;
    prepare(
        keyspace,
        &mut set,
        pairs.iter().map(|(score, member)| (*member, (!adds).then_some(*score))),
    )?;
    let mut count = 0_u64;
    let mut last = None;
    for (score, member) in pairs {
        let old = set.get(keyspace, member)?.map(|old| score_of(&old));
        let new = score + old.filter(|_| adds).unwrap_or(0.0);
        match old {
            Some(_) if nx => continue,
            None if xx => continue,
            _ if new.is_nan() => return Err("resulting score is not a number (NaN)".into()),
            Some(old) if (gt && new <= old) || (lt && new >= old) => continue,
            _ => last = Some(new),
        }
        if old != Some(new) {
            set_score(keyspace, &mut set, member, Some(new))?;
            count += u64::from(old.is_none() || counts_changes);
        }
    }
    set.save(keyspace).map(|()| if adds { last.into() } else { count.into() })
}

pub(super) fn zrem(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let mut set = open(keyspace, &mut args)?;
    let removed = remove_all(keyspace, &mut set, args.rest.iter())?;
    set.save(keyspace).map(|()| removed.into())
}

/// Also `ZMSCORE`.
pub(super) fn zscore(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let found = open(keyspace, &mut args)?.get_all(keyspace, args.rest)?;
    let mut scores = found.into_iter().map(|value| value.map(|value| score_of(&value)));
    Ok(if args.name == "zmscore" { Reply::list(scores) } else { scores.next().flatten().into() })
}

/// Also `ZREVRANK`.
pub(super) fn zrank(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    let key = args.word()?;
    let member = args.word()?;
    let has_score = args.takes("withscore");
    args.end()?;
    let mut set = Collection::open(keyspace, key, KeyType::SortedSet)?;
    let Some(score) = set.get(keyspace, member)?.map(|value| score_of(&value)) else {
        return Ok(if has_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = rank_of(keyspace, &mut set, sortable(score), member)?;
    let rank = if args.name == "zrank" { rank } else { set.len().saturating_sub(rank + 1) };
    Ok(if has_score { Reply::Array(vec![rank.into(), score.into()]) } else { rank.into() })
}

/// Takes up to `count` members from one end, and saves the set.
fn pop_from(
    keyspace: &mut Keyspace,
    mut set: Collection,
    is_max: bool,
    count: u64,
) -> Ran<Vec<Scored>> {
    let len = set.len();
    let mut taken = between(
        keyspace,
        &mut set,
        if is_max { len.saturating_sub(count)..len } else { 0..count },
    )?;
    if is_max {
        taken.reverse();
    }
    remove_all(keyspace, &mut set, taken.iter().map(|(member, _)| member))?;
    set.save(keyspace).map(|()| taken)
}

pub(super) fn zpop(keyspace: &mut Keyspace, mut args: Args<'_>) -> Ran {
    Args { rest: args.rest.get(2..).unwrap_or_default(), ..args }.end()?;
    let key = args.word()?;
    let count = args.last_count()?;
    let set = Collection::open(keyspace, key, KeyType::SortedSet)?;
    let taken = pop_from(keyspace, set, args.name == "zpopmax", count.unwrap_or(1))?;
    Ok(match count {
        Some(_) => reply(taken, true),
        None => Reply::Array(
            taken.into_iter().flat_map(|(member, score)| [member.into(), score.into()]).collect(),
        ),
    })
}

pub(super) fn zmpop(keyspace: &mut Keyspace, args: Args<'_>) -> Ran {
    let (keys, is_max, count) = args.multi_pop(["min", "max"])?;
    for key in keys {
        let set = Collection::open(keyspace, key, KeyType::SortedSet)?;
        if set.len() > 0 {
            let taken = pop_from(keyspace, set, is_max, count)?.into_iter();
            let pairs =
                taken.map(|(member, score)| Reply::Array(vec![member.into(), score.into()]));
            return Ok(Reply::list([key.clone().into(), Reply::list(pairs)]));
        }
    }
    Ok(Reply::NullArray)
}
