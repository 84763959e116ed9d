//! A connected stream that never blocks: TCP, a Unix socket, or shared memory.
//!
//! Reads and writes go straight to the system call; readiness is only for waiting.
//!
//! # Invariants
//! 1. A wait clears the readiness before the caller reads or writes. So no later event is missed.
//! 2. A read that does not fill its buffer has emptied the socket. So one arrival costs one read.

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream as StdTcp};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnix;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ramkeep_memory::Awaited;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, sockopt};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::unix::UCred;

use crate::net::auth::same_user;
use crate::net::platform::stream::PortableStream;
use crate::net::polling::PollMode;
use crate::net::polling::poller::Poller;
use crate::net::transport::budget::BufferBudget;
use crate::net::transport::send_buffer::{SendBuffer, SocketKind};
use crate::net::transport::shm::ShmStream;
use crate::net::transport::watched::WatchedSocket;
use crate::net::transport::{Transferred, Transport, configure_tcp};

/// The send buffer size of a Unix socket. The system may cap it.
const SOCKET_BUFFER: usize = 1 << 20;

/// A TCP connection is closed when its peer acknowledges or reads nothing for this long. After a
/// cut has healed, a new connection is up within a second. The old one would wait up to two minutes
/// for its next retransmission.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);

/// The origin of a connection, by which unauthenticated connections are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// An IPv4 address, or an IPv6 /64 network: one machine can use any address in its network.
    Address(IpAddr),
    /// A user of this machine, by a Unix socket.
    User(u32),
}

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        Self::Address(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            // Every local user can send from all of 127.0.0.0/8.
            IpAddr::V4(address) if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

/// A connected stream, watched by the tokio runtime that it was made on, or by a worker.
pub(crate) struct Stream {
    medium: Medium,
    /// The socket may hold bytes for which no event will come.
    left: AtomicBool,
    /// The process at the other end of a Unix socket, as the kernel named it. It is read while tokio
    /// has the socket: rustix cannot represent a peer whose pid is outside this PID namespace.
    peer: Option<UCred>,
    /// Only for a client's socket.
    send_buffer: OnceLock<SendBuffer>,
}

enum Medium {
    Tcp(WatchedSocket),
    Unix(WatchedSocket),
    Shm(ShmStream, Option<Arc<Poller>>),
    Portable(PortableStream),
}

impl From<PortableStream> for Stream {
    fn from(stream: PortableStream) -> Self {
        Self::new(Medium::Portable(stream), None)
    }
}

/// A connected stream on its way to the runtime that will watch it. It comes from tokio's
/// `into_std`, so it is non-blocking.
#[derive(Debug)]
pub(crate) enum Unwatched {
    Tcp(StdTcp),
    /// A Unix socket, with the peer's user and pid.
    Unix(StdUnix, UCred),
    /// A Unix socket whose peer waits for shared memory.
    Shm(StdUnix, UCred),
}

impl AsFd for Unwatched {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream, _) | Self::Shm(stream, _) => stream.as_fd(),
        }
    }
}

impl Unwatched {
    /// The stream, watched by the current runtime.
    pub(crate) fn watch(self) -> io::Result<Stream> {
        match self {
            Self::Tcp(stream) => Stream::tcp(stream),
            Self::Unix(stream, peer) => Stream::unix(stream, peer),
            Self::Shm(stream, peer) => {
                Ok(Stream::shm(ShmStream::offer(stream.into())?, PollMode::Never, peer))
            }
        }
    }

    /// Writes what the socket takes, without waiting.
    pub(crate) fn send(&self, bytes: &[u8]) -> io::Result<Transferred> {
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        nonblocking(|| rustix::net::send(self, bytes, flags))
    }
}

