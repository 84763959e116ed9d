//! Received bytes that are not handled yet.
//!
//! # Invariants
//! 1. The buffer grows for an envelope only after the header was checked, and never beyond the
//!    largest envelope.
//! 2. A connection has a buffer only while bytes are pending; see [`crate::net::transport::spare`].
//! 3. Only bytes that this connection received are shown. The rest may be another connection's.

use std::io;

use ramkeep_wire::envelope::HEADER_LEN;
use ramkeep_wire::limits::MAX_PAYLOAD;

use crate::net::polling::yielding::credit_arrival;
use crate::net::transport::socket::{Socket, Transferred};
use crate::net::transport::spare::{self, RECEIVING};

/// Usual size of a receive buffer: a batch of many small requests comes in by one read.
pub(crate) const RECEIVE_BUFFER: usize = 256 << 10;
/// The maximum size, which holds the largest envelope.
pub(crate) const MAX_RECEIVE_BUFFER: usize = HEADER_LEN + MAX_PAYLOAD;
/// The largest remainder that is moved into an allocation of its own size.
const MAX_REMAINDER: usize = 16 << 10;
/// The size of a buffer while memory is short. Every connection may have one, so it is not counted.
const SMALL_BUFFER: usize = 4 << 10;

const _: () = assert!(RECEIVE_BUFFER <= MAX_RECEIVE_BUFFER);

/// Bytes received and not yet consumed.
#[derive(Default)]
pub(crate) struct ReceiveBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    /// The full length of the envelope at the front.
    needed: usize,
}

impl ReceiveBuffer {
    /// A buffer that already holds `first`.
    pub(crate) fn new(first: &[u8]) -> Self {
        assert!(first.len() <= RECEIVE_BUFFER);
        Self { bytes: first.to_vec(), end: first.len(), ..Self::default() }
    }

