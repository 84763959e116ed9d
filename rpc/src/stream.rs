//! A connected stream, TCP or Unix, read and written directly and never blocking.
//!
//! Polling goes straight to the system call; tokio's readiness is only for sleeping. Polling leaves
//! that readiness raised. So before a task sleeps, it reads once more under [`Stream::try_io`],
//! which clears a stale readiness.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, TcpStream as StdTcp};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream as StdUnix;
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, sockopt};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixStream};

use crate::same_user;

/// Bytes that a Unix socket takes before its peer reads, as far as the system allows.
const SOCKET_BUFFER: usize = 1 << 20;

/// A TCP connection is closed when its peer acknowledges or reads nothing for this long. After a
/// cut has healed, a new connection is up within a second. The old one would wait up to two minutes
/// for its next retransmission.
const UNACKNOWLEDGED: Duration = Duration::from_secs(3);
/// Idle time before the first TCP keepalive probe.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(2);
/// Time between keepalive probes.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);
/// Unanswered keepalive probes after which the connection is closed.
const KEEPALIVE_TRIES: u32 = 3;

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

/// A connected stream, watched by the tokio runtime that it was made on.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// A connected stream on its way to the runtime that will watch it. It comes from tokio's
/// `into_std`, so it is non-blocking.
#[derive(Debug)]
pub(crate) enum Unwatched {
    Tcp(StdTcp),
    Unix(StdUnix),
}

impl AsFd for Unwatched {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
        }
    }
}

impl Unwatched {
    /// The stream, watched by the current runtime.
    pub(crate) fn watch(self) -> io::Result<Stream> {
        match self {
            Self::Tcp(stream) => Stream::tcp(TcpStream::from_std(stream)?),
            Self::Unix(stream) => Stream::unix(UnixStream::from_std(stream)?),
        }
    }

    /// Writes what the socket takes, without waiting.
    pub(crate) fn send(&self, bytes: &[u8]) -> io::Result<Transferred> {
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        nonblocking(|| rustix::net::send(self, bytes, flags))
    }
}

/// The result of a read or write on a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transferred {
    /// This many bytes; zero of a read is the end of the stream.
    Bytes(usize),
    /// It would have blocked.
    Blocked,
}

impl Stream {
    /// Takes over a connected TCP stream.
    pub(crate) fn tcp(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let fd = stream.as_fd();
        let unacknowledged = u32::try_from(UNACKNOWLEDGED.as_millis()).unwrap_or(u32::MAX);
        sockopt::set_tcp_user_timeout(fd, unacknowledged)?;
        // Linear instead of exponential backoff at first, to recover quickly from a short cut.
        SockRef::from(&fd).set_tcp_thin_linear_timeouts(true)?;
        sockopt::set_socket_keepalive(fd, true)?;
        sockopt::set_tcp_keepidle(fd, KEEPALIVE_AFTER)?;
        sockopt::set_tcp_keepintvl(fd, KEEPALIVE_EVERY)?;
        sockopt::set_tcp_keepcnt(fd, KEEPALIVE_TRIES)?;
        Ok(Self::Tcp(stream))
    }

    /// Takes over a connected Unix stream and enlarges its send buffer. The default is smaller than
    /// one replication message, so each send would block halfway.
    pub(crate) fn unix(stream: UnixStream) -> io::Result<Self> {
        sockopt::set_socket_send_buffer_size(stream.as_fd(), SOCKET_BUFFER)?;
        Ok(Self::Unix(stream))
    }

    /// Whether the peer is on this machine.
    pub(crate) fn peer_is_local(&self) -> io::Result<bool> {
        Ok(match self {
            Self::Tcp(stream) => stream.peer_addr()?.ip().to_canonical().is_loopback(),
            Self::Unix(_) => true,
        })
    }

    /// Whether the peer runs on this machine as the same user, or as root if `or_root`. Root often
    /// forwards remote connections, so a process with credentials does not set `or_root`.
    pub(crate) fn is_of_same_user(&self, or_root: bool) -> io::Result<bool> {
        let owner = match self {
            Self::Tcp(stream) => same_user::owner(stream.peer_addr()?, stream.local_addr()?)?,
            Self::Unix(stream) => Some(sockopt::socket_peercred(stream.as_fd())?.uid.as_raw()),
        };
        Ok(owner.is_some_and(|owner| same_user::is_mine(owner, or_root)))
    }

    /// The peer's address, for messages.
    pub(crate) fn describe_peer(&self) -> String {
        match self {
            Self::Tcp(stream) => match stream.peer_addr() {
                Ok(address) => address.to_string(),
                Err(_) => "a closed connection".to_owned(),
            },
            Self::Unix(_) => "a Unix socket".to_owned(),
        }
    }

    #[inline]
    fn fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(stream) => stream.as_fd(),
            Self::Unix(stream) => stream.as_fd(),
        }
    }

    /// Reads what is there.
    #[inline]
    pub(crate) fn receive(&self, into: &mut [u8]) -> io::Result<Transferred> {
        nonblocking(|| {
            rustix::net::recv(self.fd(), &mut *into, RecvFlags::DONTWAIT).map(|(_, len)| len)
        })
    }

    /// Appends what is there to `into`, up to its capacity.
    pub(crate) fn receive_into(&self, into: &mut Vec<u8>) -> io::Result<Transferred> {
        nonblocking(|| {
            rustix::net::recv(self.fd(), spare_capacity(into), RecvFlags::DONTWAIT)
                .map(|(_, len)| len)
        })
    }

    /// Writes what the socket takes.
    #[inline]
    pub(crate) fn send(&self, bytes: &[u8]) -> io::Result<Transferred> {
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        nonblocking(|| rustix::net::send(self.fd(), bytes, flags))
    }

    /// Looks at the next byte without taking it: `byte` has it if there is one.
    pub(crate) fn peek(&self, byte: &mut [u8; 1]) -> io::Result<Transferred> {
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        nonblocking(|| rustix::net::recv(self.fd(), &mut *byte, flags).map(|(_, len)| len))
    }

    /// Sleeps until a read may not block. Any number of tasks may.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.readable().await,
            Self::Unix(stream) => stream.readable().await,
        }
    }

    /// Sleeps until a write may not block.
    pub(crate) async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.writable().await,
            Self::Unix(stream) => stream.writable().await,
        }
    }

    /// As [`Self::readable`], for the one task that owns the socket.
    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_read_ready(cx),
            Self::Unix(stream) => stream.poll_read_ready(cx),
        }
    }

    /// As [`Self::writable`], for the one task that owns the socket.
    pub(crate) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_write_ready(cx),
            Self::Unix(stream) => stream.poll_write_ready(cx),
        }
    }

    /// Runs `operation` if the socket may be ready. `Blocked` clears the readiness; a later event
    /// raises it again.
    pub(crate) fn try_io(
        &self,
        interest: Interest,
        operation: impl FnOnce() -> io::Result<Transferred>,
    ) -> io::Result<Transferred> {
        let or_would_block = || match operation()? {
            Transferred::Blocked => Err(io::ErrorKind::WouldBlock.into()),
            moved => Ok(moved),
        };
        let outcome = match self {
            Self::Tcp(stream) => stream.try_io(interest, or_would_block),
            Self::Unix(stream) => stream.try_io(interest, or_would_block),
        };
        match outcome {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Transferred::Blocked),
            other => other,
        }
    }

    /// Sends nothing more, or ends both directions.
    pub(crate) fn shutdown(&self, how: Shutdown) {
        // The peer may have closed before; either way the direction is shut.
        let _ = SockRef::from(&self.fd()).shutdown(how);
    }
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
