//! Control messages as payloads: postcard, bounded, and refused unless every byte is used.
//!
//! Postcard writes no names. Fields follow each other in their order, and a variant is its position
//! in its enum. So a released struct cannot gain a field, and a new variant goes at the end. A
//! message grows in one of two ways, and only towards peers whose version knows the addition:
//!
//! ```text
//!  a second variant       OrderCommand::RecoverWith beside OrderCommand::Recover
//!  bytes after its end    TrafficReport::indexes, which serde skips and ProcessReport::read decodes
//! ```

use std::convert::Infallible;

use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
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
    postcard::take_from_bytes(bytes).map_err(|error| Malformed(cause(&error)))
}

/// Postcard prints only the name of an error's variant, such as `Pop`.
fn cause(error: &DeserializerError<UnexpectedEnd, Infallible>) -> String {
    use DeserializerError::{Custom, Decode};
    let text = match error {
        Decode(DecodeError::Pop(_)) => "it ends early",
        Decode(DecodeError::BadVarint) => "a number is too large for its field",
        Decode(DecodeError::BadBool | DecodeError::BadOption) => "a flag is neither 0 nor 1",
        Decode(DecodeError::BadUtf8 | DecodeError::BadChar) => "a text is not valid UTF-8",
        Custom(_) => "it has a variant or a value that this release does not know",
        other => return other.to_string(),
    };
    text.to_owned()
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

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal<T: DeserializeOwned + std::fmt::Debug>(bytes: &[u8]) -> String {
        decode::<T>(bytes).unwrap_err().0
    }

    #[test]
    fn a_refusal_names_its_cause() {
        assert_eq!(refusal::<String>(&[3, b'a']), "it ends early");
        assert_eq!(refusal::<u16>(&[0xff, 0xff, 0x7f]), "a number is too large for its field");
        assert_eq!(refusal::<bool>(&[2]), "a flag is neither 0 nor 1");
        assert_eq!(refusal::<Option<u8>>(&[2, 0]), "a flag is neither 0 nor 1");
        assert_eq!(refusal::<String>(&[1, 0xff]), "a text is not valid UTF-8");
        assert!(refusal::<Result<u8, u8>>(&[2, 0]).ends_with("this release does not know"));
        assert_eq!(refusal::<u8>(&[1, 2, 3]), "2 bytes left over");
    }
}
