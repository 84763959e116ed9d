//! A connected socket, with or without TLS.

use std::future::poll_fn;
use std::io;
use std::net::Shutdown;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use tokio::task::coop::cooperative;

use crate::net::auth::tls::Channel;
use crate::net::transport::Stream;
pub(crate) use crate::net::transport::Transferred;
#[cfg(target_os = "linux")]
pub(crate) use crate::net::transport::stream::Unwatched;

/// A connected socket, watched by the tokio runtime that it was made on.
pub(crate) struct Socket {
    stream: Stream,
    channel: OnceLock<Box<Channel>>,
}

impl From<Stream> for Socket {
    fn from(stream: Stream) -> Self {
        Self { stream, channel: OnceLock::new() }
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

    /// Whether there may be bytes to read for which no event will come.
    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        self.stream.has_pending() || self.channel().is_some_and(Channel::has_pending)
    }

    /// Whether events or rings indicate that a read may return bytes.
    #[inline]
    #[cfg(target_os = "linux")]
    pub(crate) fn may_have_bytes(&self) -> bool {
        self.has_pending()
            || self.stream.rings().is_some_and(|rings| rings.has(ramkeep_memory::Awaited::Bytes))
    }

    /// Reads the available bytes.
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
            Some(channel) => channel.send(&self.stream, bytes, &[]),
        }
    }

    /// Writes as much of `front` and then `back` as the stream takes at once, and returns the
    /// number of bytes. The caller must send the rest next and unchanged, because some of it may be
    /// encrypted already. An error is reported when the rest is sent.
    pub(crate) fn send_parts(&self, front: &[u8], back: &[u8]) -> usize {
        let send = |front, back| match self.channel() {
            None => self.stream.send_both(front, back),
            Some(channel) => channel.send(&self.stream, front, back),
        };
        let mut sent = 0;
        while let [front, back @ [_, ..]] = parts_after(front, back, sent)
            && let Ok(Transferred::Bytes(count @ 1..)) = send(front, back)
        {
            sent += count;
        }
        sent
    }

    /// The memory that encrypted bytes keep in use after a blocked send.
    pub(crate) fn pinned(&self) -> usize {
        self.channel().map_or(0, Channel::pinned)
    }

    /// Ready when a read may not block. Only the task that polled last is woken.
    #[inline]
    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_pending() {
            return Poll::Ready(Ok(()));
        }
        self.stream.poll_readable(cx)
    }

    /// Waits for [`Self::poll_readable`]. A loop around it lets other tasks run now and then.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        cooperative(poll_fn(|cx| self.poll_readable(cx))).await
    }

    /// After a blocked write: waits until a write may not block.
    pub(crate) async fn writable(&self) -> io::Result<()> {
        cooperative(poll_fn(|cx| self.stream.poll_writable(cx))).await
    }

    /// Shuts down the sending direction, or both.
    pub(crate) fn shutdown(&self, how: Shutdown) {
        self.stream.shutdown(how);
    }
}

/// The remainders of two slices after `sent` bytes.
pub(crate) fn parts_after<'a>(front: &'a [u8], back: &'a [u8], sent: usize) -> [&'a [u8]; 2] {
    let of_front = sent.min(front.len());
    [&front[of_front..], &back[sent - of_front..]]
}
