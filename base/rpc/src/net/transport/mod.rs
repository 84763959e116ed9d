//! Moves bytes between two processes. A `Stream` is TCP, a Unix socket or shared memory. A `Socket`
//! is a stream with or without TLS. `ReceiveBuffer` and `SendQueue` hold the pending bytes.
//!
//! Beside its TCP address, a server listens at abstract Unix sockets that are named after that
//! address. Such names belong to one network namespace, and end with their process.

#[cfg(target_os = "linux")]
pub(super) mod budget;
pub(super) mod buffer;
pub(super) mod send;
#[cfg(target_os = "linux")]
mod send_buffer;
#[cfg(target_os = "linux")]
pub(super) mod shm;
pub(super) mod socket;
pub(super) mod spare;
#[cfg(target_os = "linux")]
pub(super) mod stream;
#[cfg(target_os = "linux")]
mod watched;

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::str::FromStr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

#[cfg(target_os = "linux")]
pub(crate) use self::stream::Stream;
#[cfg(not(target_os = "linux"))]
pub(crate) use super::platform::stream::PortableStream as Stream;

/// Idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
/// Time between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Unanswered keepalive probes after which the connection is closed.
const KEEPALIVE_PROBES: u32 = 3;

/// Sets the options that TCP has on every system.
pub(crate) fn configure_tcp(socket: &SockRef<'_>) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    // Wine and early versions of Windows refuse the number of probes, and have their own.
    socket
        .set_tcp_keepalive(&probes.clone().with_retries(KEEPALIVE_PROBES))
        .or_else(|_| socket.set_tcp_keepalive(&probes))
}

/// The result of a read or write on a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transferred {
    /// The number of bytes. A read of zero bytes is the end of the stream.
    Bytes(usize),
    /// The operation would block.
    Blocked,
}

impl Stream {
    /// Waits for bytes and reads them. 0: the stream has ended.
    pub(crate) async fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            tokio::task::coop::cooperative(poll_fn(|cx| self.poll_readable(cx))).await?;
            if let Transferred::Bytes(count) = self.receive(into)? {
                return Ok(count);
            }
        }
    }
}

/// The transport between two processes of one user on one machine. Each side names the fastest that
/// it allows, and the slower of the two is used. All other peers use TCP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// TCP, as between machines.
    Tcp,
    /// A Unix socket.
    Unix,
    /// Rings in shared memory.
    #[default]
    Shm,
}

impl Transport {
    /// The transports other than TCP that this one allows, the fastest first.
    pub(crate) fn local_transports(self) -> impl Iterator<Item = Self> {
        [Self::Shm, Self::Unix].into_iter().filter(move |transport| *transport <= self)
    }
}

/// Text that names no transport.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a transport: use tcp, unix or shm")]
pub struct TransportError(String);

impl FromStr for Transport {
    type Err = TransportError;

    fn from_str(text: &str) -> Result<Self, TransportError> {
        let mut all = [Self::Tcp, Self::Unix, Self::Shm].into_iter();
        let named = all.find(|transport| transport.to_string() == text);
        named.ok_or_else(|| TransportError(text.to_owned()))
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Unix => "unix",
            Self::Shm => "shm",
        })
    }
}
