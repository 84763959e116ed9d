//! Making a link.

use std::io;
use std::time::Duration;

use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Party, Role};
use tokio::time::timeout;

use super::dial::dial;
use super::sharing::Link;
use crate::address::Address;
use crate::handshake::{self, HandshakeError};
use crate::hello::HANDSHAKE_DEADLINE;
use crate::identity::Identity;
use crate::polling::PollMode;
use crate::socket::Socket;
use crate::tls::Credentials;
use crate::transport::Transport;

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
    // Only servers offer more than TCP.
    let mut fastest = to
        .as_coordinator()
        .map_or(identity.transport(), |_| Transport::Tcp);
    let (socket, is_loopback) = loop {
        let dialed = timeout(CONNECT_DEADLINE, dial(address, identity, fastest)).await;
        let Some((dialed, is_loopback)) = dialed.unwrap_or_else(late).map_err(failed)? else {
            return Err(handshake(HandshakeError::NoCredentials));
        };
        match timeout(HANDSHAKE_DEADLINE, dialed.into_stream(mode)).await {
            Ok(Ok(stream)) => break (Socket::from(stream), is_loopback),
            // Only shared memory can fail here, so the next round is the last.
            Ok(Err(error)) => tracing::debug!(%address, %error, "no shared memory"),
            Err(_) => return Err(handshake(HandshakeError::Timeout)),
        }
        fastest = Transport::Unix;
    };
    let may_be_plain = may_be_plain
        && is_loopback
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
