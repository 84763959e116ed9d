//! A stream of bytes through shared memory.
//!
//! The accepting side creates the [`Rings`] and hands them over a Unix socket. The socket stays. A
//! byte on it wakes a peer that has armed its doorbell, and its end is the end of the stream.
//!
//! # Invariants
//! 1. Each doorbell wakes both waiting tasks. A task that still has to wait arms again.
//! 2. Bytes that were sent before the end of the socket are received before the end of the stream.

use std::future::poll_fn;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_memory::{Awaited, Rings};
use rustix::io::Errno;
use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, Shutdown,
};
use tokio::net::unix::pipe::Receiver;
use tokio::runtime::Handle;

use crate::poller::{Poller, Watched};

/// A ring that has grown gives its memory back when nothing was sent for this long.
const TRIM_AFTER: Duration = Duration::from_secs(1);
const WITHOUT_WAITING: SendFlags = SendFlags::NOSIGNAL.union(SendFlags::DONTWAIT);

/// One end of a stream through shared memory. Dropping it ends the stream.
pub(crate) struct ShmStream(Arc<ShmState>);

struct ShmState {
    rings: Rings,
    ended: AtomicBool,
    /// One for each [`Awaited`].
    sleepers: [Mutex<RingSleeper>; 2],
    /// Held while sending or trimming.
    sending: Mutex<()>,
    /// Tokio watches a `Receiver` for reading only. Otherwise each doorbell that the peer reads
    /// would wake this side to report room.
    socket: Receiver,
    runtime: Handle,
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
        net::sendmsg(
            &socket,
            &[IoSlice::new(&[0])],
            &mut control,
            WITHOUT_WAITING,
        )?;
        Ok(Self::new(rings, Receiver::from_owned_fd_unchecked(socket)?))
    }

    /// The connecting side: waits for the rings on `socket`.
    pub(crate) async fn take(socket: OwnedFd) -> io::Result<Self> {
        let socket = Receiver::from_owned_fd_unchecked(socket)?;
        loop {
            socket.readable().await?;
            match socket.try_io(|| receive_file(socket.as_fd())) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                file => return Ok(Self::new(Rings::open(&file?)?, socket)),
            }
        }
    }

    fn new(rings: Rings, socket: Receiver) -> Self {
        let state = Arc::new(ShmState {
            rings,
            ended: AtomicBool::new(false),
            sleepers: Default::default(),
            sending: Mutex::new(()),
            socket,
            runtime: Handle::current(),
        });
        tokio::spawn(Self(state.clone()).hear_doorbells());
        Self(state)
    }

    /// Reads the socket to its end. The stream ends with this task, also if the runtime drops it.
    async fn hear_doorbells(self) {
        let socket = &self.0.socket;
        while poll_fn(|cx| socket.poll_read_ready(cx)).await.is_ok() {
            let mut bells = [0; 64];
            let heard =
                socket.try_io(
                    || match net::recv(socket, &mut bells, RecvFlags::DONTWAIT)? {
                        // The socket is empty now, and `WouldBlock` tells tokio so.
                        (1..64, _) => Err(io::ErrorKind::WouldBlock.into()),
                        (count, _) => Ok(count),
                    },
                );
            match heard.map_err(|error| error.kind()) {
                Ok(1..) | Err(io::ErrorKind::WouldBlock) => self.0.wake_all(),
                _ => return,
            }
        }
    }

    /// The Unix socket.
    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }

    /// Like `recv` on a socket that does not block.
    #[inline]
    pub(crate) fn receive(&self, into: &mut [u8]) -> Result<usize, Errno> {
        let ended = self.0.ended.load(Ordering::Acquire);
        match self.0.rings.receive(into).map_err(|_| Errno::PROTO)? {
            0 if ended => Ok(0),
            count => self.moved(count, Awaited::Room),
        }
    }

    /// Like `sendmsg` on a socket that does not block.
    #[inline]
    pub(crate) fn send(&self, front: &[u8], back: &[u8]) -> Result<usize, Errno> {
        let state = &self.0;
        if state.ended.load(Ordering::Acquire) {
            return Err(Errno::PIPE);
        }
        let sending = state.sending.lock();
        let had_grown = state.rings.has_grown();
        let send = |bytes| state.rings.send(bytes).map_err(|_| Errno::PROTO);
        let mut count = send(front)?;
        if count == front.len() && !back.is_empty() {
            count += send(back)?;
        }
        if !had_grown && state.rings.has_grown() {
            state.runtime.spawn(trim_when_idle(Arc::downgrade(state)));
        }
        drop(sending);
        self.moved(count, Awaited::Bytes)
    }

    /// Wakes the peer if it waits for what `count` moved bytes give it.
    #[inline]
    fn moved(&self, count: usize, gives: Awaited) -> Result<usize, Errno> {
        if count == 0 {
            return Err(Errno::AGAIN);
        }
        if self.0.rings.must_wake(gives) {
            match net::send(self.socket(), &[0], WITHOUT_WAITING) {
                // A full socket has doorbells enough.
                Ok(_) | Err(Errno::AGAIN) => {}
                Err(_) => self.0.end(),
            }
        }
        Ok(count)
    }

    /// Whether there is `what`, or the stream has ended.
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
                None => state.let_go(what),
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

impl ShmState {
    fn end(&self) {
        // The peer may have closed before.
        let _ = net::shutdown(&self.socket, Shutdown::Both);
        self.ended.store(true, Ordering::Release);
        self.wake_all();
    }

    fn wake_all(&self) {
        let wakers = self
            .sleepers
            .iter()
            .filter_map(|one| one.lock().waker.take());
        wakers.for_each(Waker::wake);
    }
}

impl Watched for ShmState {
    #[inline]
    fn has(&self, what: Awaited) -> bool {
        self.rings.has(what) || self.ended.load(Ordering::Acquire)
    }

    fn let_go(&self, what: Awaited) {
        let mut sleeper = self.sleepers[what as usize].lock();
        sleeper.is_watched = false;
        let is_over = self.has(what) || {
            self.rings.arm(what);
            self.has(what)
        };
        if let Some(waker) = sleeper.waker.take_if(|_| is_over) {
            drop(sleeper);
            waker.wake();
        }
    }
}

/// Trims the outgoing ring once it is idle. Ends then, or with the stream.
async fn trim_when_idle(stream: Weak<ShmState>) {
    let mut before = None;
    let mut is_trimmed = |state: Arc<ShmState>| {
        let _sending = state.sending.lock();
        let written = state.rings.written();
        if before.replace(written) == Some(written) {
            state.rings.trim();
        }
        !state.rings.has_grown()
    };
    while !stream.upgrade().is_none_or(&mut is_trimmed) {
        tokio::time::sleep(TRIM_AFTER).await;
    }
}

fn receive_file(socket: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    net::recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        flags,
    )?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    file.ok_or_else(|| io::Error::other("the peer sent no shared memory"))
}
