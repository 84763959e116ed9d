//! The IO loop of a connection, with its buffers and backpressure.
//!
//! # Invariants
//! 1. Requests are read while replies wait, because a client may send a whole pipeline before it reads.
//!    But they do not run while many replies are unread, or the front has no memory for further ones.
//! 2. Its requests and its replies are charged to the front's memory, each after a read or a command.
//! 3. A request that has arrived whole runs although its client has closed, unless it follows a blocking
//!    command that the close has ended.
//! 4. A finished reply waits only for the requests that were parsed with its own, and for those only
//!    briefly. A client that never pauses would otherwise hear nothing.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use ramkeep_rpc::{clock, polling};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, Sleep, sleep, timeout, timeout_at};

use super::Front;
use super::session::{ReplyMode, RespSession};
use crate::core::{Caller, ClientInput, ParsedRequest, Step};
use crate::data::Charge;
use crate::limits::{
    DISCONNECT_GRACE, LOGIN_TIMEOUT, MAX_GROUP, MAX_PRE_AUTH_REQUEST, MAX_REPLY_DELAY, MAX_REQUEST,
    MAX_UNREAD, SMALL_CHARGE, UNREAD_TIMEOUT,
};
use crate::protocol::{Protocol, Reply, RequestParser};

/// Bytes that are read at once, at least.
const READ_BYTES: usize = 16 << 10;
/// Bytes of a long pipeline that are read before it runs, so that many commands share a commit.
const PIPELINE_BYTES: usize = 256 << 10;
/// Size at which buffered replies are sent without waiting for the rest of their pipeline.
const SEND_BYTES: usize = 64 << 10;
/// Bytes that are read ahead while a command runs, to detect the end of the stream.
const READ_AHEAD: usize = SMALL_CHARGE;
/// How long a closing connection drains its input. Unread bytes would destroy the last reply.
const LINGER: Duration = Duration::from_millis(500);
/// The first byte of every reply that has a popped element.
const PROBE: &[u8] = b"*";

