//! One connection: read, handle, reply, on the worker that owns it. Its handshake and its end
//! run on the pool's runtime.
//!
//! A request of 100 bytes can ask for a reply of 1 MiB, so a peer that does not read could fill the
//! server's memory. Backpressure prevents that: a full stage stops the one before it.
//!
//! ```text
//! socket ──> ReceiveBuffer ──> sessions (may hold replies) ──> SendQueue ──> socket
//!        receive           handle                                       finish
//! ```
//!
//! # Invariants
//! 1. All whole envelopes of one read are handled in one go, and their replies go out together,
//!    unless that is too much for one turn.
//! 2. Nothing is read while the send queue holds more than `MAX_UNSENT` bytes, or `MIN_UNSENT` while
//!    many replies are unread. At the listener's limit on replies, no request of a client is handled. Only then,
//!    and at its limit on requests (`requests.rs`), does a connection wait for another's peer.
//! 3. A connection runs only when it has bytes, can send, is woken or has work left. Between two of
//!    its turns, the other connections of the worker have theirs.
//! 4. A peer that half-closes its socket still gets its replies, within [`HALF_CLOSED_GRACE`].
//! 5. Once a peer is blocked, none of its requests is handled and no held reply is released.
//! 6. An evicted connection takes no more requests, and waits for held replies only while its peer
//!    reads.
//! 7. A client whose connection waits for its turn does not count as one that does not read.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Role};

use super::requests::Unhandled;
use super::shared::{ConnectionPermit, ListenerState, Unread};
use crate::net::auth::handshake::{self, HandshakeError};
use crate::net::clock;
use crate::net::throttle::LogThrottle;
use crate::net::transport::buffer::ReceiveBuffer;
use crate::net::transport::send::SendQueue;
use crate::net::transport::socket::{Socket, Transferred, Unwatched};
use crate::net::worker::{EventSource, NextTurn, WorkerHandle};
use crate::protocol::closed::InboundClose;
use crate::protocol::direct::DirectSender;
use crate::protocol::dispatch::{Dispatch, Outbox};
use crate::protocol::hello::{Opened, refusal_envelope};
use crate::protocol::service::{Peer, PrefetchStep};

/// The polling interval of a connection that is about to end.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The time allowed for held and unsent replies once the connection takes no more requests.
const HALF_CLOSED_GRACE: Duration = Duration::from_secs(5);

pub(super) struct Connection {
    socket: Socket,
    shared: Arc<ListenerState>,
    permit: ConnectionPermit,
    received: ReceiveBuffer,
    /// Bytes were received that no session has seen.
    unseen: bool,
    /// Something was sent or handled in this turn.
    made_progress: bool,
    /// When to offer the requests again, if this turn had no memory for their replies.
    retry_at: Option<Micros>,
    /// Set when the connection takes no more requests.
    ending: Option<Box<CloseReason>>,
    out: SendQueue,
    /// The accounting of unread replies. `None` for servers and coordinators.
    unread: Option<Unread>,
    unhandled: Option<Unhandled>,
    dispatch: Dispatch,
    /// The value of `Identity::blocklist_version` when the peer was last checked.
    admitted: u64,
}

/// Why a connection ends.
enum CloseReason {
    /// The peer has closed, or has half-closed and waits for replies.
    PeerClosed,
    /// The socket failed.
    SocketError(io::Error),
    /// The peer sent its reason for closing.
    PeerRefused(Refusal),
    /// This side refuses.
    Refuse(Refusal),
    /// The listener stops.
    Stopping,
    /// The connection is evicted.
    Evicted,
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::SocketError(error)
    }
}

impl From<InboundClose> for CloseReason {
    fn from(parting: InboundClose) -> Self {
        match parting {
            InboundClose::PeerRefused(refusal) => Self::PeerRefused(refusal),
            InboundClose::Refuse(refusal) => Self::Refuse(refusal),
        }
    }
}

