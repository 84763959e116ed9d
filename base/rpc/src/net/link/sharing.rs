//! A link that any number of tasks share.
//!
//! # Invariants
//! 1. Sending and receiving have a lock each. `dispatch` runs under the receive lock only, so it
//!    may send.
//! 2. Everything appended is sent in order, by the sender or, once the socket is full, by one
//!    flushing task or the link's worker; nobody needs to wait for it.
//! 3. A task that receives leaves no bytes behind for which the waiting task would not be woken.
//!    A worker reads once a turn, and comes back for the rest.
//! 4. A link that is closed stays closed, with the first reason.

use std::future::poll_fn;
use std::io;
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use ramkeep_wire::envelope::{Envelope, Header, Kind};
use ramkeep_wire::limits::MAX_UNSENT;
use ramkeep_wire::{ClusterId, Party, ProtocolVersion};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::net::clock;
use crate::net::platform::ProcessMark;
use crate::net::polling::{PollMode, PollPolicy};
use crate::net::transport::Transport;
use crate::net::transport::buffer::ReceiveBuffer;
use crate::net::transport::send::SendQueue;
use crate::net::transport::socket::{Socket, Transferred, parts_after};
use crate::protocol::closed::{Closed, deliver_batch};
use crate::protocol::dispatch::Outbox;
use crate::protocol::hello::{Opened, refusal_envelope};
use crate::protocol::receive::{Batch, Expect};
use crate::protocol::wake::Wake;

/// Why nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The link is closed.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// The peer doesn't read fast enough: `MAX_UNSENT` bytes wait for it.
    #[error("{MAX_UNSENT} bytes wait to be sent and the peer does not read them")]
    Full,
}

/// An authenticated connection to a process. Clones are the same link; dropping the last closes it.
#[derive(Clone)]
pub struct Link(Arc<LinkGuard>);

/// Closes the link when the last user drops it, even if a flushing task still runs.
struct LinkGuard(Arc<SharedLink>);

impl Drop for LinkGuard {
    fn drop(&mut self) {
        self.0.close(Closed::Here);
    }
}

pub(super) struct SharedLink {
    pub(super) socket: Socket,
    /// The runtime that watches the socket and runs flushing tasks.
    runtime: Handle,
    expect: Expect,
    cluster: ClusterId,
    version: ProtocolVersion,
    send: Mutex<SendQueue>,
    /// A flushing task is sending the queue.
    flushing: AtomicBool,
    /// Set if a worker receives on the link. It also flushes, in place of a task.
    worker: OnceLock<Wake>,
    pub(super) receive: Mutex<ReceiveBuffer>,
    pub(super) closed: OnceLock<Closed>,
    /// Sending failed. The link closes after the peer's remaining bytes are received.
    pub(super) broken: OnceLock<Closed>,
    /// One task receives for all waiting tasks: see `wait`.
    pub(super) has_poller: AtomicBool,
    pub(super) turn_is_free: Notify,
    pub(super) policy: Mutex<PollPolicy>,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link")
            .field("peer", &self.peer())
            .field("closed", &self.closed_reason())
            .finish_non_exhaustive()
    }
}

impl Link {
    pub(super) fn new(socket: Socket, opened: &Opened, mode: PollMode) -> Self {
        Self(Arc::new(LinkGuard(Arc::new(SharedLink {
            socket,
            runtime: Handle::current(),
            expect: Expect::made(opened.local, opened.peer).principal(&opened.principal),
            cluster: opened.cluster,
            version: opened.version,
            send: Mutex::new(SendQueue::of_link()),
            flushing: AtomicBool::new(false),
            worker: OnceLock::new(),
            receive: Mutex::new(ReceiveBuffer::new(&opened.rest)),
            closed: OnceLock::new(),
            broken: OnceLock::new(),
            has_poller: AtomicBool::new(false),
            turn_is_free: Notify::new(),
            policy: Mutex::new(PollPolicy::new(mode, clock::now())),
        }))))
    }

    pub(super) fn inner(&self) -> &Arc<SharedLink> {
        &self.0.0
    }

    /// The peer's party in the handshake.
    #[must_use]
    pub fn peer(&self) -> Party {
        self.inner().expect.from()
    }

    /// This process's party in the handshake.
    #[must_use]
    pub fn local(&self) -> Party {
        self.inner().expect.to()
    }

