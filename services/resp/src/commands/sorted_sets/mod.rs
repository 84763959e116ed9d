//! Sorted sets: single members.
//!
//! `ZSCORE` looks up by name, and `ZRANGE` by score. One tree serves both. After `ZADD k 7 ann 3
//! bob`, the member with rank r is the tree's entry 2 + r:
//!
//! ```text
//!  rank in the tree   key                value
//!  0 and 1            from ann, or bob   7, or 3
//!  2                  BY_SCORE, 3, bob
//!  3                  BY_SCORE, 7, ann
//! ```
//!
//! # Invariants
//! 1. Each member has two entries in one tree: as in a hash, with its score as the value, and under
//!    [`BY_SCORE`], its score and itself. So the second half of the ranks is the order by score.

pub(super) mod algebra;
pub(super) mod ranges;

use std::ops::Range;

use bytes::Bytes;

use super::Args;
use super::args::{MultiPop, SYNTAX};
use super::blocking::first_non_empty;
use crate::data::{BY_SCORE, Collection, CommandResult, Entry, KeyType, Keyspace, SCORE_END, each};
use crate::protocol::Reply;

/// A member and its score.
pub(super) type Scored = (Bytes, f64);

/// The order in which a command counts or takes members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScoreOrder {
    LowestFirst,
    HighestFirst,
}

/// Where a command puts the members that it has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    ToReply,
    /// They become a sorted set, whose key is the first argument.
    ToKey,
}

impl Destination {
    /// Takes the key of the result, if the command has one.
    fn read_key<'r>(self, args: &mut Args<'r>) -> CommandResult<Option<&'r Bytes>> {
        match self {
            Self::ToReply => Ok(None),
            Self::ToKey => args.word().map(Some),
        }
    }
}

/// Maps a score to an integer with the same ordering.
fn sortable(score: f64) -> u64 {
    // Adding 0 turns -0 into 0. The bits of a negative float grow as it falls, so all are flipped.
    // The others get the top bit, which puts them above.
    (score + 0.0).to_bits() ^ if score < 0.0 { u64::MAX } else { 1 << 63 }
}

/// Decodes the score in a member's value. Members of a plain set score 1.
pub(super) fn score_of(value: &[u8]) -> f64 {
    let bits = value.first_chunk().map_or(sortable(1.0), |bytes| u64::from_be_bytes(*bytes));
    f64::from_bits(bits ^ if bits >> 63 == 0 { u64::MAX } else { 1 << 63 })
}

fn by_score(sortable: u64, member: &[u8]) -> Vec<u8> {
    [&[BY_SCORE][..], &sortable.to_be_bytes(), member].concat()
}

/// The number of members that sort before this score and member.
fn rank_of(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    sortable: u64,
    member: &[u8],
) -> CommandResult<u64> {
    Ok(set.rank(keyspace, &by_score(sortable, member))?.0.saturating_sub(set.len()))
}

/// The members with these ranks, the lowest score first.
pub(super) fn between(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    ranks: Range<u64>,
) -> CommandResult<Vec<Scored>> {
    let len = set.len();
    let end = ranks.end.min(set.len());
    let keys = set
        .range(keyspace, len + ranks.start.min(end)..len + end)?
        .into_iter()
        .map(|entry| entry.key);
    Ok(keys
        .filter(|key| key.len() >= SCORE_END)
        .map(|key| (key.slice(SCORE_END..), score_of(&key[1..])))
        .collect())
}

/// Prefetches the nodes that are needed to give these members these scores.
fn prepare<'m>(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    members: impl Iterator<Item = (&'m Bytes, Option<f64>)>,
) -> CommandResult<()> {
    if set.is_packed() {
        return Ok(());
    }
    let fetched = each(members, |(member, new)| {
        let old = set.get(keyspace, member).map(|old| old.map(|old| score_of(&old)));
        let rank = |score: CommandResult<Option<f64>>| {
            let Some(score) = score? else { return Ok(()) };
            rank_of(keyspace, set, sortable(score), member).map(drop)
        };
        each([old, Ok(new)], rank).map(drop)
    });
    fetched.map(drop)
}

