//! Sends each reply at once, or holds it until the data that it reveals is durable.
//!
//! A write is in the index before backups have it. If a client learned of it then and the master crashed, the
//! client would have seen a value that no recovery finds. Blocking the worker until the backups answer would
//! stall all its connections. So the operation ends at once, and only its encoded reply waits, until the log
//! is durable up to the entry that the reply reveals.
//!
//! Say that the log is durable up to byte 900, and one batch has these operations:
//!
//! ```text
//!  operation   its entry ends at   reply
//!  write a     1,000               held until 1,100, in one run with the next
//!  write b     1,100               held until 1,100
//!  read c        400               sent at once; the client matches replies by their ids
//!  read a      1,000               held, behind the run
//! ```
//!
//! When the backups have acknowledged byte 1,100, [`HeldReplies::release`] sends the three held replies. A
//! *run* is a series of replies to writes that share one place in the queue.
//!
//! [`ReplySink`] takes the result of each operation. It passes the reply to [`Replies`], which builds the
//! envelopes (network messages) in the connection's output, or to [`HeldReplies`], the queue.
//!
//! # Invariants
//! 1. Every reply needs a [`Durable`], the proof that the backups have its data. The reply to a read also
//!    needs the master's lease, which proves that no other master has replaced this one. Only a reply that
//!    hands out departures (expired and evicted keys) needs no lease.
//! 2. Held replies go out in the order in which they were held.
//! 3. Held replies are bounded: [`ReplySink::is_full`] is checked before each operation.

use std::collections::VecDeque;
use std::fmt;

use ramkeep_wire::bytes::Reader;
use ramkeep_wire::checksum::TailSum;
use ramkeep_wire::data::{Attributes, ResponseItem, Status};
use ramkeep_wire::entry::Object;
use ramkeep_wire::envelope::{self, HEADER_LEN, Header};
use ramkeep_wire::limits::{MAX_IN_FLIGHT_ITEMS, RESPONSE_SPLIT};
use ramkeep_wire::{LogPosition, Version};

use crate::lease::MasterLease;
use crate::log::{Durability, Durable, Visibility};

/// Number of sent bytes from which the buffer is compacted.
const COMPACT_AT: usize = 64 << 10;

/// Capacity that the empty buffer keeps. It is small, because a server may have thousands of connections, and
/// no memory limit counts their empty buffers.
const RETAINED_CAPACITY: usize = 32 << 10;

/// Callbacks for sending a large value directly from segment memory.
#[derive(Clone, Copy)]
pub struct DirectReplies<'s> {
    /// Returns the state of the master lease. It must read the clock on each call.
    pub lease: &'s dyn Fn() -> MasterLease,
    /// Sends the output and then the value. Bytes that could not be sent are left in the output.
    pub send: &'s dyn Fn(&mut Vec<u8>, &[u8]),
}

impl fmt::Debug for DirectReplies<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirectReplies")
    }
}

/// The envelopes being built at the end of a connection's output.
#[derive(Debug)]
pub(super) struct Replies<'o> {
    out: &'o mut Vec<u8>,
    /// The offset and header of the open envelope.
    open: Option<(usize, Header)>,
}

impl<'o> Replies<'o> {
    pub(super) fn new(out: &'o mut Vec<u8>) -> Self {
        Self { out, open: None }
    }

