//! A connected socket, with or without TLS.

use std::io;
use std::net::Shutdown;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use tokio::io::Interest;

use crate::stream::Stream;
pub(crate) use crate::stream::{Transferred, Unwatched};
use crate::tls::Channel;

/// A connected socket, watched by the tokio runtime that it was made on.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: Stream,
    channel: OnceLock<Box<Channel>>,
}

impl From<Stream> for Socket {
    fn from(stream: Stream) -> Self {
        Self {
            stream,
            channel: OnceLock::new(),
        }
    }
}

impl Socket {
    /// The underlying stream.
    pub(crate) fn stream(&self) -> &Stream {
        &self.stream
    }

    /// The TLS channel, if there is one.
    pub(crate) fn channel(&self) -> Option<&Channel> {
        self.channel.get().map(|channel| &**channel)
    }

    /// Sends and receives through `channel` from now on.
    pub(crate) fn encrypt(&self, channel: Channel) -> &Channel {
        self.channel.get_or_init(|| Box::new(channel))
    }

    /// Whether TLS may have buffered bytes to read, which epoll does not see.
    #[inline]
    pub(crate) fn has_left(&self) -> bool {
        self.channel().is_some_and(Channel::has_left)
    }

    /// Frees an empty TLS buffer, and returns whether the caller may sleep on the stream.
    fn prepare_sleep(&self) -> bool {
        self.channel().is_none_or(|channel| {
            channel.rest();
            !channel.has_left()
        })
    }

    /// Reads what is there.
    #[inline]
    pub(crate) fn receive(&self, into: &mut [u8]) -> io::Result<Transferred> {
        match self.channel.get() {
            None => self.stream.receive(into),
            Some(channel) => channel.receive(&self.stream, into),
        }
    }

    /// Writes as much as the socket takes. After `Blocked`, the next call must start with the same
    /// bytes.
    #[inline]
    pub(crate) fn send(&self, bytes: &[u8]) -> io::Result<Transferred> {
        match self.channel.get() {
            None => self.stream.send(bytes),
            Some(channel) => channel.send(&self.stream, bytes),
        }
    }

    /// Whether a read may not block, without reading: bytes are there, or the stream ended.
    pub(crate) fn peek(&self) -> io::Result<Transferred> {
        if self.has_left() {
            return Ok(Transferred::Bytes(1));
        }
        self.stream.peek(&mut [0])
    }

    /// Sleeps until a read may not block. Any number of tasks may.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        if self.prepare_sleep() {
            return self.stream.readable().await;
        }
        Ok(())
    }

    /// Sleeps until a write may not block.
    pub(crate) async fn writable(&self) -> io::Result<()> {
        self.stream.writable().await
    }

    /// As [`Self::readable`], for the one task that owns the socket.
    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.prepare_sleep() {
            return self.stream.poll_readable(cx);
        }
        Poll::Ready(Ok(()))
    }

    /// As [`Self::writable`], for the one task that owns the socket.
    pub(crate) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_writable(cx)
    }

    /// Runs `read` if the socket may be readable. `Blocked` clears the readiness; bytes that arrive
    /// later raise it again.
    pub(crate) fn try_read(
        &self,
        read: impl FnOnce(&Self) -> io::Result<Transferred>,
    ) -> io::Result<Transferred> {
        if self.has_left() {
            return read(self);
        }
        self.stream.try_io(Interest::READABLE, || read(self))
    }

    /// Runs `write` when the socket may be writable; as [`Self::try_read`].
    pub(crate) fn try_write(
        &self,
        write: impl FnOnce(&Self) -> io::Result<Transferred>,
    ) -> io::Result<Transferred> {
        self.stream.try_io(Interest::WRITABLE, || write(self))
    }

    /// Sends nothing more, or ends both directions.
    pub(crate) fn shutdown(&self, how: Shutdown) {
        self.stream.shutdown(how);
    }
}
