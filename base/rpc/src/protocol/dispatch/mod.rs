//! Routes the envelopes of one accepted connection to its sessions.
//!
//! # Invariants
//! 1. Sessions get envelopes in order of arrival. Each envelope is for this process, comes from the
//!    peer of the handshake, and has a kind that the peer's role may send.
//! 2. While more than [`Outbox::max_bytes`] bytes of replies wait to be sent, no session gets an
//!    envelope.
//! 3. If an envelope ends the connection, all earlier envelopes are still handled.
//! 4. After [`MAX_TURN`] bytes of requests the other connections of the worker have their turn. A
//!    session may end the turn earlier, also within an envelope.
//! 5. A session may begin no envelope only while replies are held or unsent. Otherwise it would
//!    never make progress, so the connection is closed.

use std::sync::Arc;

use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_UNSENT;
use ramkeep_wire::{Micros, Party};

use crate::protocol::closed::InboundClose;
use crate::protocol::direct::DirectSender;
use crate::protocol::receive::{Batch, Expect, KIND_CODES};
use crate::protocol::service::{
    MAX_SERVICES, NOT_ALLOWED, Peer, PrefetchStep, Router, Session, UNROUTED,
};
use crate::protocol::wake::Wake;

/// Bytes of requests that are handled in one turn; the last envelope may go beyond this. That is
/// 3,855 of the shortest operations, plus `MAX_ITEMS`.
const MAX_TURN: usize = 64 << 10;

/// A queue of replies that wait to be sent.
pub trait Outbox {
    /// The buffer to which whole envelopes are appended.
    fn buffer(&mut self) -> &mut Vec<u8>;
    /// The length of the vector that [`Outbox::buffer`] returns.
    fn occupied(&self) -> usize;
    /// Bytes that the peer was not sent yet.
    fn unsent(&self) -> usize;
    /// The outbox is full above this many bytes.
    fn max_bytes(&self) -> usize {
        MAX_UNSENT
    }
}

/// The sessions of a connection.
pub struct Dispatch {
    router: Arc<Router>,
    sessions: ServiceSessions,
    left: bool,
}

struct ServiceSessions {
    peer: Peer,
    /// For each kind of envelope: an index into `by_service`, `UNROUTED` or `NOT_ALLOWED`.
    table: [u8; KIND_CODES],
    wake: Wake,
    by_service: [Option<Box<dyn Session>>; MAX_SERVICES],
}

/// The result of [`Dispatch::handle`].
#[derive(Debug, PartialEq, Eq)]
pub struct Dispatched {
    /// Bytes that are handled; the rest is to be offered again.
    pub taken: usize,
    /// The full length of the first remaining envelope; 0 if that envelope is complete.
    pub needed: usize,
    /// `Ok(false)`: whole envelopes are waiting, but the sessions took none.
    pub outcome: Result<bool, InboundClose>,
}

impl Dispatch {
    /// Starts without sessions; a service's first envelope opens its session. Sessions use `wake`
    /// to ask for a poll.
    #[must_use]
    pub fn new(router: Arc<Router>, peer: Peer, wake: Wake) -> Self {
        let table = router.table_for(peer.principal.role(peer.party));
        Self {
            router,
            sessions: ServiceSessions { table, peer, wake, by_service: Default::default() },
            left: false,
        }
    }

    /// The connection's peer.
    #[must_use]
    pub fn peer(&self) -> &Peer {
        &self.sessions.peer
    }

    /// Whether `out` has room for more replies.
    #[must_use]
    pub fn may_offer(out: &impl Outbox) -> bool {
        out.occupied() <= out.max_bytes()
    }

    /// Whether complete envelopes remain unhandled.
    #[must_use]
    pub fn left(&self) -> bool {
        self.left
    }

    /// Whether a session holds replies.
    #[must_use]
    pub fn holds(&self) -> bool {
        let mut open = self.sessions.by_service.iter().flatten();
        open.any(|session| session.holds())
    }

