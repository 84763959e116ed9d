//! A handshake over a socket: who is at the other end, by the system or by TLS, and then what both sides say;
//! [`crate::hello`] has the rules of that.
//!
//! # Invariants
//! 1. A peer has [`HANDSHAKE_DEADLINE`] to end the handshake.
//! 2. In plain only processes of the same user on this machine are talked to; or anybody, by who is insecure, and
//!    then by nobody else.

use std::io;
use std::time::Duration;

use ramkeep_wire::envelope::{self, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_HELLO;
use ramkeep_wire::{Party, postcards};
use tokio::io::Interest;

use crate::hello::{HANDSHAKE_DEADLINE, Handshake, HelloError, Opened, refusal_envelope};
use crate::identity::Identity;
use crate::proved::Proved;
use crate::socket::{Socket, Transferred};
use crate::tls::{self, Credentials};

/// Why no connection came to be.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The socket failed, or the peer closed it.
    #[error("the connection broke during the handshake: {0}")]
    Io(io::Error),
    /// The two sides do not believe each other's certificates, or one has none.
    #[error("the two sides do not take each other's key or certificate: {0}")]
    Tls(rustls::Error),
    /// There is nothing to prove oneself with to others.
    #[error(
        "without a key file or a certificate only processes of this user on this machine are talked to"
    )]
    NoCredentials,
    /// One side refused the other.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// The peer was silent for too long.
    #[error("the peer did not finish the handshake within {HANDSHAKE_DEADLINE:?}")]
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
    /// What one side had against the other, if that is why.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Hello(error) => Some(error.refusal()),
            Self::Io(_) | Self::Tls(_) | Self::NoCredentials | Self::Timeout => None,
        }
    }

    /// Whether the next try will end as this one, unless somebody changes something.
    #[must_use]
    pub fn is_final(&self) -> bool {
        use rustls::Error::{AlertReceived, InvalidCertificate};
        match self {
            Self::Tls(error) => matches!(error, AlertReceived(_) | InvalidCertificate(_)),
            Self::NoCredentials => true,
            Self::Hello(error) => error.refusal().is_final(),
            Self::Io(_) | Self::Timeout => false,
        }
    }
}

/// The accepting side. A refusal has been sent when this returns one.
pub(crate) async fn accept(socket: &Socket, identity: &Identity) -> Result<Opened, HandshakeError> {
    within_deadline(async {
        let proved = prove_accepted(socket, identity).await?;
        let handshake = Handshake::accept(identity, proved, fresh_nonce()?);
        talk(socket, identity, handshake, Vec::new(), false).await
    })
    .await
}

/// Who has connected. What it sends first says whether it means to prove that.
async fn prove_accepted(socket: &Socket, identity: &Identity) -> Result<Proved, HandshakeError> {
    let mut first = [0];
    while socket.try_read(|socket| socket.stream().peek(&mut first))? == Transferred::Blocked {
        socket.readable().await?;
    }
    let credentials = identity.credentials();
    let refusal = match (first[0], credentials) {
        (tls::FIRST_BYTE, Some(credentials)) => match tls::accept(socket, credentials).await? {
            Some(proved) => return Ok(proved),
            None => without_role(),
        },
        (tls::FIRST_BYTE, None) => Refusal::Key,
        _ => {
            let encrypts = credentials.is_some_and(Credentials::are_used_everywhere);
            if !encrypts && trusts(socket, identity)? {
                return Ok(Proved::Trusted);
            }
            Refusal::Stranger
        }
    };
    // Best effort: a new socket takes these few bytes, or the peer sees it closed.
    let _ = socket.send(&refusal_envelope(&refusal, identity.party(), Party::NONE));
    Err(HelloError::Refuse(refusal).into())
}

/// Whether who is at the other end is talked to in plain.
fn trusts(socket: &Socket, identity: &Identity) -> io::Result<bool> {
    if identity.is_insecure() {
        return Ok(true);
    }
    let or_root = identity.credentials().is_none();
    socket.stream().is_of_same_user(or_root)
}

fn without_role() -> Refusal {
    Refusal::Role("certificate that names no role".to_owned())
}

/// The connecting side, that means to reach `to` (`NONE`: whoever is there), with its credentials or in plain.
pub(crate) async fn connect(
    socket: &Socket,
    identity: &Identity,
    to: Party,
    in_plain: bool,
) -> Result<Opened, HandshakeError> {
    within_deadline(async {
        let proved = if in_plain {
            Proved::Trusted
        } else {
            prove_connected(socket, identity).await?
        };
        let mut out = Vec::new();
        let handshake = Handshake::connect(identity, proved, to, fresh_nonce()?, &mut out);
        talk(socket, identity, handshake, out, in_plain).await
    })
    .await
}

