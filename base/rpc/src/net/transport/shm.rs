//! A stream of bytes through shared memory.
//!
//! The accepting side creates the [`Rings`] and hands them over a Unix socket. The socket stays. A
//! byte on it wakes a peer that has armed its doorbell, and its end is the end of the stream.
//!
//! # Invariants
//! 1. Each doorbell wakes both waiting tasks. A task that still has to wait arms again.
//! 2. Bytes that were sent before the end of the socket are received before the end of the stream.
//! 3. A ring becomes wide only after it was full and its peer has emptied it, and a process has at
//!    most [`MAX_WIDE_RINGS`]. So peers that read nothing pin little memory.
//! 4. The ring to a client grows only by shares of its listener's budget.

use std::future::poll_fn;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_memory::{Awaited, NARROW_BYTES, RING_BYTES, Rings};
use rustix::io::Errno;
use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, Shutdown,
};
use tokio::io::Interest;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::AbortHandle;

use crate::net::platform::ProcessMark;
use crate::net::polling::poller::{Poller, Watched};
use crate::net::transport::budget::{BufferBudget, BufferShare};
use crate::net::transport::watched::WatchedSocket;

/// A ring that has grown is trimmed if it carried less than [`NARROW_BYTES`] in this time.
const TRIM_AFTER: Duration = Duration::from_secs(1);
/// The maximum number of wide outgoing rings in a process. Bytes that do not fit a ring cost
/// another copy and a wait.
const MAX_WIDE_RINGS: usize = 32;
/// Doorbells that one read takes from the socket.
const MAX_DOORBELLS: usize = 64;
/// A worker reads the socket once in this many sleeps. A socket holds over 200 doorbells.
const SLEEPS_PER_READ: u32 = 8;
const WITHOUT_WAITING: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);

static WIDE_RINGS: Semaphore = Semaphore::const_new(MAX_WIDE_RINGS);

/// One end of a stream through shared memory. Dropping it ends the stream.
pub(crate) struct ShmStream(Arc<ShmState>);

struct ShmState {
    rings: Rings,
    ended: AtomicBool,
    /// Calls of [`ShmStream::arm`].
    arms: AtomicU32,
    /// One for each [`Awaited`].
    sleepers: [Mutex<RingSleeper>; 2],
    /// Held while sending or trimming.
    sending: Mutex<OutgoingRing>,
    /// Watched for reading only. Otherwise each doorbell that the peer reads would wake this side
    /// to report room.
    socket: WatchedSocket,
    /// The task that reads the socket, unless a worker has the stream.
    listening: Mutex<Option<AbortHandle>>,
}

#[derive(Default)]
struct OutgoingRing {
    width: RingWidth,
    /// `None` if the peer is no client.
    budget: Option<BufferBudget>,
    shares: Vec<BufferShare>,
    /// Whether [`trim_when_idle`] runs.
    is_watched: bool,
}

impl OutgoingRing {
    /// Takes `bytes` more from the budget, and returns whether it had them.
    fn pay(&mut self, bytes: usize) -> bool {
        let Some(budget) = &self.budget else { return true };
        budget.take(bytes).map(|share| self.shares.push(share)).is_some()
    }
}

/// The width of the outgoing ring.
#[derive(Default)]
enum RingWidth {
    #[default]
    Narrow,
    /// Narrow, and it has been full.
    TooNarrow,
    Wide {
        _permit: SemaphorePermit<'static>,
    },
}

#[derive(Default)]
struct RingSleeper {
    waker: Option<Waker>,
    /// The poller has this wait on its list.
    is_watched: bool,
}

