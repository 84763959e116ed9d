//! `PUBLISH` and `PUBSUB`. Subscribing is a command of the connection.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Args, wrong_subcommand};
use crate::data::{
    CommandResult, DirectoryBucket, FixedLimit, Keyspace, Pattern, PatternSteps, PublishedMessage,
    TopicKind, check_string_length, each,
};
use crate::limits::{MAX_CHANNEL, WORD_BYTES};
use crate::protocol::Reply;

fn subscribers(keyspace: &mut Keyspace, kind: TopicKind, channel: &Bytes) -> CommandResult<u64> {
    let all = keyspace.topic_counts(DirectoryBucket::of(kind, channel))?;
    Ok(all
        .filter(|topic| topic.kind == kind && topic.name == channel)
        .fold(0, |sum, topic| topic.subscribers.saturating_add(sum)))
}

/// Publishes a message. It is appended even without subscribers, because a subscription may be in
/// progress.
pub(super) fn publish(
    keyspace: &mut Keyspace,
    mut args: Args<'_>,
    kind: TopicKind,
) -> CommandResult {
    let message =
        PublishedMessage { kind, channel: args.word()?.clone(), payload: args.word()?.clone() };
    check_string_length(message.payload.len())?;
    FixedLimit::Channel.check(message.channel.len(), MAX_CHANNEL)?;
    // Errors are deferred, so that one round trip fetches the objects of all three calls.
    let direct = subscribers(keyspace, kind, &message.channel);
    let patterns = keyspace.topic_counts(DirectoryBucket::PATTERNS);
    keyspace.append_message(&message)?;
    let mut count = direct?;
    let mut steps = PatternSteps::default();
    for topic in patterns?.filter(|_| kind == TopicKind::Channel) {
        if Pattern::new(&topic.name).is_match(&message.channel, &mut steps) == Ok(true) {
            count = count.saturating_add(topic.subscribers);
        }
    }
    Ok(count.into())
}

pub(super) fn pubsub(keyspace: &mut Keyspace, mut args: Args<'_>) -> CommandResult {
    let subcommand = args.option().unwrap_or_default();
    let kind = if subcommand.starts_with("shard") { TopicKind::Shard } else { TopicKind::Channel };
    match (subcommand.as_str(), args.rest) {
        ("channels" | "shardchannels", [] | [_]) => channels(keyspace, kind, args.rest.first()),
        ("numsub" | "shardnumsub", names) => {
            let counts = each(names, |name| {
                Ok([name.clone().into(), subscribers(keyspace, kind, name)?.into()])
            })?;
            Ok(Reply::Array(counts.into_flattened()))
        }
        ("numpat", []) => {
            let patterns = keyspace.topic_counts(DirectoryBucket::PATTERNS)?;
            Ok(BTreeSet::from_iter(patterns.map(|topic| topic.name)).len().into())
        }
        _ => Err(wrong_subcommand(
            args.name,
            &subcommand,
            "CHANNELS NUMPAT NUMSUB SHARDCHANNELS SHARDNUMSUB",
        )),
    }
}

fn channels(keyspace: &mut Keyspace, kind: TopicKind, pattern: Option<&Bytes>) -> CommandResult {
    let pattern = Pattern::new(pattern.map_or(b"*", |text| text));
    let mut steps = PatternSteps::default();
    let mut names = BTreeSet::new();
    for topic in each(DirectoryBucket::of_channels(), |bucket| keyspace.topic_counts(bucket))?
        .into_iter()
        .flatten()
    {
        if topic.kind == kind && pattern.is_match(&topic.name, &mut steps)? {
            keyspace.meter.take(4, WORD_BYTES)?;
            names.insert(topic.name);
        }
    }
    Ok(Reply::list(names))
}
