//! `XREAD` and `XREADGROUP`.

use std::ops::Range;

use bytes::Bytes;

use super::entries_reply;
use super::groups::{GroupProgress, open_group};
use super::ids::{exact_id, first_ranks, ids_after};
use crate::commands::Args;
use crate::commands::args::SYNTAX;
use crate::commands::blocking::has_changed_type;
use crate::data::{
    CommandResult, ConsumerGroup, KeyType, Keyspace, OpenStream, PendingEntry, Stop, StreamId, each,
};
use crate::limits::MAX_DELIVERED;
use crate::protocol::Reply;

/// The arguments of either command.
pub(in crate::commands) struct StreamRead<'r> {
    /// The names of the group and of the consumer.
    pub(in crate::commands) reader: Option<[&'r Bytes; 2]>,
    /// The milliseconds of `BLOCK`.
    pub(in crate::commands) blocks: Option<u64>,
    count: u64,
    needs_ack: bool,
    pub(in crate::commands) keys: &'r [Bytes],
    pub(in crate::commands) ids: &'r [Bytes],
}

impl<'r> StreamRead<'r> {
    pub(in crate::commands) fn of(mut args: Args<'r>) -> CommandResult<Self> {
        let mut read = Self {
            reader: None,
            blocks: None,
            count: u64::MAX,
            needs_ack: true,
            keys: &[],
            ids: &[],
        };
        loop {
            match args.option().filter(|_| !args.rest.is_empty()).as_deref() {
                Some("block") => {
                    let millis =
                        args.integer().map_err(|_| "timeout is not an integer or out of range")?;
                    read.blocks = Some(millis.try_into().map_err(|_| "timeout is negative")?);
                }
                Some("count") => {
                    read.count = Some(args.integer()?)
                        .filter(|count| *count > 0)
                        .map_or(u64::MAX, |count| count as u64);
                }
                Some("group") => read.reader = Some([args.word()?, args.word()?]),
                Some("noack") => read.needs_ack = false,
                Some("streams") => break,
                _ => return Err(SYNTAX.into()),
            }
        }
        (read.keys, read.ids) = args.rest.split_at(args.rest.len() / 2);
        if read.keys.len() != read.ids.len() {
            return Err("Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.".into());
        }
        Ok(read)
    }

    /// Reads each stream, and answers with those that have something.
    fn answer(
        &self,
        mut read: impl FnMut(&Bytes, &Bytes) -> CommandResult<Option<Reply>>,
    ) -> CommandResult {
        let mut found = Vec::new();
        for (key, id) in self.keys.iter().zip(self.ids) {
            found.extend(read(key, id)?.map(|entries| (key.clone().into(), entries)));
        }
        Ok(if found.is_empty() { Reply::NullArray } else { Reply::Keyed(found) })
    }
}

pub(in crate::commands) fn xread(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let read = StreamRead::of(args)?;
    if read.reader.is_some() || !read.needs_ack {
        let option = if read.needs_ack { "GROUP" } else { "NOACK" };
        return Err(format!(
            "The {option} option is only supported by XREADGROUP. You called XREAD instead."
        )
        .into());
    }
    read.answer(|key, id| {
let stream = open_awaited(keyspace, key)?;
        let seen = match &id[..] {
            // Nothing is newer than the last entry. A read that blocks uses `resolve_ids`.
            b"$" => StreamId::MAX,
            b">" => return Err("The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.".into()),
            id => exact_id(id)?,
        };
        let Some(mut stream) = stream.filter(|stream| stream.state.last > seen) else {
            return Ok(None);
        };
        let ranks = stream.ranks(keyspace, &ids_after(seen))?;
        let entries = stream.entries(keyspace, first_ranks(ranks, read.count))?;
        (!entries.is_empty()).then(|| entries_reply(keyspace, entries)).transpose()
    })
}

/// Returns the ids of an `XREAD`, with each `$` replaced by its stream's last id.
pub(in crate::commands) fn resolve_ids(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let read = StreamRead::of(args)?;
    let ids = each(read.keys.iter().zip(read.ids), |(key, id)| match &id[..] {
        b"$" => Ok(OpenStream::open(keyspace, key)?
            .map_or(StreamId::MIN, |stream| stream.state.last)
            .into()),
        _ => Ok(id.clone().into()),
    });
    ids.map(Reply::Array)
}

