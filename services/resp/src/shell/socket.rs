//! A client's socket, below TLS.
//!
//! # Invariants
//! 1. No write fails. Once the connection is broken, bytes are discarded, so the requests that have arrived
//!    are still read and run.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::tcp_buffers::TcpBuffers;
use crate::core::Caller;

/// A TCP stream that marks its caller as disconnected on an IO error.
pub(super) struct RespSocket<'c> {
    stream: TcpStream,
    caller: &'c Caller,
    buffers: TcpBuffers<'c>,
    /// Whether the socket had no room for the latest write.
    is_full: bool,
}

impl<'c> RespSocket<'c> {
    pub(super) fn new(stream: TcpStream, caller: &'c Caller, tcp_budget: &'c Cell<usize>) -> Self {
        Self { buffers: TcpBuffers::new(&stream, tcp_budget), stream, caller, is_full: false }
    }

    /// Runs a write of `len` bytes.
    fn write_with(
        &mut self,
        len: usize,
        write: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        self.buffers.before_write(&self.stream, len);
        let written = write(Pin::new(&mut self.stream));
        self.is_full = written.is_pending();
        written.map(|written| written.inspect_err(|error| self.record_failure(error)).or(Ok(len)))
    }

    fn record_failure(&self, error: &io::Error) {
        if !self.caller.is_disconnected.replace(true) {
            tracing::debug!(%error, "a client has left; discarding its replies");
        }
    }
}

impl Drop for RespSocket<'_> {
    /// Resets a connection whose replies are cut off anyway. After a plain close, the kernel would keep the
    /// buffer of a stalled client for minutes.
    fn drop(&mut self) {
        if self.is_full {
            let _ = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
        }
    }
}

impl AsyncRead for RespSocket<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let socket = self.get_mut();
        let room = buffer.remaining();
        let read = ready!(Pin::new(&mut socket.stream).poll_read(cx, buffer));
        socket.buffers.after_read(&socket.stream, room - buffer.remaining());
        Poll::Ready(read.inspect_err(|error| socket.record_failure(error)))
    }
}

impl AsyncWrite for RespSocket<'_> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().write_with(bytes.len(), |stream| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len = slices.iter().map(|slice| slice.len()).sum();
        self.get_mut().write_with(len, |stream| stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Looks for a reset that has followed the end of the stream, because reads do not report it.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.caller.has_closed()
            && let Ok(Some(error)) = self.stream.take_error()
        {
            self.record_failure(&error);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