impl Connection {
    /// Opens `socket`, which was the `number`th to be accepted, and gives it to `worker`.
    pub(super) async fn serve(
        socket: Unwatched,
        number: u64,
        shared: Arc<ListenerState>,
        worker: WorkerHandle,
        permit: ConnectionPermit,
    ) {
        let socket = match socket.watch() {
            Ok(stream) => Socket::from(stream),
            Err(error) => {
                static FAILED: LogThrottle = LogThrottle::new();
                let has_closed = error.kind() == io::ErrorKind::BrokenPipe;
                if !has_closed && let Some(times) = FAILED.count(clock::now()) {
                    tracing::warn!(%error, times, "cannot set up a connection");
                }
                return;
            }
        };
        let address = socket.stream().describe_peer();
        let accepted = clock::now();
        let opened = tokio::select! {
            opened = Self::open(&socket, &shared, &permit, &address) => opened,
            () = permit.evicted() => None,
        };
        if let Some(opened) = opened {
            let peer = Peer {
                party: opened.peer,
                principal: opened.principal,
                cluster: opened.cluster,
                version: opened.version,
                address,
                number,
                accepted,
            };
            let wake = permit.wake.clone();
            worker.add(Self::new(socket, shared, permit, peer, &opened.rest), wake);
        }
    }

    /// Runs the handshake. On failure gives the peer time to read the refusal, and returns `None`.
    async fn open(
        socket: &Socket,
        shared: &ListenerState,
        permit: &ConnectionPermit,
        address: &str,
    ) -> Option<Opened> {
        match handshake::accept(socket, &shared.identity).await {
            Ok(opened) if permit.authenticate(clock::now(), &opened) => return Some(opened),
            Ok(opened) => {
                let refusal = refusal_envelope(&Refusal::Busy, opened.local, opened.peer);
                // Best effort: else the peer sees it closed.
                let _ = socket.send(&refusal);
            }
            Err(error) => {
                error.log(&address);
                // Do not linger for a silent peer: there may be thousands of them.
                if matches!(error, HandshakeError::Timeout) {
                    return None;
                }
            }
        }
        handshake::linger(socket).await;
        None
    }

    fn new(
        socket: Socket,
        shared: Arc<ListenerState>,
        permit: ConnectionPermit,
        peer: Peer,
        first: &[u8],
    ) -> Self {
        let role = peer.principal.role(peer.party);
        let is_served = !matches!(role, Role::Server | Role::Coordinator);
        if is_served {
            socket.stream().confine(&shared.local_buffers);
        }
        Self {
            socket,
            dispatch: Dispatch::new(shared.router.clone(), peer, permit.wake.clone()),
            // The first turn checks the peer again if any name was ever blocked.
            admitted: 0,
            unread: is_served.then(|| Unread::new(&permit)),
            unhandled: Unhandled::new(&permit),
            permit,
            unseen: !first.is_empty(),
            received: ReceiveBuffer::new(first),
            made_progress: false,
            retry_at: None,
            ending: None,
            out: SendQueue::default(),
            shared,
        }
    }

    /// Checks that the peer has not been blocked since it connected.
    #[inline]
    fn admit(&mut self) -> Result<(), CloseReason> {
        let identity = &self.shared.identity;
        let blocklist_version = identity.blocklist_version();
        if self.admitted != blocklist_version {
            let admitted = identity.admit(&self.dispatch.peer().principal);
            admitted.map_err(CloseReason::Refuse)?;
            self.admitted = blocklist_version;
        }
        Ok(())
    }

    /// Takes a step of a turn, unless an earlier step has ended the connection.
    #[inline]
    fn step(&mut self, step: impl FnOnce(&mut Self) -> Result<(), CloseReason>) {
        if self.ending.is_none()
            && let Err(reason) = step(self)
        {
            self.ending = Some(Box::new(reason));
        }
    }

    #[inline]
    fn flush(&mut self) -> Result<(), CloseReason> {
        self.made_progress |= self.out.unsent() > 0 && self.out.flush(&self.socket)? > 0;
        Ok(())
    }

    /// Releases held replies, and offers the received bytes to the sessions.
    #[inline]
    fn answer(&mut self, now: Micros, is_woken: bool) -> Result<(), CloseReason> {
        if self.shared.stopping.load(Ordering::Acquire) {
            return Err(CloseReason::Stopping);
        }
        if self.permit.is_evicted() {
            return Err(CloseReason::Evicted);
        }
        // A blocked peer gets no held reply either, so this comes before the poll (invariant 5).
        self.admit()?;
        self.flush()?;
        if (is_woken || self.dispatch.holds()) && self.dispatch.poll(now, &mut self.out) {
            self.made_progress = true;
        }
        if (self.unseen || self.dispatch.left()) && self.may_read() {
            self.retry_at = self.unread.as_mut().and_then(|unread| unread.must_wait(now));
            if self.retry_at.is_some() {
                // The clients whose replies fill the memory need the buffers more.
                self.socket.stream().return_shares();
                self.unseen = true;
                return Ok(());
            }
            self.unseen = false;
            let local = self.shared.identity.party();
            let pending = self.received.pending();
            let send = |front: &_, back: &_| self.socket.send_parts(front, back);
            // A reply may bypass the queue only if it overtakes nothing.
            let direct =
                (self.out.unsent() == 0).then(|| DirectSender::new(&send, self.out.max_bytes()));
            let out = &mut self.out;
            let direct = direct.as_ref();
            let dispatched = self.dispatch.handle(now, local, pending, out, direct);
            self.received.consume(dispatched.taken, dispatched.needed);
            self.made_progress |= dispatched.outcome?;
        }
        Ok(())
    }

