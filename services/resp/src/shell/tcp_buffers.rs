//! Bounds the kernel's buffers of the clients' sockets, which a cgroup charges to the front.
//!
//! The kernel enlarges the buffers of a busy socket to several MiB, and a stalled connection then fills them.
//! A small fixed size would slow large transfers, because a socket moves at most one buffer per round trip.
//! And a size that is set once turns the kernel's tuning off for good. So the kernel may enlarge buffers
//! while a budget pays for that. A buffer that outgrows the budget is fixed at the size that it has paid for.
//!
//! # Invariants
//! 1. A buffer holds at most [`FREE_BYTES`], what it has taken from the budget, and one packet of 64 KiB.

use std::cell::Cell;
use std::io;

use socket2::SockRef;
use tokio::net::TcpStream;

/// The budget is `1 / TCP_BUDGET_DIVISOR` of the work memory, and comes on top of it.
pub const TCP_BUDGET_DIVISOR: usize = 4;
/// The size that each buffer may have without the budget. With less than two of loopback's packets, a sender
/// would wait for delayed acknowledgements.
const FREE_BYTES: usize = 128 << 10;
/// The bytes that pass through a buffer between two checks of its size. A check is a system call.
const CHECK_BYTES: usize = 4 << 10;
/// The bytes that a socket takes beyond those in flight, until its first large write.
const UNSENT_BYTES: u32 = 64 << 10;
/// A write of this size takes fewer wake-ups without that limit. Messages for subscribers are written in
/// smaller pieces.
const LARGE_WRITE: usize = 256 << 10;

#[derive(Clone, Copy)]
enum BufferSide {
    Send,
    Receive,
}

/// The account of one of a socket's two buffers.
struct KernelBuffer<'b> {
    side: BufferSide,
    /// The bytes that are left for all sockets of the front.
    budget: &'b Cell<usize>,
    taken: usize,
    unchecked: usize,
    is_fixed: bool,
}

impl<'b> KernelBuffer<'b> {
    fn new(side: BufferSide, budget: &'b Cell<usize>) -> Self {
        Self { side, budget, taken: 0, unchecked: 0, is_fixed: false }
    }

    fn count(&mut self, stream: &TcpStream, bytes: usize) {
        self.unchecked = self.unchecked.saturating_add(bytes);
        if self.unchecked >= CHECK_BYTES && !self.is_fixed {
            // The kernel may answer a large read only during the next one, so that one is checked too.
            self.unchecked = bytes;
            // Only a socket that is closed already fails.
            let _ = self.pay_or_fix(&SockRef::from(stream));
        }
    }

    fn pay_or_fix(&mut self, socket: &SockRef<'_>) -> io::Result<()> {
        let size = match self.side {
            BufferSide::Send => socket.send_buffer_size()?,
            BufferSide::Receive => socket.recv_buffer_size()?,
        };
        let paid = FREE_BYTES + self.taken;
        let growth = size.saturating_sub(paid);
        if let Some(left) = self.budget.get().checked_sub(growth) {
            self.budget.set(left);
            self.taken += growth;
            return Ok(());
        }
        self.is_fixed = true;
        // The kernel doubles the size.
        match self.side {
            BufferSide::Send => socket.set_send_buffer_size(paid / 2),
            BufferSide::Receive => socket.set_recv_buffer_size(paid / 2),
        }
    }
}

impl Drop for KernelBuffer<'_> {
    fn drop(&mut self) {
        self.budget.update(|left| left + self.taken);
    }
}

/// The accounts of a socket's buffers.
pub(super) struct TcpBuffers<'b> {
    send: KernelBuffer<'b>,
    receive: KernelBuffer<'b>,
    limits_unsent: bool,
    is_loopback: bool,
}

impl<'b> TcpBuffers<'b> {
    pub(super) fn new(stream: &TcpStream, budget: &'b Cell<usize>) -> Self {
        Self {
            send: KernelBuffer::new(BufferSide::Send, budget),
            receive: KernelBuffer::new(BufferSide::Receive, budget),
            limits_unsent: SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES).is_ok(),
            is_loopback: stream.peer_addr().is_ok_and(|peer| peer.ip().is_loopback()),
        }
    }

    /// The kernel enlarges the buffer between writes, so its size is checked before a write can fill it.
    pub(super) fn before_write(&mut self, stream: &TcpStream, bytes: usize) {
        if self.limits_unsent && bytes >= LARGE_WRITE {
            // With 0, the socket has the system's default again.
            self.limits_unsent = SockRef::from(stream).set_tcp_notsent_lowat(0).is_err();
        }
        // Over loopback, every buffer begins with over 2 MiB, which would waste the budget. No bytes stay
        // in flight there, so the limit on unsent bytes is enough.
        if !(self.limits_unsent && self.is_loopback) {
            self.send.count(stream, bytes);
        }
    }

    /// The kernel enlarges the buffer during a read.
    pub(super) fn after_read(&mut self, stream: &TcpStream, bytes: usize) {
        self.receive.count(stream, bytes);
    }
}
