//! Lets the replies to a batch's reads leave together with those to its writes.
//!
//! Reads are answered at once, and writes a round trip to the backups later. A client whose tasks each
//! wait for their reply then gets a batch of 16 back as two of 8, and sends two. Those come back as
//! four, and soon the kernel does most of the work. So the reads of such a batch wait for a moment.
//!
//! # Invariants
//! 1. A deferred reply is complete: it is durable, and its lease is checked. Its wait is like a delay in
//!    the network, so no guarantee depends on it.
//! 2. It leaves with the next bytes of its connection, or [`MAX_DEFERRAL`] after its batch.

use std::time::Duration;

use ramkeep_wire::Micros;

/// The longest that replies wait for others.
pub const MAX_DEFERRAL: Duration = Duration::from_micros(500);
/// A smaller batch does not come from a dense load.
const MIN_OPERATIONS: u32 = 4;
/// At least one operation in this many must be a write. Otherwise many reads would wait for a message
/// that few writes need.
const MIN_WRITES_DIVISOR: u32 = 5;
/// More bytes than these are worth a message of their own.
const MAX_DEFERRED_BYTES: usize = 32 << 10;

/// Whether the reads of a batch should wait for its writes.
#[inline]
pub(super) fn is_worth_deferring(reads: u32, mutations: u32) -> bool {
    let operations = reads + mutations;
    operations >= MIN_OPERATIONS && mutations * MIN_WRITES_DIVISOR >= operations
}

/// Whole envelopes that wait for company.
#[derive(Debug, Default)]
pub(super) struct DeferredReplies {
    bytes: Vec<u8>,
    until: Option<Micros>,
}

impl DeferredReplies {
    /// Takes all of `out`, unless that is too much.
    #[inline]
    pub(super) fn defer(&mut self, now: Micros, out: &mut Vec<u8>) {
        if !out.is_empty() && self.bytes.len() + out.len() <= MAX_DEFERRED_BYTES {
            self.bytes.append(out);
            self.until.get_or_insert(now + MAX_DEFERRAL);
        }
    }

    /// Appends the replies to `out`, if that has others or their time is over.
    #[inline]
    pub(super) fn release(&mut self, clock: impl Fn() -> Micros, out: &mut Vec<u8>) {
        if self.until.take_if(|until| !out.is_empty() || *until <= clock()).is_some() {
            out.append(&mut self.bytes);
        }
    }

    #[inline]
    pub(super) fn until(&self) -> Option<Micros> {
        self.until
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }
}
