//! Opens a stream to an address by one transport.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::net::platform::stream::PortableStream;
use crate::net::polling::PollMode;
use crate::net::transport::{Stream, Transport};

/// The timeout for connecting to one address, without lookup and handshake. It is shorter than the
/// kernel's first retransmission, so a new attempt is quicker than waiting.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);

/// Windows retries a refused connection for 2 s, so a closed port looks like a silent machine.
const NO_ANSWER: &str =
    if cfg!(windows) { "no answer, or the port is closed" } else { "no answer" };

/// The destination of a stream, and its transport.
#[derive(Clone, Copy, Debug)]
pub(super) enum Endpoint<'a> {
    Ip(SocketAddr, Transport),
    Path(&'a Path),
}

impl Endpoint<'_> {
    /// Connects, so that the handshake can begin.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables, clippy::useless_conversion))]
    pub(super) async fn dial(self, mode: PollMode, is_portable: bool) -> io::Result<Stream> {
        let tcp = |address| within(CONNECT_TIMEOUT, TcpStream::connect(address));
        match self {
            #[cfg(target_os = "linux")]
            Self::Ip(address, Transport::Tcp) if !is_portable => {
                Stream::tcp(tcp(address).await?.into_std()?)
            }
            #[cfg(target_os = "linux")]
            _ if !is_portable => super::local::dial(self, mode).await,
            Self::Ip(address, Transport::Tcp) => {
                Ok(PortableStream::new(tcp(address).await?)?.into())
            }
            _ => Err(io::Error::other("this client has only TCP: give an address as host:port")),
        }
    }
}

pub(super) async fn within<T>(
    time: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, NO_ANSWER));
    timeout(time, step).await.unwrap_or_else(late)
}
