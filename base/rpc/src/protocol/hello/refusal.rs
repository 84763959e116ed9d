//! Handshake errors, and the encoding of handshake envelopes.

use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Party, ProtocolVersion, postcards};
use serde::Serialize;

/// Why a handshake ended without a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The peer refused, for this reason.
    #[error("the peer refused the connection: {0}")]
    Refused(Refusal),
    /// This side refused the peer.
    #[error("this process refused the peer: {0}")]
    Refuse(Refusal),
}

impl HelloError {
    /// The refusal, whichever side made it.
    #[must_use]
    pub fn refusal(&self) -> &Refusal {
        match self {
            Self::Refused(refusal) | Self::Refuse(refusal) => refusal,
        }
    }
}

/// Encodes a refusal as an envelope.
#[must_use]
pub fn refusal_envelope(refusal: &Refusal, from: Party, to: Party) -> Vec<u8> {
    let mut out = Vec::new();
    append(&mut out, Kind::Refusal, from, to, refusal);
    out
}

pub(super) fn append<T: Serialize>(
    out: &mut Vec<u8>,
    kind: Kind,
    from: Party,
    to: Party,
    message: &T,
) {
    envelope::append(out, Header::new(kind, 0, to, from), &postcards::encode(message));
}

/// Appends a hello or a welcome, whose header names a version.
pub(super) fn append_with_version<T: Serialize>(
    out: &mut Vec<u8>,
    kind: Kind,
    from: Party,
    to: Party,
    version: ProtocolVersion,
    message: &T,
) {
    let header = Header::new(kind, version.0.into(), to, from);
    envelope::append(out, header, &postcards::encode(message));
}

/// The refusal in a form that the peer can decode. A peer that is too old gets the reason as text.
pub(super) fn readable(refusal: &Refusal) -> Refusal {
    if refusal.is_too_old() { Refusal::Malformed(refusal.to_string()) } else { refusal.clone() }
}

pub(super) fn refuse<T>(refusal: Refusal) -> Result<T, HelloError> {
    Err(HelloError::Refuse(refusal))
}
