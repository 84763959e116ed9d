//! One connection: read, handle, reply, on the worker that owns it.
//!
//! # Invariants
//! 1. All whole envelopes of one read are handled in one go, and their replies go out together.
//! 2. Nothing is read while the send queue holds more than `MAX_UNSENT` bytes. For clients the
//!    limit is `MIN_UNSENT` while they together exceed `MAX_UNREAD`. A connection waits for its own
//!    peer only.
//! 3. A connection runs only when it has bytes, room, a wake or unfinished work. Between two of
//!    its turns, the other connections of the worker have theirs.
//! 4. A peer that half-closes its socket still gets its replies, within [`HALF_CLOSED_GRACE`].
//! 5. Once a peer is blocked, none of its requests is handled and no held reply is released.
//! 6. An evicted connection takes no more requests, and waits for held replies only while its peer
//!    reads.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Role};

use super::shared::{ConnectionPermit, ListenerState, Unread};
use crate::buffer::ReceiveBuffer;
use crate::clock;
use crate::closed::Parting;
use crate::dispatch::{Dispatch, Outbox};
use crate::handshake::{self, HandshakeError};
use crate::hello::{Opened, refusal_envelope};
use crate::poller::Poller;
use crate::polling::pause;
use crate::send::SendQueue;
use crate::service::Peer;
use crate::socket::{Socket, Transferred, Unwatched};
use crate::throttle::LogThrottle;

/// The polling interval of a connection that is about to end.
const ENDING_TICK: Duration = Duration::from_millis(1);
/// How long replies may take that are held or unsent when no more requests are taken.
const HALF_CLOSED_GRACE: Duration = Duration::from_secs(5);
/// How long a lone connection reads its socket directly. The worker's other tasks wait meanwhile.
const MAX_DIRECT_POLL: Duration = Duration::from_micros(30);

pub(super) struct Connection {
    socket: Socket,
    shared: Arc<ListenerState>,
    poller: Arc<Poller>,
    place: ConnectionPermit,
    received: ReceiveBuffer,
    /// Bytes were received that no session has seen.
    unseen: bool,
    /// The socket may have bytes.
    readable: bool,
    out: SendQueue,
    /// None for servers and coordinators.
    unread: Option<Unread>,
    dispatch: Dispatch,
    /// The value of `Identity::blockings` when the peer was last checked.
    admitted: u64,
}

/// Why a connection ends.
enum CloseReason {
    /// The peer sends nothing more: it closed, or ended its side and waits for replies.
    Silent,
    /// The socket failed.
    Gone(io::Error),
    /// The peer said why it closes.
    Told(Refusal),
    /// This side refuses.
    Refuse(Refusal),
    /// The connection was evicted while this many bytes of replies were unsent.
    Stalled(usize),
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::Gone(error)
    }
}

impl From<Parting> for CloseReason {
    fn from(parting: Parting) -> Self {
        match parting {
            Parting::Told(refusal) => Self::Told(refusal),
            Parting::Refuse(refusal) => Self::Refuse(refusal),
        }
    }
}

impl Connection {
    /// Serves `socket`, which was the `number`th to be accepted, until it ends.
    pub(super) async fn serve(
        socket: Unwatched,
        number: u64,
        shared: Arc<ListenerState>,
        poller: Arc<Poller>,
        place: ConnectionPermit,
    ) {
        let socket = match socket.watch() {
            Ok(stream) => Socket::from(stream),
            Err(error) => {
                static FAILED: LogThrottle = LogThrottle::new();
                let has_left = error.kind() == io::ErrorKind::BrokenPipe;
                if !has_left && let Some(times) = FAILED.count(clock::now()) {
                    tracing::warn!(%error, times, "cannot set up a connection");
                }
                return;
            }
        };
        let address = socket.stream().describe_peer();
        let opened = tokio::select! {
            opened = Self::open(&socket, &shared, &place, &address) => opened,
            () = place.evicted() => None,
        };
        if let Some(opened) = opened {
            let peer = Peer {
                party: opened.peer,
                proved: opened.proved,
                cluster: opened.cluster,
                address,
                number,
            };
            let connection = Self::new(socket, shared, poller, place, peer, &opened.rest);
            Box::pin(connection.run()).await;
        }
    }

