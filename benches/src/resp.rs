//! A connection that speaks RESP2, and that many tasks share.
//!
//! # Invariants
//! 1. Replies come in the order of the requests. Requests that wait together are sent together.

use std::collections::VecDeque;
use std::io::Write as _;
use std::net::SocketAddr;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use crate::BenchResult;

/// Bytes that one read may bring.
const READ_BYTES: usize = 64 << 10;

/// What a server answers.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// A string, or the digits of a number.
    Bytes(Vec<u8>),
    /// No value.
    Absent,
    /// A refusal.
    Error(String),
    /// Several replies.
    Array(Vec<Reply>),
}

impl Reply {
    /// The first reply of `input`, and what follows it. `None` until it is complete.
    fn parse(input: &[u8]) -> BenchResult<Option<(Self, &[u8])>> {
        let Some(end) = input.windows(2).position(|pair| pair == b"\r\n") else {
            return Ok(None);
        };
        let head = str::from_utf8(&input[..end])?;
        let mut rest = &input[end + 2..];
        let reply = match head.split_at_checked(1) {
            Some(("+" | ":", text)) => Self::Bytes(text.into()),
            Some(("-", text)) => Self::Error(text.into()),
            Some(("$" | "*", "-1")) => Self::Absent,
            Some(("$", length)) => {
                let length: usize = length.parse()?;
                let Some((bytes, after)) = rest.split_at_checked(length + 2) else {
                    return Ok(None);
                };
                rest = after;
                Self::Bytes(bytes[..length].into())
            }
            Some(("*", count)) => {
                let mut items = Vec::new();
                for _ in 0..count.parse::<usize>()? {
                    let Some((item, after)) = Self::parse(rest)? else {
                        return Ok(None);
                    };
                    items.push(item);
                    rest = after;
                }
                Self::Array(items)
            }
            _ => return Err(format!("this is no reply: {head}").into()),
        };
        Ok(Some((reply, rest)))
    }

    /// The string, if there is one. Any other reply is an error.
    pub fn bytes(&self) -> BenchResult<Option<&[u8]>> {
        match self {
            Self::Bytes(bytes) => Ok(Some(bytes)),
            Self::Absent => Ok(None),
            other => Err(format!("Valkey answers {other:?}").into()),
        }
    }

    /// The string as text.
    pub fn text(&self) -> BenchResult<String> {
        Ok(str::from_utf8(self.bytes()?.unwrap_or_default())?.to_owned())
    }

    /// The items of an array.
    pub fn items(&self) -> BenchResult<&[Self]> {
        match self {
            Self::Array(items) => Ok(items),
            other => Err(format!("Valkey answers {other:?}").into()),
        }
    }

    /// A text in an array of names and values.
    pub fn field(&self, name: &str) -> BenchResult<String> {
        let wanted = Self::Bytes(name.into());
        let mut pairs = self.items()?.chunks_exact(2);
        let found = pairs.find(|pair| pair[0] == wanted);
        found.ok_or_else(|| format!("Valkey's answer has no {name}"))?[1].text()
    }

    /// The node that a `MOVED` names.
    pub fn moved_to(&self) -> Option<SocketAddr> {
        let Self::Error(text) = self else { return None };
        text.strip_prefix("MOVED ")?.split_once(' ')?.1.parse().ok()
    }
}

/// An encoded request, and who waits for its reply.
type Call = (Vec<u8>, oneshot::Sender<Reply>);

/// An open connection. It is closed when its last clone is dropped.
#[derive(Clone)]
pub struct Connection(mpsc::UnboundedSender<Call>);

impl Connection {
    /// Speaks over this stream.
    pub fn over(stream: std::net::TcpStream) -> BenchResult<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let stream = TcpStream::from_std(stream)?;
        let (sender, calls) = mpsc::unbounded_channel();
        // A failure drops the calls, and so reaches those who wait.
        tokio::spawn(serve(stream, calls));
        Ok(Self(sender))
    }

    /// Sends a command, and waits for its reply.
    pub async fn call(&self, words: &[&[u8]]) -> BenchResult<Reply> {
        const BROKEN: &str = "a connection to Valkey is broken";
        let mut request = Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum());
        write!(request, "*{}\r\n", words.len())?;
        for word in words {
            write!(request, "${}\r\n", word.len())?;
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        let (sender, reply) = oneshot::channel();
        self.0.send((request, sender)).map_err(|_| BROKEN)?;
        Ok(reply.await.map_err(|_| BROKEN)?)
    }

    /// Sends a command whose words have spaces between them, and waits for its reply.
    pub async fn ask(&self, command: &str) -> BenchResult<Reply> {
        let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
        self.call(&words).await
    }
}

/// Sends calls and hands out replies, until either side has ended.
async fn serve(mut stream: TcpStream, mut calls: mpsc::UnboundedReceiver<Call>) -> BenchResult<()> {
    let mut input = BytesMut::new();
    let mut output = Vec::new();
    let mut waiting = VecDeque::new();
    loop {
        input.reserve(READ_BYTES);
        tokio::select! {
            first = calls.recv() => {
                let Some(first) = first else { return Ok(()) };
                // Lets the other tasks that are due add their requests.
                tokio::task::yield_now().await;
                let others = std::iter::from_fn(|| calls.try_recv().ok());
                for (request, sender) in [first].into_iter().chain(others) {
                    output.extend_from_slice(&request);
                    waiting.push_back(sender);
                }
                stream.write_all(&output).await?;
                output.clear();
            }
            read = stream.read_buf(&mut input) => {
                if read? == 0 {
                    return Ok(());
                }
                while let Some((reply, rest)) = Reply::parse(&input)? {
                    input.advance(input.len() - rest.len());
                    // The caller is gone if the load has ended.
                    let _ = waiting.pop_front().ok_or("a reply to nothing")?.send(reply);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_parsed_only_when_it_is_complete() {
        let whole = b"*4\r\n$4\r\nsize\r\n:7\r\n$5\r\nstate\r\n$4\r\na\r\nb\r\n";
        for end in 0..whole.len() {
            assert_eq!(Reply::parse(&whole[..end]).unwrap(), None, "{end}");
        }
        let (reply, rest) = Reply::parse(whole).unwrap().unwrap();
        assert!(rest.is_empty());
        assert_eq!(reply.field("state").unwrap(), "a\r\nb");
        assert!(reply.field("message").is_err());
    }

    #[test]
    fn only_moved_is_a_redirection() {
        let moved_to = |input: &[u8]| Reply::parse(input).unwrap().unwrap().0.moved_to();
        let named = moved_to(b"-MOVED 3999 127.0.0.1:6381\r\n");
        assert_eq!(named, "127.0.0.1:6381".parse().ok());
        assert_eq!(moved_to(b"-CLUSTERDOWN The cluster is down\r\n"), None);
    }
}
