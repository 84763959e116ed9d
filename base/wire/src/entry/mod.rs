//! Log entries: typed, length-prefixed, each with its own CRC-32C.
//!
//! ```text
//!  0        4      5       6         8          12
//!  | crc32c | type | flags | key_len | body_len | body: body_len bytes
//!  |  u32   |  u8  |  u8   |   u16   |   u32    |
//! ```
//! The checksum covers bytes 4.. to the body's end. Entries stand unaligned, one after another.
//! Bodies by type:
//! ```text
//!  object       table u32 | version u64 | [expiry u64, if flag EXPIRY]
//!               | [segment u64, if flag REPLACES] | key | value
//!  tombstone    table u32 | version u64 | segment u64 | key
//!  completion   client u64 | rpc u64 | table u32 | key hash u64 | version u64 | [counter u64]
//!  safe version version u64
//!  header       format u16 | kind u8 | 0 u8 | cluster 16 | master u64 | segment u64 | size u32
//!  digest       count u32 | count * (segment u64 | length u32 | certificate 33)
//!  active       previous head's segment u64
//! ```
//! A completion's `key_len` is how far the client's ack id was behind its rpc id. An object without
//! optional fields costs 24 bytes beside key and value. Every type not named here is refused.

mod decode;
mod encode;

use crate::bytes::Reader;
use crate::certificate::{Certificate, SegmentKind};
use crate::hash::{KeyHash, KeyHasher, Spot};
use crate::ids::{ClientId, ClusterId, RpcId, SegmentId, ServerId, TableId, Version};
use crate::limits::{MAX_KEY, MAX_RPC_WINDOW};
use crate::time::WallTime;

pub use decode::{EntryError, entry_len, object_in_memory, read, read_unchecked, verify};
pub use encode::NewEntry;

/// Bytes before the body.
pub const HEADER_LEN: usize = 12;
/// Format of segments, in each segment's header.
pub const SEGMENT_FORMAT: u16 = 1;
/// Flag of an object: a deadline follows the version.
pub const FLAG_EXPIRY: u8 = 1;
/// Flag of an object: the entry names the segment of the previous version.
pub const FLAG_REPLACES: u8 = 2;
/// Flag of an object: the value is a counter.
pub const FLAG_COUNTER: u8 = 4;

const OBJECT: u8 = 1;
const TOMBSTONE: u8 = 2;
const COMPLETION: u8 = 3;
const SAFE_VERSION: u8 = 4;
const SEGMENT_HEADER: u8 = 5;
const DIGEST: u8 = 6;
const ACTIVE: u8 = 7;

const OBJECT_FIXED: usize = 4 + 8;
/// Bytes of each optional field of an object.
pub const OPTIONAL_LEN: usize = 8;
const TOMBSTONE_FIXED: usize = 4 + 8 + 8;
const COMPLETION_FIXED: usize = 8 + 8 + 4 + 8 + 8;
const COUNTER_LEN: usize = 8;
const SEGMENT_HEADER_BODY: usize = 2 + 1 + 1 + 16 + 8 + 8 + 4;
const DIGEST_ITEM: usize = 8 + 4 + Certificate::LEN;

/// Offset of an object's key in its entry when it has no optional field.
pub const OBJECT_KEY_OFFSET: usize = HEADER_LEN + OBJECT_FIXED;

/// A key, value and version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object<'a> {
    pub table: TableId,
    pub version: Version,
    /// The deadline at which its owner removes it. Only a tombstone says that it is gone.
    pub expiry: Option<WallTime>,
    /// Whether the value is a counter: 8 bytes, little-endian, two's complement.
    pub counter: bool,
    /// The segment of this log that held the previous version. This entry also acts as that
    /// version's tombstone.
    pub replaces: Option<SegmentId>,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

impl<'a> Object<'a> {
    /// Bytes of its entry.
    #[must_use]
    #[inline]
    pub fn entry_len(&self) -> usize {
        self.lasting_len() + usize::from(self.replaces.is_some()) * OPTIONAL_LEN
    }

    /// Bytes of its entry without `replaces`, which is dropped when that segment leaves the log.
    #[must_use]
    #[inline]
    pub fn lasting_len(&self) -> usize {
        let expiry = usize::from(self.expiry.is_some()) * OPTIONAL_LEN;
        object_len(self.key.len(), self.value.len()) + expiry
    }

    /// The tombstone of the replaced version. It is needed when this object dies while the replaced
    /// one is still in the log.
    #[must_use]
    pub fn tombstone(&self) -> Option<Tombstone<'a>> {
        Some(Tombstone {
            table: self.table,
            version: Version(self.version.0.checked_sub(1)?),
            segment: self.replaces?,
            key: self.key,
        })
    }
}

/// Records a removal: kills `key` at `version`, an object that stood in `segment` of this log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tombstone<'a> {
    /// The object's table.
    pub table: TableId,
    /// The version it had.
    pub version: Version,
    /// The object's segment. The tombstone is dead once that segment has left the log.
    pub segment: SegmentId,
    pub key: &'a [u8],
}

