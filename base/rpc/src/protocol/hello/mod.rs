//! The three envelopes that open a connection (`ramkeep_wire::hello`), for both sides, without a
//! socket: bytes come in, bytes go out, and a connection is open or refused.
//!
//! # Invariants
//! 1. Before a peer is authenticated, at most `MAX_HELLO` of its bytes are buffered.
//! 2. A peer can only claim a party that its credentials allow.
//! 3. A side checks against the party and cluster that it sent, even if its process enlists
//!    meanwhile.
//! 4. A side that refuses sends its reason, as the last envelope that it appends.
//! 5. Both sides belong to one cluster. If one side does not know its cluster, the accepting side
//!    is a coordinator and the connecting side is not an enlisted server (rule `one-process-per-identity`).
//! 6. Both sides refuse a connection that is meant for another process (rule `new-process-new-id`).
//! 7. No connection opens with a process or a cluster below `ProtocolVersion::OLDEST`
//!    (rule `send-only-known-messages`).

mod cluster_version;
mod refusal;
mod states;

use std::time::Duration;

use ramkeep_wire::envelope::{self, HEADER_LEN, Header, Kind};
use ramkeep_wire::hello::{Hello, Refusal, Welcome};
use ramkeep_wire::limits::MAX_HELLO;
use ramkeep_wire::{ClusterId, Party, ProtocolVersion, Role, postcards};

pub use self::refusal::{HelloError, refusal_envelope};
use self::refusal::{append, append_with_version, readable, refuse};
use self::states::{Agreed, AwaitHello, AwaitWelcome, HandshakeState, HandshakeStep};
use crate::protocol::identity::Identity;
use crate::protocol::principal::PeerPrincipal;
use crate::protocol::receive::refusal_of;

/// The time allowed for a handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a successful handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The party that the peer claimed.
    pub peer: Party,
    /// The party that this side claimed.
    pub local: Party,
    /// The cluster that the peer named; all zero if the peer did not know it.
    pub cluster: ClusterId,
    /// The newest version that the peer speaks. It is sent nothing that is newer.
    pub version: ProtocolVersion,
    /// The peer's authenticated identity.
    pub principal: PeerPrincipal,
    /// Bytes that came after the handshake.
    pub rest: Vec<u8>,
}

impl Opened {
    /// The peer's role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.principal.role(self.peer)
    }
}

/// One side of a handshake that is under way.
#[derive(Debug)]
pub struct Handshake {
    identity: Identity,
    principal: PeerPrincipal,
    received: Vec<u8>,
    state: HandshakeState,
}

impl Handshake {
    /// Starts the connecting side, which expects the party `to` (`NONE`: any). `principal` is the
    /// result of authenticating the peer; `nonce` is fresh random bytes. Appends the hello to
    /// `out`.
    #[must_use]
    pub fn connect(
        identity: &Identity,
        principal: PeerPrincipal,
        to: Party,
        nonce: [u8; 16],
        out: &mut Vec<u8>,
    ) -> Self {
        let hello = Hello { cluster: identity.cluster(), from: identity.party(), to, nonce };
        let ours = identity.newest();
        append_with_version(out, Kind::Hello, hello.from, to, ours, &hello);
        let key = identity.key().cloned();
        let state = HandshakeState::AwaitWelcome(AwaitWelcome { key, hello, ours });
        Self::new(identity, principal, state)
    }

    /// Starts the accepting side. `principal` and `nonce` are as for [`Self::connect`].
    #[must_use]
    pub fn accept(identity: &Identity, principal: PeerPrincipal, nonce: [u8; 16]) -> Self {
        let state = HandshakeState::AwaitHello(AwaitHello { identity: identity.clone(), nonce });
        Self::new(identity, principal, state)
    }

    fn new(identity: &Identity, principal: PeerPrincipal, state: HandshakeState) -> Self {
        Self { identity: identity.clone(), principal, received: Vec::new(), state }
    }