impl ShmStream {
    /// The accepting side: creates the rings and sends them over `socket`.
    pub(crate) fn offer(socket: OwnedFd) -> io::Result<Self> {
        let (rings, file) = Rings::create()?;
        let files = [file.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        net::sendmsg(&socket, &[IoSlice::new(&[0])], &mut control, WITHOUT_WAITING)?;
        Ok(Self::new(rings, WatchedSocket::new(socket, Interest::READABLE)))
    }

    /// The connecting side: waits for the rings on `socket`.
    pub(crate) async fn take(socket: OwnedFd) -> io::Result<Self> {
        let socket = WatchedSocket::new(socket, Interest::READABLE);
        loop {
            poll_fn(|cx| socket.poll(cx, Awaited::Bytes)).await?;
            match receive_file(socket.as_fd()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                file => return Ok(Self::new(Rings::open(&file?)?, socket)),
            }
        }
    }

    fn new(rings: Rings, socket: WatchedSocket) -> Self {
        let stream = Self(Arc::new(ShmState {
            rings,
            ended: AtomicBool::new(false),
            arms: AtomicU32::new(0),
            sleepers: Default::default(),
            sending: Mutex::default(),
            socket,
            listening: Mutex::new(None),
        }));
        stream.join_runtime();
        stream
    }

    /// Starts the task that reads the doorbells. Tasks can wait for the stream only while it runs.
    pub(crate) fn join_runtime(&self) {
        let listener = DoorbellListener(self.0.clone());
        let listening = ProcessMark::current().confine(listener.run());
        let task = self.0.socket.runtime.spawn(listening);
        *self.0.listening.lock() = Some(task.abort_handle());
    }

    /// Ends that task. From now on the caller watches the socket.
    pub(crate) fn leave_runtime(&self) {
        let task = self.0.listening.lock().take();
        task.inspect(AbortHandle::abort);
        self.0.socket.unwatch();
    }

    /// Lets the outgoing ring grow only by shares of `budget`.
    pub(crate) fn confine(&self, budget: &BufferBudget) {
        self.0.sending.lock().budget = Some(budget.clone());
        self.0.rings.set_confined(true);
    }

    /// Trims the outgoing ring at once, if it has shares of a budget and is empty.
    pub(crate) fn return_shares(&self) {
        let mut ring = self.0.sending.lock();
        if !ring.shares.is_empty() {
            self.0.trim(&mut ring);
        }
    }

    /// Ends the stream in both directions.
    pub(crate) fn end(&self) {
        self.0.end();
    }

    /// Arms the doorbells for `awaited`, and returns whether any of it is ready already. The caller
    /// watches the socket, and does not read it.
    pub(crate) fn arm(&self, mut awaited: impl Iterator<Item = Awaited>) -> bool {
        // Drain before checking the rings, because epoll forgets a doorbell that was read.
        let calls = self.0.arms.fetch_add(1, Ordering::Relaxed);
        if calls.is_multiple_of(SLEEPS_PER_READ) {
            self.0.drain_doorbells();
        }
        awaited.any(|what| self.0.arm(what))
    }

    /// The Unix socket.
    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }

    /// Like `recv` on a socket that does not block.
    #[inline]
    pub(crate) fn receive(&self, into: &mut [u8]) -> Result<usize, Errno> {
        // Read the flag before the ring, or bytes sent just before the end could be lost.
        let ended = self.0.ended.load(Ordering::Acquire);
        match self.0.rings.receive(into).map_err(|_| Errno::PROTO)? {
            0 if ended => Ok(0),
            count => self.moved(count, Awaited::Writable),
        }
    }

