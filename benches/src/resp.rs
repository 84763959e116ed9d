//! Sends pipelines of commands to a front or to redis.

use ramkeep_cluster::blocking::WAIT_TIMEOUT;
use ramkeep_resp::client::RedisClient;
use ramkeep_resp::protocol::Reply;
use tokio::net::TcpStream;

use crate::BenchResult;

pub struct Connection(RedisClient);

impl Connection {
    pub fn over(stream: std::net::TcpStream) -> BenchResult<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self(RedisClient::new(TcpStream::from_std(stream)?)))
    }

    /// Sends commands together, whose words have spaces between them. Returns each reply as text, or
    /// `None` if it is null. An error among them ends the benchmark.
    pub async fn pipeline(
        &mut self,
        commands: impl IntoIterator<Item = String>,
    ) -> BenchResult<Vec<Option<String>>> {
        let words = |command: String| command.split(' ').map(Vec::from).collect();
        let requests: Vec<Vec<Vec<u8>>> = commands.into_iter().map(words).collect();
        self.0.pipeline(&requests, WAIT_TIMEOUT).await?.into_iter().map(text).collect()
    }

    pub async fn ask(&mut self, command: &str) -> BenchResult<String> {
        let reply = self.pipeline([command.to_owned()]).await?.pop().flatten();
        Ok(reply.ok_or_else(|| format!("{command} has returned null"))?)
    }
}

fn text(reply: Reply) -> BenchResult<Option<String>> {
    match reply {
        Reply::Bulk(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Reply::Status(text) => Ok(Some(text.to_string())),
        Reply::Integer(number) => Ok(Some(number.to_string())),
        Reply::Array(replies) => {
            let texts = replies.into_iter().map(text).collect::<BenchResult<Vec<_>>>()?;
            Ok(Some(Vec::from_iter(texts.into_iter().flatten()).join(" ")))
        }
        Reply::Null | Reply::NullArray => Ok(None),
        Reply::Error(why) => Err(format!("a command has failed: {why}").into()),
        _ => Err("a reply is no string, number or array".into()),
    }
}
