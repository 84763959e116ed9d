//! The part of the Redis object encoding that masters know (`docs/format.md`). They count and evict
//! keys, but not the parts of a key's collection.

use std::time::Duration;

use crate::{WallTime, postcards};

/// Begins the keys and values that are not a client's own bytes. No UTF-8 text has its first byte.
pub const MARK: &[u8] = b"\xffRKRESP1";
/// After the mark: a client's bytes follow.
pub const ESCAPED: u8 = 0;
/// After the mark of a key: a collection's id and a part's number follow.
pub const PART: u8 = 1;
/// After the mark of a value: a hash with expiring fields.
pub const EXPIRING_HASH: u8 = 7;
/// Follows the type of a stream or of such a hash. It is no valid varint, so fronts that do not know
/// the type refuse to rewrite the value.
pub const STREAM_GUARD: &[u8] = &[0x80; 10];
/// The length of the prefix that gives a value's type.
pub const TYPE_LEN: usize = MARK.len() + 1;
/// The maximum number of orphaned collections that a master reports to a front at once.
pub const MAX_CLAIMED_ORPHANS: usize = 512;
/// After this time, a front's claim on them passes to the next front that asks.
pub const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether an object with this key belongs to another key.
#[must_use]
#[inline]
pub fn is_part(key: &[u8]) -> bool {
    key.starts_with(MARK) && key.get(MARK.len()) != Some(&ESCAPED)
}

/// The id in the keys of the parts that belong to this value, if it has any.
#[must_use]
pub fn id_of_parts(value: &[u8]) -> Option<u64> {
    let (kind, rest) = value.strip_prefix(MARK)?.split_first()?;
    let rest = rest.trim_prefix(STREAM_GUARD);
    // The varints of postcard are LEB128.
    let ((_added, id), _) = postcards::decode_front::<(u64, u64)>(rest).ok()?;
    (*kind != ESCAPED && id != 0).then_some(id)
}

/// The time from which this value stores an overdue field. `None` unless it is a hash with expiring fields.
#[must_use]
#[inline]
pub fn first_field_deadline(value: &[u8]) -> Option<WallTime> {
    let rest = value.strip_prefix(MARK)?.strip_prefix(&[EXPIRING_HASH])?;
    // It is the third number from the end. It is negative if fields have expired by that time.
    let first = i64::from_be_bytes(*rest.last_chunk::<24>()?.first_chunk()?);
    Some(WallTime(first.unsigned_abs().saturating_mul(1_000)))
}

/// The deadlines of a hash whose fields all expire, in milliseconds since 1970. Its object expires with
/// the earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashDeadlines {
    pub of_key: Option<i64>,
    /// The deadline of its last field.
    pub of_fields: i64,
}

impl HashDeadlines {
    /// The deadlines at the end of a value. `None` unless it is such a hash.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        let rest = value.strip_prefix(MARK)?.strip_prefix(&[EXPIRING_HASH])?;
        let (rest, of_fields) = rest.split_last_chunk()?;
        let time = |bytes: &[u8; 8]| Some(i64::from_be_bytes(*bytes)).filter(|at| *at != 0);
        Some(Self { of_key: time(rest.last_chunk()?), of_fields: time(of_fields)? })
    }

    /// When the hash ends.
    #[must_use]
    pub fn end(self) -> i64 {
        self.of_key.map_or(self.of_fields, |at| at.min(self.of_fields))
    }
}