async fn prove_connected(socket: &Socket, identity: &Identity) -> Result<Proved, HandshakeError> {
    let credentials = identity
        .credentials()
        .ok_or(HandshakeError::NoCredentials)?;
    match tls::connect(socket, credentials).await {
        Ok(Some(proved)) => Ok(proved),
        Ok(None) => Err(HelloError::Refuse(without_role()).into()),
        Err(error) => Err(said_in_plain(socket).unwrap_or(error.into())),
    }
}

/// One that takes no connections, or has no certificate, says so in plain. Anybody could: it proves nothing.
fn said_in_plain(socket: &Socket) -> Option<HandshakeError> {
    let said = socket.channel()?.untaken();
    let (said, _) = envelope::parse(&said).ok()??;
    let is_refusal = said.header.kind == Kind::Refusal;
    let refusal: Refusal = is_refusal.then(|| postcards::decode(said.payload).ok())??;
    match refusal {
        Refusal::Key => Some(HelloError::Refused(refusal).into()),
        Refusal::Busy => Some(io::Error::other(refusal).into()),
        _ => None,
    }
}

async fn within_deadline(
    talking: impl Future<Output = Result<Opened, HandshakeError>>,
) -> Result<Opened, HandshakeError> {
    let talked = tokio::time::timeout(HANDSHAKE_DEADLINE, talking).await;
    talked.unwrap_or(Err(HandshakeError::Timeout))
}

/// Carries bytes until the handshake has ended, and a refusal if this side refuses. `is_to_be_mine`: whether the
/// peer runs for the same user is seen when it has answered; before it accepts, the system does not know.
async fn talk(
    socket: &Socket,
    identity: &Identity,
    mut handshake: Handshake,
    mut out: Vec<u8>,
    is_to_be_mine: bool,
) -> Result<Opened, HandshakeError> {
    let mut opened = None;
    loop {
        send_all(socket, &mut out).await?;
        if let Some(opened) = opened {
            return Ok(opened);
        }
        let mut chunk = [0; MAX_HELLO];
        socket.readable().await?;
        match socket.try_read(|socket| socket.receive(&mut chunk))? {
            Transferred::Bytes(0) => {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            Transferred::Bytes(count) => {
                let heard = handshake.handle(&chunk[..count], &mut out);
                let is_over = !matches!(heard, Ok(None));
                if is_to_be_mine && is_over && !is_mine(socket, identity, &heard)? {
                    return Err(HelloError::Refuse(Refusal::Stranger).into());
                }
                opened = heard.inspect_err(|_| {
                    // A socket that doesn't take a hundred bytes now is not worth waiting for.
                    let _ = socket.send(&out);
                })?;
            }
            Transferred::Blocked => {}
        }
    }
}

/// Whether who was heard runs for the same user. One that is full closes at once, and is not known any more; one
/// behind a forwarder of the system's never is, and says itself that it is a stranger.
fn is_mine(
    socket: &Socket,
    identity: &Identity,
    heard: &Result<Option<Opened>, HelloError>,
) -> io::Result<bool> {
    let refused = matches!(
        heard,
        Err(HelloError::Refused(Refusal::Busy | Refusal::Stranger))
    );
    match trusts(socket, identity) {
        Err(_) if refused => Ok(true),
        known => known,
    }
}

async fn send_all(socket: &Socket, out: &mut Vec<u8>) -> io::Result<()> {
    let mut sent = 0;
    while sent < out.len() {
        socket.writable().await?;
        if let Transferred::Bytes(count) = socket.try_write(|s| s.send(&out[sent..]))? {
            sent += count;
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

/// Longest that a closing side waits for the peer to have read its last bytes.
const LINGER_DEADLINE: Duration = Duration::from_millis(500);
/// Most bytes that it throws away meanwhile.
const MAX_LINGER_BYTES: usize = 16 << 20;

/// Ends the sending side and reads away what still comes, so that the last envelope sent is not
/// lost to a reset.
pub(crate) async fn linger(socket: &Socket) {
    socket.shutdown(std::net::Shutdown::Write);
    let stream = socket.stream();
    let drain = async {
        let mut chunk = vec![0; 4 << 10];
        let mut thrown = 0;
        while thrown < MAX_LINGER_BYTES {
            match stream.try_io(Interest::READABLE, || stream.receive(&mut chunk)) {
                Ok(Transferred::Bytes(0)) | Err(_) => return,
                Ok(Transferred::Bytes(count)) => thrown += count,
                Ok(Transferred::Blocked) => {
                    if stream.readable().await.is_err() {
                        return;
                    }
                }
            }
        }
    };
    // Whether the peer closed or the time ran out, this side is done.
    let _ = tokio::time::timeout(LINGER_DEADLINE, drain).await;
}