    /// Total bytes in the output, including earlier contents.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.out.len()
    }

    /// Adds an item to an envelope with this header.
    #[inline(always)]
    pub(super) fn push(&mut self, _: Durable, header: &Header, item: &ResponseItem<'_>) {
        let len = item.encoded_len();
        self.open_envelope(header, len);
        if len > RESPONSE_SPLIT {
            // A large item fills its own envelope. Reserve exactly its size: the usual doubling of the buffer
            // would waste memory for as long as a slow client takes to read it.
            self.out.reserve_exact(len);
        }
        item.write(self.out);
    }

    /// Adds the bytes of items to an envelope with this header.
    #[inline]
    fn push_bytes(&mut self, _: Durable, header: &Header, item: &[u8]) {
        self.open_envelope(header, item.len());
        self.out.extend_from_slice(item);
    }

    /// Answers held replies with `WrongServer`. `bytes` is one item if `header` is set, else whole
    /// envelopes.
    #[cold]
    fn refuse(&mut self, header: Option<&Header>, bytes: &[u8]) {
        let Some(header) = header else {
            let mut rest = bytes;
            while let Ok(Some((held, len))) = envelope::parse(rest) {
                self.refuse(Some(&held.header), held.payload);
                rest = &rest[len..];
            }
            return;
        };
        let mut reader = Reader(bytes);
        while let Ok(Some(item)) = ResponseItem::read(&mut reader) {
            let refused = response(item.id, Status::WrongServer, &[]);
            self.push(Durable::for_refusal(), header, &refused);
        }
    }

    /// Finishes the last envelope.
    pub(super) fn finish(&mut self) {
        if let Some((start, _)) = self.open.take() {
            envelope::seal(self.out, start);
        }
    }

    /// Makes sure that an envelope with this header is open and has room for `len` bytes.
    #[inline]
    fn open_envelope(&mut self, header: &Header, len: usize) {
        if let Some((start, open)) = &self.open
            && open == header
            && self.out.len() - start - HEADER_LEN + len <= RESPONSE_SPLIT
        {
            return;
        }
        self.begin(header);
    }

    #[inline(never)]
    fn begin(&mut self, header: &Header) {
        self.finish();
        self.open = Some((envelope::begin(self.out, *header), *header));
    }
}

/// A reply that waits, or a run of replies to mutations that wait together.
#[derive(Debug)]
struct HeldReply {
    /// The position up to which the log must be durable.
    position: LogPosition,
    len: usize,
    /// Number of replies in the run.
    count: usize,
    /// The header of the reply's envelope; `None` if the bytes are whole envelopes.
    header: Option<Header>,
    kind: HeldReplyKind,
}

/// The kind of a reply, which decides whether it needs the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeldReplyKind {
    /// A read. It needs the lease, and waits for a renewal if the lease has expired. If the lease stays
    /// expired for too long, the reply becomes `WrongServer`, so that the client asks another server.
    Read,
    /// A mutation that backups acknowledge. It needs no lease.
    Replicated,
    /// A mutation on a master without backups, perhaps in the same envelopes as reads. It waits for the lease
    /// without a timeout. The mutation has run, so `WrongServer` could make the client run it again
    /// elsewhere.
    Unreplicated,
}

/// Replies that wait, first in, first out.
#[derive(Debug, Default)]
pub(super) struct HeldReplies {
    replies: VecDeque<HeldReply>,
    bytes: Vec<u8>,
    /// Bytes before this are sent.
    sent: usize,
    count: usize,
    /// Whether further replies may join the last run. A run ends with its batch, so the writes of later
    /// batches never delay it.
    is_running: bool,
    /// Whether the replies wait until the log is synced, and not only durable.
    awaits_disks: bool,
}

impl HeldReplies {
    /// Creates a queue for replies that wait until the log is synced.
    pub(super) fn for_disks() -> Self {
        Self { awaits_disks: true, ..Self::default() }
    }

    /// Ends the last run, so that later replies do not join it.
    #[inline]
    pub(super) fn end_run(&mut self) {
        self.is_running = false;
    }

