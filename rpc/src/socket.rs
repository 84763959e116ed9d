//! A connected socket, in plain or encrypted.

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
    /// What carries the bytes.
    pub(crate) fn stream(&self) -> &Stream {
        &self.stream
    }

    /// What encrypts them, if anything does.
    pub(crate) fn channel(&self) -> Option<&Channel> {
        self.channel.get().map(|channel| &**channel)
    }

    /// From now on all goes through `channel`.
    pub(crate) fn encrypt(&self, channel: Channel) -> &Channel {
        self.channel.get_or_init(|| Box::new(channel))
    }

    /// Whether there may be something to read that the system does not know of.
    #[inline]
    pub(crate) fn has_left(&self) -> bool {
        self.channel().is_some_and(Channel::has_left)
    }

    /// The same, for who is about to sleep.
    fn rests(&self) -> bool {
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

    /// Writes what the socket takes. When blocked, the same bytes are to come first again.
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
        if self.rests() {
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
        if self.rests() {
            return self.stream.poll_readable(cx);
        }
        Poll::Ready(Ok(()))
    }

    /// As [`Self::writable`], for the one task that owns the socket.
    pub(crate) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_writable(cx)
    }

    /// Runs `read` when the socket may be readable. When blocked, whoever sleeps on it next is
    /// woken by what comes after `read` looked.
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
