//! Control messages as payloads: postcard, bounded, and refused unless every byte is used.
//!
//! Postcard writes no names. Fields follow each other in their order, and a variant is its position
//! in its enum. So a released struct cannot gain a field, and a new variant goes at the end. A
//! message grows in one of two ways, and only towards peers whose version knows the addition:
//!
//! ```text
//!  a second variant       OrderCommand::RecoverWith beside OrderCommand::Recover
//!  bytes after its end    Pull::window, which serde skips and Pull::read decodes
//! ```

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A control message could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed control message: {0}")]
pub struct Malformed(pub String);

#[must_use]
pub fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    postcard::to_vec(message).expect("control messages have no type that postcard refuses")
}

/// Decodes the message at the front of `bytes`, and also returns the remaining bytes.
pub fn decode_front<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), Malformed> {
    postcard::take_from_bytes(bytes).map_err(|error| Malformed(error.to_string()))
}

/// Decodes a message that must fill all of `bytes`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    let (message, rest) = decode_front(bytes)?;
    if rest.is_empty() {
        Ok(message)
    } else {
        Err(Malformed(format!("{} bytes left over", rest.len())))
    }
}
