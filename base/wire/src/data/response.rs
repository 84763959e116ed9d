//! Responses: the results of a request's items (`Kind::DataResponse`).
//!
//! Response payload: items until the end:
//! ```text
//!  0    4        5       6    8           12        20
//!  | id | status | flags | 0  | value_len | version | [ttl u64, if flag TTL] | value
//!  | u32|  u8    |  u8   | u16|   u32     |  u64    |
//! ```
//! Items are answered in any order, each once; answers to one request may come in several
//! envelopes. An item's id is unique among those in flight on its connection.

use super::attributes::{Attributes, COUNTER, TTL};
use super::error::DataError;
use crate::bytes::Reader;
use crate::ids::Version;

/// Bytes of a response item before its time to live and its value.
pub const RESPONSE_ITEM_LEN: usize = 20;

/// The outcome of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Status {
    /// Done. Read: value and version. Write: the new version. Remove: the removed object's
    /// version, 0 if there was none. Increment: new value (8 bytes) and version. Scan: a page.
    /// Expire and restore: the new version. Touch and watch: as a read. Prepare: a yes, unless the
    /// version is 0. Range: a page.
    Ok = 0,
    /// There is no such object. `version` is 0. For a watch, the value stays the same while the key
    /// stays absent.
    Absent = 1,
    /// A reject rule applied; `version` is the object's, 0 if there is none.
    Rejected = 2,
    /// This server does not own the key's tablet, or may not answer for it now: ask the coordinator
    /// for the map. `version` is the id of the server that the key has just moved to, or 0.
    WrongServer = 3,
    /// Live data fills the master's memory.
    OutOfMemory = 4,
    /// Retry later: the master is not ready, the cleaner is catching up, or a transaction holds the
    /// key. For a watch, `version` is its position in the key's queue, from 1.
    RetryLater = 5,
    /// Too few backups are available for the required replicas; nothing was written.
    NotEnoughBackups = 6,
    /// Key or value over its limit.
    TooLarge = 7,
    /// Increment of an object that is neither a counter nor the decimal text of an integer.
    NotACounter = 8,
    /// The scan cursor is malformed, or the operation is invalid.
    Invalid = 9,
    /// A late duplicate: the client has acknowledged this rpc already. Nothing was done.
    Stale = 10,
    /// The client's lease has ended, so its completions may be gone. Nothing was done.
    LeaseOver = 11,
    /// The client lacks the right to do that with the table.
    Denied = 12,
    /// The sum of an increment would not fit in 64 bits; `version` is the counter's, 0 if there is
    /// none. Also used when versions run out, which only a malicious master can cause.
    Overflow = 13,
    /// Too many objects share the hash of this new key. That only happens to keys that were chosen
    /// for it.
    Crowded = 14,
    /// The table would exceed its quota; nothing was written.
    QuotaExceeded = 15,
    /// The version that a restore sets is not above every removed version in its table. The master
    /// cannot tell whether one of those removals was of this key, so the key's version might go
    /// back. `version` is the highest removed version. Nothing was written.
    BelowRemoval = 16,
    /// The table of a range is not ordered, or has no such index.
    NoIndex = 17,
    /// The master has no memory for the index of a range.
    NoRoomForIndex = 18,
    /// A commit has changed nothing and never will, because it needs two phases.
    NeedsTwoPhases = 19,
    /// The sum of an addition would leave its bounds; nothing was changed. For a commit, `version` is
    /// the index of the key.
    OutOfBounds = 20,
}

impl Status {
    #[must_use]
    #[inline]
    pub fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            0 => Self::Ok,
            1 => Self::Absent,
            2 => Self::Rejected,
            3 => Self::WrongServer,
            4 => Self::OutOfMemory,
            5 => Self::RetryLater,
            6 => Self::NotEnoughBackups,
            7 => Self::TooLarge,
            8 => Self::NotACounter,
            9 => Self::Invalid,
            10 => Self::Stale,
            11 => Self::LeaseOver,
            12 => Self::Denied,
            13 => Self::Overflow,
            14 => Self::Crowded,
            15 => Self::QuotaExceeded,
            16 => Self::BelowRemoval,
            17 => Self::NoIndex,
            18 => Self::NoRoomForIndex,
            19 => Self::NeedsTwoPhases,
            20 => Self::OutOfBounds,
            _ => return None,
        })
    }
}

/// One result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseItem<'a> {
    /// The id of the request item.
    pub id: u32,
    pub status: Status,
    /// The version, whose meaning depends on the [`Status`].
    pub version: Version,
    /// The value, whose meaning depends on the [`Status`].
    pub value: &'a [u8],
    /// The attributes of the object that a read or touch found.
    pub attributes: Attributes,
}

impl<'a> ResponseItem<'a> {
    /// Bytes that [`ResponseItem::write`] appends.
    #[must_use]
    #[inline]
    pub fn encoded_len(&self) -> usize {
        RESPONSE_ITEM_LEN + self.attributes.encoded_len() + self.value.len()
    }

    /// Appends the result to a response being built.
    #[inline(always)]
    pub fn write(&self, out: &mut Vec<u8>) {
        self.write_front(out);
        out.extend_from_slice(self.value);
    }

    /// Appends all but the value.
    #[inline(always)]
    pub fn write_front(&self, out: &mut Vec<u8>) {
        let mut header = [0; RESPONSE_ITEM_LEN];
        header[..4].copy_from_slice(&self.id.to_le_bytes());
        header[4] = self.status as u8;
        header[5] = self.attributes.flags();
        header[8..12].copy_from_slice(&(self.value.len() as u32).to_le_bytes());
        header[12..].copy_from_slice(&self.version.0.to_le_bytes());
        out.extend_from_slice(&header);
        self.attributes.write(out);
    }

    /// Reads the next result from a response payload, `Ok(None)` at its end.
    #[inline(always)]
    pub fn read(reader: &mut Reader<'a>) -> Result<Option<Self>, DataError> {
        if reader.is_empty() {
            return Ok(None);
        }
        let id = reader.u32()?;
        let [status, flags, reserved @ ..] = reader.array::<4>()?;
        if flags & !(TTL | COUNTER) != 0 || reserved != [0; 2] {
            return Err(DataError::Reserved);
        }
        let status = Status::from_code(status).ok_or(DataError::Status(status))?;
        let value_len = reader.u32()? as usize;
        let version = Version(reader.u64()?);
        Ok(Some(Self {
            id,
            status,
            version,
            attributes: Attributes::read(flags, reader)?,
            value: reader.take(value_len)?,
        }))
    }
}