    /// The cluster that the peer named; all zero if the peer did not know it.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.inner().cluster
    }

    /// The newest version that the peer speaks.
    #[must_use]
    pub fn version(&self) -> ProtocolVersion {
        self.inner().version
    }

    #[must_use]
    pub fn transport(&self) -> Transport {
        self.inner().socket.stream().transport()
    }

    /// Whether the link uses TLS.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.inner().socket.channel().is_some()
    }

    /// A header from this process to the peer.
    #[must_use]
    pub fn header(&self, kind: Kind, correlation: u64) -> Header {
        Header::new(kind, correlation, self.peer(), self.local())
    }

    /// Whether the link is closed or broken.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner().closed.get().is_some() || self.inner().broken.get().is_some()
    }

    /// Why the link is closed, if it is. A failed send may give `Broken` first; the peer's refusal
    /// replaces it once it is received.
    #[must_use]
    pub fn closed_reason(&self) -> Option<Closed> {
        let inner = self.inner();
        inner.closed.get().or(inner.broken.get()).cloned()
    }

    /// Closes the link for all its users.
    pub fn close(&self) {
        self.inner().close(Closed::Here);
    }

    /// Stops arrivals from waking a thread until the next [`Link::poll_ready`]. Use it for a link
    /// that is polled, and on which no task sleeps.
    pub fn unwatch(&self) {
        let inner = self.inner();
        // A flushing task sleeps on the socket. The lock keeps one from starting.
        let _queue = inner.send.lock();
        if !inner.flushing.load(Ordering::Relaxed) {
            inner.socket.stream().unwatch();
        }
    }

    pub(crate) fn socket(&self) -> &Socket {
        &self.inner().socket
    }

    /// From now on a full socket raises the returned wake, and the caller calls [`Link::flush`].
    pub(crate) fn take_over_flushing(&self) -> Wake {
        self.inner().worker.get_or_init(Wake::new).clone()
    }

    /// Sends queued bytes. Returns whether some are still queued.
    #[inline]
    pub(crate) fn flush(&self) -> bool {
        let inner = self.inner();
        inner.flushing.load(Ordering::Relaxed)
            && inner
                .flush_some()
                .map_err(|error| inner.mark_broken(&error))
                .is_ok_and(|left| left > 0)
    }

    /// Bytes appended that the socket hasn't taken yet.
    #[must_use]
    pub fn unsent(&self) -> usize {
        self.inner().send.lock().unsent()
    }

    /// Calls `append` to write whole envelopes, and sends as much as the socket takes at once.
    ///
    /// # Errors
    /// When the link is closed, or too much is unsent; then `append` isn't called. When the socket
    /// breaks while sending, which says nothing of how much the peer got.
    pub fn send<T>(&self, append: impl FnOnce(&mut Vec<u8>) -> T) -> Result<T, SendError> {
        let inner = self.inner();
        if self.is_closed() {
            return Err(self.closed_reason().unwrap_or(Closed::Here).into());
        }
        let mut queue = inner.send.lock();
        if queue.unsent() >= MAX_UNSENT {
            return Err(SendError::Full);
        }
        let appended = append(queue.buffer());
        match queue.flush(&inner.socket) {
            Ok(_) if queue.unsent() == 0 || inner.flushing.load(Ordering::Relaxed) => {}
            Ok(_) => {
                inner.flushing.store(true, Ordering::Relaxed);
                match inner.worker.get() {
                    Some(worker) => worker.wake(),
                    None => {
                        let flushing = ProcessMark::current().confine(inner.clone().flush_all());
                        inner.runtime.spawn(flushing);
                    }
                }
            }
            Err(error) => {
                return Err(inner.mark_broken(&error).into());
            }
        }
        Ok(appended)
    }

    /// Sends an envelope that consists of two slices. Copies only the bytes that the stream does
    /// not take at once.
    ///
    /// # Errors
    /// As [`Link::send`].
    pub fn send_parts(&self, front: &[u8], back: &[u8]) -> Result<(), SendError> {
        self.send(|out| {
            // Queued bytes must leave first (invariant 2).
            let sent = if out.is_empty() { self.socket().send_parts(front, back) } else { 0 };
            for rest in parts_after(front, back, sent) {
                out.extend_from_slice(rest);
            }
        })
    }

    /// Reads available bytes, gives whole envelopes to `dispatch`, and returns their number. Never
    /// waits: returns 0 while another task is receiving.
    ///
    /// `dispatch` may send on this link. It must wake the task that waits for the envelope.
    pub fn try_receive(&self, dispatch: &mut dyn FnMut(Envelope<'_>)) -> usize {
        let inner = self.inner();
        let has_worker = inner.worker.get().is_some();
        if inner.flushing.load(Ordering::Relaxed) && !has_worker {
            // The caller may be polling on the thread that the flushing task needs. That task
            // meets any error again.
            let _ = inner.send.try_lock().map(|mut queue| queue.flush(&inner.socket));
        }
        let is_empty = inner.socket.stream().is_empty() && !inner.socket.has_pending();
        if is_empty || inner.closed.get().is_some() {
            return 0;
        }
        let Some(mut received) = inner.receive.try_lock() else {
            return 0;
        };
        let mut count = 0;
        loop {
            let outcome = received.fill(&inner.socket);
            if matches!(outcome, Ok(Transferred::Blocked)) {
                return count;
            }
            // Bytes may have arrived with the handshake, so dispatch even at the stream's end.
            count += inner.dispatch(&mut received, dispatch);
            match outcome {
                Ok(Transferred::Bytes(0)) => {
                    inner.close(inner.broken.get().cloned().unwrap_or(Closed::ByPeer));
                }
                Ok(_) => {}
                Err(error) => inner.close(Closed::Broken(error.to_string())),
            }
            // Invariant 3.
            let comes_back = has_worker && inner.broken.get().is_none();
            if comes_back || !inner.socket.has_pending() || inner.closed.get().is_some() {
                return count;
            }
        }
    }

    /// Waits for [`Link::poll_ready`]. Cancel safe.
    pub async fn ready(&self) {
        tokio::task::coop::cooperative(poll_fn(|cx| self.poll_ready(cx))).await;
    }

    /// Ready when there may be something to receive, or the link is closed. Only the task that
    /// polled last is woken.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        let inner = self.inner();
        if inner.closed.get().is_none()
            && let Err(error) = ready!(inner.socket.poll_readable(cx))
        {
            inner.close(Closed::Broken(error.to_string()));
        }
        Poll::Ready(())
    }
}

