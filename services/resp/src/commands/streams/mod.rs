//! Streams: adding, removing and listing entries.

pub(super) mod claims;
pub(super) mod groups;
mod ids;
pub(super) mod inspection;
pub(super) mod reads;
mod trimming;

use bytes::Bytes;

use self::ids::{INVALID_ID, exact_id, first_ranks, interval};
use self::trimming::TrimOptions;
use super::Args;
use super::args::SYNTAX;
use super::sorted_sets::ScoreOrder;
use crate::data::{
    CommandResult, Keyspace, OpenStream, StreamEntry, StreamId, check_string_length, each,
};
use crate::protocol::Reply;

/// The id that `XADD` asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WantedId {
    Any,
    InMillisecond(u64),
    Exact(StreamId),
}

impl WantedId {
    fn read(word: &[u8]) -> CommandResult<Self> {
        Ok(match word.strip_suffix(b"-*") {
            _ if word == b"*" => Self::Any,
            Some(millis) if millis.contains(&b'-') => return Err(INVALID_ID.into()),
            Some(millis) => Self::InMillisecond(exact_id(millis)?.millis()),
            None => Self::Exact(exact_id(word)?),
        })
    }

    fn after(self, last: StreamId, now: i64) -> CommandResult<StreamId> {
        let next = last
            .next()
            .ok_or("The stream has exhausted the last possible ID, unable to add more items")?;
        match self {
            // Ids must rise even if the clock has gone back.
            Self::Any => Ok(next.max(StreamId::new(now as u64, 0))),
            Self::InMillisecond(millis) if millis >= next.millis() => {
                Ok(next.max(StreamId::new(millis, 0)))
            }
            Self::Exact(id) if id >= next => Ok(id),
            _ => {
                Err("The ID specified in XADD is equal or smaller than the target stream top item"
                    .into())
            }
        }
    }
}

fn entries_reply(keyspace: &mut Keyspace, entries: Vec<StreamEntry>) -> CommandResult {
    each(entries, |entry| entry.into_reply(keyspace)).map(Reply::Array)
}

fn existing(keyspace: &mut Keyspace, key: &Bytes) -> CommandResult<OpenStream> {
    Ok(OpenStream::open(keyspace, key)?.ok_or("no such key")?)
}

pub(super) fn xadd(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let mut trim = TrimOptions::default();
    let mut creates = true;
    trim.read(&mut args)?;
    while args.takes("nomkstream") {
        creates = false;
        trim.read(&mut args)?;
    }
    let wanted = args.rest.split_off_first().map(|word| WantedId::read(word)).transpose()?;
    trim.check()?;
    let (Some(wanted), [_, ..]) = (wanted, args.pairs()?) else {
        return Err(args.wrong_arity());
    };
    args.rest.iter().try_for_each(|word| check_string_length(word.len()))?;
    if wanted == WantedId::Exact(StreamId::MIN) {
        return Err("The ID specified in XADD must be greater than 0-0".into());
    } else if !creates && keyspace.get(key)?.is_none() {
        return Ok(Reply::Null);
    }
    let mut stream = OpenStream::open_or_create(keyspace, key)?;
    let id = wanted.after(stream.state.last, keyspace.stream_time)?;
    stream.append(keyspace, id, args.rest)?;
    trim.apply(keyspace, &mut stream)?;
    stream.save(keyspace)?;
    Ok(id.into())
}

pub(super) fn xtrim(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let mut trim = TrimOptions::default();
    trim.read(&mut args)?;
    args.end()?;
    trim.check()?;
    let Some(mut stream) = OpenStream::open(keyspace, key)? else {
        return Ok(Reply::Integer(0));
    };
    let removed = trim.apply(keyspace, &mut stream)?;
    stream.save(keyspace)?;
    Ok(removed.into())
}

pub(super) fn xlen(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    Ok(OpenStream::open(keyspace, args.word()?)?.map_or(0, |stream| stream.len).into())
}

pub(super) fn xrange(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    order: ScoreOrder,
) -> CommandResult {
    let key = args.word()?;
    let from = args.word()?;
    let ids = match order {
        ScoreOrder::LowestFirst => interval(from, args.word()?)?,
        ScoreOrder::HighestFirst => interval(args.word()?, from)?,
    };
    let mut count = u64::MAX;
    while args.takes("count") {
        count = args.integer()?.max(0) as u64;
    }
    args.end()?;
    let Some(mut stream) = OpenStream::open(keyspace, key)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let ranks = stream.ranks(keyspace, &ids)?;
    let entries = match order {
        _ if count == 0 => return Ok(Reply::NullArray),
        ScoreOrder::LowestFirst => stream.entries(keyspace, first_ranks(ranks, count))?,
        ScoreOrder::HighestFirst => {
            let last = ranks.start.max(ranks.end.saturating_sub(count))..ranks.end;
            stream.entries(keyspace, last)?.into_iter().rev().collect()
        }
    };
    entries_reply(keyspace, entries)
}

pub(super) fn xdel(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let Some(mut stream) = OpenStream::open(keyspace, args.word()?)? else {
        return Ok(Reply::Integer(0));
    };
    let ids = each(args.rest, |word| exact_id(word))?;
    // Fetches the nodes of all ids together. The loop would stop at each missing one.
    each(&ids, |id| stream.entry(keyspace, *id).map(drop))?;
    let mut removed = 0_u64;
    for id in ids {
        let ranks = stream.ranks(keyspace, &(id..=id))?;
        if stream.remove(keyspace, ranks)? > 0 {
            stream.state.highest_deleted = stream.state.highest_deleted.max(id);
            removed += 1;
        }
    }
    stream.save(keyspace)?;
    Ok(removed.into())
}

pub(super) fn xsetid(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let too_low =
        |than: &str| Err(format!("The ID specified in XSETID is smaller than {than}").into());
    let key = args.word()?;
    let last = exact_id(args.word()?)?;
    let mut added = None;
    let mut deleted = StreamId::MIN;
    while let Some(option) = args.option() {
        match option.as_str() {
            "entriesadded" => {
                added = Some(
                    u64::try_from(args.integer()?).map_err(|_| "entries_added must be positive")?,
                );
            }
            "maxdeletedid" => deleted = exact_id(args.word()?)?,
            _ => return Err(SYNTAX.into()),
        }
    }
    if last < deleted {
        return too_low("the provided max_deleted_entry_id");
    }
    let mut stream = existing(keyspace, key)?;
    if last < stream.state.highest_deleted {
        return too_low("current max_deleted_entry_id");
    } else if Some(last) < stream.id_at(keyspace, stream.len.wrapping_sub(1))? {
        return too_low("the target stream top item");
    } else if added.is_some_and(|added| added < stream.len) {
        return Err(
            "The entries_added specified in XSETID is smaller than the target stream length".into(),
        );
    }
    stream.state.last = last;
    stream.state.added = added.unwrap_or(stream.state.added);
    if deleted != StreamId::MIN {
        stream.state.highest_deleted = deleted;
    }
    stream.save(keyspace)?;
    Ok(Reply::OK)
}
