//! The bytes that wait in a client's socket. They are few, unless the socket has a share of its listener's budget.

use std::os::fd::BorrowedFd;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::sockopt::set_socket_send_buffer_size;
use rustix::time::Timespec;
use socket2::SockRef;

use super::budget::{BufferBudget, BufferShare};

/// The size of a Unix socket's buffer without a share, with one, and with one of an ample budget.
const SMALL: usize = 8 << 10;
const MEDIUM: usize = 256 << 10;
const LARGE: usize = 2 << 20;
/// The bytes that a TCP socket takes beyond those in flight, without a share and with one.
const TCP_SMALL: usize = 16 << 10;
const TCP_LARGE: usize = 1 << 20;

#[derive(Clone, Copy)]
pub(super) enum SocketKind {
    Unix,
    Tcp,
}

pub(super) struct SendBuffer {
    kind: SocketKind,
    budget: BufferBudget,
    share: Mutex<Option<BufferShare>>,
}

impl SendBuffer {
    pub(super) fn new(socket: BorrowedFd<'_>, kind: SocketKind, budget: &BufferBudget) -> Self {
        let buffer = Self { kind, budget: budget.clone(), share: Mutex::default() };
        buffer.resize(socket, None);
        buffer
    }

    /// Takes a share if the budget has one, because the socket has not taken all of `wanted` bytes.
    #[cold]
    pub(super) fn enlarge(&self, socket: BorrowedFd<'_>, wanted: usize) {
        let mut share = self.share.lock();
        if share.is_some() {
            return;
        }
        *share = match self.kind {
            SocketKind::Unix if self.budget.is_ample() => self.budget.take(LARGE),
            SocketKind::Unix => self.budget.take(MEDIUM),
            // TCP works without a share, and only large replies gain from one: they take fewer wake-ups.
            SocketKind::Tcp if wanted >= MEDIUM && self.budget.is_ample() => {
                self.budget.take(TCP_LARGE)
            }
            SocketKind::Tcp => None,
        };
        if share.is_some() {
            self.resize(socket, share.as_ref());
        }
    }

    /// Gives the share back, if the peer has read what was sent.
    pub(super) fn shrink(&self, socket: BorrowedFd<'_>) {
        self.share.lock().take_if(|share| {
            self.resize(socket, None);
            // The socket is writable only while its bytes take a part of the small size.
            let mut sockets = [PollFd::new(&socket, PollFlags::OUT)];
            let is_read = poll(&mut sockets, Some(&Timespec::default())) == Ok(1);
            if !is_read {
                self.resize(socket, Some(share));
            }
            is_read
        });
    }

    /// A socket that refuses the size is closed already.
    fn resize(&self, socket: BorrowedFd<'_>, share: Option<&BufferShare>) {
        let bytes = share.map(BufferShare::num_permits);
        match self.kind {
            // The system doubles the size.
            SocketKind::Unix => {
                let _ = set_socket_send_buffer_size(socket, bytes.unwrap_or(SMALL) / 2);
            }
            SocketKind::Tcp => {
                let unsent = bytes.unwrap_or(TCP_SMALL) as u32;
                let _ = SockRef::from(&socket).set_tcp_notsent_lowat(unsent);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn large_replies_over_tcp_get_a_share_while_half_of_the_budget_is_left() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let budget = BufferBudget::new(2 * TCP_LARGE);
        let [(mut first, mut peer), (second, _other_peer)] = [(); 2].map(|()| {
            let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (listener.accept().unwrap().0, peer)
        });
        let unsent =
            |socket: &TcpStream| SockRef::from(socket).tcp_notsent_lowat().unwrap() as usize;
        let buffers = [&first, &second]
            .map(|socket| SendBuffer::new(socket.as_fd(), SocketKind::Tcp, &budget));
        buffers[0].enlarge(first.as_fd(), MEDIUM - 1);
        assert_eq!(unsent(&first), TCP_SMALL);
        buffers[0].enlarge(first.as_fd(), MEDIUM);
        buffers[1].enlarge(second.as_fd(), MEDIUM);
        assert_eq!([unsent(&first), unsent(&second)], [TCP_LARGE, TCP_SMALL]);

        first.set_nonblocking(true).unwrap();
        let sent: usize = std::iter::from_fn(|| first.write(&[0; 1 << 16]).ok()).sum();
        buffers[0].shrink(first.as_fd());
        assert!(!budget.is_ample(), "the peer has read nothing");
        peer.read_exact(&mut vec![0; sent]).unwrap();
        buffers[0].shrink(first.as_fd());
        assert!(budget.is_ample() && unsent(&first) == TCP_SMALL);
    }
}
