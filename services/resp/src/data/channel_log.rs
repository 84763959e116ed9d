//! The log of published messages: a ring of pages, and a head with the bytes that fill no page yet
//! (`docs/format.md`). Most messages change only the head, which takes no lock.
//!
//! # Invariants
//! 1. The head has a checksum of all messages that were ever appended. So a reader notices any gap: a page
//!    that has expired or was overwritten, and a log that was lost or replaced (rule `every-message-or-disconnect`).

use bytes::{Buf, Bytes};
use ramkeep_wire::checksum::crc32c;

use super::format::{read_bytes, write_bytes};
use super::{CommandResult, Keyspace, REGISTRY, StoredValue};
use crate::limits::{MESSAGE_RETENTION, MESSAGE_RETENTION_BYTES};

/// The table of the log and of the subscriptions, beside the databases.
pub const CHANNELS: u8 = REGISTRY + 1;
pub const LOG_HEAD: &[u8] = b"log";

/// The kind of topic that a client subscribes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKind {
    Channel = 0,
    /// All channels that match a pattern.
    Glob = 1,
    /// A channel of `SPUBLISH`. These have their own namespace, and match no pattern.
    Shard = 2,
}

impl TopicKind {
    pub(super) fn read(input: &mut Bytes) -> Option<Self> {
        [Self::Channel, Self::Glob, Self::Shard].get(usize::from(input.try_get_u8().ok()?)).copied()
    }
}

/// A message in the log.
#[derive(Clone, Debug)]
pub struct PublishedMessage {
    pub kind: TopicKind,
    pub channel: Bytes,
    pub payload: Bytes,
}

/// A log position between two messages. The default is the end of an empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    offset: u64,
    sum: u32,
}

/// A page is as large as two nodes.
fn page_bytes(node_bytes: usize) -> u64 {
    2 * node_bytes as u64
}

fn page_key(number: u64, node_bytes: usize) -> Bytes {
    format!("page-{}", number % (MESSAGE_RETENTION_BYTES as u64 / page_bytes(node_bytes))).into()
}

impl LogEnd {
    /// The end of the log with this head, and the bytes behind its last page.
    #[must_use]
    pub fn of_head(mut head: Bytes, node_bytes: usize) -> (Self, Bytes) {
        let end =
            head.try_get_u64().and_then(|offset| Ok(Self { offset, sum: head.try_get_u32()? }));
        let end = end.ok().filter(|end| {
            end.offset < 1 << 63 && end.offset % page_bytes(node_bytes) == head.len() as u64
        });
        end.map(|end| (end, head)).unwrap_or_default()
    }

    fn behind(self, record: &[u8]) -> Self {
        let both = [self.sum, crc32c(record)].map(u32::to_be_bytes);
        Self { offset: self.offset + record.len() as u64, sum: crc32c(both.as_flattened()) }
    }

    /// The keys of the pages from here to `end`. `None` if the log cannot have them.
    #[must_use]
    pub fn pages_until(self, end: Self, node_bytes: usize) -> Option<Vec<Bytes>> {
        end.offset
            .checked_sub(self.offset)
            .filter(|bytes| *bytes <= MESSAGE_RETENTION_BYTES as u64)?;
        let numbers = self.offset / page_bytes(node_bytes)..end.offset / page_bytes(node_bytes);
        Some(numbers.map(|number| page_key(number, node_bytes)).collect())
    }

    /// The messages from here to `end`, in the bytes of those pages and of the head. `None` if there is a gap.
    #[must_use]
    pub fn messages_until(
        mut self,
        end: Self,
        bytes: &Bytes,
        node_bytes: usize,
    ) -> Option<impl Iterator<Item = PublishedMessage> + use<>> {
        let mut records =
            bytes.slice(bytes.len().min((self.offset % page_bytes(node_bytes)) as usize)..);
        let mut rest = records.clone();
        let mut start = 0;
        while read_message(&mut rest).is_some() {
            let until = records.len() - rest.len();
            self = self.behind(&records[start..until]);
            start = until;
        }
        let is_whole = self == end;
        planted::hook!(GAP_UNNOTICED => let is_whole = true);
        is_whole.then(|| std::iter::from_fn(move || read_message(&mut records)))
    }
}

fn read_message(input: &mut Bytes) -> Option<PublishedMessage> {
    Some(PublishedMessage {
        kind: TopicKind::read(input)?,
        channel: read_bytes(input)?,
        payload: read_bytes(input)?,
    })
}

impl Keyspace {
    /// Appends a message to the log, as a part of the transaction.
    pub(crate) fn append_message(&mut self, message: &PublishedMessage) -> CommandResult<()> {
        self.within(CHANNELS, |keyspace| {
            let node_bytes = keyspace.node_bytes;
            let head = keyspace.get(&LOG_HEAD.into())?.unwrap_or_default();
            let (start, tail) = LogEnd::of_head(head.value, node_bytes);
            let mut bytes = [&tail[..], &[message.kind as u8]].concat();
            write_bytes(&mut bytes, &message.channel);
            write_bytes(&mut bytes, &message.payload);
            let end = start.behind(&bytes[tail.len()..]);
            let mut bytes = Bytes::from(bytes);
            let expires = Some(keyspace.now + MESSAGE_RETENTION.as_millis() as i64);
            for key in start.pages_until(end, node_bytes).ok_or("the message is too long")? {
                let value = bytes.split_to(page_bytes(node_bytes) as usize);
                keyspace.set(&key, Some(StoredValue { value, is_counter: false, expires }))?;
            }
            let value =
                [&end.offset.to_be_bytes()[..], &end.sum.to_be_bytes(), &bytes].concat().into();
            keyspace.set(&LOG_HEAD.into(), Some(StoredValue { value, ..StoredValue::default() }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_replaced_message_is_noticed() {
        let [first, second, other] = [1, 2, 3].map(|payload| [0, 1, b'c', 1, payload]);
        let start = LogEnd::default();
        let end = start.behind(&first).behind(&second);
        let read = |records: &[[u8; 5]]| {
            start.messages_until(end, &records.concat().into(), 100).map(Iterator::count)
        };
        assert_eq!(read(&[first, second]), Some(2));
        assert_eq!([read(&[second]), read(&[other, second]), read(&[second, first])], [None; 3]);
    }

    planted::caught! {
        crate::mutants::GAP_UNNOTICED => a_missing_or_replaced_message_is_noticed,
    }
}
