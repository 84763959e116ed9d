//! The keys and values of objects (`docs/format.md`).
//!
//! # Invariants
//! 1. A key or a string is stored as it is, unless it begins with [`MARK`]. Then it is escaped, so no
//!    Redis client can imitate a collection or name one of its parts.

use bytes::{Buf, Bytes};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};
use ramkeep_wire::redis_keys::{ESCAPED, EXPIRING_HASH, MARK, PART, STREAM_GUARD};

use super::{CommandResult, FixedLimit, Stop};

/// The first byte of a sorted set's entries by score. It is above that of every member.
pub(crate) const BY_SCORE: u8 = u8::MAX;
/// Bytes of such an entry before its member.
pub(crate) const SCORE_END: usize = 9;
/// The size above which a node is split, unless it has one entry or a few large keys.
pub const NODE_BYTES: usize = 2_048;
/// The longest element that stays in its leaf. Releases without pieces write these too.
pub(super) const MAX_INLINE_ELEMENT: usize = 900 << 10;

/// Scales a size that is meant for [`NODE_BYTES`] to another node size. The scaling is quadratic,
/// so that long values fit the simulator's masters.
pub(super) fn scaled(bytes: usize, node_bytes: usize) -> usize {
    bytes / NODE_BYTES * node_bytes * node_bytes / NODE_BYTES
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum KeyType {
    /// Bytes, or a counter.
    String = ESCAPED,
    Hash = 1,
    List = 2,
    Set = 3,
    /// Members with scores.
    SortedSet = 4,
    /// A string in pieces. It is stored like a list of one element.
    LongString = 5,
    /// Entries with rising ids, and their consumer groups.
    Stream = 6,
    /// A hash of which some fields have times to live.
    ExpiringHash = EXPIRING_HASH,
    /// A type that a later release has written.
    Unknown = u8::MAX,
}

impl KeyType {
    /// The type of an object with this value.
    #[must_use]
    pub fn of(value: &[u8]) -> Self {
        let all = [
            Self::String,
            Self::Hash,
            Self::List,
            Self::Set,
            Self::SortedSet,
            Self::LongString,
            Self::Stream,
            Self::ExpiringHash,
        ];
        match value.strip_prefix(MARK) {
            Some([code, ..]) => *all.get(usize::from(*code)).unwrap_or(&Self::Unknown),
            _ => Self::String,
        }
    }

    /// The bytes between its code and its contents.
    fn guard(self) -> &'static [u8] {
        if matches!(self, Self::Stream | Self::ExpiringHash) { STREAM_GUARD } else { &[] }
    }

    /// The bytes after the header in a value of this type.
    pub(super) fn strip_header(self, value: &Bytes) -> Bytes {
        value.slice(value.len().min(MARK.len() + 1 + self.guard().len())..)
    }

    /// Whether clients see a string.
    #[must_use]
    pub fn is_string(self) -> bool {
        matches!(self, Self::String | Self::LongString)
    }

    /// Whether clients see a hash.
    #[must_use]
    pub fn is_hash(self) -> bool {
        matches!(self, Self::Hash | Self::ExpiringHash)
    }

    /// The name that `TYPE` returns.
    #[must_use]
    pub fn name(self) -> &'static str {
        let names = ["string", "hash", "list", "set", "zset", "string", "stream", "hash"];
        names.get(self as usize).unwrap_or(&"unknown")
    }
}

/// An object as commands see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredValue {
    pub value: Bytes,
    /// Whether the value is an `i64`.
    pub is_counter: bool,
    /// Its deadline, in milliseconds since 1970.
    pub expires: Option<i64>,
}

fn escaped(bytes: &Bytes) -> Bytes {
    [MARK, &[ESCAPED], bytes].concat().into()
}

/// The key of the object for a client's key.
///
/// # Errors
/// If it is too long.
pub fn object_key(key: &Bytes) -> CommandResult<Bytes> {
    let key = if key.is_empty() || key.starts_with(MARK) { escaped(key) } else { key.clone() };
    FixedLimit::Key.check(key.len(), MAX_KEY).map(|()| key)
}

