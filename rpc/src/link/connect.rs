//! Making a link.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ramkeep_wire::Party;
use ramkeep_wire::hello::Refusal;
use tokio::net::{TcpStream, UnixStream};

use super::sharing::Link;
use crate::address::Address;
use crate::handshake::{self, HandshakeError};
use crate::identity::Identity;
use crate::polling::PollMode;
use crate::socket::Socket;
use crate::stream::Stream;
use crate::tls::Credentials;

/// The timeout for connecting, without the handshake. It is shorter than the kernel's first
/// retransmission, so a new attempt is quicker than waiting.
pub(crate) const CONNECT_DEADLINE: Duration = Duration::from_millis(700);

/// Why there is no link.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Nothing answers there.
    #[error("cannot connect to {address}: {error}")]
    Io {
        /// The address that was tried.
        address: Address,
        /// What the system said.
        error: io::Error,
    },
    /// Something answers, but the handshake failed.
    #[error("no link to {address}: {error}")]
    Handshake {
        /// The address that was tried.
        address: Address,
        /// What went wrong.
        error: HandshakeError,
    },
}

impl ConnectError {
    /// The refusal, if one side refused the other.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Handshake { error, .. } => error.refusal(),
            Self::Io { .. } => None,
        }
    }

    /// Whether a retry will fail in the same way until the configuration changes.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Handshake { error, .. } if error.is_final())
    }
}

impl Link {
    /// Connects to `address`, where `to` is expected (`NONE`: whoever is there). The link lives on
    /// the tokio runtime that this is called on, and may be used from any.
    ///
    /// # Errors
    /// When nothing answers in 0.7 seconds, or the handshake fails.
    pub async fn connect(
        address: &Address,
        identity: &Identity,
        to: Party,
        mode: PollMode,
    ) -> Result<Self, ConnectError> {
        match connect_once(address, identity, to, mode, true).await {
            // The peer is local, but plaintext was refused: try TLS.
            Err(error)
                if error.refusal() == Some(&Refusal::Stranger)
                    && identity.credentials().is_some() =>
            {
                connect_once(address, identity, to, mode, false).await
            }
            connected => connected,
        }
    }
}

/// Makes one attempt. Uses plaintext with a local peer if `may_be_plain`.
async fn connect_once(
    address: &Address,
    identity: &Identity,
    to: Party,
    mode: PollMode,
    may_be_plain: bool,
) -> Result<Link, ConnectError> {
    let handshake = |error| ConnectError::Handshake {
        address: address.clone(),
        error,
    };
    let connecting = tokio::time::timeout(CONNECT_DEADLINE, open(address, identity));
    let opened = connecting.await.unwrap_or_else(|_| {
        let late = io::Error::new(io::ErrorKind::TimedOut, "no answer");
        Err(DialFailure::Io(late))
    });
    let socket = opened.map_err(|failure| match failure {
        DialFailure::Io(error) => ConnectError::Io {
            address: address.clone(),
            error,
        },
        DialFailure::Handshake(error) => handshake(error),
    })?;
    let may_be_plain = may_be_plain
        && socket.stream().peer_is_local().unwrap_or(false)
        && !identity
            .credentials()
            .is_some_and(Credentials::are_used_everywhere);
    let in_plain = may_be_plain || identity.is_insecure();
    let opened = handshake::connect(&socket, identity, to, in_plain).await;
    Ok(Link::new(socket, &opened.map_err(handshake)?, mode))
}

enum DialFailure {
    Io(io::Error),
    Handshake(HandshakeError),
}

impl From<io::Error> for DialFailure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

async fn open(address: &Address, identity: &Identity) -> Result<Socket, DialFailure> {
    let stream = match address {
        Address::Tcp { host, port } => {
            let resolved: Vec<SocketAddr> = match address.as_ip() {
                Some(ip) => vec![ip],
                None => tokio::net::lookup_host((host.as_str(), *port))
                    .await?
                    .collect(),
            };
            Stream::tcp(open_tcp(&resolved, identity).await?)?
        }
        Address::Unix(path) => Stream::unix(UnixStream::connect(path).await?)?,
    };
    Ok(stream.into())
}

/// Connects to the first address that answers. Skips other machines if there are no credentials.
async fn open_tcp(addresses: &[SocketAddr], identity: &Identity) -> Result<TcpStream, DialFailure> {
    let mut last = DialFailure::Io(io::ErrorKind::NotFound.into());
    for address in addresses {
        let local = address.ip().to_canonical().is_loopback();
        if !local && !identity.talks_to_others() {
            last = DialFailure::Handshake(HandshakeError::NoCredentials);
            continue;
        }
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error.into(),
        }
    }
    Err(last)
}
