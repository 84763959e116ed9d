//! The envelopes of one read, as a batch.
//!
//! # Invariants
//! 1. An envelope is yielded once, and only if it is complete, has a valid checksum, is addressed
//!    to this process, and comes from the peer of the handshake.

use ramkeep_wire::envelope::{
    self, Envelope, EnvelopeError, HEADER_LEN, Header, Kind, PROTOCOL_VERSION,
};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_UNSENT;
use ramkeep_wire::{Party, Role};

use crate::protocol::direct::DirectSender;
use crate::protocol::identity::is_for;
use crate::protocol::principal::PeerPrincipal;

/// The sender and the addressee that a connection's envelopes must name.
#[derive(Clone, Copy, Debug)]
pub struct Expect {
    to: Party,
    from: Party,
    from_unknown: bool,
    /// The role in the peer's certificate, if kinds are checked against it here.
    role: Option<Role>,
}

impl Expect {
    /// The checks for a connection that `local` made to `peer`. The sender may also be `NONE`: a
    /// server that had not enlisted when it began to answer.
    #[must_use]
    pub fn made(local: Party, peer: Party) -> Self {
        Self { from_unknown: true, ..Self::accepted(local, peer) }
    }

    /// Also refuses the kinds that the role in the peer's certificate may not send.
    #[must_use]
    pub fn principal(self, principal: &PeerPrincipal) -> Self {
        let role = match principal {
            PeerPrincipal::Trusted => None,
            PeerPrincipal::Certified { role, .. } => Some(*role),
        };
        Self { role, ..self }
    }

    /// The checks for a connection that was accepted from `peer`. `local` is the current party of
    /// this process, which may have enlisted since.
    #[must_use]
    pub fn accepted(local: Party, peer: Party) -> Self {
        Self { to: local, from: peer, from_unknown: false, role: None }
    }

    /// This process. Envelopes are addressed to it or to `NONE`.
    #[must_use]
    pub fn to(self) -> Party {
        self.to
    }

    /// The peer's party in the handshake.
    #[must_use]
    pub fn from(self) -> Party {
        self.from
    }

    fn validate(self, header: &Header) -> Result<(), Refusal> {
        if !is_for(self.to, header.to) {
            return Err(Refusal::Party(self.to));
        }
        if header.from != self.from && !(self.from_unknown && header.from == Party::NONE) {
            return Err(Refusal::Malformed(format!(
                "an envelope from {} on the connection of {}",
                header.from, self.from
            )));
        }
        if self.role.is_some_and(|role| !header.kind.may_come_from(role)) {
            return Err(Refusal::Role(format!("{} from {}", header.kind, self.from)));
        }
        Ok(())
    }
}

/// The refusal for an invalid envelope.
pub(crate) fn refusal_of(error: EnvelopeError) -> Refusal {
    match error {
        EnvelopeError::Version(_) => Refusal::Version(PROTOCOL_VERSION),
        other => Refusal::Malformed(other.to_string()),
    }
}

/// The envelopes of one read, in order. An invalid envelope ends the batch. The connection is then
/// refused, after the earlier envelopes are handled.
pub struct Batch<'a> {
    bytes: &'a [u8],
    at: usize,
    needed: usize,
    /// The header at `at`, once it is parsed and its envelope is whole.
    next: Option<Header>,
    expect: Option<Expect>,
    /// Restricts the batch to the kinds that this table routes to this service.
    only: Option<(&'a [u8; KIND_CODES], u8)>,
    failure: Option<Refusal>,
    max_output_bytes: usize,
    pub(crate) direct: Option<&'a DirectSender<'a>>,
    /// The batch yields nothing more once this many bytes are taken.
    turn: usize,
    /// Whether the session has done a part of the next envelope ([`Batch::put_back`]).
    is_next_begun: bool,
}

/// The exclusive upper bound of the codes of kinds.
pub(crate) const KIND_CODES: usize = 96;
const _: () = {
    let mut at = 0;
    while at < Kind::ALL.len() {
        assert!((Kind::ALL[at] as usize) < KIND_CODES);
        at += 1;
    }
};

