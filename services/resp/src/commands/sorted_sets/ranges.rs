//! Sorted sets: ranges by rank, by score and by name.
//!
//! Every range is first turned into ranks. With the scores 1, 3, 3 and 7, the bounds `(1 3` become
//! the ranks `1..3`. So a count or an offset need not read the members in between.

use std::ops::Range;

use bytes::Bytes;

use super::{Destination, ScoreOrder, between, fill, rank_of, remove_all, reply, sortable};
use crate::commands::Args;
use crate::commands::args::{NOT_AN_INTEGER, SYNTAX, ranks};
use crate::data::{Collection, CommandResult, KeyType, Keyspace, each};
use crate::protocol::numbers::{float, integer};

/// The kind of a range's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum RangeBy {
    Rank,
    Score,
    Name,
}

/// A half-open range of members.
enum MemberInterval {
    Ranks([i64; 2]),
    /// Sortable scores.
    Scores([u64; 2]),
    /// `None` is above all names.
    Names([Option<Vec<u8>>; 2]),
}

impl RangeBy {
    fn interval(self, min: &Bytes, max: &Bytes) -> CommandResult<MemberInterval> {
        let rank = |text: &[u8]| integer(text).ok_or(NOT_AN_INTEGER);
        let score = |text: &[u8], is_max: bool| {
            let open = text.strip_prefix(b"(");
            let score = float(open.unwrap_or(text)).ok_or("min or max is not a float");
            // The range is half-open, so an excluded minimum and an included maximum both become
            // the next higher score.
            score.map(|score| sortable(score) + u64::from(open.is_some() != is_max))
        };
        let name = |text: &[u8], is_max: bool| match text {
            b"-" => Ok(Some(Vec::new())),
            b"+" => Ok(None),
            [edge @ (b'(' | b'['), name @ ..] if (*edge == b'(') == is_max => {
                Ok(Some(name.to_vec()))
            }
            // Appending a zero byte gives the next higher name.
            [b'(' | b'[', name @ ..] => Ok(Some([name, &[0]].concat())),
            _ => Err("min or max not valid string range item"),
        };
        Ok(match self {
            Self::Rank => MemberInterval::Ranks([rank(min)?, rank(max)?]),
            Self::Score => MemberInterval::Scores([score(min, false)?, score(max, true)?]),
            Self::Name => MemberInterval::Names([name(min, false)?, name(max, true)?]),
        })
    }
}

/// The number of members below a name. As in Redis, score order is assumed to be name order.
fn rank_of_name(keyspace: &mut Keyspace, set: &mut Collection, name: &[u8]) -> CommandResult<u64> {
    let mut open = 0..set.len();
    let ends =
        each([0, open.end.saturating_sub(1)], |rank| between(keyspace, set, rank..rank + 1))?;
    // If all scores are equal, one lookup in the tree replaces the binary search.
    if let [(_, lowest), (_, highest)] = ends.concat()[..]
        && lowest == highest
    {
        return rank_of(keyspace, set, sortable(lowest), name);
    }
    while !open.is_empty() {
        let middle = open.start.midpoint(open.end);
        match between(keyspace, set, middle..middle + 1)?.pop() {
            Some((member, _)) if member < name => open.start = middle + 1,
            _ => open.end = middle,
        }
    }
    Ok(open.start)
}

impl MemberInterval {
    /// The ranks of its members.
    fn find(&self, keyspace: &mut Keyspace, set: &mut Collection) -> CommandResult<Range<u64>> {
        let len = set.len();
        let ends = match self {
            Self::Ranks([start, stop]) => return Ok(ranks(*start, *stop, len)),
            Self::Scores(scores) => each(scores, |score| rank_of(keyspace, set, *score, b""))?,
            Self::Names(names) => each(names, |name| {
                name.as_ref().map_or(Ok(len), |name| rank_of_name(keyspace, set, name))
            })?,
        };
        let end = ends[1].min(len);
        Ok(ends[0].min(end)..end)
    }
}

/// The set and the range that a command's three arguments name.
fn named(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    by: RangeBy,
) -> CommandResult<(Collection, Range<u64>)> {
    let key = args.word()?;
    let interval = by.interval(args.word()?, args.word()?)?;
    let mut set = Collection::open(keyspace, key, KeyType::SortedSet)?;
    interval.find(keyspace, &mut set).map(|ranks| (set, ranks))
}

pub(in crate::commands) fn zcount(
    keyspace: &mut Keyspace,
    args: Args<'_>,
    by: RangeBy,
) -> CommandResult {
    let (_, ranks) = named(keyspace, args, by)?;
    Ok((ranks.end - ranks.start).into())
}

