//! The handshake over a socket. First the kernel or TLS authenticates the peer. Then both sides
//! exchange the messages of [`crate::protocol::hello`].
//!
//! # Invariants
//! 1. A peer has [`HANDSHAKE_TIMEOUT`] to end the handshake.
//! 2. A plaintext peer is a process of the same user on this machine (or of root, if this process
//!    has no credentials). An insecure process accepts plaintext from anywhere, but only from
//!    insecure peers.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use ramkeep_wire::envelope::{self, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_HELLO;
use ramkeep_wire::{Party, postcards};

use crate::net::auth::tls;
use crate::net::clock;
use crate::net::throttle::LogThrottle;
use crate::net::transport::socket::{Socket, Transferred};
use crate::protocol::hello::{HANDSHAKE_TIMEOUT, Handshake, HelloError, Opened, refusal_envelope};
use crate::protocol::identity::Identity;
use crate::protocol::principal::PeerPrincipal;

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The socket failed, or the peer closed it.
    #[error("the connection broke during the handshake: {0}")]
    Io(io::Error),
    /// One side rejects the other's certificate, or has none.
    #[error("the two sides do not accept each other's key or certificate: {}", tls::explain(.0))]
    Tls(rustls::Error),
    /// The peer can only be reached over TLS, and this process has no key or certificate.
    #[error("connecting to another user or machine needs a key file or a certificate")]
    NoCredentials,
    /// One side refused the other.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// The peer requires the cluster id in the hello, which only a server does.
    #[error("the peer is a server, not a coordinator; give the address of a coordinator")]
    NotACoordinator(Refusal),
    /// The handshake timed out.
    #[error("the peer did not finish the handshake within {HANDSHAKE_TIMEOUT:?}")]
    Timeout,
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match error.downcast::<rustls::Error>() {
            Ok(error) => Self::Tls(error),
            Err(error) => Self::Io(error),
        }
    }
}

impl HandshakeError {
    /// The refusal, if one side refused the other.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Hello(error) => Some(error.refusal()),
            Self::NotACoordinator(refusal) => Some(refusal),
            Self::Io(_) | Self::Tls(_) | Self::NoCredentials | Self::Timeout => None,
        }
    }

    /// Whether one side refused the other's key or certificate. `Stranger` does not count: a local
    /// peer with a certificate tries plaintext first.
    pub(crate) fn is_auth_failure(&self) -> bool {
        use Refusal::{Blocked, Key, Role};
        matches!(self, Self::Tls(_)) || matches!(self.refusal(), Some(Key | Role(_) | Blocked(_)))
    }

    /// Logs the failure at a limited rate, because any unauthenticated peer can cause it.
    pub(crate) fn log(&self, address: &dyn Display) {
        static REFUSED: LogThrottle = LogThrottle::new();
        static TOO_OLD: LogThrottle = LogThrottle::new();
        static FAILED: LogThrottle = LogThrottle::new();
        if self.is_auth_failure() {
            if let Some(times) = REFUSED.count(clock::now()) {
                tracing::warn!(%address, error = %self, times, "a key or certificate was refused");
            }
        } else if self.refusal().is_some_and(Refusal::is_too_old) {
            if let Some(times) = TOO_OLD.count(clock::now()) {
                tracing::warn!(%address, error = %self, times, "a process of an earlier release was refused");
            }
        } else if let Some(times) = FAILED.count(clock::now()) {
            tracing::info!(%address, error = %self, times, "the handshake failed");
        }
    }

    /// Whether a retry will fail in the same way until the configuration changes.
    #[must_use]
    pub fn is_final(&self) -> bool {
        use rustls::Error::{AlertReceived, InvalidCertificate};
        match self {
            Self::Tls(error) => matches!(error, AlertReceived(_) | InvalidCertificate(_)),
            Self::NoCredentials | Self::NotACoordinator(_) => true,
            Self::Hello(error) => error.refusal().is_final(),
            Self::Io(_) | Self::Timeout => false,
        }
    }
}

/// Runs the accepting side of the handshake. A refusal is sent before it is returned.
pub(crate) async fn accept(socket: &Socket, identity: &Identity) -> Result<Opened, HandshakeError> {
    with_timeout(async {
        let mut first = [0];
        let mut out = Vec::new();
        if socket.stream().read(&mut first).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let principal = authenticate_client(socket, identity, first).await?;
        let mut handshake = Handshake::accept(identity, principal, fresh_nonce()?);
        if socket.channel().is_none() {
            // One byte completes no message, but it may be refused.
            let result = handshake.handle(&first, &mut out);
            result.inspect_err(|_| drop(socket.send(&out)))?;
        }
        exchange(socket, identity, handshake, out, false).await
    })
    .await
}

/// Authenticates the peer of an accepted connection. The first byte shows whether it uses TLS.
async fn authenticate_client(
    socket: &Socket,
    identity: &Identity,
    first: [u8; 1],
) -> Result<PeerPrincipal, HandshakeError> {
    let credentials = identity.credentials();
    let refusal = match (first[0], credentials) {
        (tls::FIRST_BYTE, Some(credentials)) => {
            match tls::handshake(socket, credentials.accept().await, &first).await? {
                Some(principal) => return Ok(principal),
                None => without_role(),
            }
        }
        (tls::FIRST_BYTE, None) => Refusal::Key,
        _ if may_skip_tls(socket, identity)? => return Ok(PeerPrincipal::Trusted),
        _ => Refusal::Stranger,
    };
    // Best effort: a new socket takes these few bytes, or the peer sees it closed.
    let _ = socket.send(&refusal_envelope(&refusal, identity.party(), Party::NONE));
    Err(HelloError::Refuse(refusal).into())
}