    /// The first [`Session::deadline`].
    #[must_use]
    pub fn deadline(&self) -> Option<Micros> {
        self.sessions.by_service.iter().flatten().filter_map(|session| session.deadline()).min()
    }

    /// Bytes of replies that sessions hold.
    #[must_use]
    pub fn held(&self) -> usize {
        let open = self.sessions.by_service.iter().flatten();
        open.map(|session| session.held()).sum()
    }

    /// The work that the sessions have done since the last call ([`Session::take_work`]).
    pub fn take_work(&mut self) -> u64 {
        let open = self.sessions.by_service.iter_mut().flatten();
        open.map(|session| session.take_work()).sum()
    }

    /// Prefetches the memory that the received requests need ([`Session::prefetch`]).
    pub fn prefetch(&mut self, step: PrefetchStep, received: &[u8]) {
        let open = self.sessions.by_service.iter_mut().flatten();
        open.for_each(|session| session.prefetch(step, received));
    }

    /// Lets sessions release held replies, if `out` has room. Returns whether any were appended.
    pub fn poll(&mut self, now: Micros, out: &mut impl Outbox) -> bool {
        if !Self::may_offer(out) {
            return false;
        }
        let out = out.buffer();
        let mut wrote = false;
        for session in self.sessions.by_service.iter_mut().flatten() {
            wrote |= session.poll(now, out);
        }
        wrote
    }

    /// Offers the received bytes to the sessions. `local` is the current party of this process, and
    /// `direct` becomes [`Batch::direct`].
    pub fn handle(
        &mut self,
        now: Micros,
        local: Party,
        bytes: &[u8],
        out: &mut impl Outbox,
        direct: Option<&DirectSender<'_>>,
    ) -> Dispatched {
        let expect = Expect::accepted(local, self.sessions.peer.party);
        let mut batch = Batch::expecting(bytes, expect).with_max_output_bytes(out.max_bytes());
        batch.direct = direct;
        batch.end_after(MAX_TURN);
        let offered = self.sessions.offer(&self.router, now, &mut batch, out);
        // The turn's limit would hide the envelopes that remain.
        batch.end_after(usize::MAX);
        self.left = batch.peek().is_some();
        let needed = if self.left { 0 } else { batch.needed() };
        let unreadable = batch.failure().cloned().map(InboundClose::Refuse);
        let taken = batch.taken();
        let has_advanced = taken > 0 || batch.is_next_begun();
        let outcome = offered.and(unreadable.map_or(Ok(()), Err));
        Dispatched {
            taken,
            needed,
            outcome: outcome.and_then(|()| self.check_progress(has_advanced, out)),
        }
    }

    fn check_progress(&self, has_advanced: bool, out: &impl Outbox) -> Result<bool, InboundClose> {
        if self.left && !has_advanced && out.unsent() == 0 && !self.holds() {
            tracing::error!("a session neither took an envelope nor holds a reply");
            return Err(InboundClose::Refuse(Refusal::Busy));
        }
        Ok(has_advanced || !self.left)
    }
}

impl ServiceSessions {
    fn offer<'a>(
        &'a mut self,
        router: &Router,
        now: Micros,
        batch: &mut Batch<'a>,
        out: &mut impl Outbox,
    ) -> Result<(), InboundClose> {
        while let Some(kind) = batch.peek() {
            let index = self.table[kind as usize];
            if index == UNROUTED {
                return Err(InboundClose::of_unserved(kind, batch));
            }
            if index == NOT_ALLOWED {
                let what = format!("{kind} from {}", self.peer.party);
                return Err(InboundClose::Refuse(Refusal::Role(what)));
            }
            let session = self.by_service[usize::from(index)]
                .get_or_insert_with(|| router.service(index).open(&self.peer, self.wake.clone()));
            let before = batch.taken();
            // A session stops at another service's envelope, which keeps the order of arrival.
            batch.restrict(Some((&self.table, index)));
            let handled = session.handle_batch(now, batch, out.buffer());
            batch.restrict(None);
            handled.map_err(InboundClose::Refuse)?;
            if batch.taken() == before || !Dispatch::may_offer(out) {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