    /// Like `sendmsg` on a socket that does not block.
    #[inline]
    pub(crate) fn send(&self, front: &[u8], back: &[u8]) -> Result<usize, Errno> {
        let state = &self.0;
        if state.ended.load(Ordering::Acquire) {
            return Err(Errno::PIPE);
        }
        let mut ring = state.sending.lock();
        if state.rings.is_confined() {
            if !state.rings.fits_confined(front.len() + back.len()) && ring.pay(NARROW_BYTES) {
                state.rings.set_confined(false);
            }
        } else if matches!(ring.width, RingWidth::TooNarrow)
            && state.rings.is_drained()
            && ring.budget.as_ref().is_none_or(BufferBudget::is_ample)
            && let Ok(_permit) = WIDE_RINGS.try_acquire()
            && ring.pay(RING_BYTES - NARROW_BYTES)
            && state.rings.widen()
        {
            ring.width = RingWidth::Wide { _permit };
        }
        let send = |bytes| state.rings.send(bytes).map_err(|_| Errno::PROTO);
        let mut count = send(front)?;
        if count == front.len() && !back.is_empty() {
            count += send(back)?;
        }
        if count == 0 && matches!(ring.width, RingWidth::Narrow) {
            ring.width = RingWidth::TooNarrow;
        }
        if state.rings.has_grown() && !std::mem::replace(&mut ring.is_watched, true) {
            let trimming = ProcessMark::current().confine(trim_when_idle(Arc::downgrade(state)));
            state.socket.runtime.spawn(trimming);
        }
        drop(ring);
        self.moved(count, Awaited::Bytes)
    }

    /// Finishes a transfer of `count` bytes, and wakes the peer if it waits for `gives`.
    #[inline]
    fn moved(&self, count: usize, gives: Awaited) -> Result<usize, Errno> {
        if count == 0 {
            return Err(Errno::AGAIN);
        }
        if self.0.rings.must_wake(gives) {
            match net::send(self.socket(), &[0], WITHOUT_WAITING) {
                // A full socket already holds doorbells that wake the peer.
                Ok(_) | Err(Errno::AGAIN) => {}
                Err(_) => self.0.end(),
            }
        }
        Ok(count)
    }

    /// Whether `what` is ready, or the stream has ended.
    #[inline]
    pub(crate) fn has(&self, what: Awaited) -> bool {
        self.0.has(what)
    }

    /// Ready when [`Self::has`]. Only the task that polled last is woken.
    pub(crate) fn poll(
        &self,
        cx: &Context<'_>,
        what: Awaited,
        poller: Option<&Poller>,
    ) -> Poll<()> {
        let state = &self.0;
        let mut sleeper = state.sleepers[what as usize].lock();
        if state.has(what) {
            poller.inspect(|poller| poller.record_work());
            return Poll::Ready(());
        }
        match &mut sleeper.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        if !sleeper.is_watched && !state.rings.is_armed(what) {
            sleeper.is_watched = true;
            drop(sleeper);
            match poller {
                Some(poller) => poller.watch(state.clone(), what),
                None => state.stop_polling(what),
            }
        }
        Poll::Pending
    }
}

impl Drop for ShmStream {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Reads the socket to its end. If the runtime drops this task, the stream ends too.
struct DoorbellListener(Arc<ShmState>);

impl DoorbellListener {
    async fn run(self) {
        let state = &self.0;
        while !state.ended.load(Ordering::Acquire)
            && poll_fn(|cx| state.socket.poll(cx, Awaited::Bytes)).await.is_ok()
        {
            state.drain_doorbells();
            state.wake_all();
        }
        state.end();
    }
}

impl Drop for DoorbellListener {
    fn drop(&mut self) {
        // `leave_runtime` drops this task too, and then the stream must go on.
        let current = self.0.listening.lock().as_ref().map(AbortHandle::id);
        if current == tokio::task::try_id() {
            self.0.end();
        }
    }
}

impl ShmState {
    /// Gives the memory of the outgoing ring back, if that is empty.
    fn trim(&self, ring: &mut OutgoingRing) {
        self.rings.trim();
        if !self.rings.has_grown() {
            ring.width = RingWidth::Narrow;
            ring.shares.clear();
            self.rings.set_confined(ring.budget.is_some());
        }
    }

    fn drain_doorbells(&self) {
        match net::recv(&self.socket, &mut [0; MAX_DOORBELLS], RecvFlags::DONTWAIT) {
            Ok((1.., _)) | Err(Errno::AGAIN) => {}
            _ => self.end(),
        }
    }

    /// Returns whether `what` is ready. If not, arms its doorbell.
    fn arm(&self, what: Awaited) -> bool {
        self.has(what) || {
            // The peer may have acted before it saw the doorbell, so check once more.
            self.rings.arm(what);
            self.has(what)
        }
    }

