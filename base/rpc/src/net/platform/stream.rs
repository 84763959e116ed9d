//! A TCP stream that uses only what tokio offers on every system.
//!
//! Tokio reads a socket only after its runtime has seen an event for it. So polling this stream would find
//! nothing, and its users sleep instead.

use std::io;
use std::net::Shutdown;
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::net::TcpStream;

use crate::net::transport::{Transferred, Transport, configure_tcp};

/// A connected stream that never blocks. Elsewhere than on Linux, it is the only kind.
pub(crate) struct PortableStream(pub(crate) TcpStream);

impl PortableStream {
    pub(crate) fn new(socket: TcpStream) -> io::Result<Self> {
        configure_tcp(&SockRef::from(&socket))?;
        Ok(Self(socket))
    }

    pub(crate) fn transport(&self) -> Transport {
        Transport::Tcp
    }

    pub(crate) fn receive(&self, into: &mut [u8]) -> io::Result<Transferred> {
        transferred(self.0.try_read(into))
    }

    pub(crate) fn send(&self, bytes: &[u8]) -> io::Result<Transferred> {
        transferred(self.0.try_write(bytes))
    }

    /// Sends from one of the two, because a vectored write can raise `SIGPIPE`.
    pub(crate) fn send_both(&self, front: &[u8], back: &[u8]) -> io::Result<Transferred> {
        self.send(if front.is_empty() { back } else { front })
    }

    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_read_ready(cx)
    }

    pub(crate) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_write_ready(cx)
    }
}

/// The rest of what links ask of Linux's `Stream`.
#[cfg_attr(target_os = "linux", expect(dead_code))]
impl PortableStream {
    /// The stream stays readable until a read blocks, so no bytes are left without an event.
    pub(crate) fn has_pending(&self) -> bool {
        false
    }

    /// Only a read can tell.
    pub(crate) fn is_empty(&self) -> bool {
        false
    }

    /// The kernel does not tell, so every peer must prove itself by TLS.
    pub(crate) fn is_of_same_user(&self, _or_root: bool) -> io::Result<bool> {
        Ok(false)
    }

    /// Tokio watches the stream for as long as it lives.
    pub(crate) fn unwatch(&self) {}

    pub(crate) fn shutdown(&self, how: Shutdown) {
        // The peer may have closed before; either way the direction is shut.
        let _ = SockRef::from(&self.0).shutdown(how);
    }
}

fn transferred(result: io::Result<usize>) -> io::Result<Transferred> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Transferred::Blocked),
        result => result.map(Transferred::Bytes),
    }
}
