//! The commands that can block. Each runs as a command that does not, and answers with a null if it finds
//! nothing. So in a `MULTI` or a script, nothing blocks.

use std::slice;
use std::time::Duration;

use bytes::Bytes;

use super::lists::{self, ENDS, ListEnd, PushCondition};
use super::sorted_sets::{self, ScoreOrder};
use super::streams::reads::{self, StreamRead};
use super::{Args, Command, CommandName, KeyEffect, Keys, Runner};
use crate::data::{Collection, CommandResult, KeyType, Keyspace};
use crate::protocol::numbers::{float, float_text};
use crate::protocol::{Reply, Request};

/// How a command blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockingForm {
    /// Pops from the left end of the first non-empty list. The timeout is the last argument.
    LeftPop,
    /// Like `LeftPop`, but from the right end.
    RightPop,
    /// Like `LeftPop`, but from a sorted set.
    ScorePop,
    /// Moves an element out of the first key. The timeout is the last argument.
    ListMove,
    /// Takes a timeout, and then the arguments of `LMPOP` or `ZMPOP` for this type.
    ManyPops(KeyType),
    /// Reads streams, and blocks only with the option `BLOCK`.
    StreamWait,
}

/// The condition that blocked commands wait for. If one of them finds nothing, so would the others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockedFor {
    /// An element of a collection with this type code.
    Element(u8),
    /// Entries for the consumer group with this name.
    GroupEntries(Bytes),
    /// Entries after the command's own id. Such reads consume nothing, so all are woken at once.
    LaterEntries,
}

/// The keys, timeout and condition of a blocking request.
#[derive(Debug)]
pub struct BlockingPlan<'r> {
    /// Any of these keys can end the wait.
    pub keys: &'r [Bytes],
    /// The timeout, or `None` to wait forever.
    pub timeout: Option<Duration>,
    pub wants: BlockedFor,
    /// Whether an id is `$`, so that [`RESOLVE_IDS`] must run first.
    pub has_dollar_ids: bool,
}

