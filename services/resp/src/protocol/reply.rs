//! Replies, and their bytes in RESP2 and RESP3.

use std::borrow::Cow;
use std::fmt::NumBuffer;

use bytes::Bytes;

use super::numbers::{float_text, integer};
use super::token::{ReplyToken, malformed};
use crate::limits::{MAX_DEPTH, MAX_LINE};

/// Approximate bytes of a reply's type, length and line endings.
const HEAD_BYTES: usize = 16;

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The default, until `HELLO 3`.
    #[default]
    Resp2,
    /// Adds maps, sets, floats and a single kind of null.
    Resp3,
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A short text, such as `OK`.
    Status(Cow<'static, str>),
    /// An error code such as `ERR`, and a message.
    Error(String),
    Integer(i64),
    /// A string.
    Bulk(Bytes),
    /// Human-readable text.
    Text(String),
    /// Text from a script, with the name of its format.
    Verbatim([u8; 3], Bytes),
    /// The digits of an integer of any size, from a script.
    BigNumber(String),
    /// A score.
    Double(f64),
    /// A boolean from a script.
    Boolean(bool),
    /// The null bulk string.
    Null,
    NullArray,
    /// Replies in order.
    Array(Vec<Reply>),
    /// Replies in no order.
    Set(Vec<Reply>),
    /// Names and values.
    Map(Vec<(Reply, Reply)>),
    /// Flat in RESP2, and an array of arrays in RESP3.
    Pairs(Vec<(Reply, Reply)>),
    /// An array of arrays in RESP2, and a map in RESP3.
    Keyed(Vec<(Reply, Reply)>),
    /// A push to a subscriber. It is an array in RESP2.
    Push(Vec<Reply>),
}

macro_rules! from {
    ($($type:ty => $make:expr,)+) => {$(
        impl From<$type> for Reply {
            fn from(value: $type) -> Self {
                $make(value)
            }
        }
    )+};
}

from! {
    Bytes => Self::Bulk,
    f64 => Self::Double,
    i64 => Self::Integer,
    u64 => |count| Self::Integer(count as i64),
    usize => |count| Self::Integer(count as i64),
    bool => |is_so| Self::Integer(i64::from(is_so)),
    String => |text| Self::Bulk(Bytes::from(text)),
    &'static str => |text| Self::Bulk(Bytes::from(text)),
}

