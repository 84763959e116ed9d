//! `XGROUP`, `XACK`, and the lag of a consumer group.
//!
//! The *lag* is the number of entries ever added, less those that the group has read. After 5 were
//! added and 2 read, it is 3. If `XDEL` then removes the fourth, that difference is wrong. As in
//! Redis, the lag is unknown until the group has passed this *hole*. Entries that were trimmed before the
//! group got them count as read.

use bytes::Bytes;

use super::ids::{exact_id, start_id};
use crate::commands::args::SYNTAX;
use crate::commands::{Args, excerpt, wrong_subcommand};
use crate::data::{CommandResult, ConsumerGroup, Keyspace, OpenStream, Stop, StreamId, each};
use crate::protocol::Reply;

const NO_STREAM: &str = "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
    use the MKSTREAM option to create an empty stream automatically.";

/// The stream state that is needed to count a group's read entries. Deletions can hide that count.
pub(super) struct GroupProgress {
    first: Option<StreamId>,
    last: StreamId,
    /// The highest id that was deleted behind the first entry.
    hole: Option<StreamId>,
    added: u64,
    len: u64,
}

impl GroupProgress {
    pub(super) fn of(keyspace: &mut Keyspace, stream: &mut OpenStream) -> CommandResult<Self> {
        let first = stream.id_at(keyspace, 0)?;
        let hole =
            Some(stream.state.highest_deleted).filter(|id| first.is_some_and(|first| first <= *id));
        Ok(Self {
            first,
            last: stream.state.last,
            hole,
            added: stream.state.added,
            len: stream.len,
        })
    }

    /// The number of entries ever added up to this id, if the stream's state determines it.
    fn added_until(&self, id: StreamId) -> Option<u64> {
        match self.first {
            _ if id == self.last || self.added == 0 => Some(self.added),
            None if id < self.last => Some(self.added),
            Some(first) if id <= first && self.hole.is_none() => {
                Some(self.added - self.len + u64::from(id == first))
            }
            _ => None,
        }
    }

    /// The entries that a group has read, if its own count can be trusted. The count misses each entry that
    /// the group skips: those that were trimmed, and those that were deleted.
    fn counted(&self, group: &ConsumerGroup) -> Option<u64> {
        let skips_trimmed = self.first.is_none_or(|first| group.delivered < first);
        group.entries_read.filter(|_| !skips_trimmed && self.hole < Some(group.delivered))
    }

    /// Records the delivery of the next entry to a group.
    pub(super) fn advance(&self, group: &mut ConsumerGroup, id: StreamId) {
        // The stream's state comes first, so a wrong count is right again at the last entry.
        group.entries_read = self.added_until(id).or_else(|| Some(self.counted(group)? + 1));
        group.delivered = id;
    }

    pub(super) fn lag(&self, group: &ConsumerGroup) -> Option<i64> {
        if self.len == 0 {
            return Some(0);
        }
        let read = self.counted(group).or_else(|| self.added_until(group.delivered))?;
        Some(self.added.wrapping_sub(read) as i64)
    }
}

/// Opens a stream and one of its groups. `context` is appended to the error if either is missing.
pub(super) fn open_group(
    keyspace: &mut Keyspace,
    key: &Bytes,
    name: &Bytes,
    context: &str,
) -> CommandResult<(OpenStream, ConsumerGroup)> {
    let missing = || {
        Stop::Error(format!(
            "NOGROUP No such key '{}' or consumer group '{}'{context}",
            excerpt(key),
            excerpt(name)
        ))
    };
    let mut stream = OpenStream::open(keyspace, key)?.ok_or_else(missing)?;
    let group = stream.group(keyspace, name)?.ok_or_else(missing)?;
    Ok((stream, group))
}

pub(super) fn no_group(key: &[u8], name: &[u8]) -> Stop {
    Stop::Error(format!(
        "NOGROUP No such consumer group '{}' for key name '{}'",
        excerpt(name),
        excerpt(key)
    ))
}

pub(in crate::commands) fn xgroup(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let subcommand = args.option().unwrap_or_default();
    let (key, name, consumer) = match (subcommand.as_str(), args.rest) {
        ("create" | "setid", [_, _, _, ..]) => {
            return create_or_set_id(keyspace, args, subcommand == "create");
        }
        ("destroy", [key, name]) => (key, name, None),
        ("createconsumer" | "delconsumer", [key, name, consumer]) => (key, name, Some(consumer)),
        _ => {
            return Err(wrong_subcommand(
                args.name,
                &subcommand,
                "CREATE CREATECONSUMER DELCONSUMER DESTROY SETID",
            ));
        }
    };
    let mut stream = OpenStream::open(keyspace, key)?.ok_or(NO_STREAM)?;
    // The error is kept for later, because `DESTROY` answers 0 for a missing group.
    let group = stream.group(keyspace, name)?.ok_or_else(|| no_group(key, name));
    let reply = match consumer {
        None => stream.remove_group(keyspace, name)?.into(),
        Some(consumer) if subcommand == "delconsumer" => {
            stream.remove_consumer(keyspace, &group?, consumer)?.into()
        }
        Some(consumer) => stream.touch_consumer(keyspace, &group?, consumer)?.into(),
    };
    stream.save(keyspace)?;
    Ok(reply)
}

/// `XGROUP CREATE`, or else `SETID`.
fn create_or_set_id(keyspace: &mut Keyspace, mut args: Args<'_>, creates: bool) -> CommandResult {
    let key = args.word()?;
    let name = args.word()?;
    let id = args.word()?;
    let mut makes_stream = false;
    let mut entries_read = None;
    while let Some(option) = args.option() {
        match option.as_str() {
            "mkstream" if creates => makes_stream = true,
            "entriesread" => match args.integer()? {
                count @ -1.. => entries_read = count.try_into().ok(),
                _ => return Err("value for ENTRIESREAD must be positive or -1".into()),
            },
            _ => return Err(SYNTAX.into()),
        }
    }
    if !makes_stream && keyspace.get(key)?.is_none() {
        return Err(NO_STREAM.into());
    }
    let mut stream = OpenStream::open_or_create(keyspace, key)?;
    let exists = stream.group(keyspace, name)?.is_some();
    let delivered = match &id[..] {
        _ if !creates && !exists => return Err(no_group(key, name)),
        b"$" => stream.state.last,
        b"-" | b"+" if !creates => start_id(id)?,
        id => exact_id(id)?,
    };
    if creates && exists {
        return Err(Stop::Error("BUSYGROUP Consumer Group name already exists".to_owned()));
    }
    stream.put_group(keyspace, &ConsumerGroup { name: name.clone(), delivered, entries_read })?;
    stream.save(keyspace)?;
    Ok(Reply::OK)
}

pub(in crate::commands) fn xack(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut count = 0;
    if let Some(mut stream) = OpenStream::open(keyspace, args.word()?)?
        && let Some(group) = stream.group(keyspace, args.word()?)?
    {
        let ids = each(args.rest, |word| exact_id(word))?;
        for pending in each(ids, |id| stream.pending(keyspace, &group, id))?.into_iter().flatten() {
            count += u64::from(stream.remove_pending(keyspace, &group, pending.id)?);
        }
        stream.save(keyspace)?;
    }
    Ok(count.into())
}
