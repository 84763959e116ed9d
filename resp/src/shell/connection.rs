//! The bytes of a connection.
//!
//! # Invariants
//! 1. Requests are read while replies wait, because a client may send a whole pipeline before it reads.
//!    Above [`MAX_UNREAD`] they are not.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::session::RespSession;
use crate::limits::{
    LOGIN_PATIENCE, MAX_FIRST_REQUEST, MAX_GROUP, MAX_REQUEST, MAX_UNREAD, UNREAD_PATIENCE,
};
use crate::protocol::{Protocol, Reply, Request, RequestParser};

/// Bytes that are read at once, at least.
const READ_BYTES: usize = 16 << 10;
/// So many bytes of replies are sent without waiting for the rest of their pipeline.
const SEND_BYTES: usize = 64 << 10;
/// How long a closing connection reads on. A close with unread bytes would destroy the last reply.
const LINGER: Duration = Duration::from_millis(500);

/// See the module.
pub(super) struct RespConnection<S> {
    stream: S,
    input: BytesMut,
    output: Vec<u8>,
    /// The bytes of `output` that the stream has taken.
    sent: usize,
}

/// Counts a connection as busy while it lives.
struct BusyGuard<'a>(&'a Cell<usize>);

impl<'a> BusyGuard<'a> {
    fn new(count: &'a Cell<usize>) -> Self {
        count.update(|count| count + 1);
        Self(count)
    }
}

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        self.0.update(|count| count - 1);
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> RespConnection<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: Vec::new(),
            sent: 0,
        }
    }

    /// Answers requests until one side ends. A client that has never logged in must do so by `deadline`.
    pub(super) async fn converse(
        mut self,
        mut session: RespSession<'_>,
        deadline: Instant,
    ) -> io::Result<()> {
        let (front, mut parser, mut requests) = (
            session.front,
            RequestParser::default(),
            VecDeque::<Request>::new(),
        );
        let (mut deadline, mut broken) = (Some(deadline), None);
        loop {
            deadline = deadline.filter(|_| session.user.is_none());
            let (most, bytes) = match session.user {
                Some(_) => (MAX_GROUP, MAX_REQUEST),
                None => (1, MAX_FIRST_REQUEST),
            };
            while broken.is_none() && requests.len() < most {
                match parser.next(&mut self.input, bytes) {
                    Ok(Some(request)) => requests.push_back(request),
                    Ok(None) => break,
                    Err(why) => broken = Some(why),
                }
            }
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return self
                    .close_with(format!("NOAUTH no login within {LOGIN_PATIENCE:?}"))
                    .await;
            }
            if !requests.is_empty() {
                let _busy = BusyGuard::new(&front.busy);
                while !requests.is_empty() {
                    if session.is_closing || front.is_stopping.get() {
                        return self.close().await;
                    }
                    session.answer(&mut requests, &mut self.output).await;
                    self.send_some(if session.user.is_some() {
                        MAX_UNREAD
                    } else {
                        SEND_BYTES
                    })
                    .await?;
                }
            } else if session.is_closing {
                return self.close().await;
            } else if let Some(why) = broken {
                return self.close_with(format!("ERR Protocol error: {why}")).await;
            } else {
                let received = match deadline {
                    Some(deadline) => timeout_at(deadline, self.receive())
                        .await
                        .unwrap_or(Ok(true)),
                    None => self.receive().await,
                };
                if !received? {
                    return self.close().await;
                }
            }
        }
    }

    /// Ready when the stream has taken all replies.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.sent > self.output.len() / 2 {
            self.output.drain(..std::mem::take(&mut self.sent));
        }
        while self.sent < self.output.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                taken => self.sent += taken,
            }
        }
        self.sent = 0;
        self.output.clear();
        self.output.shrink_to(2 * SEND_BYTES);
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn unread(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Sends replies until further bytes come. Returns false at the end of the stream.
    async fn receive(&mut self) -> io::Result<bool> {
        // An empty buffer may be the rest of a large request's.
        if self.input.is_empty() && self.input.try_reclaim(2 * SEND_BYTES) {
            self.input = BytesMut::new();
        }
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        poll_fn(|cx| {
            let _ = self.poll_send(cx)?;
            pin!(self.stream.read_buf(&mut self.input))
                .poll(cx)
                .map_ok(|read| read > 0)
        })
        .await
    }

    /// Sends what the stream takes if many replies wait, and waits while more than `most` bytes do.
    async fn send_some(&mut self, most: usize) -> io::Result<()> {
        if self.unread() >= SEND_BYTES {
            poll_fn(|cx| Poll::Ready(self.poll_send(cx)?.is_ready()).map(io::Result::Ok)).await?;
        }
        while self.unread() > most {
            self.send_more().await?;
        }
        Ok(())
    }

    /// Waits until the client has read something.
    async fn send_more(&mut self) -> io::Result<()> {
        let before = self.unread();
        let moved = poll_fn(|cx| match self.poll_send(cx) {
            Poll::Pending if self.unread() < before => Poll::Ready(Ok(())),
            polled => polled,
        });
        timeout(UNREAD_PATIENCE, moved).await.unwrap_or_else(|late| {
            tracing::warn!(bytes = before, "a client has read none of its replies for {UNREAD_PATIENCE:?}; closing its connection");
            Err(late.into())
        })
    }

    /// Ends the connection with an error.
    pub(super) async fn close_with(mut self, error: String) -> io::Result<()> {
        Reply::Error(error).write(Protocol::Resp2, &mut self.output);
        self.close().await
    }

    async fn close(mut self) -> io::Result<()> {
        while self.unread() > 0 {
            self.send_more().await?;
        }
        timeout(UNREAD_PATIENCE, self.stream.shutdown()).await??;
        let _ = timeout(
            LINGER,
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()),
        )
        .await;
        Ok(())
    }
}