    fn end(&self) {
        // The peer may have closed before.
        let _ = net::shutdown(&self.socket, Shutdown::Both);
        self.ended.store(true, Ordering::Release);
        self.wake_all();
    }

    fn wake_all(&self) {
        let wakers = self.sleepers.iter().filter_map(|sleeper| sleeper.lock().waker.take());
        wakers.for_each(Waker::wake);
    }
}

impl Watched for ShmState {
    #[inline]
    fn has(&self, what: Awaited) -> bool {
        self.rings.has(what) || self.ended.load(Ordering::Acquire)
    }

    fn stop_polling(&self, what: Awaited) {
        let mut sleeper = self.sleepers[what as usize].lock();
        sleeper.is_watched = false;
        let is_over = self.arm(what);
        if let Some(waker) = sleeper.waker.take_if(|_| is_over) {
            drop(sleeper);
            waker.wake();
        }
    }
}

/// Trims the outgoing ring once it is nearly idle. Ends then, or with the stream.
async fn trim_when_idle(stream: Weak<ShmState>) {
    let mut before = None;
    let mut is_trimmed = |state: Arc<ShmState>| {
        let mut ring = state.sending.lock();
        let written = state.rings.written();
        let sent = before.replace(written).map(|before| written.wrapping_sub(before));
        if sent.is_some_and(|sent| sent < NARROW_BYTES as u64) {
            state.trim(&mut ring);
        }
        ring.is_watched = state.rings.has_grown();
        !ring.is_watched
    };
    while !stream.upgrade().is_none_or(&mut is_trimmed) {
        tokio::time::sleep(TRIM_AFTER).await;
    }
}

fn receive_file(socket: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    net::recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, flags)?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    file.ok_or_else(|| io::Error::other("the peer sent no shared memory"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[tokio::test]
    async fn the_rings_of_clients_hold_no_more_than_their_budget_and_still_carry_everything() {
        let budget = BufferBudget::new(2 * NARROW_BYTES + 1);
        let mut bytes = vec![0; RING_BYTES];
        let mut pairs = Vec::new();
        for number in 0..4 {
            let (ours, theirs) = UnixStream::pair().unwrap();
            let sender = ShmStream::offer(ours.into()).unwrap();
            let receiver = ShmStream::take(theirs.into()).await.unwrap();
            sender.confine(&budget);
            for _ in 0..2 {
                let held: usize = std::iter::from_fn(|| sender.send(&bytes, &[]).ok()).sum();
                assert!(if number < 2 {
                    held == NARROW_BYTES
                } else {
                    (1..8 << 10).contains(&held)
                });
                assert!(!sender.has(Awaited::Writable));
                assert_eq!(receiver.receive(&mut bytes), Ok(held));
                assert!(sender.has(Awaited::Writable));
            }
            pairs.push((sender, receiver));
        }
    }

    #[tokio::test]
    async fn only_a_few_rings_become_wide_and_none_whose_peer_never_read() {
        let mut bytes = vec![0; RING_BYTES];
        let mut pairs = Vec::new();
        for _ in 0..2 * MAX_WIDE_RINGS {
            let (ours, theirs) = UnixStream::pair().unwrap();
            let sender = ShmStream::offer(ours.into()).unwrap();
            let receiver = ShmStream::take(theirs.into()).await.unwrap();
            let fill =
                |bytes: &[u8]| std::iter::from_fn(|| sender.send(bytes, &[]).ok()).sum::<usize>();
            assert_eq!([fill(&bytes), fill(&bytes)], [NARROW_BYTES, 0]);
            assert_eq!(receiver.receive(&mut bytes), Ok(NARROW_BYTES));
            pairs.push((fill(&bytes), sender, receiver));
        }
        let wide = pairs.iter().filter(|(held, ..)| *held == RING_BYTES);
        assert!((1..=MAX_WIDE_RINGS).contains(&wide.count()));
    }
}
