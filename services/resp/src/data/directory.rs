//! The directory of subscriptions: how many subscribers each front has for each topic (`docs/format.md`).
//!
//! # Invariants
//! 1. Only counts come from it. The delivery of a message does not depend on it.

use std::iter::from_fn;

use bytes::Bytes;
use ramkeep_wire::checksum::crc32c;

use super::format::{read_bytes, read_number, write_bytes, write_number};
use super::{CHANNELS, CommandResult, DbKey, Keyspace, LOG_HEAD, TopicKind};
use crate::limits::SUBSCRIPTION_LEASE;

/// The buckets among which channels are divided.
const CHANNEL_BUCKETS: u32 = 512;

/// One object of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirectoryBucket(u32);

/// The subscribers of a topic at one front.
#[derive(Clone, Debug)]
pub struct TopicCount {
    pub kind: TopicKind,
    /// A channel or a pattern.
    pub name: Bytes,
    pub subscribers: u64,
}

/// One front's section of a bucket.
struct FrontSection {
    front: u64,
    /// The end of its lease, in milliseconds since 1970.
    until: i64,
    counts: Bytes,
}

fn live_sections(mut value: Bytes, now: i64) -> impl Iterator<Item = FrontSection> {
    let all = from_fn(move || {
        let front = read_number(&mut value)?;
        Some(FrontSection {
            front,
            until: read_number(&mut value)? as i64,
            counts: read_bytes(&mut value)?,
        })
    });
    all.filter(move |section| section.until > now)
}

impl DirectoryBucket {
    pub const PATTERNS: Self = Self(CHANNEL_BUCKETS);

    #[must_use]
    pub fn of(kind: TopicKind, name: &[u8]) -> Self {
        if kind == TopicKind::Glob { Self::PATTERNS } else { Self(crc32c(name) % CHANNEL_BUCKETS) }
    }

    pub fn of_channels() -> impl Iterator<Item = Self> {
        (0..CHANNEL_BUCKETS).map(Self)
    }

    #[must_use]
    pub fn db_key(self) -> DbKey {
        (CHANNELS, format!("subscriptions-{}", self.0).into())
    }

    /// The value of a bucket with new counts and a new lease of one front, and without dead fronts.
    #[must_use]
    pub fn with_counts(old: Bytes, front: u64, now: i64, topics: &[TopicCount]) -> Vec<u8> {
        let mut counts = Vec::new();
        for topic in topics {
            counts.push(topic.kind as u8);
            write_bytes(&mut counts, &topic.name);
            write_number(&mut counts, topic.subscribers);
        }
        let own = FrontSection {
            front,
            until: now + SUBSCRIPTION_LEASE.as_millis() as i64,
            counts: counts.into(),
        };
        let others = live_sections(old, now).filter(|section| section.front != front);
        let mut value = Vec::new();
        for section in others.chain((!topics.is_empty()).then_some(own)) {
            write_number(&mut value, section.front);
            write_number(&mut value, section.until as u64);
            write_bytes(&mut value, &section.counts);
        }
        value
    }
}

impl Keyspace {
    /// The counts of all live fronts in a bucket. The commit does not validate them.
    pub(crate) fn topic_counts(
        &mut self,
        bucket: DirectoryBucket,
    ) -> CommandResult<impl Iterator<Item = TopicCount> + use<>> {
        let db_key = bucket.db_key();
        let value =
            self.within(CHANNELS, |keyspace| keyspace.get(&db_key.1))?.unwrap_or_default().value;
        self.hints.insert(db_key);
        self.meter.work(value.len())?;
        Ok(live_sections(value, self.clock_micros / 1_000).flat_map(
            |FrontSection { mut counts, .. }| {
                from_fn(move || {
                    let kind = TopicKind::read(&mut counts)?;
                    Some(TopicCount {
                        kind,
                        name: read_bytes(&mut counts)?,
                        subscribers: read_number(&mut counts)?,
                    })
                })
            },
        ))
    }

    /// Prefetches all objects that a message on this channel needs.
    pub(crate) fn expect_message(&mut self, channel: &[u8]) {
        self.want((CHANNELS, LOG_HEAD.into()));
        for bucket in [DirectoryBucket::of(TopicKind::Channel, channel), DirectoryBucket::PATTERNS]
        {
            self.hints.insert(bucket.db_key());
            self.want(bucket.db_key());
        }
    }
}