    /// Frees the receive buffer of a connection that takes no more requests.
    fn drop_requests(&mut self) {
        self.received = ReceiveBuffer::default();
        self.unhandled = None;
    }

    /// Makes room for a large envelope that has begun. Returns when to try again if there is none.
    #[cold]
    fn grow_for_envelope(&mut self, now: Micros) -> Option<Micros> {
        let retry_at = self.unhandled.as_mut().and_then(|unhandled| unhandled.must_wait(now));
        if retry_at.is_none() {
            self.received.grow();
            // The time that it has waited does not count as a stall.
            self.permit.record_activity(now);
        }
        retry_at
    }

    /// Updates the count of the bytes that its requests pin.
    #[inline]
    fn count_unhandled(&mut self, awaits_peer: bool) {
        if let Some(unhandled) = &mut self.unhandled {
            unhandled.set(self.received.pinned(), awaits_peer);
        }
    }

    /// When the connection has its next turn.
    #[inline]
    fn next_turn(&mut self, now: Micros, made_progress: bool, had_replies: bool) -> NextTurn {
        if self.ending.is_some() || self.permit.is_evicted() {
            return NextTurn::Never;
        }
        if let Some(at) = self.retry_at.take() {
            return NextTurn::At(at);
        }
        let reads = self.may_read();
        let left = self.dispatch.left();
        // Sessions may have stopped because the send queue was full.
        if (reads && self.unseen)
            || (made_progress && (left || (had_replies && self.dispatch.holds())))
        {
            self.wait_for_turn();
            return NextTurn::Soon;
        }
        let bytes = reads && !left;
        if bytes
            && self.received.must_grow()
            && let Some(at) = self.grow_for_envelope(now)
        {
            return NextTurn::At(at);
        }
        NextTurn::When { bytes, writable: self.out.unsent() > 0 }
    }

    /// Updates the count of unread bytes. It includes held replies, which also take memory.
    #[inline]
    fn count_unread(&mut self) {
        if let Some(unread) = &mut self.unread {
            let held = self.dispatch.held();
            unread.set(self.out.unsent(), held);
            let encrypted = if self.out.unsent() > 0 { self.socket.pinned() } else { 0 };
            unread.set_pinned(self.out.pinned() + encrypted + held);
        }
    }

    /// Exempts the client from eviction while it waits for the worker rather than for its peer.
    fn wait_for_turn(&self) {
        self.unread.as_ref().inspect(|unread| unread.exempt_from_eviction());
    }

    fn may_read(&mut self) -> bool {
        if let Some(unread) = &self.unread {
            // Such a client waits for its peer and not for its turn, so it can be evicted.
            if self.out.unsent() > 0 && unread.is_full() {
                return false;
            }
            self.out.limit(unread.max_bytes());
        }
        Dispatch::may_offer(&self.out)
    }

