//! A TCP stream that can leave its runtime's `epoll` while a caller polls it.
//!
//! An idle worker of a multi-thread runtime sleeps in `epoll`. Each arrival on a registered socket
//! wakes that worker, even if no task waits for the socket.
//!
//! # Invariants
//! 1. A wait registers the socket. The kernel then reports what has arrived before.

use std::io;
use std::net::TcpStream;
use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

/// A stream with the readiness methods of tokio's `TcpStream`.
#[derive(Debug)]
pub(crate) struct WatchedTcp {
    events: Mutex<Option<AsyncFd<Arc<TcpStream>>>>,
    stream: Arc<TcpStream>,
    runtime: Handle,
}

impl WatchedTcp {
    /// Takes over a stream of the current runtime.
    pub(crate) fn new(stream: tokio::net::TcpStream) -> io::Result<Self> {
        Ok(Self {
            events: Mutex::new(None),
            stream: Arc::new(stream.into_std()?),
            runtime: Handle::current(),
        })
    }

    /// Leaves `epoll` until the next wait. A task that waits now is not woken any more.
    pub(crate) fn unwatch(&self) {
        *self.events.lock() = None;
    }

    pub(crate) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_events(|events| events.poll_read_ready(cx).map_ok(drop))?
    }

    pub(crate) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_events(|events| events.poll_write_ready(cx).map_ok(drop))?
    }

    /// Runs `operation` if the socket may be ready. `WouldBlock` clears the readiness.
    pub(crate) fn try_io<T>(
        &self,
        interest: Interest,
        operation: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.with_events(|events| events.try_io(interest, |_| operation()))?
    }

    #[allow(deprecated, reason = "sound here: the `Arc` keeps the descriptor open")]
    fn with_events<T>(&self, look: impl FnOnce(&AsyncFd<Arc<TcpStream>>) -> T) -> io::Result<T> {
        Ok(look(match &mut *self.events.lock() {
            Some(events) => events,
            none => {
                let _entered = self.runtime.enter();
                none.insert(AsyncFd::new(self.stream.clone())?)
            }
        }))
    }
}

impl Deref for WatchedTcp {
    type Target = TcpStream;

    fn deref(&self) -> &TcpStream {
        &self.stream
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn bytes_that_came_while_nobody_watched_end_the_next_wait() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap());
        let stream = WatchedTcp::new(stream.await.unwrap()).unwrap();
        let (mut peer, _) = listener.accept().unwrap();
        poll_fn(|cx| stream.poll_write_ready(cx)).await.unwrap();
        stream.unwatch();
        peer.write_all(b"x").unwrap();
        poll_fn(|cx| stream.poll_read_ready(cx)).await.unwrap();
        assert_eq!(stream.peek(&mut [0]).unwrap(), 1);
    }
}