    /// Handles received bytes and appends the answer to `out`. `None`: more bytes are needed.
    ///
    /// # Errors
    /// When either side refuses the other. The connection is of no more use once `out` is sent.
    ///
    /// # Panics
    /// When the handshake has ended before.
    pub fn handle(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Opened>, HelloError> {
        self.received.extend_from_slice(bytes);
        loop {
            match self.advance(out) {
                Ok(None) => {
                    assert!(self.received.len() < MAX_HELLO, "an endless hello is kept");
                    return Ok(None);
                }
                Ok(Some(HandshakeStep::Await(state))) => self.state = state,
                Ok(Some(HandshakeStep::Open(Agreed { peer, local, cluster, version }))) => {
                    return Ok(Some(Opened {
                        peer,
                        local,
                        cluster,
                        version,
                        principal: self.principal.clone(),
                        rest: std::mem::take(&mut self.received),
                    }));
                }
                Err(error) => {
                    if let HelloError::Refuse(refusal) = &error {
                        let from = self.identity.party();
                        append(out, Kind::Refusal, from, Party::NONE, &readable(refusal));
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Handles the first received envelope, if it is whole. Leaves the state `Ended` in that case;
    /// the caller sets the next state.
    fn advance(&mut self, out: &mut Vec<u8>) -> Result<Option<HandshakeStep>, HelloError> {
        let state = std::mem::replace(&mut self.state, HandshakeState::Ended);
        let expected = state.expects();
        let Some((header, len)) = whole(&self.received, expected)? else {
            self.state = state;
            return Ok(None);
        };
        let payload = &self.received[HEADER_LEN..len];
        if header.kind == Kind::Refusal {
            return Err(HelloError::Refused(decode(payload)?));
        }
        if header.kind != expected {
            let text = format!("expected {expected}, but got {}", header.kind);
            return refuse(Refusal::Malformed(text));
        }
        let next = match state {
            HandshakeState::AwaitHello(state) => {
                let hello: Hello = decode(payload)?;
                self.check(hello.from, true)?;
                state.handle(&header, hello, out)?
            }
            HandshakeState::AwaitWelcome(state) => {
                let welcome: Welcome = decode(payload)?;
                self.check(welcome.party, false)?;
                state.handle(&header, &welcome, out)?
            }
            HandshakeState::AwaitProof(state) => state.handle(&decode(payload)?)?,
            HandshakeState::AwaitClusterVersion(agreed) => {
                cluster_version::check(&decode(payload)?)?;
                // The envelope stays in `rest`, because the coordinator does not name the version again.
                return Ok(Some(HandshakeStep::Open(agreed)));
            }
            HandshakeState::Ended => unreachable!("a state that has ended expects nothing"),
        };
        self.received.drain(..len);
        Ok(Some(next))
    }

    /// Checks that the peer is not blocked and may be the party `claimed`. `accepts`: this side
    /// accepted the connection.
    fn check(&self, claimed: Party, accepts: bool) -> Result<(), HelloError> {
        let admitted = self.identity.admit(&self.principal);
        admitted.map_err(HelloError::Refuse)?;
        // Looked up first, because the server list may arrive at any moment.
        let is_listed = claimed.as_server().is_none_or(|server| self.identity.knows_server(server));
        let has_its_name = |server| self.identity.may_be_enlisted(server, &self.principal, accepts);
        if self.principal.may_be(claimed) && claimed.as_server().is_none_or(has_its_name) {
            return Ok(());
        }
        // A server that has just enlisted may connect before the list with its name arrives.
        if self.principal.may_be(claimed) && !is_listed {
            return refuse(Refusal::Unlisted(claimed));
        }
        let what = format!("connection from {claimed} with the certificate of {}", self.principal);
        refuse(Refusal::Role(what))
    }
}

/// The header and the length of the envelope at the front, once that is whole. It is refused by its
/// header if it is too long.
fn whole(received: &[u8], expected: Kind) -> Result<Option<(Header, usize)>, HelloError> {
    let unreadable = |error| match (error, expected) {
        // The peer has refused our hello, in its own version.
        (envelope::EnvelopeError::Version(its), Kind::Welcome) => {
            HelloError::Refused(Refusal::Version(its))
        }
        (error, _) => HelloError::Refuse(refusal_of(error)),
    };
    let Some(header) = envelope::parse_header(received).map_err(unreadable)? else {
        return Ok(None);
    };
    if HEADER_LEN + header.len as usize > MAX_HELLO {
        return refuse(Refusal::Malformed(format!(
            "{} bytes before the key is proved, over the limit of {MAX_HELLO}",
            header.len
        )));
    }
    let parsed = envelope::parse(received).map_err(unreadable)?;
    Ok(parsed.map(|(_, len)| (header, len)))
}

fn decode<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<T, HelloError> {
    let unreadable = |error: postcards::Malformed| Refusal::Malformed(error.0);
    postcards::decode(payload).map_err(|error| HelloError::Refuse(unreadable(error)))
}

#[cfg(test)]
mod tests;