pub(in crate::commands) fn xreadgroup(keyspace: &mut Keyspace, args: Args<'_>) -> CommandResult {
    let read = StreamRead::of(args)?;
    let [name, consumer] = read.reader.ok_or("Missing GROUP option for XREADGROUP")?;
    read.answer(|key, id| {
        if keyspace.has_blocked {
            check_awaited_group(keyspace, key, name)?;
        }
        let (mut stream, mut group) =
            open_group(keyspace, key, name, " in XREADGROUP with GROUP option")?;
        let entries = match &id[..] {
            b">" => match deliver(keyspace, &mut stream, &mut group, consumer, &read)? {
                Some(entries) => entries,
                // A read that finds nothing writes nothing, or it would wake itself.
                None => return Ok(None),
            },
            b"$" => return Err(dollar_id_error()),
            id => {
                let ranks = stream.pending_ranks(
                    keyspace,
                    &group,
                    Some(consumer),
                    &ids_after(exact_id(id)?),
                )?;
                redeliver(keyspace, &mut stream, &group, first_ranks(ranks, read.count))?
            }
        };
        stream.touch_consumer(keyspace, &group, consumer)?;
        stream.save(keyspace)?;
        Ok(Some(entries))
    })
}

/// Checks that the stream and the group of a blocked reader still exist.
fn check_awaited_group(keyspace: &mut Keyspace, key: &Bytes, name: &Bytes) -> CommandResult<()> {
    const NO_STREAM: &str = "UNBLOCKED the stream key no longer exists";
    const NO_GROUP: &str = "NOGROUP the consumer group this client was blocked on no longer exists";
    let mut stream =
        open_awaited(keyspace, key)?.ok_or_else(|| Stop::Error(NO_STREAM.to_owned()))?;
    stream.group(keyspace, name)?.map(drop).ok_or_else(|| Stop::Error(NO_GROUP.to_owned()))
}

/// Opens a stream. For a blocked reader, a key of another type counts as absent.
fn open_awaited(keyspace: &mut Keyspace, key: &Bytes) -> CommandResult<Option<OpenStream>> {
    if has_changed_type(keyspace, key, KeyType::Stream)? {
        Ok(None)
    } else {
        OpenStream::open(keyspace, key)
    }
}

fn dollar_id_error() -> Stop {
    "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
     specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
        .into()
}

/// Delivers entries that are new to the group to one consumer.
fn deliver(
    keyspace: &mut Keyspace,
    stream: &mut OpenStream,
    group: &mut ConsumerGroup,
    consumer: &Bytes,
    read: &StreamRead<'_>,
) -> CommandResult<Option<Reply>> {
    let ranks = stream.ranks(keyspace, &ids_after(group.delivered))?;
    let entries = stream.entries(keyspace, first_ranks(ranks, read.count.min(MAX_DELIVERED)))?;
    if entries.is_empty() {
        return Ok(None);
    }
    let progress = GroupProgress::of(keyspace, stream)?;
    for entry in &entries {
        progress.advance(group, entry.id);
        if read.needs_ack {
            let pending = PendingEntry {
                id: entry.id,
                time: keyspace.stream_time,
                deliveries: 1,
                consumer: consumer.clone(),
            };
            stream.put_pending(keyspace, group, &pending)?;
        }
    }
    stream.put_group(keyspace, group)?;
    entries_reply(keyspace, entries).map(Some)
}

/// Redelivers the pending entries with these ranks. A deleted entry has only its id.
fn redeliver(
    keyspace: &mut Keyspace,
    stream: &mut OpenStream,
    group: &ConsumerGroup,
    ranks: Range<u64>,
) -> CommandResult {
    let pending = stream.pending_at(keyspace, group, ranks)?;
    let entries = each(&pending, |entry| stream.entry(keyspace, entry.id))?;
    let replies = pending.into_iter().zip(entries).map(|(old, entry)| {
        let Some(entry) = entry else {
            return Ok(Reply::Array(vec![old.id.into(), Reply::NullArray]));
        };
        let new =
            PendingEntry { time: keyspace.stream_time, deliveries: old.deliveries + 1, ..old };
        stream.put_pending(keyspace, group, &new)?;
        entry.into_reply(keyspace)
    });
    replies.collect::<Result<_, _>>().map(Reply::Array)
}
