//! A connection to a Redis that many tasks share. Commands that are ready together go in one write.
//!
//! # Invariants
//! 1. With `WAIT`, a batch ends with one confirmation, and none of its writes succeeds before that.
//! 2. No command is sent twice. If the connection fails, its callers get the reason, and it is opened
//!    again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_command_runtime::{Failure, FailureKind};
use ramkeep_resp::client::RedisClient;
use ramkeep_resp::protocol::{Reply, write_request};
use ramkeep_resp::shell::copy::ByteStream;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::redis::RedisTarget;

/// Maximum calls in one write.
const MAX_BATCH: usize = 4_096;
/// Delay before a failed connection is opened again.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Extra time for a reply, so that the timeout of `WAIT` ends first.
const DEADLINE_GRACE: Duration = Duration::from_secs(1);

/// The commands of one call.
#[derive(Default)]
pub(super) struct EncodedCommands {
    bytes: Vec<u8>,
    count: usize,
}

impl EncodedCommands {
    pub(super) fn of(command: &[&[u8]]) -> Self {
        let mut commands = Self::default();
        commands.push(command);
        commands
    }

    pub(super) fn push(&mut self, command: &[&[u8]]) {
        write_request(command, &mut self.bytes);
        self.count += 1;
    }
}

struct QueuedCall {
    commands: EncodedCommands,
    caller: oneshot::Sender<Reply>,
}

/// A handle of a connection. The depth of the benchmark bounds its queue.
#[derive(Clone)]
pub(super) struct PipelinedConnection {
    calls: UnboundedSender<QueuedCall>,
    last_error: Arc<Mutex<String>>,
}

impl PipelinedConnection {
    pub(super) async fn open(target: RedisTarget) -> Result<Self, Failure> {
        let stream = log_in(&target).await.map_err(|error| {
            FailureKind::Unavailable.with_message(format_args!(
                "cannot connect to the Redis at {}:{}: {error}",
                target.server.host, target.server.port
            ))
        })?;
        let (calls, queue) = unbounded_channel();
        let connection = Self { calls, last_error: Arc::default() };
        tokio::spawn(keep_connected(target, stream, queue, connection.last_error.clone()));
        Ok(connection)
    }

    /// Returns the first error reply, or else the last reply. Fails if the connection does.
    pub(super) async fn call(&self, commands: EncodedCommands) -> Result<Reply, Failure> {
        let (caller, reply) = oneshot::channel();
        drop(self.calls.send(QueuedCall { commands, caller }));
        reply
            .await
            .map_err(|_| Failure::new(self.last_error.lock()).within("the connection to Redis"))
    }
}

async fn log_in(target: &RedisTarget) -> io::Result<Box<dyn ByteStream>> {
    let mut stream = timeout(target.deadline, target.server.dial()).await??;
    let login = &target.server.login;
    let mut commands = Vec::new();
    if !login.is_empty() {
        commands.push([&["AUTH".into()], &login[..]].concat());
    }
    commands.extend(target.server.db.map(|db| vec!["SELECT".into(), db.to_string().into()]));
    for reply in RedisClient::new(&mut stream).pipeline(&commands, target.deadline).await? {
        if let Reply::Error(why) = reply {
            return Err(io::Error::other(why));
        }
    }
    Ok(stream)
}

/// Serves calls until all handles are dropped.
async fn keep_connected(
    target: RedisTarget,
    stream: Box<dyn ByteStream>,
    mut queue: UnboundedReceiver<QueuedCall>,
    last_error: Arc<Mutex<String>>,
) {
    let mut served = serve(&target, stream, &mut queue).await;
    while let Err(error) = served {
        // Callers run on this thread, so none has noticed the failure yet.
        *last_error.lock() = error.to_string();
        // Dropping a call fails its caller with that error.
        while queue.try_recv().is_ok() {}
        sleep(RECONNECT_DELAY).await;
        if queue.is_closed() {
            return;
        }
        served = async { serve(&target, log_in(&target).await?, &mut queue).await }.await;
    }
}

/// Sends and receives concurrently, so that large values in both directions cannot deadlock.
async fn serve(
    target: &RedisTarget,
    stream: Box<dyn ByteStream>,
    queue: &mut UnboundedReceiver<QueuedCall>,
) -> io::Result<()> {
    let (input, mut output) = tokio::io::split(stream);
    let mut input = RedisClient::new(tokio::io::join(input, tokio::io::sink()));
    let (sent, mut in_flight) = unbounded_channel();
    let confirmed = Notify::new();
    let wait = target.wait.map(|wait| wait.encode(target.deadline)).unwrap_or_default();
    let send = async {
        let mut batch = Vec::new();
        let mut bytes = Vec::new();
        while queue.recv_many(&mut batch, MAX_BATCH).await > 0 {
            bytes.clear();
            batch.iter().for_each(|call| bytes.extend_from_slice(&call.commands.bytes));
            bytes.extend_from_slice(&wait.bytes);
            // Handed over first, so that replies are read while a long write blocks.
            drop(sent.send(std::mem::take(&mut batch)));
            output.write_all(&bytes).await?;
            output.flush().await?;
            if target.wait.is_some() {
                // Redis runs nothing behind a `WAIT`, so later writes collect here and share the next.
                confirmed.notified().await;
            }
        }
        Ok(())
    };
    let receive = async {
        while let Some(batch) = in_flight.recv().await {
            answer_batch(target, &mut input, batch, wait.count).await?;
            confirmed.notify_one();
        }
        Ok(())
    };
    tokio::select! {
        ended = send => ended,
        ended = receive => ended,
    }
}

async fn answer_batch(
    target: &RedisTarget,
    input: &mut RedisClient<impl ByteStream>,
    batch: Vec<QueuedCall>,
    wait_replies: usize,
) -> io::Result<()> {
    let mut unconfirmed = Vec::new();
    for call in batch {
        let reply = read_replies(input, call.commands.count, target.deadline).await?;
        match target.wait {
            Some(_) if !matches!(reply, Reply::Error(_)) => unconfirmed.push((call.caller, reply)),
            _ => drop(call.caller.send(reply)),
        }
    }
    let Some(wait) = target.wait else {
        return Ok(());
    };
    let error = wait.error_in(&read_replies(input, wait_replies, target.deadline).await?);
    for (caller, reply) in unconfirmed {
        drop(caller.send(error.clone().map_or(reply, Reply::Error)));
    }
    Ok(())
}

/// Reads `count` replies. Returns the first error, also from within `EXEC`, or else the last reply.
async fn read_replies(
    input: &mut RedisClient<impl ByteStream>,
    mut count: usize,
    deadline: Duration,
) -> io::Result<Reply> {
    let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
    let mut result = Reply::Null;
    while count > 0 {
        let Some(reply) = input.next_reply()? else {
            timeout(deadline.saturating_add(DEADLINE_GRACE), input.receive()).await??;
            continue;
        };
        count -= 1;
        result = match reply {
            _ if is_error(&result) => result,
            Reply::Array(inner) => {
                inner.iter().find(|reply| is_error(reply)).cloned().unwrap_or(Reply::Array(inner))
            }
            reply => reply,
        };
    }
    Ok(result)
}