/// Sets or removes a member. Returns whether it was there.
fn set_score(
    keyspace: &mut Keyspace,
    set: &mut Collection,
    member: &[u8],
    score: Option<f64>,
) -> CommandResult<bool> {
    let value = score.map(|score| sortable(score).to_be_bytes().to_vec().into());
    let old = set.set(keyspace, member, value)?;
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
) -> CommandResult<u64> {
    prepare(keyspace, set, members.clone().map(|member| (member, None)))?;
    members.map(|member| set_score(keyspace, set, member, None).map(u64::from)).sum()
}

/// Fills an empty set, and saves it. Returns its size.
fn fill(keyspace: &mut Keyspace, set: Collection, members: &[Scored]) -> CommandResult {
    let both = members.iter().flat_map(|(member, score)| {
        let key = by_score(sortable(*score), member).into();
        let value = Bytes::new();
        [
            Collection::entry(member, sortable(*score).to_be_bytes().to_vec().into()),
            Entry { key, value },
        ]
    });
    set.fill(keyspace, both)?;
    Ok(members.len().into())
}

fn reply(members: Vec<Scored>, has_scores: bool) -> Reply {
    match has_scores {
        true => Reply::Pairs(
            members.into_iter().map(|(member, score)| (member.into(), score.into())).collect(),
        ),
        false => Reply::list(members.into_iter().map(|(member, _)| member)),
    }
}

/// The options of `ZADD`.
#[derive(Clone, Copy, Debug, Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    /// Whether the reply counts changed members beside new ones.
    counts_changes: bool,
    /// Whether the score is added to the member's old one.
    increments: bool,
}

impl AddOptions {
    fn read(args: &mut Args<'_>) -> Self {
        let mut options = Self::default();
        loop {
            if args.takes("nx") {
                options.only_new = true;
            } else if args.takes("xx") {
                options.only_existing = true;
            } else if args.takes("gt") {
                options.only_greater = true;
            } else if args.takes("lt") {
                options.only_less = true;
            } else if args.takes("ch") {
                options.counts_changes = true;
            } else if args.takes("incr") {
                options.increments = true;
            } else {
                return options;
            }
        }
    }

    /// Checks that the options are compatible with each other, and with the number of `words`.
    fn check(self, words: usize) -> CommandResult<()> {
        if words == 0 || words % 2 == 1 {
            return Err(SYNTAX.into());
        }
        if self.only_new && self.only_existing {
            return Err("XX and NX options at the same time are not compatible".into());
        }
        let compares = self.only_greater || self.only_less;
        if (self.only_new && compares) || (self.only_greater && self.only_less) {
            return Err("GT, LT, and/or NX options at the same time are not compatible".into());
        }
        if self.increments && words > 2 {
            return Err("INCR option supports a single increment-element pair".into());
        }
        Ok(())
    }
}

pub(super) fn zadd(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let options = AddOptions::read(&mut args);
    options.check(args.rest.len())?;
    add(keyspace, key, args, options)
}

pub(super) fn zincrby(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    add(keyspace, key, args, AddOptions { increments: true, ..AddOptions::default() })
}

/// Adds or changes members. `args` has pairs of a score and a member.
fn add(
    keyspace: &mut Keyspace,
    key: &Bytes,
    mut args: Args<'_>,
    options: AddOptions,
) -> CommandResult {
    let pairs = each(0..args.rest.len() / 2, |_| Ok((args.float()?, args.word()?)))?;
    let mut set = Collection::open(keyspace, key, KeyType::SortedSet)?;
    // An increment's new score depends on the old one, so its place is not known yet.
    let new_scores =
        pairs.iter().map(|(score, member)| (*member, (!options.increments).then_some(*score)));
    prepare(keyspace, &mut set, new_scores)?;
    let mut count = 0_u64;
    let mut last = None;
    for (score, member) in pairs {
        let old = set.get(keyspace, member)?.map(|old| score_of(&old));
        let new = score + old.filter(|_| options.increments).unwrap_or(0.0);
        match old {
            Some(_) if options.only_new => continue,
            None if options.only_existing => continue,
            _ if new.is_nan() => return Err("resulting score is not a number (NaN)".into()),
            Some(old) if options.only_greater && new <= old => continue,
            Some(old) if options.only_less && new >= old => continue,
            _ => last = Some(new),
        }
        if old != Some(new) {
            set_score(keyspace, &mut set, member, Some(new))?;
            count += u64::from(old.is_none() || options.counts_changes);
        }
    }
    set.save(keyspace)?;
    Ok(if options.increments { last.into() } else { count.into() })
}