    /// Lets held replies go out, within [`HALF_CLOSED_GRACE`] and by the deadline of a stop.
    async fn finish_held(&mut self) {
        let by = clock::now() + HALF_CLOSED_GRACE;
        while self.admit().is_ok() {
            let now = clock::now();
            self.dispatch.poll(now, &mut self.out);
            if self.out.flush(&self.socket).is_err() {
                return;
            }
            self.count_unread();
            let by = by.min(self.shared.stop_by());
            let is_done = !self.dispatch.holds() && self.out.unsent() == 0;
            let gives_up = self.permit.is_evicted() && (!self.dispatch.holds() || !self.may_read());
            if is_done || gives_up || now >= by {
                return;
            }
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
    }

    async fn end(mut self: Box<Self>, end: CloseReason) {
        use CloseReason::{Evicted, PeerClosed, PeerRefused, Refuse, SocketError, Stopping};
        if matches!(end, PeerClosed | Stopping | Evicted) {
            self.finish_held().await;
        }
        let Peer { address, party, .. } = self.dispatch.peer();
        let unread = self.out.unsent();
        let refusal = match end {
            PeerClosed => return tracing::debug!(%address, "the peer closed"),
            SocketError(error) => return tracing::debug!(%address, %error, "the connection broke"),
            PeerRefused(refusal) => return tracing::info!(%address, %refusal, "the peer refused"),
            Evicted if unread > 0 => {
                return tracing::warn!(%address, unread, "closed: the peer does not read what it asked for");
            }
            Evicted => Refusal::Busy,
            Stopping => Refusal::Stopping,
            Refuse(refusal) => refusal,
        };
        tracing::info!(%address, %refusal, "refused the peer");
        let bytes = refusal_envelope(&refusal, self.shared.identity.party(), *party);
        self.out.buffer().extend_from_slice(&bytes);
        // Best effort: a peer that doesn't read isn't waited for.
        if self.out.flush(&self.socket).is_ok() {
            drop(self.dispatch);
            handshake::linger(&self.socket).await;
        }
    }
}

impl EventSource for Connection {
    fn socket(&self) -> Option<&Socket> {
        Some(&self.socket)
    }

    fn is_client(&self) -> bool {
        self.unread.is_some()
    }

    fn handle_writable(&mut self) {
        self.wait_for_turn();
    }

    /// Closes a client with a backlog at once, so the worker builds no megabytes of useless
    /// replies.
    fn handle_socket_error(&mut self) {
        if self.is_client() && self.dispatch.left() {
            self.step(|_| Err(io::Error::from(io::ErrorKind::ConnectionReset).into()));
        }
    }

    fn receive(&mut self) -> Option<usize> {
        // Further requests stay in the socket until these are handled, which slows the sender.
        if self.unseen || self.dispatch.left() || !self.socket.may_have_bytes() || !self.may_read()
        {
            return None;
        }
        if self.received.must_grow() {
            return None;
        }
        let reads_ahead = self.unhandled.as_ref().is_none_or(Unhandled::may_read_ahead);
        // An error or the stream's end counts as an arrival, because closing needs a turn.
        let mut arrived = Some(0);
        self.step(|this| {
            let moved = match reads_ahead {
                true => this.received.fill(&this.socket),
                false => this.received.fill_sparingly(&this.socket),
            };
            match moved? {
                Transferred::Bytes(0) => return Err(CloseReason::PeerClosed),
                Transferred::Bytes(count) => {
                    this.unseen = true;
                    arrived = Some(count);
                    if this.unhandled.as_mut().is_some_and(|it| it.is_progress(count)) {
                        this.permit.record_activity(clock::now());
                        this.count_unhandled(false);
                    }
                }
                Transferred::Blocked => arrived = None,
            }
            Ok(())
        });
        arrived
    }

    fn prefetch(&mut self, step: PrefetchStep) {
        self.dispatch.prefetch(step, self.received.pending());
    }

    fn handle(&mut self, now: Micros, is_woken: bool) {
        self.step(|this| this.answer(now, is_woken));
    }

    fn take_work(&mut self) -> u64 {
        self.dispatch.take_work()
    }

    fn finish(&mut self, now: Micros) -> NextTurn {
        let had_replies = self.out.unsent() > 0;
        self.step(Self::flush);
        let made_progress = std::mem::take(&mut self.made_progress);
        if made_progress {
            self.permit.record_activity(now);
        }
        self.count_unread();
        self.out.release_if_empty();
        self.received.shrink();
        let next = self.next_turn(now, made_progress, had_replies);
        self.count_unhandled(
            matches!(next, NextTurn::When { bytes, writable } if bytes || writable),
        );
        next
    }

    fn deadline(&self) -> Option<Micros> {
        // Behind unsent bytes no reply could leave, and a writable socket gives the next turn.
        self.dispatch.deadline().filter(|_| self.out.unsent() == 0)
    }

    fn leave(mut self: Box<Self>) {
        self.drop_requests();
        let reason = self.ending.take().map_or(CloseReason::Evicted, |reason| *reason);
        // Closing may wait for seconds, which a worker must not do.
        tokio::spawn(async move {
            self.socket.stream().rings().inspect(|rings| rings.join_runtime());
            self.end(reason).await;
        });
    }
}