impl Stream {
    /// Takes over a connected TCP stream.
    pub(crate) fn tcp(stream: StdTcp) -> io::Result<Self> {
        configure_tcp(&SockRef::from(&stream))?;
        let fd = stream.as_fd();
        let unacknowledged = u32::try_from(TCP_USER_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
        sockopt::set_tcp_user_timeout(fd, unacknowledged)?;
        // Linear instead of exponential backoff at first, to recover quickly from a short cut.
        SockRef::from(&fd).set_tcp_thin_linear_timeouts(true)?;
        Ok(Self::new(Medium::Tcp(watched(stream.into())), None))
    }

    /// Takes over a connected Unix stream and enlarges its send buffer. The default is smaller than
    /// one replication message, so each send would block halfway.
    pub(crate) fn unix(stream: StdUnix, peer: UCred) -> io::Result<Self> {
        sockopt::set_socket_send_buffer_size(stream.as_fd(), SOCKET_BUFFER)?;
        Ok(Self::new(Medium::Unix(watched(stream.into())), Some(peer)))
    }

    /// Takes over rings. `mode` applies only on a runtime that has no poller yet.
    pub(crate) fn shm(rings: ShmStream, mode: PollMode, peer: UCred) -> Self {
        Self::new(Medium::Shm(rings, Poller::for_rings(mode)), Some(peer))
    }

    fn new(medium: Medium, peer: Option<UCred>) -> Self {
        let left = AtomicBool::new(false);
        Self { medium, left, peer, send_buffer: OnceLock::new() }
    }

    /// Limits the bytes that a client which reads nothing can leave in this stream.
    pub(crate) fn confine(&self, budget: &BufferBudget) {
        let kind = match &self.medium {
            Medium::Shm(rings, _) => return rings.confine(budget),
            Medium::Portable(_) => return,
            Medium::Tcp(_) => SocketKind::Tcp,
            Medium::Unix(_) => SocketKind::Unix,
        };
        self.send_buffer.get_or_init(|| SendBuffer::new(self.fd(), kind, budget));
    }

    /// Gives back the stream's shares of that budget, if its peer has read all.
    pub(crate) fn return_shares(&self) {
        self.rings().inspect(|rings| rings.return_shares());
        self.send_buffer.get().inspect(|buffer| buffer.shrink(self.fd()));
    }

    pub(crate) fn transport(&self) -> Transport {
        match &self.medium {
            Medium::Tcp(_) => Transport::Tcp,
            Medium::Unix(_) => Transport::Unix,
            Medium::Shm(..) => Transport::Shm,
            Medium::Portable(stream) => stream.transport(),
        }
    }

    /// Whether the peer runs on this machine as the same user, or as root if `or_root`.
    pub(crate) fn is_of_same_user(&self, or_root: bool) -> io::Result<bool> {
        let owner = match &self.medium {
            Medium::Tcp(_) | Medium::Portable(_) => {
                let socket = self.fd();
                same_user::owner(peer_of(socket)?, rustix::net::getsockname(socket)?.try_into()?)?
            }
            _ => self.peer.map(|peer| peer.uid()),
        };
        Ok(owner.is_some_and(|owner| same_user::is_mine(owner, or_root)))
    }

    /// The peer's address, for messages.
    pub(crate) fn describe_peer(&self) -> String {
        // The pid is 0 outside this PID namespace.
        let pid = self.peer.and_then(|peer| peer.pid()).filter(|pid| *pid > 0);
        let local =
            |way: &str| pid.map_or_else(|| way.to_owned(), |pid| format!("pid {pid} by {way}"));
        match &self.medium {
            Medium::Tcp(_) | Medium::Portable(_) => match peer_of(self.fd()) {
                Ok(address) => address.to_string(),
                Err(_) => "a closed connection".to_owned(),
            },
            Medium::Unix(_) => local("a Unix socket"),
            Medium::Shm(..) => local("shared memory"),
        }
    }

    /// The socket.
    #[inline]
    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        match &self.medium {
            Medium::Tcp(socket) | Medium::Unix(socket) => socket.as_fd(),
            Medium::Shm(rings, _) => rings.socket(),
            Medium::Portable(stream) => stream.0.as_fd(),
        }
    }

