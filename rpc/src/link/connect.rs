//! Making a link.

use std::io;
use std::time::Duration;

use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Party, Role};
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
    let failed = |error| ConnectError::Io {
        address: address.clone(),
        error,
    };
    let handshake = |error| ConnectError::Handshake {
        address: address.clone(),
        error,
    };
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer"));
    let dialed = tokio::time::timeout(CONNECT_DEADLINE, dial(address, identity)).await;
    let Some(stream) = dialed.unwrap_or_else(late).map_err(failed)? else {
        return Err(handshake(HandshakeError::NoCredentials));
    };
    let socket = Socket::from(stream);
    let may_be_plain = may_be_plain
        && socket.stream().peer_is_local().unwrap_or(false)
        && !identity
            .credentials()
            .is_some_and(Credentials::are_used_everywhere);
    let in_plain = may_be_plain || identity.is_insecure();
    let opened = handshake::connect(&socket, identity, to, in_plain).await;
    // A client reports the error to its caller. Servers and coordinators only try again.
    if let Err(error) = &opened
        && error.is_about_credentials()
        && matches!(identity.party().role(), Role::Server | Role::Coordinator)
    {
        error.log(address);
    }
    Ok(Link::new(socket, &opened.map_err(handshake)?, mode))
}

/// Connects to the first IP address that answers, or else reports the last one's failure.
/// `None`: that address is another machine's, and this process has no credentials.
async fn dial(address: &Address, identity: &Identity) -> io::Result<Option<Stream>> {
    let resolved = match address {
        Address::Tcp { host, port } => tokio::net::lookup_host((host.as_str(), *port)).await?,
        Address::Unix(path) => return Stream::unix(UnixStream::connect(path).await?).map(Some),
    };
    let mut last = Err(io::ErrorKind::NotFound.into());
    for address in resolved {
        let local = address.ip().to_canonical().is_loopback();
        if !local && !identity.talks_to_others() {
            last = Ok(None);
            continue;
        }
        match TcpStream::connect(address).await {
            Ok(stream) => return Stream::tcp(stream).map(Some),
            Err(error) => last = Err(error),
        }
    }
    last
}