impl SharedLink {
    fn dispatch(
        &self,
        received: &mut ReceiveBuffer,
        dispatch: &mut dyn FnMut(Envelope<'_>),
    ) -> usize {
        let mut batch = Batch::expecting(received.pending(), self.expect);
        let (count, end) = deliver_batch(&mut batch, dispatch);
        if let Some(end) = end {
            self.end(end);
        }
        let taken = batch.taken();
        let needed = batch.needed();
        let whole = batch.peek().is_some();
        received.consume(taken, if whole { 0 } else { needed });
        count
    }

    /// Closes the link. First sends a refusal if the peer sent an invalid envelope.
    fn end(&self, reason: Closed) {
        if let Some(refusal) = reason.refusal_to_send() {
            let bytes = refusal_envelope(refusal, self.expect.to(), self.expect.from());
            let mut queue = self.send.lock();
            queue.buffer().extend_from_slice(&bytes);
            // The link is given up either way.
            let _ = queue.flush(&self.socket);
        }
        self.close(reason);
    }

    /// Records a fatal send error. The receiver closes the link after it has read the remaining
    /// bytes.
    fn mark_broken(&self, error: &io::Error) -> Closed {
        let reason = Closed::Broken(error.to_string());
        // Reading stays possible, because the peer may have sent the reason.
        self.socket.shutdown(Shutdown::Write);
        self.broken.get_or_init(|| reason).clone()
    }

    /// Also wakes all tasks that sleep on the socket, because a shutdown makes it readable.
    fn close(&self, reason: Closed) {
        if self.closed.set(reason).is_ok() {
            self.socket.shutdown(Shutdown::Both);
        }
    }

    /// Sends the rest of the queue as the socket takes it.
    async fn flush_all(self: Arc<Self>) {
        while self.closed.get().is_none() && self.broken.get().is_none() {
            match self.socket.writable().await.and_then(|()| self.flush_some()) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) => drop(self.mark_broken(&error)),
            }
        }
    }

    /// Flushes once, and returns the unsent bytes. At zero, senders flush the queue themselves
    /// again.
    fn flush_some(&self) -> io::Result<usize> {
        let mut queue = self.send.lock();
        queue.flush(&self.socket)?;
        self.flushing.store(queue.unsent() > 0, Ordering::Relaxed);
        Ok(queue.unsent())
    }
}