    /// Everything not consumed.
    pub(crate) fn pending(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// The memory that the pending bytes keep in use, unless that is little.
    #[inline]
    pub(crate) fn pinned(&self) -> usize {
        if self.bytes.len() > SMALL_BUFFER { self.bytes.len() } else { 0 }
    }

    /// Whether an envelope has begun that fits neither this buffer nor a small one.
    #[inline]
    pub(crate) fn must_grow(&self) -> bool {
        self.needed > self.bytes.len().max(SMALL_BUFFER)
    }

    /// Makes room for the envelope that has begun.
    pub(crate) fn grow(&mut self) {
        // Fresh memory costs a page fault for every 4 KiB.
        if self.needed > RECEIVE_BUFFER / 4 {
            self.borrow_buffer();
        }
        self.make_room(self.needed);
    }

    /// Moves a small remainder out of the buffer, so that half a request pins little memory.
    #[inline]
    pub(crate) fn shrink(&mut self) {
        let len = self.end - self.start;
        if self.bytes.len() >= RECEIVE_BUFFER && len.max(self.needed) <= MAX_REMAINDER {
            let remainder = self.pending().to_vec();
            spare::give_back(&RECEIVING, &mut self.bytes);
            self.bytes = remainder;
            self.start = 0;
            self.end = len;
        }
    }

    /// Removes `taken` bytes from the front. The next envelope is `needed` bytes long.
    pub(crate) fn consume(&mut self, taken: usize, needed: usize) {
        assert!(taken <= self.end - self.start);
        self.start += taken;
        self.needed = needed;
        self.release_if_empty();
    }

    /// Reads once from `socket` into the free space.
    #[inline]
    pub(crate) fn fill(&mut self, socket: &Socket) -> io::Result<Transferred> {
        self.prepare_to_read();
        self.receive(socket, self.bytes.len())
    }

    /// Reads the rest of the envelope at the front, or a few small ones.
    pub(crate) fn fill_sparingly(&mut self, socket: &Socket) -> io::Result<Transferred> {
        let len = self.needed.max(SMALL_BUFFER);
        self.make_room(len);
        self.receive(socket, len)
    }

    #[inline]
    fn receive(&mut self, socket: &Socket, up_to: usize) -> io::Result<Transferred> {
        debug_assert!(self.end < up_to, "a whole envelope was left");
        let moved = socket.receive(&mut self.bytes[self.end..up_to])?;
        if let Transferred::Bytes(count) = moved {
            self.end += count;
            credit_arrival();
        }
        self.release_if_empty();
        Ok(moved)
    }

    #[inline]
    fn prepare_to_read(&mut self) {
        self.borrow_buffer();
        self.make_room(self.needed);
    }

    #[inline]
    fn borrow_buffer(&mut self) {
        if self.bytes.len() < RECEIVE_BUFFER {
            let mut buffer = spare::take(&RECEIVING).unwrap_or_else(|| vec![0; RECEIVE_BUFFER]);
            buffer[..self.end].copy_from_slice(&self.bytes[..self.end]);
            self.bytes = buffer;
        }
    }

    /// Moves the pending bytes to the front of a buffer with at least `len` bytes.
    #[inline]
    fn make_room(&mut self, len: usize) {
        if self.start > 0 {
            self.bytes.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        if len > self.bytes.len() {
            debug_assert!(len <= MAX_RECEIVE_BUFFER);
            // `resize` alone may double the capacity, beyond what `pinned` reports.
            self.bytes.reserve_exact(len - self.bytes.len());
            self.bytes.resize(len, 0);
        }
    }

    /// Gives the buffer back if nothing is pending.
    #[inline]
    fn release_if_empty(&mut self) {
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
            if self.bytes.len() < RECEIVE_BUFFER {
                self.bytes = Vec::new();
            }
            spare::give_back(&RECEIVING, &mut self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::receive::Batch;
    use ramkeep_wire::Party;
    use ramkeep_wire::envelope::{self, Header, Kind};
    use ramkeep_wire::hello::Refusal;

    fn order(payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let header = Header::new(Kind::Order, 1, Party::NONE, Party::NONE);
        envelope::append(&mut out, header, payload);
        out
    }

    /// A buffer that has received `bytes` by as many reads as it takes, consuming what is whole.
    fn pass(buffer: &mut ReceiveBuffer, mut bytes: &[u8]) -> (usize, Option<Refusal>) {
        let mut count = 0;
        while !bytes.is_empty() {
            buffer.prepare_to_read();
            let room = bytes.len().min(buffer.bytes.len() - buffer.end);
            assert!(room > 0, "no room for what is to come");
            buffer.bytes[buffer.end..buffer.end + room].copy_from_slice(&bytes[..room]);
            buffer.end += room;
            bytes = &bytes[room..];
            let mut batch = Batch::new(buffer.pending());
            count += batch.by_ref().count();
            assert!(batch.peek().is_none());
            let taken = batch.taken();
            let needed = batch.needed();
            if let Some(refusal) = batch.failure() {
                return (count, Some(refusal.clone()));
            }
            buffer.consume(taken, needed);
        }
        (count, None)
    }

    #[test]
    fn an_idle_connection_has_no_receive_buffer_and_the_next_reuses_it() {
        let [mut first, mut next] = [(); 2].map(|()| ReceiveBuffer::new(&[]));
        assert_eq!(first.bytes.capacity(), 0);
        assert_eq!(pass(&mut first, &order(&vec![1; MAX_PAYLOAD])), (1, None));
        assert_eq!(first.bytes.capacity(), 0);
        let begun = &order(b"small")[..5];
        assert_eq!(pass(&mut next, begun), (0, None));
        assert_eq!((next.pending(), next.pinned()), (begun, MAX_RECEIVE_BUFFER));
        next.shrink();
        assert!(next.bytes.len() <= HEADER_LEN);
        assert_eq!(pass(&mut next, &order(b"small")[5..]), (1, None));
    }

    #[test]
    fn no_memory_is_taken_for_an_envelope_that_is_refused() {
        let mut bytes = order(b"");
        bytes[8..12].copy_from_slice(&(MAX_PAYLOAD as u32 + 1).to_le_bytes());
        let mut buffer = ReceiveBuffer::new(&[]);
        let (count, refusal) = pass(&mut buffer, &bytes);
        assert_eq!(count, 0);
        assert!(matches!(refusal, Some(Refusal::Malformed(_))));
        assert_eq!(buffer.bytes.len(), RECEIVE_BUFFER);
    }

    #[test]
    fn envelopes_across_the_end_of_the_buffer_come_out_whole() {
        let bytes = order(&[7; 60_007]).repeat(50);
        let mut buffer = ReceiveBuffer::new(&bytes[..1_000]);
        assert_eq!(pass(&mut buffer, &bytes[1_000..]), (50, None));
        buffer.prepare_to_read();
        assert_eq!(buffer.bytes.len(), RECEIVE_BUFFER);
    }

    #[test]
    fn a_buffer_keeps_its_room_while_a_large_envelope_arrives() {
        let mut buffer = ReceiveBuffer::new(&[]);
        assert_eq!(pass(&mut buffer, &order(&vec![1; MAX_PAYLOAD])), (1, None));
        let large = order(&vec![1; 2 * RECEIVE_BUFFER]);
        assert_eq!(pass(&mut buffer, &large[..RECEIVE_BUFFER]), (0, None));
        for _ in 0..1_000 {
            buffer.prepare_to_read();
            assert!(buffer.bytes.len() >= large.len());
        }
        assert_eq!(pass(&mut buffer, &large[RECEIVE_BUFFER..]), (1, None));
    }
}