impl<T: Into<Reply>> From<Option<T>> for Reply {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// Appends a line with a type byte and a number: an integer, or the length of what follows.
#[inline]
pub fn write_header(kind: u8, number: i64, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends a string with its type byte and its length.
#[inline]
pub fn write_bulk(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    write_header(kind, bytes.len() as i64, out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Writes a simple string. The text may be a client's, so line breaks are replaced.
fn simple(kind: u8, text: &str, out: &mut Vec<u8>) {
    out.push(kind);
    if text.contains('\r') || text.contains('\n') {
        out.extend_from_slice(text.replace(['\r', '\n'], " ").as_bytes());
    } else {
        out.extend_from_slice(text.as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}

impl Reply {
    pub const OK: Self = Self::Status(Cow::Borrowed("OK"));

    pub fn list(items: impl IntoIterator<Item = impl Into<Self>>) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }

    /// A map whose names are fixed.
    pub fn fields(all: impl IntoIterator<Item = (&'static str, Self)>) -> Self {
        Self::Map(all.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }

    /// The approximate encoded size.
    #[must_use]
    pub fn size(&self) -> usize {
        self.sum(HEAD_BYTES)
    }

    /// The approximate memory of the reply and its encoding, excluding shared strings.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.sum(HEAD_BYTES + size_of::<Self>())
    }

    /// The bytes of its texts, and `each` more for itself and every reply in it.
    fn sum(&self, each: usize) -> usize {
        each + match self {
            Self::Bulk(bytes) | Self::Verbatim(_, bytes) => bytes.len(),
            Self::Status(text) => text.len(),
            Self::Error(text) | Self::Text(text) | Self::BigNumber(text) => text.len(),
            Self::Double(_) => HEAD_BYTES,
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                items.iter().map(|item| item.sum(each)).sum()
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                pairs.iter().map(|(name, value)| name.sum(each) + value.sum(each)).sum()
            }
            Self::Integer(_) | Self::Boolean(_) | Self::Null | Self::NullArray => 0,
        }
    }

    /// Appends the encoded reply.
    pub fn write(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Status(text) => simple(b'+', text, out),
            Self::Error(text) => simple(b'-', text, out),
            Self::Integer(number) => write_header(b':', *number, out),
            Self::Verbatim(format, text) if is_resp3 => {
                write_bulk(b'=', &[&format[..], b":", text].concat(), out);
            }
            Self::Bulk(bytes) | Self::Verbatim(_, bytes) => write_bulk(b'$', bytes, out),
            Self::BigNumber(digits) if is_resp3 => simple(b'(', digits, out),
            Self::Text(text) if is_resp3 => write_bulk(b'=', format!("txt:{text}").as_bytes(), out),
            Self::Text(text) | Self::BigNumber(text) => write_bulk(b'$', text.as_bytes(), out),
            Self::Double(number) if is_resp3 => simple(b',', &float_text(*number), out),
            Self::Double(number) => write_bulk(b'$', float_text(*number).as_bytes(), out),
            Self::Boolean(is_so) if is_resp3 => simple(b'#', if *is_so { "t" } else { "f" }, out),
            Self::Boolean(is_so) => write_header(b':', (*is_so).into(), out),
            Self::Null | Self::NullArray if is_resp3 => simple(b'_', "", out),
            Self::Null => write_header(b'$', -1, out),
            Self::NullArray => write_header(b'*', -1, out),
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                let kind = match self {
                    Self::Set(_) if is_resp3 => b'~',
                    Self::Push(_) if is_resp3 => b'>',
                    _ => b'*',
                };
                write_header(kind, items.len() as i64, out);
                items.iter().for_each(|item| item.write(protocol, out));
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                let is_nested =
                    matches!((self, is_resp3), (Self::Pairs(_), true) | (Self::Keyed(_), false));
                let kind = if is_resp3 && !is_nested { b'%' } else { b'*' };
                write_header(
                    kind,
                    pairs.len() as i64 * if is_resp3 || is_nested { 1 } else { 2 },
                    out,
                );
                for (name, value) in pairs {
                    if is_nested {
                        write_header(b'*', 2, out);
                    }
                    name.write(protocol, out);
                    value.write(protocol, out);
                }
            }
        }
    }

    /// Reads a reply of RESP2, and returns its length too. `None` until it is complete.
    ///
    /// # Errors
    /// If the bytes are not a RESP2 reply.
    pub fn read(input: &[u8]) -> Result<Option<(Self, usize)>, String> {
        Self::read_nested(input, MAX_DEPTH)
    }

    fn read_nested(input: &[u8], depth: usize) -> Result<Option<(Self, usize)>, String> {
        let Some((token, mut len)) = ReplyToken::decode(input, MAX_LINE)? else {
            return Ok(None);
        };
        let owned = |text| String::from_utf8_lossy(text).into_owned();
        let reply = match token {
            ReplyToken::Simple(b'+', text) => Self::Status(owned(text).into()),
            ReplyToken::Simple(b'-', text) => Self::Error(owned(text)),
            ReplyToken::Simple(b':', text) => integer(text).ok_or_else(|| malformed(input))?.into(),
            ReplyToken::Null(b'$') => Self::Null,
            ReplyToken::Null(_) => Self::NullArray,
            ReplyToken::Bulk(b'$', bytes) => Self::Bulk(Bytes::copy_from_slice(bytes)),
            ReplyToken::Aggregate(b'*', count) if depth > 0 => {
                let mut items = Vec::new();
                for _ in 0..count {
                    let Some((item, more)) = Self::read_nested(&input[len..], depth - 1)? else {
                        return Ok(None);
                    };
                    items.push(item);
                    len += more;
                }
                Self::Array(items)
            }
            _ => return Err(malformed(input)),
        };
        Ok(Some((reply, len)))
    }
}
