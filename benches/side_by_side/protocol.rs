//! What the engine needs of a wire protocol: requests into a buffer, replies out of one.
//!
//! # Invariants
//! 1. Neither direction allocates once the buffers have grown to their size.
//! 2. Every reply is checked against the key that was asked for; a wrong one ends the run.

use ramkeep_benches::{BenchError, BenchResult};

use crate::workload::KeysInFlight;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MeasuredOp {
    /// Read one object.
    Get,
    /// Read a batch of objects with the protocol's own many-key request, where it has one.
    MultiGet,
    /// Write one object.
    Set,
    /// Of a hundred requests, 95 read one object and 5 write one.
    Mixed,
    /// Write a batch that is acknowledged only when both replicas have it.
    DurableSet,
}

/// One batch of requests: consecutive sequence numbers, the first of them, and how many.
#[derive(Clone, Copy)]
pub(crate) struct RequestBatch {
    /// The operation of all requests.
    pub(crate) op: MeasuredOp,
    /// Sequence number of the first request.
    pub(crate) first: u32,
    /// How many requests.
    pub(crate) count: u32,
}

impl RequestBatch {
    /// The sequence numbers of the batch.
    #[inline]
    pub(crate) fn sequences(self) -> impl Iterator<Item = u32> {
        (0..self.count).map(move |i| self.first.wrapping_add(i))
    }
}

/// How far a call of [`Protocol::parse`] came.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ParseProgress {
    /// Bytes used up.
    pub(crate) consumed: usize,
    /// Requests answered, each as asked.
    pub(crate) completed: u32,
}

/// What is wrong with a reply that is an error, or not of this protocol; shows its beginning.
pub(crate) fn unexpected(reply: &[u8]) -> BenchError {
    let beginning = &reply[..reply.len().min(80)];
    format!("unexpected reply {:?}", beginning.escape_ascii().to_string()).into()
}

/// The bytes of one reply, and the requests that it completes. `None` if the reply is incomplete.
pub(crate) type ParsedReply = BenchResult<Option<(usize, u32)>>;

/// A protocol's state for one connection.
pub(crate) trait Protocol {
    /// Appends the requests of `batch` to `out`.
    fn encode(&mut self, batch: RequestBatch, asked: &KeysInFlight, out: &mut Vec<u8>);

    /// Checks the reply at the front of `input`.
    fn reply(&mut self, op: MeasuredOp, input: &[u8], asked: &KeysInFlight) -> ParsedReply;

    /// The requests since the last call that the server has put off instead of doing them.
    fn take_put_off(&mut self) -> u64 {
        0
    }

    /// Takes whole replies from the front of `input`, checking each.
    fn parse(
        &mut self,
        op: MeasuredOp,
        input: &[u8],
        asked: &KeysInFlight,
    ) -> BenchResult<ParseProgress> {
        let mut progress = ParseProgress::default();
        while let Some((bytes, completed)) = self.reply(op, &input[progress.consumed..], asked)? {
            progress.consumed += bytes;
            progress.completed += completed;
        }
        Ok(progress)
    }
}

/// The line at the front of `input` without its CR LF, and the bytes that it takes.
#[inline]
pub(crate) fn line(input: &[u8]) -> Option<(&[u8], usize)> {
    // Reply lines are a few bytes long: a plain loop beats a vectorized search here.
    let end = input.iter().position(|&b| b == b'\n')?;
    (end > 0).then(|| (&input[..end - 1], end + 1))
}