/// A client's stream, with the buffers of its requests and its replies.
pub(super) struct RespConnection<S> {
    stream: S,
    input: BytesMut,
    output: Vec<u8>,
    /// The bytes of `output` that the stream has taken.
    sent: usize,
    /// Ends the wait of finished replies for running commands.
    send_timer: Option<Pin<Box<Sleep>>>,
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

/// Logs that a client with `bytes` of unread replies is disconnected, and returns the error.
fn unread_timeout_error(bytes: usize, late: Elapsed) -> io::Error {
    tracing::warn!(
        bytes,
        "a client has read none of its replies for {UNREAD_TIMEOUT:?}; closing its connection"
    );
    late.into()
}

/// Reads what has come. Returns false at the end of the stream, also if that is a reset or a TLS error.
fn poll_receive(
    stream: &mut (impl AsyncRead + Unpin),
    input: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<bool> {
    if input.capacity() - input.len() < READ_BYTES / 4 {
        input.reserve(READ_BYTES);
    }
    pin!(stream.read_buf(input)).poll(cx).map(|read| {
        read.inspect_err(|error| tracing::debug!(%error, "cannot read from a client"))
            .is_ok_and(|bytes| bytes > 0)
    })
}

impl<S: AsyncRead + AsyncWrite + Unpin> RespConnection<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, input: BytesMut::new(), output: Vec::new(), sent: 0, send_timer: None }
    }

    /// Answers requests until one side ends. A client that has never logged in must do so by `deadline`.
    pub(super) async fn serve(
        mut self,
        mut session: RespSession<'_>,
        deadline: Instant,
    ) -> io::Result<()> {
        let memory = &session.front.core.memory;
        let mut parser = RequestParser::default();
        let mut requests = VecDeque::new();
        let mut deadline = Some(deadline);
        let mut broken = None;
        // The buffered bytes of requests after the last read.
        let mut unparsed = 0;
        let mut received = memory.charge();
        let mut unsent = memory.charge();
        loop {
            deadline = deadline.filter(|_| session.user.is_none());
            // Before a login, requests are parsed one at a time, because an `AUTH` changes the
            // limit for the next.
            let (cap, bytes) = match session.user {
                Some(_) => (MAX_GROUP, MAX_REQUEST),
                None => (1, MAX_PRE_AUTH_REQUEST),
            };
            while broken.is_none() && requests.len() < cap {
                match parser.next(&mut self.input, bytes) {
                    Ok(Some(request)) => requests.push_back(Step::of(request)),
                    Ok(None) => break,
                    Err(why) => broken = Some(why),
                }
            }
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return self.close_with(format!("NOAUTH no login within {LOGIN_TIMEOUT:?}")).await;
            }
            if !requests.is_empty() {
                if !self.answer_all(&mut session, &mut requests, &mut received, &mut unsent).await?
                {
                    drop(session);
                    return self.close().await;
                }
                unparsed = unparsed.max(self.input.len());
            } else if session.record.caller.must_close.get() {
                drop(session);
                return self.close().await;
            } else if let Some(why) = broken {
                session.finish_message(&mut self.output);
                return self.close_with(format!("ERR Protocol error: {why}")).await;
            } else {
                if unparsed > parser.held() + self.input.len() + 2 * SEND_BYTES {
                    parser.detach_buffer(&mut self.input);
                }
                let kept = parser.held() + session.compact();
                received.force(kept + self.input.len());
                session.record.buffered.set([kept + self.input.len(), self.unread()]);
                if !self.receive_requests(&session, deadline, kept, &mut unsent).await? {
                    drop(session);
                    return self.close().await;
                }
                unparsed = parser.held() + self.input.len();
                if let Err(limit) = received.resize(kept + self.input.len()) {
                    session.finish_message(&mut self.output);
                    drop((session, parser, received));
                    self.input = BytesMut::new();
                    return self.close_with(limit.to_string()).await;
                }
            }
        }
    }

    /// Waits for input, but not beyond the deadline of a login. Returns false if the connection must close.
    async fn receive_requests(
        &mut self,
        session: &RespSession<'_>,
        login_deadline: Option<Instant>,
        kept: usize,
        unsent: &mut Charge,
    ) -> io::Result<bool> {
        if let Some(deadline) = login_deadline {
            return timeout_at(deadline, self.receive(session, unsent)).await.unwrap_or(Ok(true));
        }
        let is_open = self.receive_or_evict(session, kept, unsent).await?;
        let may_have_more = is_open && self.input.len() == self.input.capacity();
        if may_have_more && !session.front.core.memory.is_short() {
            self.read_pipeline().await;
        }
        Ok(is_open)
    }

    /// Reads more of what has come already. The next read finds an end of the stream again.
    async fn read_pipeline(&mut self) {
        poll_fn(|cx| {
            while self.input.len() < PIPELINE_BYTES
                && poll_receive(&mut self.stream, &mut self.input, cx) == Poll::Ready(true)
            {
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Answers these requests. Returns false if the connection must close first.
    async fn answer_all(
        &mut self,
        session: &mut RespSession<'_>,
        requests: &mut VecDeque<ParsedRequest>,
        received: &mut Charge,
        unsent: &mut Charge,
    ) -> io::Result<bool> {
        let front = session.front;
        let _busy = BusyGuard::new(&front.busy);
        let caller = &session.record.caller;
        while !requests.is_empty() {
            let may_block = session.user.is_some()
                && session.queued.is_none()
                && matches!(requests.front(), Some(Ok(step)) if step.command.blocks.is_some());
            session.write_messages(&mut self.output, self.sent + SEND_BYTES);
            session.finish_message(&mut self.output);
            // The client may wait for the earlier replies.
            while may_block && !self.try_send().await? {
                self.send_or_receive(front, received).await?;
            }
            if caller.must_close.get() || front.is_stopping.get() {
                return Ok(false);
            }
            let waited_since = if may_block {
                Box::pin(self.answer_blocking(session, requests)).await;
                None
            } else {
                self.answer(session, requests, caller).await
            };
            // Only a reply finds out whether a client has closed both sides.
            let probes = caller.has_closed()
                || waited_since.is_some_and(|since| since.elapsed() > DISCONNECT_GRACE);
            if probes || may_block || self.unread() >= SEND_BYTES {
                self.try_send().await?;
            }
            let fits = unsent.resize(self.output.len()).is_ok();
            let cap = match fits && session.user.is_some() {
                // A front that stops must not keep an element that it has popped.
                _ if may_block => 0,
                true => MAX_UNREAD.min(front.core.memory.max_charge() / 4),
                false => SEND_BYTES,
            };
            while self.unread() > cap {
                unsent.force(self.output.len());
                session.record.buffered.set([self.input.len(), self.unread()]);
                match session.user {
                    Some(_) => self.send_or_receive(front, received).await?,
                    None => self.send_more().await?,
                }
            }
            unsent.force(self.output.len());
            // Commands that never wait would otherwise keep the thread from other connections.
            tokio::task::coop::consume_budget().await;
        }
        self.try_send().await?;
        unsent.force(self.output.len());
        Ok(true)
    }

    /// Answers the first requests. Meanwhile it sends the earlier replies, and notifies the jobs if the
    /// client closes. Returns when it began to wait for jobs.
    async fn answer(
        &mut self,
        session: &mut RespSession<'_>,
        requests: &mut VecDeque<ParsedRequest>,
        caller: &Caller,
    ) -> Option<Instant> {
        // Earlier replies stay in `output`, from where they can be sent meanwhile.
        let mut replies =
            if self.output.is_empty() { std::mem::take(&mut self.output) } else { Vec::new() };
        let answering = session.answer(requests, &mut replies);
        let waited_since = self.await_answer(pin!(answering), caller).await;
        if self.output.is_empty() {
            self.output = replies;
        } else {
            self.output.append(&mut replies);
        }
        waited_since
    }

    async fn await_answer(
        &mut self,
        mut answering: Pin<&mut impl Future<Output = ()>>,
        caller: &Caller,
    ) -> Option<Instant> {
        let mut waited_since = None;
        poll_fn(|cx| {
            if answering.as_mut().poll(cx).is_ready() {
                return Poll::Ready(waited_since);
            }
            self.send_when_due(cx);
            if caller.is_waiting.get() {
                waited_since.get_or_insert_with(Instant::now);
                while !caller.has_closed()
                    && self.input.len() < READ_AHEAD
                    && let Poll::Ready(is_open) =
                        poll_receive(&mut self.stream, &mut self.input, cx)
                {
                    if !is_open {
                        caller.input.set(ClientInput::Ended);
                    }
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Answers a command that may block. Meanwhile it sends messages, and reads all that comes, because the
    /// end of the stream lies behind that.
    async fn answer_blocking(
        &mut self,
        session: &mut RespSession<'_>,
        requests: &mut VecDeque<ParsedRequest>,
    ) {
        let caller = &session.record.caller;
        let protocol = session.protocol;
        let subscriptions = session.subscriptions.clone();
        let mut read_ahead = session.front.core.memory.charge();
        let has_reply = session.replies == ReplyMode::On;
        let mut has_probed = false;
        let mut reply = Vec::new();
        let mut answering = Box::pin(session.answer(requests, &mut reply));
        poll_fn(|cx| {
            while !caller.has_closed()
                && let Poll::Ready(is_open) = poll_receive(&mut self.stream, &mut self.input, cx)
            {
                if !is_open {
                    caller.input.set(ClientInput::Ended);
                } else if let Err(limit) = read_ahead.resize(self.input.len()) {
                    tracing::warn!(%limit, "a blocked client has sent too much; closing its connection");
                    caller.is_disconnected.set(true);
                    caller.request_close();
                }
            }
            if has_probed {
                // The socket reports a reset to the caller.
                let _ = self.poll_send(cx);
            } else if let Some(all) = &subscriptions {
                caller.signal.listen(cx);
                while matches!(self.poll_send(cx), Poll::Ready(Ok(())))
                    && all.write_unread(protocol, &mut self.output, SEND_BYTES)
                {}
            }
            let answered = answering.as_mut().poll(cx);
            if caller.input.get() == ClientInput::Probing && has_reply && !has_probed {
                if let Some(all) = &subscriptions {
                    all.finish_message(&mut self.output);
                }
                self.output.extend(PROBE);
                has_probed = true;
                cx.waker().wake_by_ref();
            }
            answered
        })
        .await;
        drop(answering);
        session.finish_message(&mut self.output);
        // The probe has sent the reply's first byte already.
        self.output.extend(reply.strip_prefix(PROBE).filter(|_| has_probed).unwrap_or(&reply));
    }

    /// Sends the finished replies once they have waited for [`MAX_REPLY_DELAY`].
    fn send_when_due(&mut self, cx: &mut Context<'_>) {
        if self.unread() > 0 {
            self.send_timer.get_or_insert_with(|| Box::pin(sleep(MAX_REPLY_DELAY)));
        }
        if self.send_timer.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready()) {
            // An error comes again with the send that follows the running commands.
            let _ = self.poll_send(cx);
        }
    }

    /// Ready when the stream has taken all replies.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Waiting for half of the buffer keeps the total cost of these moves linear.
        if self.sent > self.output.len() / 2 {
            self.output.drain(..std::mem::take(&mut self.sent));
            self.output.shrink_to(2 * self.output.len().max(SEND_BYTES));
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
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.send_timer = None;
        Poll::Ready(Ok(()))
    }

    /// Sends what the stream takes without a wait. Returns whether that was all.
    async fn try_send(&mut self) -> io::Result<bool> {
        poll_fn(|cx| Poll::Ready(Ok(self.poll_send(cx)?.is_ready()))).await
    }

    fn unread(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Sends replies and messages until further bytes come. Returns false if the connection is over.
    async fn receive(
        &mut self,
        session: &RespSession<'_>,
        unsent: &mut Charge,
    ) -> io::Result<bool> {
        // An empty buffer may still pin the allocation of a large request.
        if self.input.is_empty() && self.input.try_reclaim(2 * SEND_BYTES) {
            self.input = BytesMut::new();
        }
        let mut waits_since = None;
        poll_fn(|cx| {
            while self.poll_send(cx)?.is_ready()
                && session.write_messages(&mut self.output, SEND_BYTES)
            {}
            if session.subscriptions.is_some() {
                session.record.caller.signal.listen(cx);
                if session.record.caller.must_close.get() {
                    return Poll::Ready(Ok(false));
                }
            }
            unsent.force(self.output.len());
            let since = *waits_since.get_or_insert_with(clock::now);
            let received = ready!(poll_receive(&mut self.stream, &mut self.input, cx));
            polling::record_request(since);
            Poll::Ready(Ok(received))
        })
        .await
    }

    /// Like [`Self::receive`], but fails if a client that holds much memory stalls while memory is
    /// short. Its requests hold `kept` bytes in addition to the buffer.
    async fn receive_or_evict(
        &mut self,
        session: &RespSession<'_>,
        kept: usize,
        unsent: &mut Charge,
    ) -> io::Result<bool> {
        loop {
            let unread = self.unread();
            let bytes = kept + self.input.len() + unread;
            if bytes <= SMALL_CHARGE {
                return self.receive(session, unsent).await;
            }
            match timeout(UNREAD_TIMEOUT, self.receive(session, unsent)).await {
                Ok(received) => return received,
                Err(late) if session.front.core.memory.is_short() && self.unread() == unread => {
                    tracing::warn!(
                        bytes,
                        "--work-memory is short, and a client that holds some has neither sent nor read for {UNREAD_TIMEOUT:?}; closing its connection"
                    );
                    return Err(late.into());
                }
                Err(_) => {}
            }
        }
    }

    /// Waits until the client has read something, and takes its requests meanwhile. It may stall only
    /// while the front has memory to spare.
    async fn send_or_receive(&mut self, front: &Front, received: &mut Charge) -> io::Result<()> {
        let before = self.unread();
        let mut fits = true;
        let mut is_open = true;
        let moved = poll_fn(|cx| {
            if self.poll_send(cx)?.is_ready() || self.unread() < before {
                return Poll::Ready(Ok(()));
            }
            fits = received.resize(received.bytes().max(self.input.len() + READ_BYTES)).is_ok();
            if fits && is_open {
                is_open = ready!(poll_receive(&mut self.stream, &mut self.input, cx));
                if is_open {
                    return Poll::Ready(Ok(()));
                }
            }
            Poll::Pending
        });
        match timeout(UNREAD_TIMEOUT, moved).await {
            Ok(moved) => moved,
            Err(_) if fits && !front.core.memory.is_short() && !front.is_stopping.get() => Ok(()),
            Err(late) => Err(unread_timeout_error(before, late)),
        }
    }

    /// Waits until the client has read something.
    async fn send_more(&mut self) -> io::Result<()> {
        let before = self.unread();
        let moved = poll_fn(|cx| match self.poll_send(cx) {
            Poll::Pending if self.unread() < before => Poll::Ready(Ok(())),
            polled => polled,
        });
        timeout(UNREAD_TIMEOUT, moved).await.map_err(|late| unread_timeout_error(before, late))?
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
        timeout(UNREAD_TIMEOUT, self.stream.shutdown()).await??;
        let _ = timeout(LINGER, tokio::io::copy(&mut self.stream, &mut tokio::io::sink())).await;
        Ok(())
    }
}
