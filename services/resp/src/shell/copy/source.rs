//! A connection to the Redis that is copied.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::tls::{SourceTls, advice};
use crate::client::RedisClient;
use crate::protocol::{Reply, Request};

/// Timeout of connecting to the source, and of each read and write.
const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// The address and credentials of a source Redis.
#[derive(Clone)]
pub struct RedisSource {
    /// Its name or address.
    pub host: String,
    pub port: u16,
    /// The TLS settings, if it uses TLS.
    pub tls: Option<SourceTls>,
    /// The arguments of `AUTH`, if it needs that.
    pub login: Vec<Bytes>,
    /// The one database to copy.
    pub db: Option<u8>,
    /// Whether the other masters of a Redis Cluster are left out.
    pub is_only_node: bool,
}

/// A connection, with or without TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

pub(super) struct RedisLink(RedisClient<Box<dyn ByteStream>>);

/// Builds a request from the space-separated words in `known`, followed by `others`.
pub(super) fn request<'w>(known: &str, others: impl IntoIterator<Item = &'w Bytes>) -> Request {
    let known = known.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
    known.chain(others.into_iter().cloned()).collect()
}

impl RedisSource {
    /// Opens a connection, without a timeout and without logging in.
    pub async fn dial(&self) -> io::Result<Box<dyn ByteStream>> {
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };
        let config = tls.config().map_err(|error| io::Error::other(error.to_string()))?;
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
    }

    pub(super) async fn connect(&self) -> Result<RedisLink, String> {
        let dialed = timeout(IO_TIMEOUT, self.dial()).await.unwrap_or_else(|late| Err(late.into()));
        let stream = dialed.map_err(|error| {
            format!("cannot connect to {}:{}: {error}{}", self.host, self.port, advice(&error))
        })?;
        let mut link = RedisLink(RedisClient::new(stream));
        if !self.login.is_empty() {
            link.call(request("AUTH", &self.login)).await?;
        }
        Ok(link)
    }
}

impl RedisLink {
    /// Sends a request and returns its reply. An error reply becomes an `Err`.
    pub(super) async fn call(&mut self, request: Request) -> Result<Reply, String> {
        let name = String::from_utf8_lossy(&request[0]).into_owned();
        match self.reply_to(request).await? {
            Reply::Error(why) => Err(format!("Redis refuses {name}: {why}")),
            reply => Ok(reply),
        }
    }

    /// Asks for something that a source may lack or forbid, and returns its reply or its error.
    ///
    /// # Errors
    /// If the source answers no such question at present. That must not pass for a missing feature.
    pub(super) async fn inquire(&mut self, command: &str) -> Result<Result<Reply, String>, String> {
        match self.reply_to(request(command, [])).await? {
            Reply::Error(why)
                if ["BUSY ", "LOADING ", "MASTERDOWN ", "NOAUTH "]
                    .iter()
                    .any(|code| why.starts_with(code)) =>
            {
                Err(format!("Redis refuses {command}: {why}"))
            }
            Reply::Error(why) => Ok(Err(why)),
            reply => Ok(Ok(reply)),
        }
    }

    /// Like [`Self::inquire`], for a reply that is a text.
    pub(super) async fn text_of(
        &mut self,
        command: &str,
    ) -> Result<Result<String, String>, String> {
        Ok(self.inquire(command).await?.map(|reply| match reply {
            Reply::Bulk(text) => String::from_utf8_lossy(&text).into_owned(),
            _ => String::new(),
        }))
    }

    pub(super) async fn reply_to(&mut self, request: Request) -> Result<Reply, String> {
        Ok(self.pipeline(&[request]).await?.remove(0))
    }

    pub(super) async fn pipeline(&mut self, requests: &[Request]) -> Result<Vec<Reply>, String> {
        let replies = self.0.pipeline(requests, IO_TIMEOUT).await;
        replies.map_err(|error| {
            format!("the connection to Redis has failed: {error}{}", advice(&error))
        })
    }
}