    /// Runs the handshake. On failure gives the peer time to read the refusal, and returns `None`.
    async fn open(
        socket: &Socket,
        shared: &ListenerState,
        place: &ConnectionPermit,
        address: &str,
    ) -> Option<Opened> {
        match handshake::accept(socket, &shared.identity).await {
            Ok(opened) if place.prove(clock::now(), &opened) => return Some(opened),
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
        poller: Arc<Poller>,
        place: ConnectionPermit,
        peer: Peer,
        first: &[u8],
    ) -> Self {
        let role = peer.proved.role(peer.party);
        let is_served = !matches!(role, Role::Server | Role::Coordinator);
        Self {
            socket,
            dispatch: Dispatch::new(shared.router.clone(), peer, place.wake.clone()),
            // The first turn checks the peer again if any name was ever blocked.
            admitted: 0,
            unread: is_served.then(|| Unread::new(&place)),
            place,
            unseen: !first.is_empty(),
            received: ReceiveBuffer::new(first),
            readable: false,
            out: SendQueue::default(),
            shared,
            poller,
        }
    }

    async fn run(mut self) {
        let end = loop {
            // Taken first: a stop or an eviction after the checks below leaves a new wake.
            let woken = self.place.wake.take();
            if self.shared.stopping.load(Ordering::Acquire) {
                self.finish_held(self.shared.stop_by()).await;
                break CloseReason::Refuse(Refusal::Stopping);
            }
            if self.place.is_evicted() {
                self.finish_held(clock::now() + HALF_CLOSED_GRACE).await;
                break match self.out.unsent() {
                    0 => CloseReason::Refuse(Refusal::Busy),
                    unread => CloseReason::Stalled(unread),
                };
            }
            match self.turn(woken) {
                Err(CloseReason::Silent) => {
                    self.finish_held(clock::now() + HALF_CLOSED_GRACE).await;
                    break CloseReason::Silent;
                }
                Err(end) => break end,
                // Do not yield while the buffer is over the budget.
                Ok(_) if self.place.is_evicted() => {}
                Ok(moved) => {
                    if let Err(error) = self.next_turn(moved).await {
                        break error.into();
                    }
                }
            }
        };
        self.end(end).await;
    }

    /// Waits for the next turn. `moved` is the result of the last one.
    async fn next_turn(&mut self, moved: Option<Micros>) -> io::Result<()> {
        if let Some(now) = moved {
            self.place.use_at(now);
        }
        let goes_on = moved.is_some() && (self.dispatch.left() || self.dispatch.holds());
        let awaits_only_bytes =
            moved.is_some() && !goes_on && !self.unseen && self.out.unsent() == 0;
        if awaits_only_bytes && self.socket.stream().is_alone() && self.poll_directly().await? {
            return Ok(());
        }
        let mut has_waited = false;
        poll_fn(|cx| {
            if self.has_work(cx)? || goes_on {
                return Poll::Ready(io::Result::Ok(()));
            }
            has_waited = true;
            Poll::Pending
        })
        .await?;
        self.poller.note_work();
        if !has_waited {
            self.poller.give_way(clock::now()).await;
        }
        Ok(())
    }

    /// Reads the socket for a moment, which saves a lone connection the way through epoll. Returns
    /// whether bytes came.
    async fn poll_directly(&mut self) -> io::Result<bool> {
        self.socket.stream().unwatch();
        self.poller.note_work();
        let now = clock::now();
        self.poller.give_way(now).await;
        while self.socket.stream().is_alone() && clock::now() < now + MAX_DIRECT_POLL {
            match self.received.fill(&self.socket)? {
                Transferred::Blocked => pause(),
                Transferred::Bytes(count) => {
                    // The next turn finds the end of the stream by reading again.
                    (self.unseen, self.readable) = (count > 0, count == 0);
                    return Ok(true);
                }
            }
        }
        self.poller.forget_arrivals();
        Ok(false)
    }

    /// Its peer may have been blocked since it connected.
    #[inline]
    fn admit(&mut self) -> Result<(), CloseReason> {
        let identity = &self.shared.identity;
        let blockings = identity.blockings();
        if self.admitted != blockings {
            let admitted = identity.admit(&self.dispatch.peer().proved);
            admitted.map_err(CloseReason::Refuse)?;
            self.admitted = blockings;
        }
        Ok(())
    }

    /// Sends, receives and handles once, without waiting. Returns the time if there was progress.
    #[inline]
    fn turn(&mut self, woken: bool) -> Result<Option<Micros>, CloseReason> {
        self.admit()?;
        let mut moved = None;
        if self.out.unsent() > 0 && self.out.flush(&self.socket)? > 0 {
            moved = Some(clock::now());
        }
        if woken || self.dispatch.holds() {
            let now = clock::now();
            if self.dispatch.poll(now, &mut self.out) {
                self.out.flush(&self.socket)?;
                moved = Some(now);
            }
        }
        if std::mem::take(&mut self.readable)
            && self.may_read()
            && !self.unseen
            && !self.dispatch.left()
        {
            match self.received.fill(&self.socket)? {
                Transferred::Bytes(0) => return Err(CloseReason::Silent),
                Transferred::Bytes(_) => self.unseen = true,
                Transferred::Blocked => {}
            }
        }
        if self.may_read() && (self.unseen || self.dispatch.left()) {
            let now = clock::now();
            let outcome = self.handle(now);
            let flushed = self.out.flush(&self.socket)?;
            if outcome? || flushed > 0 {
                moved = Some(now);
            }
        }
        self.count_unread();
        self.out.rest();
        self.received.shrink();
        self.place.set_unhandled(self.received.pinned());
        Ok(moved)
    }

    /// Frees the receive buffer of a connection that takes no more requests.
    fn drop_requests(&mut self) {
        self.received = ReceiveBuffer::default();
        self.place.set_unhandled(0);
    }

    /// Replies that are held count, too: they take memory like others.
    #[inline]
    fn count_unread(&mut self) {
        if let Some(unread) = &mut self.unread {
            unread.set(self.out.unsent(), self.dispatch.held());
        }
    }

    fn may_read(&mut self) -> bool {
        if let Some(unread) = &self.unread {
            self.out.limit(unread.most());
        }
        Dispatch::may_offer(&self.out)
    }

    /// Offers the received bytes to the sessions. False: they left all envelopes for later.
    fn handle(&mut self, now: Micros) -> Result<bool, CloseReason> {
        self.unseen = false;
        let local = self.shared.identity.party();
        let pending = self.received.pending();
        let dispatched = self.dispatch.handle(now, local, pending, &mut self.out);
        self.received.consume(dispatched.taken, dispatched.needed);
        Ok(dispatched.outcome?)
    }

    /// Whether there are bytes, room for bytes, or a wake. If not, the task is woken when there are.
    #[inline]
    fn has_work(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let reads = self.may_read() && !self.dispatch.left();
        self.readable = reads && self.socket.poll_readable(cx)?.is_ready();
        Ok(self.readable
            || self.place.wake.poll_raised(cx).is_ready()
            || (self.out.unsent() > 0 && self.socket.stream().poll_writable(cx)?.is_ready()))
    }

    /// Lets held replies go out, until `by` or the deadline of a stop.
    async fn finish_held(&mut self, by: Micros) {
        self.drop_requests();
        while self.admit().is_ok() {
            let now = clock::now();
            self.dispatch.poll(now, &mut self.out);
            if self.out.flush(&self.socket).is_err() {
                return;
            }
            self.count_unread();
            let by = by.min(self.shared.stop_by());
            let is_done = !self.dispatch.holds() && self.out.unsent() == 0;
            let is_cut = self.place.is_evicted() && (!self.dispatch.holds() || !self.may_read());
            if is_done || is_cut || now >= by {
                return;
            }
            tokio::time::sleep(ENDING_TICK).await;
        }
    }

    async fn end(mut self, end: CloseReason) {
        self.drop_requests();
        let Peer { address, party, .. } = self.dispatch.peer();
        match end {
            CloseReason::Silent => tracing::debug!(%address, "the peer closed"),
            CloseReason::Gone(error) => tracing::debug!(%address, %error, "the connection broke"),
            CloseReason::Told(refusal) => tracing::info!(%address, %refusal, "the peer refused"),
            CloseReason::Stalled(unread) => {
                tracing::warn!(%address, unread, "closed: the peer does not read what it asked for");
            }
            CloseReason::Refuse(refusal) => {
                tracing::info!(%address, %refusal, "refused the peer");
                let from = self.shared.identity.party();
                let bytes = refusal_envelope(&refusal, from, *party);
                self.out.buffer().extend_from_slice(&bytes);
                // Best effort: a peer that doesn't read isn't waited for.
                if self.out.flush(&self.socket).is_ok() {
                    drop(self.dispatch);
                    handshake::linger(&self.socket).await;
                }
            }
        }
    }
}
