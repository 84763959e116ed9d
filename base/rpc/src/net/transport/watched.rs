//! A socket that is in its runtime's `epoll` only after a task has waited for it.
//!
//! Each arrival on a registered socket wakes the thread that sleeps in `epoll`, even if no task
//! waits. So a socket leaves while a caller polls it, or while a worker has it.
//!
//! # Invariants
//! 1. A wait registers the socket. The kernel then reports what has arrived before.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use ramkeep_memory::Awaited;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

/// A socket that does not block, and that tasks can wait for.
#[derive(Debug)]
pub(crate) struct WatchedSocket {
    /// Declared before `fd`, so that it is dropped while the descriptor is open.
    events: Mutex<Option<AsyncFd<RawFd>>>,
    fd: OwnedFd,
    interest: Interest,
    pub(crate) runtime: Handle,
}

impl WatchedSocket {
    /// A socket of the current runtime.
    pub(crate) fn new(fd: OwnedFd, interest: Interest) -> Self {
        Self { events: Mutex::new(None), fd, interest, runtime: Handle::current() }
    }

    /// Leaves `epoll` until the next wait. A task that waits now is not woken any more.
    pub(crate) fn unwatch(&self) {
        *self.events.lock() = None;
    }

    /// Ready once for each event. The caller then reads or writes until the socket would block.
    #[allow(deprecated, reason = "sound here: `fd` outlives `events`")]
    pub(crate) fn poll(&self, cx: &mut Context<'_>, what: Awaited) -> Poll<io::Result<()>> {
        let mut events = self.events.lock();
        let events = match &mut *events {
            Some(events) => events,
            none => {
                let _entered = self.runtime.enter();
                none.insert(AsyncFd::with_interest(self.fd.as_raw_fd(), self.interest)?)
            }
        };
        let ready = match what {
            Awaited::Bytes => events.poll_read_ready(cx),
            Awaited::Writable => events.poll_write_ready(cx),
        };
        ready.map_ok(|mut ready| ready.clear_ready())
    }
}

impl AsFd for WatchedSocket {
    #[inline]
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[tokio::test]
    async fn bytes_that_came_while_nobody_watched_end_the_next_wait() {
        let (ours, mut peer) = UnixStream::pair().unwrap();
        let socket = WatchedSocket::new(ours.into(), Interest::READABLE | Interest::WRITABLE);
        poll_fn(|cx| socket.poll(cx, Awaited::Writable)).await.unwrap();
        socket.unwatch();
        peer.write_all(b"x").unwrap();
        poll_fn(|cx| socket.poll(cx, Awaited::Bytes)).await.unwrap();
        assert_eq!(rustix::io::read(&socket, &mut [0; 2]), Ok(1));
    }
}