pub(super) const fn internal(
    effect: KeyEffect,
    keys: Keys,
    run: fn(&mut Keyspace, Args<'_>) -> CommandResult,
) -> Command {
    Command {
        name: CommandName::UNKNOWN,
        arity: -2,
        effect,
        keys,
        runner: Runner::Data(run),
        native: None,
        database: None,
        blocks: None,
        adds_to: None,
    }
}

/// An internal command that returns the ids of an `XREAD` request, with each `$` resolved.
pub static RESOLVE_IDS: Command = internal(KeyEffect::Reads, Keys::OfStreams, reads::resolve_ids);

/// Undoes a pop. It counts as shrinking, because a full cluster must take back what it has just given.
pub static PUT_BACK: Command = internal(KeyEffect::Removes, Keys::Second, put_back);

fn put_back(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    match args.one_of(ENDS) {
        Ok(end) => lists::push(keyspace, args, end, PushCondition::Always),
        Err(_) => sorted_sets::zadd(keyspace, Args::new(args.name, args.rest)),
    }
}

fn timeout(word: &[u8]) -> CommandResult<Option<Duration>> {
    match float(word).ok_or("timeout is not a float or out of range")? {
        0.0 => Ok(None),
        ..0.0 => Err("timeout is negative".into()),
        seconds if seconds * 1e3 < i64::MAX as f64 => Ok(Some(Duration::from_secs_f64(seconds))),
        _ => Err("timeout is out of range".into()),
    }
}

/// Takes the timeout from the end of the arguments.
fn last_timeout(args: &mut Args<'_>) -> CommandResult<Option<Duration>> {
    timeout(args.rest.split_off_last().expect("the arity has it"))
}

/// Collects the strings and scores of a reply, in order.
fn gather_words(reply: &Reply, words: &mut Vec<Bytes>) {
    match reply {
        Reply::Array(items) => items.iter().for_each(|item| gather_words(item, words)),
        Reply::Bulk(word) => words.push(word.clone()),
        Reply::Double(score) => words.push(float_text(*score).into()),
        _ => {}
    }
}

impl BlockingForm {
    /// Parses how a request blocks. Returns `None` if it does not block, or is invalid.
    #[must_use]
    pub fn plan(self, mut args: Args<'_>) -> Option<BlockingPlan<'_>> {
        let (timeout, keys, kind) = match self {
            Self::LeftPop | Self::RightPop => (last_timeout(&mut args), args.rest, KeyType::List),
            Self::ScorePop => (last_timeout(&mut args), args.rest, KeyType::SortedSet),
            Self::ListMove => {
                (last_timeout(&mut args), slice::from_ref(args.rest.first()?), KeyType::List)
            }
            Self::ManyPops(kind) => {
                let timeout = timeout(args.word().ok()?);
                let count = args.integer().ok()?.try_into().ok()?;
                (timeout, args.rest.get(..count)?, kind)
            }
            Self::StreamWait => {
                let read = StreamRead::of(args).ok()?;
                let group = read.reader.map(|[group, _]| Bytes::copy_from_slice(group));
                return Some(BlockingPlan {
                    keys: read.keys,
                    timeout: Some(Duration::from_millis(read.blocks?))
                        .filter(|time| !time.is_zero()),
                    has_dollar_ids: group.is_none() && read.ids.iter().any(|id| id == "$"),
                    wants: group.map_or(BlockedFor::LaterEntries, BlockedFor::GroupEntries),
                });
            }
        };
        Some(BlockingPlan {
            keys,
            timeout: timeout.ok()?,
            wants: BlockedFor::Element(kind as u8),
            has_dollar_ids: false,
        })
    }

    /// The request of [`PUT_BACK`] for the elements of this reply. `None` if the cluster still has them.
    #[must_use]
    pub fn undo(self, args: Args<'_>, reply: &Reply) -> Option<Request> {
        let mut words = Vec::new();
        gather_words(reply, &mut words);
        let (key, taken) = words.split_first()?;
        let prefix: &[Bytes] = match self {
            Self::LeftPop => &["left".into(), key.clone()],
            Self::RightPop => &["right".into(), key.clone()],
            Self::ManyPops(KeyType::List) => {
                &[args.rest[2 + self.plan(args)?.keys.len()].clone(), key.clone()]
            }
            Self::ScorePop | Self::ManyPops(_) => &["scores".into(), key.clone(), "nx".into()],
            Self::ListMove | Self::StreamWait => return None,
        };
        // Reversing restores the elements' order, and puts each score before its member.
        Some([Bytes::new()].iter().chain(prefix).chain(taken.iter().rev()).cloned().collect())
    }
}

/// Whether a key has changed its type while the command was blocked.
pub(super) fn has_changed_type(
    keyspace: &mut Keyspace,
    key: &Bytes,
    kind: KeyType,
) -> CommandResult<bool> {
    Ok(keyspace.has_blocked && keyspace.get(key)?.is_some_and(|object| object.kind() != kind))
}

/// The first of these keys that has elements.
pub(super) fn first_non_empty<'r>(
    keyspace: &mut Keyspace,
    keys: &'r [Bytes],
    kind: KeyType,
) -> CommandResult<Option<(&'r Bytes, Collection)>> {
    for key in keys {
        if keyspace.get(key)?.is_some() && !has_changed_type(keyspace, key, kind)? {
            return Ok(Some((key, Collection::open(keyspace, key, kind)?)));
        }
    }
    Ok(None)
}

pub(super) fn bpop(keyspace: &mut Keyspace, mut args: Args<'_>, end: ListEnd) -> CommandResult {
    last_timeout(&mut args)?;
    let Some((key, list)) = first_non_empty(keyspace, args.rest, KeyType::List)? else {
        return Ok(Reply::NullArray);
    };
    Ok(Reply::list([key.clone()].into_iter().chain(lists::pop_from(keyspace, list, end, 1)?)))
}

pub(super) fn bzpop(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    order: ScoreOrder,
) -> CommandResult {
    last_timeout(&mut args)?;
    let Some((key, set)) = first_non_empty(keyspace, args.rest, KeyType::SortedSet)? else {
        return Ok(Reply::NullArray);
    };
    let taken = sorted_sets::pop_from(keyspace, set, order, 1)?.into_iter();
    Ok(Reply::Array(
        taken
            .flat_map(|(member, score)| [key.clone().into(), member.into(), score.into()])
            .collect(),
    ))
}

/// Runs a move whose timeout comes last.
pub(super) fn bmove(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    run: fn(&mut Keyspace, Args<'_>) -> CommandResult,
) -> CommandResult {
    last_timeout(&mut args)?;
    if has_changed_type(keyspace, &args.rest[0], KeyType::List)? {
        Ok(Reply::Null)
    } else {
        run(keyspace, args)
    }
}

/// Runs a pop whose timeout comes first.
pub(super) fn bmpop(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    run: fn(&mut Keyspace, Args<'_>) -> CommandResult,
) -> CommandResult {
    timeout(args.word()?)?;
    run(keyspace, args)
}