pub(in crate::commands) fn zremrange(
    keyspace: &mut Keyspace,
    args: Args<'_>,
    by: RangeBy,
) -> CommandResult {
    let (mut set, ranks) = named(keyspace, args, by)?;
    let len = set.len();
    let count = ranks.end - ranks.start;
    // Rebuilding from the smaller rest is less work, but needs room for new nodes.
    if count == len || (count > len / 2 && !keyspace.is_cluster_full) {
        let kept =
            each([0..ranks.start, ranks.end..len], |ranks| between(keyspace, &mut set, ranks))?;
        set.clear();
        fill(keyspace, set, &kept.concat())?;
    } else {
        let members = between(keyspace, &mut set, ranks)?;
        remove_all(keyspace, &mut set, members.iter().map(|(member, _)| member))?;
        set.save(keyspace)?;
    }
    Ok(count.into())
}

/// The source of a range's kind of bounds and order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum RangeForm {
    /// The request chooses them, with `BYSCORE`, `BYLEX` and `REV`.
    General,
    /// The command fixes them, and refuses those options.
    Fixed(RangeBy, ScoreOrder),
}

/// The options of `ZRANGE` and its older forms.
struct RangeOptions {
    by: RangeBy,
    is_reversed: bool,
    has_scores: bool,
    offset: i64,
    count: i64,
}

impl RangeOptions {
    fn read(mut args: Args<'_>, form: RangeForm, destination: Destination) -> CommandResult<Self> {
        const NO_LIMIT: &str =
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
        const NO_SCORES: &str = "syntax error, WITHSCORES not supported in combination with BYLEX";
        let mut options =
            Self { by: RangeBy::Rank, is_reversed: false, has_scores: false, offset: 0, count: -1 };
        if let RangeForm::Fixed(by, order) = form {
            options.by = by;
            options.is_reversed = order == ScoreOrder::HighestFirst;
        }
        let is_general = form == RangeForm::General;
        while let Some(option) = args.option() {
            match option.as_str() {
                "withscores" if destination == Destination::ToReply => options.has_scores = true,
                "limit" if args.rest.len() >= 2 => {
                    options.offset = args.integer()?;
                    options.count = args.integer()?;
                }
                "rev" if is_general && !options.is_reversed => options.is_reversed = true,
                "byscore" if is_general && options.by == RangeBy::Rank => {
                    options.by = RangeBy::Score;
                }
                "bylex" if is_general && options.by == RangeBy::Rank => options.by = RangeBy::Name,
                _ => return Err(SYNTAX.into()),
            }
        }
        match options.by {
            RangeBy::Rank if options.count != -1 => Err(NO_LIMIT.into()),
            RangeBy::Name if options.has_scores => Err(NO_SCORES.into()),
            RangeBy::Rank => Ok(Self { offset: 0, ..options }),
            RangeBy::Score | RangeBy::Name => Ok(options),
        }
    }
}

/// `ZRANGE`, its older forms, and `ZRANGESTORE`.
pub(in crate::commands) fn zrange(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    form: RangeForm,
    destination: Destination,
) -> CommandResult {
    let target = destination.read_key(&mut args)?;
    let key = args.word()?;
    let start = args.word()?;
    let stop = args.word()?;
    let RangeOptions { by, is_reversed, has_scores, offset, count } =
        RangeOptions::read(args, form, destination)?;
    let interval = match by {
        RangeBy::Score | RangeBy::Name if is_reversed => by.interval(stop, start)?,
        _ => by.interval(start, stop)?,
    };
    let mut set = Collection::open(keyspace, key, KeyType::SortedSet)?;
    let len = set.len();
    let mut all = interval.find(keyspace, &mut set)?;
    let mirrored = |ranks: Range<u64>| {
        if is_reversed { len - ranks.end..len - ranks.start } else { ranks }
    };
    // `LIMIT` counts in the order of the reply. A request's ranks are in that order already.
    if by != RangeBy::Rank {
        all = mirrored(all);
    }
    // Negative numbers become huge: such an offset leaves nothing, and such a count takes all.
    let first = all.start.saturating_add(offset as u64).min(all.end);
    let end = first.saturating_add(count as u64).min(all.end);
    let mut found = between(keyspace, &mut set, mirrored(first..end))?;
    if is_reversed {
        found.reverse();
    }
    match target {
        Some(target) => fill(keyspace, Collection::new(target, KeyType::SortedSet), &found),
        None => Ok(reply(found, has_scores)),
    }
}
