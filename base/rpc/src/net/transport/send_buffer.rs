//! The send buffer of a client's Unix socket. It is small, unless it has a share of its listener's budget.

use std::os::fd::BorrowedFd;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::sockopt::set_socket_send_buffer_size;
use rustix::time::Timespec;

use super::budget::{BufferBudget, BufferShare};

/// The size without a share, with one, and with one of an ample budget.
const SMALL: usize = 8 << 10;
const MEDIUM: usize = 256 << 10;
const LARGE: usize = 2 << 20;

pub(super) struct SendBuffer {
    budget: BufferBudget,
    share: Mutex<Option<BufferShare>>,
}

impl SendBuffer {
    pub(super) fn new(socket: BorrowedFd<'_>, budget: &BufferBudget) -> Self {
        resize(socket, SMALL);
        Self { budget: budget.clone(), share: Mutex::default() }
    }

    /// Takes a share, if the budget has one.
    #[cold]
    pub(super) fn enlarge(&self, socket: BorrowedFd<'_>) {
        let mut share = self.share.lock();
        if share.is_none() {
            *share = self.budget.take(if self.budget.is_ample() { LARGE } else { MEDIUM });
            share.as_ref().inspect(|share| resize(socket, share.num_permits()));
        }
    }

    /// Gives the share back, if the peer has read what was sent.
    pub(super) fn shrink(&self, socket: BorrowedFd<'_>) {
        self.share.lock().take_if(|share| {
            resize(socket, SMALL);
            // The socket is writable only while its bytes take at most a quarter of the buffer.
            let mut sockets = [PollFd::new(&socket, PollFlags::OUT)];
            let is_read = poll(&mut sockets, Some(&Timespec::default())) == Ok(1);
            if !is_read {
                resize(socket, share.num_permits());
            }
            is_read
        });
    }
}

fn resize(socket: BorrowedFd<'_>, bytes: usize) {
    // The system doubles the size. A socket that refuses it is closed already.
    let _ = set_socket_send_buffer_size(socket, bytes / 2);
}