/// Whether this peer may use plaintext.
fn may_skip_tls(socket: &Socket, identity: &Identity) -> io::Result<bool> {
    identity.trusts_plaintext_peer(|or_root| socket.stream().is_of_same_user(or_root))
}

fn without_role() -> Refusal {
    let expected = "its DNS name must be NAME.ROLE.ramkeep.internal";
    Refusal::Role(format!("certificate that names no role: {expected}"))
}

/// Runs the connecting side, over TLS unless `is_plaintext`. Expects the party `to` (`NONE`: any).
pub(crate) async fn connect(
    socket: &Socket,
    identity: &Identity,
    to: Party,
    is_plaintext: bool,
) -> Result<Opened, HandshakeError> {
    with_timeout(async {
        let principal = if is_plaintext {
            PeerPrincipal::Trusted
        } else {
            authenticate_server(socket, identity).await?
        };
        let mut out = Vec::new();
        let handshake = Handshake::connect(identity, principal, to, fresh_nonce()?, &mut out);
        exchange(socket, identity, handshake, out, is_plaintext).await
    })
    .await
}

async fn authenticate_server(
    socket: &Socket,
    identity: &Identity,
) -> Result<PeerPrincipal, HandshakeError> {
    let credentials = identity.credentials().ok_or(HandshakeError::NoCredentials)?;
    match tls::handshake(socket, credentials.connect().await, &[]).await {
        Ok(Some(principal)) => Ok(principal),
        Ok(None) => Err(HelloError::Refuse(without_role()).into()),
        Err(error) => Err(plaintext_refusal(socket).unwrap_or(error.into())),
    }
}

/// Reads the plaintext refusal of a peer that is full or has no certificate. Such a refusal is not
/// authenticated.
fn plaintext_refusal(socket: &Socket) -> Option<HandshakeError> {
    let response = socket.channel()?.raw_input();
    let (response, _) = envelope::parse(&response).ok()??;
    let is_refusal = response.header.kind == Kind::Refusal;
    let refusal: Refusal = is_refusal.then(|| postcards::decode(response.payload).ok())??;
    match refusal {
        Refusal::Key => Some(HelloError::Refused(refusal).into()),
        Refusal::Busy => Some(io::Error::other(refusal).into()),
        _ => None,
    }
}

async fn with_timeout(
    future: impl Future<Output = Result<Opened, HandshakeError>>,
) -> Result<Opened, HandshakeError> {
    let outcome = tokio::time::timeout(HANDSHAKE_TIMEOUT, future).await;
    outcome.unwrap_or(Err(HandshakeError::Timeout))
}

/// Sends and receives until the handshake ends. Sends the refusal if this side refuses. With
/// `needs_same_user`, checks the peer's user after its answer: the kernel knows the owner of a
/// socket only once it is accepted.
async fn exchange(
    socket: &Socket,
    identity: &Identity,
    mut handshake: Handshake,
    mut out: Vec<u8>,
    needs_same_user: bool,
) -> Result<Opened, HandshakeError> {
    let mut opened = None;
    loop {
        // The connecting side is done before its proof is sent, so send before returning.
        send_all(socket, &mut out).await?;
        if let Some(opened) = opened {
            return Ok(opened);
        }
        let mut chunk = [0; MAX_HELLO];
        socket.readable().await?;
        match socket.receive(&mut chunk)? {
            Transferred::Bytes(0) => {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            Transferred::Bytes(count) => {
                let result = handshake.handle(&chunk[..count], &mut out);
                let is_over = !matches!(result, Ok(None));
                if needs_same_user && is_over && !is_same_user(socket, identity, &result)? {
                    return Err(HelloError::Refuse(Refusal::Stranger).into());
                }
                opened = result.inspect_err(|_| {
                    // Best effort: do not wait for a socket that cannot take a hundred bytes.
                    let _ = socket.send(&out);
                })?;
            }
            Transferred::Blocked => {}
        }
    }
}

/// Whether the peer runs as the same user. The kernel cannot tell if a full peer has closed
/// already, or if the kernel forwards the port. In these cases the peer's own refusal is reported.
fn is_same_user(
    socket: &Socket,
    identity: &Identity,
    result: &Result<Option<Opened>, HelloError>,
) -> io::Result<bool> {
    let refused = matches!(result, Err(HelloError::Refused(Refusal::Busy | Refusal::Stranger)));
    match may_skip_tls(socket, identity) {
        Err(_) if refused => Ok(true),
        known => known,
    }
}

async fn send_all(socket: &Socket, out: &mut Vec<u8>) -> io::Result<()> {
    let mut sent = 0;
    while sent < out.len() {
        match socket.send(&out[sent..])? {
            Transferred::Bytes(count) => sent += count,
            Transferred::Blocked => socket.writable().await?,
        }
    }
    out.clear();
    Ok(())
}

fn fresh_nonce() -> io::Result<[u8; 16]> {
    let mut nonce = [0; 16];
    getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(nonce)
}

/// How long a closing side waits for the peer to read its last bytes.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of incoming bytes that it discards meanwhile.
const MAX_LINGER_BYTES: usize = 16 << 20;

/// Shuts down sending and discards incoming bytes, so that a reset does not destroy the last
/// envelope sent.
pub(crate) async fn linger(socket: &Socket) {
    socket.shutdown(std::net::Shutdown::Write);
    let stream = socket.stream();
    let drain = async {
        let mut chunk = vec![0; 4 << 10];
        let mut discarded = 0;
        while discarded < MAX_LINGER_BYTES
            && let Ok(count @ 1..) = stream.read(&mut chunk).await
        {
            discarded += count;
        }
    };
    // Whether the peer closed or the time ran out, this side is done.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, drain).await;
}
