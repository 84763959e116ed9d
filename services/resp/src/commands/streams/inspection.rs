//! `XPENDING` and `XINFO`.

use bytes::Bytes;

use super::groups::{GroupProgress, no_group, open_group};
use super::ids::{ALL_IDS, first_ranks, interval};
use super::{entries_reply, existing};
use crate::commands::args::SYNTAX;
use crate::commands::{Args, wrong_subcommand};
use crate::data::{CommandResult, ConsumerGroup, Keyspace, OpenStream, PendingEntry, each};
use crate::protocol::Reply;

/// The default `COUNT` of `XINFO STREAM FULL`, which limits each list.
const DEFAULT_COUNT: u64 = 10;

/// The number of the pending entries of a group or a consumer, and the first `max_count` of them.
fn first_pending(
    keyspace: &mut Keyspace,
    stream: &mut OpenStream,
    group: &ConsumerGroup,
    consumer: Option<&Bytes>,
    max_count: u64,
) -> CommandResult<(u64, Vec<PendingEntry>)> {
    keyspace.meter.take(16, size_of::<Reply>())?;
    let ranks = stream.pending_ranks(keyspace, group, consumer, &ALL_IDS)?;
    Ok((
        ranks.end - ranks.start,
        stream.pending_at(keyspace, group, first_ranks(ranks, max_count))?,
    ))
}

fn pending_row(entry: PendingEntry, time: i64) -> Reply {
    Reply::Array(vec![entry.id.into(), entry.consumer.into(), time.into(), entry.deliveries.into()])
}

pub(in crate::commands) fn xpending(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let key = args.word()?;
    let name = args.word()?;
    match args.rest.len() {
        0 => return pending_summary(keyspace, key, name),
        3..=6 => {}
        _ => return Err(SYNTAX.into()),
    }
    let min_idle = if args.takes("idle") { args.integer()? } else { 0 };
    let ends = args.words(2, SYNTAX)?;
    let count = args.integer()?.max(0) as usize;
    let ids = interval(&ends[0], &ends[1])?;
    let (mut stream, group) = open_group(keyspace, key, name, "")?;
    let mut ranks = stream.pending_ranks(keyspace, &group, args.rest.first(), &ids)?;
    let mut rows = Vec::new();
    let mut step = count as u64;
    while rows.len() < count && !ranks.is_empty() {
        let some = first_ranks(ranks.clone(), step);
        ranks.start = some.end;
        // `IDLE` may reject most entries. Growing steps keep the rounds of fetches few.
        step = step.saturating_mul(4);
        for entry in stream.pending_at(keyspace, &group, some)? {
            let idle = entry.idle(keyspace.stream_time);
            rows.extend((idle >= min_idle && rows.len() < count).then(|| pending_row(entry, idle)));
        }
    }
    Ok(Reply::Array(rows))
}

fn pending_summary(keyspace: &mut Keyspace, key: &Bytes, name: &Bytes) -> CommandResult {
    let (mut stream, group) = open_group(keyspace, key, name, "")?;
    let ranks = stream.pending_ranks(keyspace, &group, None, &ALL_IDS)?;
    if ranks.is_empty() {
        return Ok(Reply::list([Reply::Integer(0), Reply::Null, Reply::Null, Reply::NullArray]));
    }
    let [first, last] = [ranks.start, ranks.end - 1].map(|rank| {
        CommandResult::Ok(
            stream.pending_at(keyspace, &group, rank..rank + 1)?.pop().map(|entry| entry.id),
        )
    });
    let owners = each(stream.consumers(keyspace, &group)?, |(name, _)| {
        let (count, _) = first_pending(keyspace, &mut stream, &group, Some(&name), 0)?;
        Ok((count > 0).then(|| Reply::list([name, count.to_string().into()])))
    })?;
    let owners = Reply::list(owners.into_iter().flatten());
    Ok(Reply::list([(ranks.end - ranks.start).into(), first?.into(), last?.into(), owners]))
}