    /// Whether the socket may hold bytes for which no event will come.
    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }

    /// Whether a read would block, as far as that is known without a system call.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.rings().is_some_and(|rings| !rings.has(Awaited::Bytes))
    }

    /// Reads the available bytes.
    #[inline]
    pub(crate) fn receive(&self, into: &mut [u8]) -> io::Result<Transferred> {
        match &self.medium {
            Medium::Shm(rings, _) => return nonblocking(|| rings.receive(into)),
            Medium::Portable(stream) => return stream.receive(into),
            Medium::Tcp(_) | Medium::Unix(_) => {}
        }
        self.left.store(false, Ordering::Release);
        let moved = nonblocking(|| {
            rustix::net::recv(self.fd(), &mut *into, RecvFlags::DONTWAIT).map(|(_, len)| len)
        })?;
        if moved == Transferred::Bytes(into.len()) {
            self.left.store(true, Ordering::Release);
        }
        Ok(moved)
    }

    /// Writes what the stream takes.
    #[inline]
    pub(crate) fn send(&self, bytes: &[u8]) -> io::Result<Transferred> {
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        match &self.medium {
            Medium::Shm(rings, _) => nonblocking(|| rings.send(bytes, &[])),
            Medium::Portable(stream) => stream.send(bytes),
            _ => nonblocking(|| rustix::net::send(self.fd(), bytes, flags)).inspect(|moved| {
                if *moved != Transferred::Bytes(bytes.len()) {
                    self.send_buffer.get().inspect(|buffer| buffer.enlarge(self.fd(), bytes.len()));
                }
            }),
        }
    }

    /// Writes what the stream takes of `front` and then `back`, with at most one system call.
    pub(crate) fn send_both(&self, front: &[u8], back: &[u8]) -> io::Result<Transferred> {
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        let parts = [front, back].map(IoSlice::new);
        match &self.medium {
            Medium::Shm(rings, _) => nonblocking(|| rings.send(front, back)),
            Medium::Portable(stream) => stream.send_both(front, back),
            _ => nonblocking(|| {
                rustix::net::sendmsg(self.fd(), &parts, &mut Default::default(), flags)
            }),
        }
    }

    /// Ready when a read may not block. Only the task that polled last is woken.
    #[inline]
    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.has_pending() {
            ready!(self.poll(cx, Awaited::Bytes))?;
            let is_edge_triggered = matches!(self.medium, Medium::Tcp(_) | Medium::Unix(_));
            self.left.store(is_edge_triggered, Ordering::Release);
        }
        Poll::Ready(Ok(()))
    }

    /// After a blocked write: ready when a write may not block.
    pub(crate) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, Awaited::Writable)
    }

    #[inline]
    fn poll(&self, cx: &mut Context<'_>, what: Awaited) -> Poll<io::Result<()>> {
        match &self.medium {
            Medium::Tcp(socket) | Medium::Unix(socket) => socket.poll(cx, what),
            Medium::Shm(rings, poller) => rings.poll(cx, what, poller.as_deref()).map(Ok),
            Medium::Portable(stream) => match what {
                Awaited::Bytes => stream.poll_readable(cx),
                Awaited::Writable => stream.poll_writable(cx),
            },
        }
    }

    /// Takes the socket out of `epoll` until the next wait.
    pub(crate) fn unwatch(&self) {
        if let Medium::Tcp(socket) | Medium::Unix(socket) = &self.medium {
            socket.unwatch();
        }
    }

    /// Takes the stream from the runtime, for a worker. Call this on the runtime's one thread.
    pub(crate) fn leave_runtime(&self) {
        self.rings().map_or_else(|| self.unwatch(), ShmStream::leave_runtime);
    }

    /// Records that bytes may have arrived on a socket. Not for rings.
    #[inline]
    pub(crate) fn mark_readable(&self) {
        self.left.store(true, Ordering::Release);
    }

    /// Records that the peer has closed [`Self::fd`]. Reads continue until they reach the end.
    pub(crate) fn mark_closed(&self) {
        self.rings().map_or_else(|| self.mark_readable(), ShmStream::end);
    }

    /// The rings, if this is shared memory.
    #[inline]
    pub(crate) fn rings(&self) -> Option<&ShmStream> {
        match &self.medium {
            Medium::Shm(rings, _) => Some(rings),
            _ => None,
        }
    }

    /// Shuts down the sending direction, or both.
    pub(crate) fn shutdown(&self, how: Shutdown) {
        // The peer may have closed before; either way the direction is shut.
        let _ = SockRef::from(&self.fd()).shutdown(how);
    }
}

fn watched(socket: OwnedFd) -> WatchedSocket {
    WatchedSocket::new(socket, Interest::READABLE | Interest::WRITABLE)
}

fn peer_of(socket: BorrowedFd<'_>) -> rustix::io::Result<SocketAddr> {
    rustix::net::getpeername(socket)?.ok_or(Errno::NOTCONN)?.try_into()
}

#[inline]
fn nonblocking(
    mut operation: impl FnMut() -> rustix::io::Result<usize>,
) -> io::Result<Transferred> {
    loop {
        match operation() {
            Ok(bytes) => return Ok(Transferred::Bytes(bytes)),
            Err(Errno::AGAIN) => return Ok(Transferred::Blocked),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_ipv4_loopback_addresses_are_one_source() {
        let source = |text: &str| Source::from(text.parse::<IpAddr>().unwrap());
        assert_eq!(source("127.0.0.1"), source("127.8.9.1"));
        assert_eq!(source("127.0.0.1"), source("::ffff:127.0.0.2"));
        assert_ne!(source("192.0.2.1"), source("192.0.2.2"));
    }
}