pub(super) fn zrem(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut set = Collection::open(keyspace, args.word()?, KeyType::SortedSet)?;
    let removed = remove_all(keyspace, &mut set, args.rest.iter())?;
    set.save(keyspace)?;
    Ok(removed.into())
}

/// The scores of the members that a request names.
fn named_scores(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
) -> CommandResult<impl Iterator<Item = Option<f64>> + use<>> {
    let mut set = Collection::open(keyspace, args.word()?, KeyType::SortedSet)?;
    let found = set.get_all(keyspace, args.rest)?;
    Ok(found.into_iter().map(|value| value.map(|value| score_of(&value))))
}

pub(super) fn zscore(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    Ok(named_scores(keyspace, args)?.next().flatten().into())
}

pub(super) fn zmscore(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    Ok(Reply::list(named_scores(keyspace, args)?))
}

pub(super) fn zrank(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    order: ScoreOrder,
) -> CommandResult {
    let key = args.word()?;
    let member = args.word()?;
    let has_score = args.takes("withscore");
    args.end()?;
    let mut set = Collection::open(keyspace, key, KeyType::SortedSet)?;
    let Some(score) = set.get(keyspace, member)?.map(|value| score_of(&value)) else {
        return Ok(if has_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = rank_of(keyspace, &mut set, sortable(score), member)?;
    let rank = match order {
        ScoreOrder::LowestFirst => rank,
        ScoreOrder::HighestFirst => set.len().saturating_sub(rank + 1),
    };
    Ok(if has_score { Reply::Array(vec![rank.into(), score.into()]) } else { rank.into() })
}

/// Takes up to `count` members from one end, and saves the set.
pub(super) fn pop_from(
    keyspace: &mut Keyspace,
    mut set: Collection,
    order: ScoreOrder,
    count: u64,
) -> CommandResult<Vec<Scored>> {
    let len = set.len();
    let ranks = match order {
        ScoreOrder::LowestFirst => 0..count,
        ScoreOrder::HighestFirst => len.saturating_sub(count)..len,
    };
    let mut taken = between(keyspace, &mut set, ranks)?;
    if order == ScoreOrder::HighestFirst {
        taken.reverse();
    }
    remove_all(keyspace, &mut set, taken.iter().map(|(member, _)| member))?;
    set.save(keyspace)?;
    Ok(taken)
}

pub(super) fn zpop(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    order: ScoreOrder,
) -> CommandResult {
    args.at_most(2)?;
    let key = args.word()?;
    let count = args.last_count()?;
    let set = Collection::open(keyspace, key, KeyType::SortedSet)?;
    let taken = pop_from(keyspace, set, order, count.unwrap_or(1))?;
    Ok(match count {
        Some(_) => reply(taken, true),
        None => Reply::Array(
            taken.into_iter().flat_map(|(member, score)| [member.into(), score.into()]).collect(),
        ),
    })
}

pub(super) fn zmpop(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let ends = [("min", ScoreOrder::LowestFirst), ("max", ScoreOrder::HighestFirst)];
    let MultiPop { keys, end, count } = args.multi_pop(&ends)?;
    let Some((key, set)) = first_non_empty(keyspace, keys, KeyType::SortedSet)? else {
        return Ok(Reply::NullArray);
    };
    let taken = pop_from(keyspace, set, end, count)?.into_iter();
    let pairs = taken.map(|(member, score)| Reply::Array(vec![member.into(), score.into()]));
    Ok(Reply::list([key.clone().into(), Reply::list(pairs)]))
}