pub(in crate::commands) fn xinfo(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let subcommand = args.option().unwrap_or_default();
    match (subcommand.as_str(), args.rest) {
        ("stream", [_, ..]) => of_stream(keyspace, args),
        ("groups", [key]) => of_groups(keyspace, key),
        ("consumers", [key, name]) => {
            let mut stream = existing(keyspace, key)?;
            let group = stream.group(keyspace, name)?.ok_or_else(|| no_group(key, name))?;
            let all = each(stream.consumers(keyspace, &group)?, |(name, seen)| {
                let (count, _) = first_pending(keyspace, &mut stream, &group, Some(&name), 0)?;
                let idle = keyspace.stream_time.saturating_sub(seen).max(0);
                Ok(Reply::fields([
                    ("name", name.into()),
                    ("pending", count.into()),
                    ("idle", idle.into()),
                ]))
            });
            all.map(Reply::Array)
        }
        _ => Err(wrong_subcommand(args.name, &subcommand, "CONSUMERS GROUPS STREAM")),
    }
}

fn of_groups(keyspace: &mut Keyspace, key: &Bytes) -> CommandResult {
    let mut stream = existing(keyspace, key)?;
    let progress = GroupProgress::of(keyspace, &mut stream)?;
    let all = each(stream.groups(keyspace)?, |group| {
        Ok(Reply::fields([
            ("name", group.name.clone().into()),
            ("consumers", stream.consumers(keyspace, &group)?.len().into()),
            ("pending", first_pending(keyspace, &mut stream, &group, None, 0)?.0.into()),
            ("last-delivered-id", group.delivered.into()),
            ("entries-read", group.entries_read.into()),
            ("lag", progress.lag(&group).into()),
        ]))
    });
    all.map(Reply::Array)
}

fn of_stream(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let mut stream = existing(keyspace, args.word()?)?;
    let is_full = args.takes("full");
    let count = match (is_full && args.takes("count")).then(|| args.integer()).transpose()? {
        Some(0) => u64::MAX,
        Some(count @ 1..) => count as u64,
        _ => DEFAULT_COUNT,
    };
    args.end()?;
    // Clients expect the sizes of a radix tree, and there is none.
    let mut fields = vec![
        ("length", stream.len.into()),
        ("radix-tree-keys", Reply::Integer(0)),
        ("radix-tree-nodes", Reply::Integer(0)),
        ("last-generated-id", stream.state.last.into()),
        ("max-deleted-entry-id", stream.state.highest_deleted.into()),
        ("entries-added", stream.state.added.into()),
        ("recorded-first-entry-id", stream.id_at(keyspace, 0)?.unwrap_or_default().into()),
    ];
    let groups = stream.groups(keyspace)?;
    if is_full {
        let entries = stream.entries(keyspace, 0..count)?;
        fields.push(("entries", entries_reply(keyspace, entries)?));
        let groups = each(&groups, |group| whole_group(keyspace, &mut stream, group, count))?;
        fields.push(("groups", Reply::Array(groups)));
    } else {
        fields.push(("groups", groups.len().into()));
        for (name, rank) in [("first-entry", 0), ("last-entry", stream.len.saturating_sub(1))] {
            let entry = stream.entries(keyspace, rank..rank + 1)?.pop();
            fields.push((name, entry.map(|entry| entry.into_reply(keyspace)).transpose()?.into()));
        }
    }
    Ok(Reply::fields(fields))
}

fn whole_group(
    keyspace: &mut Keyspace,
    stream: &mut OpenStream,
    group: &ConsumerGroup,
    max_count: u64,
) -> CommandResult {
    let consumers = each(stream.consumers(keyspace, group)?, |(name, seen)| {
        let (count, pending) = first_pending(keyspace, stream, group, Some(&name), max_count)?;
        let row = |entry: &PendingEntry| {
            Reply::Array(vec![entry.id.into(), entry.time.into(), entry.deliveries.into()])
        };
        Ok(Reply::fields([
            ("name", name.into()),
            ("seen-time", seen.into()),
            ("pel-count", count.into()),
            ("pending", Reply::list(pending.iter().map(row))),
        ]))
    })?;
    let (count, pending) = first_pending(keyspace, stream, group, None, max_count)?;
    Ok(Reply::fields([
        ("name", group.name.clone().into()),
        ("last-delivered-id", group.delivered.into()),
        ("entries-read", group.entries_read.into()),
        ("lag", GroupProgress::of(keyspace, stream)?.lag(group).into()),
        ("pel-count", count.into()),
        (
            "pending",
            Reply::list(pending.iter().map(|entry| pending_row(entry.clone(), entry.time))),
        ),
        ("consumers", Reply::Array(consumers)),
    ]))
}
