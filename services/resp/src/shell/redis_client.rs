//! A RESP2 client, for `resp copy`, the drills and the benchmarks.

use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::protocol::{Reply, write_request};

/// Minimum free capacity of the read buffer.
const READ_BYTES: usize = 256 << 10;

/// A connection to a Redis server. It must not be used after an error.
pub struct RedisClient<S = TcpStream> {
    stream: S,
    input: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> RedisClient<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, input: BytesMut::new() }
    }

    /// Sends the requests together, and returns a reply for each. `io_timeout` limits the write and
    /// each read.
    pub async fn pipeline(
        &mut self,
        requests: &[Vec<impl AsRef<[u8]>>],
        io_timeout: Duration,
    ) -> io::Result<Vec<Reply>> {
        let mut out = Vec::new();
        requests.iter().for_each(|request| write_request(request, &mut out));
        timeout(io_timeout, self.send(&out)).await??;
        let mut replies = Vec::with_capacity(requests.len());
        while replies.len() < requests.len() {
            match self.next_reply()? {
                Some(reply) => replies.push(reply),
                None => timeout(io_timeout, self.receive()).await??,
            }
        }
        Ok(replies)
    }

    /// Sends encoded requests.
    pub async fn send(&mut self, requests: &[u8]) -> io::Result<()> {
        self.stream.write_all(requests).await?;
        self.stream.flush().await
    }

    /// Waits for more bytes, and fails at the end of the stream. It is cancel safe.
    pub async fn receive(&mut self) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Takes the next reply, if it has been received completely.
    pub fn next_reply(&mut self) -> io::Result<Option<Reply>> {
        let Some((reply, len)) = Reply::read(&self.input).map_err(io::Error::other)? else {
            return Ok(None);
        };
        self.input.advance(len);
        Ok(Some(reply))
    }
}

#[test]
fn a_reply_is_parsed_only_when_it_is_complete() {
    let whole = b"*2\r\n:7\r\n$4\r\na\r\nb\r\n";
    for end in 0..whole.len() {
        assert_eq!(Reply::read(&whole[..end]), Ok(None), "{end}");
    }
    let reply = Reply::Array(vec![Reply::Integer(7), "a\r\nb".into()]);
    assert_eq!(Reply::read(whole), Ok(Some((reply, whole.len()))));
}