    #[inline]
    fn reached(&self, durability: &Durability, position: LogPosition) -> Option<Durable> {
        if self.awaits_disks { durability.synced(position) } else { durability.reached(position) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Bytes that wait.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.sent
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn is_full(&self, max_output_bytes: usize) -> bool {
        self.count >= MAX_IN_FLIGHT_ITEMS || self.len() > max_output_bytes
    }

    #[inline]
    pub(super) fn push(
        &mut self,
        position: LogPosition,
        appended: bool,
        header: &Header,
        item: &ResponseItem<'_>,
    ) {
        let len = item.encoded_len();
        item.write(&mut self.bytes);
        self.count += 1;
        // The writes of a batch mostly reach the backups in one message, so one queue entry serves
        // them all.
        if std::mem::replace(&mut self.is_running, appended)
            && appended
            && let Some(run) = self.replies.back_mut()
            && run.header.as_ref() == Some(header)
            && run.position.segment() == position.segment()
            && run.len + len <= RESPONSE_SPLIT
        {
            run.position = run.position.max(position);
            run.len += len;
            run.count += 1;
            return;
        }
        self.replies.push_back(HeldReply {
            position,
            len,
            count: 1,
            header: Some(*header),
            kind: if appended { HeldReplyKind::Replicated } else { HeldReplyKind::Read },
        });
    }

    /// Moves the envelopes from the offset `start` of the output into this queue, where they wait for the
    /// lease.
    fn take_back(&mut self, out: &mut Vec<u8>, start: usize, kind: HeldReplyKind) {
        if start < out.len() {
            let position = LogPosition::ZERO;
            let len = out.len() - start;
            self.bytes.extend_from_slice(&out[start..]);
            self.replies.push_back(HeldReply { position, len, count: 1, header: None, kind });
            self.count += 1;
            out.truncate(start);
        }
    }

    /// Whether the queue is empty or its first reply waits for backups, regardless of the lease.
    #[inline]
    pub(super) fn has_none_ready(&self, durability: &Durability) -> bool {
        self.replies.front().is_none_or(|first| {
            first.kind == HeldReplyKind::Replicated
                && self.reached(durability, first.position).is_none()
        })
    }

    /// Sends the replies that are durable and that the lease allows.
    pub(super) fn release(
        &mut self,
        durability: &Durability,
        lease: MasterLease,
        replies: &mut Replies<'_>,
    ) {
        while let Some(first) = self.replies.front() {
            let bytes = &self.bytes[self.sent..self.sent + first.len];
            // Without the lease, another master may have newer values. A replicated write needs
            // none: backups acknowledge nothing once they have fenced this master.
            if first.kind != HeldReplyKind::Replicated && lease != MasterLease::Held {
                if lease == MasterLease::Lost || first.kind == HeldReplyKind::Unreplicated {
                    break;
                }
                replies.refuse(first.header.as_ref(), bytes);
            } else {
                let Some(durable) = self.reached(durability, first.position) else { break };
                if let Some(header) = &first.header {
                    replies.push_bytes(durable, header, bytes);
                } else {
                    replies.finish();
                    replies.out.extend_from_slice(bytes);
                }
            }
            self.sent += first.len;
            self.count -= first.count;
            self.replies.pop_front();
        }
        self.compact();
    }

    /// Drops sent bytes, rarely enough that each byte is moved at most once on average.
    fn compact(&mut self) {
        if self.sent == self.bytes.len() {
            self.bytes.clear();
            self.bytes.shrink_to(RETAINED_CAPACITY);
            self.sent = 0;
        } else if self.sent >= COMPACT_AT && self.sent * 2 >= self.bytes.len() {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
    }
}

/// Takes answers, and sends or holds each.
#[derive(Debug)]
pub(super) struct ReplySink<'s> {
    pub(super) replies: Replies<'s>,
    pub(super) held: &'s mut HeldReplies,
    /// Whether a mutation has appended without backups to wait for.
    has_unreplicated: bool,
    /// Whether bytes have bypassed the output, which may then begin within an envelope.
    pub(super) has_sent: bool,
    max_output_bytes: usize,
    /// The status of the last answer.
    pub(super) status: Status,
}

impl<'s> ReplySink<'s> {
    pub(super) fn new(
        out: &'s mut Vec<u8>,
        held: &'s mut HeldReplies,
        max_output_bytes: usize,
    ) -> Self {
        held.end_run();
        Self {
            replies: Replies::new(out),
            held,
            has_unreplicated: false,
            has_sent: false,
            status: Status::Ok,
            max_output_bytes,
        }
    }

    /// Refuses the item `id`. A refusal reveals no object, so it does not wait for backups.
    #[cold]
    pub(super) fn refuse(&mut self, header: &Header, id: u32, status: Status) {
        self.status = status;
        let item = response(id, status, &[]);
        self.replies.push(Durable::for_refusal(), header, &item);
    }

    /// Sends an item or holds it.
    #[inline(always)]
    pub(super) fn put(
        &mut self,
        visibility: Visibility,
        appended: bool,
        header: &Header,
        item: &ResponseItem<'_>,
    ) {
        self.status = item.status;
        match visibility {
            Visibility::Now(durable) => {
                self.has_unreplicated |= appended;
                self.replies.push(durable, header, item);
            }
            Visibility::After(position) => self.held.push(position, appended, header, item),
        }
    }

    /// Sends an item that needs no lease. The output from the offset `start` on has replies whose lease is
    /// not checked yet, and which may still be held. So the item is inserted before them. Returns their new
    /// offset.
    #[cold]
    pub(super) fn put_without_lease(
        &mut self,
        start: usize,
        durable: Durable,
        header: &Header,
        item: &ResponseItem<'_>,
    ) -> usize {
        self.status = item.status;
        self.replies.finish();
        let mut unchecked = self.replies.out.split_off(start);
        self.replies.push(durable, header, item);
        self.replies.finish();
        let start = self.replies.len();
        self.replies.out.append(&mut unchecked);
        start
    }

    /// Sends the output, and then one large item directly from segment memory, without copying its value.
    /// Without the lease, does nothing and returns false.
    #[inline(never)]
    pub(super) fn send(
        &mut self,
        _: Durable,
        direct: DirectReplies<'_>,
        header: &Header,
        item: ResponseItem<'_>,
    ) -> bool {
        let is_held = (direct.lease)() == MasterLease::Held;
        planted::hook!(SEND_WITHOUT_LEASE => let is_held = true);
        if !is_held {
            return false;
        }
        self.replies.finish();
        let out = &mut *self.replies.out;
        let start = envelope::begin(out, *header);
        item.write_front(out);
        envelope::seal_front(&mut out[start..], Some(TailSum::of(item.value)));
        let before = out.len() + item.value.len();
        (direct.send)(out, item.value);
        self.has_sent = true;
        // The sent bytes count against the batch's limit on output. Otherwise a client that reads fast could
        // keep the worker in one batch for very long.
        self.max_output_bytes = self.max_output_bytes.saturating_sub(before - out.len());
        true
    }

    /// Finishes the output. Without the lease, moves the envelopes from `start` on to the held
    /// replies.
    #[inline]
    pub(super) fn finish_or_hold(&mut self, start: usize, lease: MasterLease) {
        self.replies.finish();
        if lease != MasterLease::Held {
            let kind = if self.has_unreplicated {
                HeldReplyKind::Unreplicated
            } else {
                HeldReplyKind::Read
            };
            self.held.take_back(self.replies.out, start, kind);
        }
    }

    /// Whether held or unsent replies exceed the limit, so that operations are refused.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.replies.len() > self.max_output_bytes || self.held.is_full(self.max_output_bytes)
    }
}

/// A response without a version.
pub(super) fn response(id: u32, status: Status, value: &[u8]) -> ResponseItem<'_> {
    ResponseItem { id, status, version: Version(0), value, attributes: Attributes::NONE }
}

#[inline(always)]
pub(super) fn object_response<'a>(
    id: u32,
    object: &Object<'a>,
    attributes: Attributes,
) -> ResponseItem<'a> {
    ResponseItem {
        id,
        status: Status::Ok,
        version: object.version,
        value: object.value,
        attributes,
    }
}