/// Saves the result of an rpc that changed something, so that a retry gets it instead of running
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Completion {
    pub client: ClientId,
    /// Which call.
    pub rpc: RpcId,
    /// The client's ack id at the time: 1 to [`MAX_RPC_WINDOW`] below `rpc`.
    pub ack: RpcId,
    /// The call's table. With `hash`, it decides which tablet the completion belongs to.
    pub table: TableId,
    /// The hash of the call's key.
    pub hash: KeyHash,
    /// The version it made, or removed.
    pub version: Version,
    /// The new value, if the call was an increment.
    pub counter: Option<i64>,
}

/// Identifies a segment; the first entry of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub kind: SegmentKind,
    pub cluster: ClusterId,
    /// The master whose log it belongs to.
    pub master: ServerId,
    pub segment: SegmentId,
    /// Its size in bytes.
    pub size: u32,
}

/// One segment as a digest names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestItem {
    pub segment: SegmentId,
    /// Its closed length. The digest's own segment is open, and has 0 and no certificate.
    pub length: u32,
    /// Its certificate when closed.
    pub certificate: Certificate,
}

/// Names every segment of the log, the digest's own included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest<'a> {
    items: &'a [u8],
}

impl<'a> Digest<'a> {
    /// The number of segments.
    #[must_use]
    pub fn len(&self) -> usize {
        self.items.len() / DIGEST_ITEM
    }

    /// Whether the digest lists no segment.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The segments, in the order written.
    pub fn iter(&self) -> impl Iterator<Item = DigestItem> + 'a {
        self.items.as_chunks::<DIGEST_ITEM>().0.iter().filter_map(|item| {
            let mut reader = Reader(item);
            Some(DigestItem {
                segment: SegmentId(reader.u64().ok()?),
                length: reader.u32().ok()?,
                certificate: Certificate::read(&mut reader).ok()?,
            })
        })
    }
}

/// An entry whose checksum and fields are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// A key, value and version.
    Object(Object<'a>),
    /// A removal.
    Tombstone(Tombstone<'a>),
    /// An rpc's result.
    Completion(Completion),
    /// Versions of new keys are at least this.
    SafeVersion(Version),
    /// The segment's identity.
    SegmentHeader(SegmentHeader),
    /// The segments of the log.
    Digest(Digest<'a>),
    /// Marks this head as active: the previous head, named here, is closed on all its backups
    /// (rule `open-new-head-first`).
    Active(SegmentId),
}

/// Parses a counter, or text that is the canonical decimal form of an `i64`.
#[must_use]
pub fn number(value: &[u8], is_counter: bool) -> Option<i64> {
    match value {
        _ if is_counter => value.try_into().ok().map(i64::from_le_bytes),
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => {
            str::from_utf8(value).ok()?.parse().ok()
        }
        _ => None,
    }
}

/// Bytes of an object's entry without optional fields.
#[must_use]
#[inline]
pub const fn object_len(key: usize, value: usize) -> usize {
    HEADER_LEN + OBJECT_FIXED + key + value
}

/// Bytes of the tombstone of a key of this length.
#[must_use]
#[inline]
pub const fn tombstone_len(key: usize) -> usize {
    HEADER_LEN + TOMBSTONE_FIXED + key
}

/// Bytes of a completion, with or without a counter.
#[must_use]
#[inline]
pub fn completion_len(counter: bool) -> usize {
    HEADER_LEN + COMPLETION_FIXED + if counter { COUNTER_LEN } else { 0 }
}

impl Entry<'_> {
    /// The entry's place in the index, given its `hash` from [`Self::table_and_hash`].
    #[must_use]
    #[inline(always)]
    pub fn spot(&self, hash: KeyHash) -> Spot {
        match self {
            Self::Object(Object { table, key, .. })
            | Self::Tombstone(Tombstone { table, key, .. }) => Spot::of_entry(*table, key, hash),
            Self::Completion(_)
            | Self::SafeVersion(_)
            | Self::SegmentHeader(_)
            | Self::Digest(_)
            | Self::Active(_) => hash.spot(),
        }
    }

    /// The table and key hash that decide which tablet the entry belongs to.
    #[must_use]
    #[inline(always)]
    pub fn table_and_hash(&self, hasher: &KeyHasher) -> Option<(TableId, KeyHash)> {
        match self {
            Self::Object(o) => Some((o.table.base(), hasher.hash(o.table, o.key))),
            Self::Tombstone(t) => Some((t.table.base(), hasher.hash(t.table, t.key))),
            Self::Completion(c) => Some((c.table, c.hash)),
            Self::SafeVersion(_) | Self::SegmentHeader(_) | Self::Digest(_) | Self::Active(_) => {
                None
            }
        }
    }
}

const _: () = assert!(MAX_KEY <= u16::MAX as usize);
const _: () = assert!(MAX_RPC_WINDOW <= u16::MAX as u64);
const _: () = assert!(OBJECT_KEY_OFFSET == 24);