/// The client's key for an object; `None` for a part of a collection.
#[must_use]
pub fn client_key(key: &Bytes) -> Option<Bytes> {
    match key.strip_prefix(MARK) {
        Some([ESCAPED, ..]) => Some(key.slice(MARK.len() + 1..)),
        Some(_) => None,
        None => Some(key.clone()),
    }
}

/// The key of a part of a large collection.
#[must_use]
pub fn part_key(collection: u64, part: u32) -> Bytes {
    [MARK, &[PART], &collection.to_be_bytes(), &part.to_be_bytes()].concat().into()
}

/// The id of the collection and the number of the part, if this is the key of one.
#[must_use]
pub fn part_of(key: &[u8]) -> Option<(u64, u32)> {
    let rest = key.strip_prefix(MARK)?.strip_prefix(&[PART])?;
    let (id, number) = rest.split_first_chunk()?;
    let number = u32::from_be_bytes(number.try_into().ok()?);
    Some((u64::from_be_bytes(*id), number))
}

/// The id of the collection, if this is the key of its part 0.
#[must_use]
pub fn registered_id(key: &[u8]) -> Option<u64> {
    let (id, number) = part_of(key)?;
    (number == 0).then_some(id)
}

/// Whether a part is the node with this stamp.
#[must_use]
pub fn has_stamp(part: &[u8], stamp: u64) -> bool {
    part.starts_with(&stamp.to_be_bytes())
}

impl StoredValue {
    /// Encodes a string. Returns `None` if it needs pieces at this node size.
    #[must_use]
    pub fn string(text: &Bytes, expires: Option<i64>, node_bytes: usize) -> Option<Self> {
        let value = if text.starts_with(MARK) { escaped(text) } else { text.clone() };
        (value.len() <= scaled(MAX_VALUE, node_bytes)).then_some(Self {
            value,
            is_counter: false,
            expires,
        })
    }

    /// A counter, which reads as its decimal text.
    #[must_use]
    pub fn counter(number: i64, expires: Option<i64>) -> Self {
        Self { value: Bytes::copy_from_slice(&number.to_le_bytes()), is_counter: true, expires }
    }

    /// The header of a collection's value.
    pub(super) fn header(kind: KeyType) -> Vec<u8> {
        [MARK, &[kind as u8], kind.guard()].concat()
    }

    #[must_use]
    pub fn kind(&self) -> KeyType {
        KeyType::of(&self.value)
    }

    /// The bytes of a string in one object.
    ///
    /// # Errors
    /// If the object has another type.
    pub fn into_string(self) -> CommandResult<Bytes> {
        if self.is_counter || self.value.starts_with(MARK) {
            self.contents(KeyType::String)
        } else {
            Ok(self.value)
        }
    }

    /// A string's bytes, or what follows a collection's kind.
    ///
    /// # Errors
    /// If the object has another type.
    pub fn contents(&self, kind: KeyType) -> CommandResult<Bytes> {
        if self.kind() != kind && !(kind.is_hash() && self.kind().is_hash()) {
            return Err(Stop::Error(
                "WRONGTYPE Operation against a key holding the wrong kind of value".to_owned(),
            ));
        }
        Ok(match (self.value.first_chunk(), self.value.strip_prefix(MARK)) {
            (Some(number), _) if self.is_counter => i64::from_le_bytes(*number).to_string().into(),
            (_, Some([_, ..])) => kind.strip_header(&self.value),
            _ => self.value.clone(),
        })
    }
}

/// Appends a varint.
pub fn write_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn read_number(input: &mut impl Buf) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = input.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Appends length-prefixed bytes.
pub(super) fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads length-prefixed bytes.
pub(super) fn read_bytes(input: &mut Bytes) -> Option<Bytes> {
    let len = read_number(input)? as usize;
    (len <= input.len()).then(|| input.split_to(len))
}
