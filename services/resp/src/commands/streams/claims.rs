//! `XCLAIM` and `XAUTOCLAIM`: a consumer takes over the pending entries of others.

use bytes::Bytes;

use super::groups::open_group;
use super::ids::{exact_id, first_ranks, start_id};
use crate::commands::args::SYNTAX;
use crate::commands::{Args, excerpt};
use crate::data::{
    CommandResult, ConsumerGroup, Keyspace, OpenStream, PendingEntry, StreamId, each,
};
use crate::protocol::Reply;

/// The default `COUNT` of `XAUTOCLAIM`.
const DEFAULT_COUNT: u64 = 100;
/// Number of pending entries that `XAUTOCLAIM` scans for each one that it may claim.
const SCAN_FACTOR: u64 = 10;

/// The options of a claim, and its results so far.
struct EntryClaim<'r> {
    consumer: &'r Bytes,
    min_idle: i64,
    time: i64,
    deliveries: Option<u64>,
    /// Whether an entry that is not pending is taken too.
    forces: bool,
    wants_only_ids: bool,
    claimed: Vec<Reply>,
    /// The pending entries that were deleted from the stream.
    deleted: Vec<StreamId>,
}

fn number(args: &mut Args<'_>, what: &str) -> CommandResult<i64> {
    let command = args.name.label().to_uppercase();
    args.integer().map_err(|_| format!("Invalid {what} argument for {command}").into())
}

impl<'r> EntryClaim<'r> {
    fn new(args: &mut Args<'r>, now: i64) -> CommandResult<Self> {
        Ok(Self {
            consumer: args.word()?,
            min_idle: number(args, "min-idle-time")?,
            time: now,
            deliveries: None,
            forces: false,
            wants_only_ids: false,
            claimed: Vec::new(),
            deleted: Vec::new(),
        })
    }

    /// Claims or drops up to `max_count` entries. Returns the number of ids that it has scanned.
    fn take(
        &mut self,
        keyspace: &mut Keyspace,
        stream: &mut OpenStream,
        group: &ConsumerGroup,
        ids: &[StreamId],
        max_count: usize,
    ) -> CommandResult<usize> {
        let entries =
            each(ids, |id| stream.pending(keyspace, group, *id).and(stream.entry(keyspace, *id)))?;
        let mut scanned = 0;
        for (&id, entry) in ids.iter().zip(entries) {
            if self.claimed.len() + self.deleted.len() == max_count {
                break;
            }
            scanned += 1;
            let Some(entry) = entry else {
                self.deleted.extend(stream.remove_pending(keyspace, group, id)?.then_some(id));
                continue;
            };
            // Read again, because a request may name an id twice.
            let before = match stream.pending(keyspace, group, id)? {
                Some(old) if old.idle(keyspace.stream_time) >= self.min_idle => old.deliveries,
                None if self.forces => 1,
                _ => continue,
            };
            let deliveries = self.deliveries.unwrap_or(before + u64::from(!self.wants_only_ids));
            let new =
                PendingEntry { id, time: self.time, deliveries, consumer: self.consumer.clone() };
            stream.put_pending(keyspace, group, &new)?;
            self.claimed.push(if self.wants_only_ids {
                id.into()
            } else {
                entry.into_reply(keyspace)?
            });
        }
        if !self.claimed.is_empty() {
            stream.touch_consumer(keyspace, group, self.consumer)?;
        }
        Ok(scanned)
    }
}

pub(in crate::commands) fn xclaim(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let (mut stream, mut group) = open_group(keyspace, args.word()?, args.word()?, "")?;
    let mut claim = EntryClaim::new(&mut args, keyspace.stream_time)?;
    let ids = Vec::from_iter(args.rest.iter().map_while(|word| exact_id(word).ok()));
    args.rest = &args.rest[ids.len()..];
    while let [option, rest @ ..] = args.rest {
        match (args.option().unwrap_or_default().as_str(), rest) {
            ("force", _) => claim.forces = true,
            ("justid", _) => claim.wants_only_ids = true,
            ("idle", [_, ..]) => {
                claim.time = keyspace.stream_time.saturating_sub(number(&mut args, "IDLE option")?);
            }
            ("time", [_, ..]) => claim.time = number(&mut args, "TIME option")?,
            ("retrycount", [_, ..]) => {
                claim.deliveries = number(&mut args, "RETRYCOUNT option")?.try_into().ok();
            }
            ("lastid", [_, ..]) => {
                group.delivered = group.delivered.max(exact_id(args.word()?)?);
                stream.put_group(keyspace, &group)?;
            }
            _ => return Err(format!("Unrecognized XCLAIM option '{}'", excerpt(option)).into()),
        }
    }
    // As in Redis, this is no error: the client may have computed the time by its own clock.
    if !(0..=keyspace.stream_time).contains(&claim.time) {
        claim.time = keyspace.stream_time;
    }
    claim.take(keyspace, &mut stream, &group, &ids, usize::MAX)?;
    stream.save(keyspace)?;
    Ok(Reply::Array(claim.claimed))
}

pub(in crate::commands) fn xautoclaim(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
) -> CommandResult {
    const BAD_COUNT: &str = "COUNT must be > 0";
    let key = args.word()?;
    let name = args.word()?;
    let mut claim = EntryClaim::new(&mut args, keyspace.stream_time)?;
    let start = start_id(args.word()?)?;
    let mut count = DEFAULT_COUNT;
    while let Some(option) = args.option() {
        match option.as_str() {
            "count" => count = args.at_least(1, BAD_COUNT)?,
            "justid" => claim.wants_only_ids = true,
            _ => return Err(SYNTAX.into()),
        }
    }
    let max_scanned = count.checked_mul(SCAN_FACTOR).ok_or(BAD_COUNT)?;
    let (mut stream, group) = open_group(keyspace, key, name, "")?;
    let ranks = stream.pending_ranks(keyspace, &group, None, &(start..=StreamId::MAX))?;
    // The one further entry becomes the cursor.
    let pending = stream.pending_at(keyspace, &group, first_ranks(ranks, max_scanned + 1))?;
    let ids = Vec::from_iter(pending.iter().map(|entry| entry.id));
    let candidates = &ids[..ids.len().min(max_scanned as usize)];
    let scanned = claim.take(keyspace, &mut stream, &group, candidates, count as usize)?;
    stream.save(keyspace)?;
    let cursor = ids.get(scanned).copied().unwrap_or_default();
    Ok(Reply::list([cursor.into(), Reply::Array(claim.claimed), Reply::list(claim.deleted)]))
}