impl<'a> Batch<'a> {
    /// The envelopes in `bytes`, from and to anyone: for tests and benchmarks of sessions.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            at: 0,
            needed: 0,
            next: None,
            expect: None,
            only: None,
            failure: None,
            max_output_bytes: MAX_UNSENT,
            direct: None,
            turn: usize::MAX,
            is_next_begun: false,
        }
    }

    /// The envelopes in `bytes`, each checked against `expect`.
    #[must_use]
    pub fn expecting(bytes: &'a [u8], expect: Expect) -> Self {
        let mut batch = Self::new(bytes);
        batch.expect = Some(expect);
        batch
    }

    /// Sets [`Batch::max_output_bytes`].
    #[must_use]
    pub fn with_max_output_bytes(self, max_output_bytes: usize) -> Self {
        Self { max_output_bytes, ..self }
    }

    /// Ends the batch once `bytes` bytes are taken. `usize::MAX` lifts the limit.
    pub(crate) fn end_after(&mut self, bytes: usize) {
        self.turn = bytes;
    }

    /// Ends the batch. The rest is offered again when other connections have had their turns.
    pub fn end_turn(&mut self) {
        self.turn = 0;
    }

    /// Ends the turn within the envelope that was yielded last. The session has handled a part of
    /// it, and remembers its position.
    pub fn put_back(&mut self, envelope: &Envelope<'_>) {
        self.at -= HEADER_LEN + envelope.payload.len();
        self.next = None;
        self.is_next_begun = true;
        self.end_turn();
    }

    /// The bytes of the envelope that was yielded last, with its header.
    #[must_use]
    #[inline]
    pub fn bytes_of(&self, envelope: &Envelope<'_>) -> &'a [u8] {
        &self.bytes[self.at - HEADER_LEN - envelope.payload.len()..self.at]
    }

    /// Whether an envelope was [put back](Self::put_back).
    #[must_use]
    pub fn is_next_begun(&self) -> bool {
        self.is_next_begun
    }

    /// A session stops answering above this many bytes of unsent replies. A service with few
    /// clients may assume `MAX_UNSENT`.
    #[must_use]
    pub fn max_output_bytes(&self) -> usize {
        self.max_output_bytes
    }

    /// The sender that bypasses the send queue for large replies, if it is available in this turn.
    #[must_use]
    pub fn direct(&self) -> Option<&'a DirectSender<'a>> {
        self.direct
    }

    /// Yields only the kinds that a table routes to one service, until lifted with `None`.
    pub(crate) fn restrict(&mut self, only: Option<(&'a [u8; KIND_CODES], u8)>) {
        self.only = only;
    }

    /// The number of bytes yielded so far.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.at
    }

    /// Why the batch ended early.
    #[must_use]
    pub fn failure(&self) -> Option<&Refusal> {
        self.failure.as_ref()
    }

    /// The length of the next envelope, or of a header while that is incomplete.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.needed
    }

    /// The kind of the next whole envelope.
    #[must_use]
    #[inline]
    pub fn peek(&mut self) -> Option<Kind> {
        self.header().map(|header| header.kind)
    }

    /// Checks the next header; `None` unless its envelope is whole.
    #[inline]
    fn header(&mut self) -> Option<Header> {
        if self.failure.is_some() || self.at >= self.turn {
            return None;
        }
        if self.next.is_none() {
            self.next = self.parse_header();
        }
        self.next
    }

    fn parse_header(&mut self) -> Option<Header> {
        match envelope::parse_header(&self.bytes[self.at..]) {
            Ok(Some(header)) => {
                self.needed = HEADER_LEN + header.len as usize;
                (self.bytes.len() - self.at >= self.needed).then_some(header)
            }
            Ok(None) => {
                self.needed = HEADER_LEN;
                None
            }
            Err(error) => self.fail(refusal_of(error)),
        }
    }

    #[cold]
    fn fail<T>(&mut self, refusal: Refusal) -> Option<T> {
        self.failure = Some(refusal);
        None
    }
}

impl<'a> Iterator for Batch<'a> {
    type Item = Envelope<'a>;

    #[inline]
    fn next(&mut self) -> Option<Envelope<'a>> {
        let header = self.header()?;
        if self.only.is_some_and(|(table, service)| table[header.kind as usize] != service) {
            return None;
        }
        match envelope::verify(header, &self.bytes[self.at..][..self.needed]) {
            Ok(envelope) => {
                // The parties are checked after the checksum, so damage is not taken for a wrong
                // peer.
                if let Some(Err(refusal)) = self.expect.map(|e| e.validate(&header)) {
                    return self.fail(refusal);
                }
                self.at += self.needed;
                self.next = None;
                Some(envelope)
            }
            Err(error) => self.fail(refusal_of(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ramkeep_wire::ServerId;

    #[test]
    fn only_the_peer_that_said_hello_is_heard() {
        let ours = Party::server(ServerId(1));
        let theirs = Party::server(ServerId(2));
        let validate = |to, from, from_unknown| {
            let expect = if from_unknown {
                Expect::made(ours, theirs)
            } else {
                Expect::accepted(ours, theirs)
            };
            let mut bytes = Vec::new();
            envelope::append(&mut bytes, Header::new(Kind::Order, 1, to, from), b"");
            Batch::expecting(&bytes, expect).count() == 1
        };
        assert!(validate(ours, theirs, false));
        assert!(validate(Party::NONE, theirs, false));
        assert!(!validate(theirs, theirs, false));
        assert!(!validate(ours, ours, false));
        assert!(!validate(ours, Party::NONE, false));
        assert!(validate(ours, Party::NONE, true));
    }

    planted::caught! {
        crate::mutants::IGNORE_SERVER_ID => only_the_peer_that_said_hello_is_heard,
    }
}
