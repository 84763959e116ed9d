//! Requests: the items that a client asks for (`Kind::DataRequest`).
//!
//! Request payload:
//! ```text
//!  0        8      16       24      28
//!  | client | seal | ack id | count | items ...
//!  |  u64   | u64  |  u64   |  u32  |
//! ```
//! `client` and `seal` are a [`ClientLease`]; `client` 0: none, the rpc ids are not remembered.
//! `ack id`: the client has the results of all its calls up to this one, or has given them up. Each
//! item:
//! ```text
//!  0    1       2         4    8       12          16
//!  | op | flags | key_len | id | table | value_len | [rpc id u64, if flag RPC]
//!  | u8 |  u8   |  u16    | u32|  u32  |   u32     | [version u64, if flag VERSION]
//!                                                  | [ttl u64, if flag TTL] | key | value
//! ```
//! A restore has other numbers in the last two fields: see [`Item::restored`].

use super::attributes::Attributes;
use super::error::DataError;
use crate::bytes::{FieldWriter, Reader};
use crate::ids::{ClientId, RpcId, TableId, Version};
use crate::lease::{ClientLease, LeaseSeal};
use crate::limits::{MAX_ITEMS, MAX_KEY, MAX_VALUE, MIN_KEY};
use crate::transaction::MAX_INTENT_HEADER;
use crate::{KeyHash, KeyHasher, WallTime};

/// Bytes before a request's items.
pub const REQUEST_HEADER_LEN: usize = 28;
/// Bytes of the lease at the front of a request.
const LEASE_LEN: usize = 16;
/// The offset of the item count.
const COUNT_AT: usize = 24;
/// Bytes of a request item before optional fields, key and value.
pub const ITEM_HEADER_LEN: usize = 16;

/// The operation of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Op {
    /// Read the object of a key.
    Read = 1,
    /// Set a key's value.
    Write = 2,
    /// Remove a key's object.
    Remove = 3,
    /// Add to a counter: the value is an [`Addition`](super::Addition). Absent counts as 0. A time to
    /// live is set only if the counter has none.
    Increment = 4,
    /// A page of a table: the key is empty, the value a [`ScanCursor`](super::ScanCursor).
    /// [`ScanBounds`](super::ScanBounds) may stand before the cursor.
    Scan = 5,
    /// Set the time to live of a key's object. An item without one removes the deadline.
    Expire = 6,
    /// Set a key's value. The deadline of the object that it replaces stays.
    WriteKeepingTtl = 7,
    /// An `Expire` that answers with the object, as a read does.
    Touch = 8,
    /// Set a key's value, version and deadline. Only for operators.
    Restore = 9,
    /// A read that a transaction can validate: the value is a [`Watch`](crate::transaction::Watch).
    Watch = 10,
    /// Lock a key for a transaction, and vote. See [`crate::transaction`].
    Prepare = 11,
    /// End a lock: the key is that of the lock's record, the value a
    /// [`Decision`](crate::transaction::Decision).
    Decide = 12,
    /// A page of a table in order: the value is a [`RangeRequest`](super::RangeRequest), and the key
    /// its first hash.
    Range = 13,
    /// A master's usage of a table: the value is a [`UsageRequest`](super::UsageRequest), and the
    /// key its first hash.
    Usage = 14,
    /// A read that is answered when the key has changed: the value is a [`KeyWait`](super::KeyWait).
    Wait = 15,
    /// Check and change several keys at once: the value is a [`Commit`](crate::commit::Commit).
    Commit = 16,
    /// Open the feed of a prefix: the value is a [`FollowRequest`](super::FollowRequest), and the key its
    /// first hash.
    Follow = 17,
    /// A wait for the next changes in a feed: the value is a [`ChangesRequest`](super::ChangesRequest), and
    /// the key a hash that the feed's master owns.
    Changes = 18,
    /// The number of objects in a page of a range: the value is a [`CountRequest`](super::CountRequest), and
    /// the key its first hash.
    Count = 19,
}

impl Op {
    #[must_use]
    #[inline]
    pub fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Read),
            2 => Some(Self::Write),
            3 => Some(Self::Remove),
            4 => Some(Self::Increment),
            5 => Some(Self::Scan),
            6 => Some(Self::Expire),
            7 => Some(Self::WriteKeepingTtl),
            8 => Some(Self::Touch),
            9 => Some(Self::Restore),
            10 => Some(Self::Watch),
            11 => Some(Self::Prepare),
            12 => Some(Self::Decide),
            13 => Some(Self::Range),
            14 => Some(Self::Usage),
            15 => Some(Self::Wait),
            16 => Some(Self::Commit),
            17 => Some(Self::Follow),
            18 => Some(Self::Changes),
            19 => Some(Self::Count),
            _ => None,
        }
    }

    /// Whether it may change an object.
    #[must_use]
    #[inline]
    pub fn mutates(self) -> bool {
        !matches!(
            self,
            Self::Read
                | Self::Scan
                | Self::Watch
                | Self::Range
                | Self::Count
                | Self::Usage
                | Self::Wait
                | Self::Follow
                | Self::Changes
        )
    }

    /// Whether a master may park it until something changes.
    #[must_use]
    #[inline]
    pub fn is_wait(self) -> bool {
        matches!(self, Self::Wait | Self::Changes)
    }

    /// The longest value of its items.
    #[must_use]
    #[inline]
    pub fn max_value(self) -> usize {
        MAX_VALUE + usize::from(self == Self::Prepare) * MAX_INTENT_HEADER
    }
}

/// Flags of a request item.
pub mod flags {
    pub use crate::data::attributes::{COUNTER, TTL};

    /// An rpc id follows the header.
    pub const RPC: u8 = 1;
    /// A version follows: reject unless the object has it.
    pub const VERSION: u8 = 2;
    /// Reject if the object exists.
    pub const IF_ABSENT: u8 = 4;
    /// Reject if it does not.
    pub const IF_EXISTS: u8 = 8;
    /// The flags that every mutation may have.
    pub const MUTATION: u8 = RPC | VERSION | IF_ABSENT | IF_EXISTS;
    /// The flags that a read or scan may have.
    pub const READ_ONLY: u8 = RPC;
}

/// Conditions under which an operation is refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RejectRules {
    /// Reject if the object exists.
    pub exists: bool,
    /// Reject if it does not.
    pub absent: bool,
    /// Reject unless it exists with just this version.
    pub unless_version: Option<Version>,
}

impl RejectRules {
    /// Whether the operation is refused for an object at `current` (`None`: there is no object).
    #[must_use]
    #[inline]
    pub fn reject(&self, current: Option<Version>) -> bool {
        (self.exists && current.is_some())
            || (self.absent && current.is_none())
            || self.unless_version.is_some_and(|wanted| current != Some(wanted))
    }
}

/// One operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item<'a> {
    pub op: Op,
    /// Chosen by the client, repeated in the answer.
    pub id: u32,
    pub table: TableId,
    /// The call it belongs to.
    pub rpc: RpcId,
    /// The conditions under which the master refuses the operation.
    pub rules: RejectRules,
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// The attributes that a write sets. `Increment`, `Expire` and `Touch` have only the time to
    /// live.
    pub attributes: Attributes,
}

/// The items of a request payload.
#[derive(Clone, Copy, Debug)]
pub struct Items<'a> {
    /// The lease that the client claims; not verified yet.
    pub lease: ClientLease,
    /// The ack id: the client's calls up to this rpc id are finished.
    pub ack: RpcId,
    remaining: u32,
    reader: Reader<'a>,
}

impl<'a> Items<'a> {
    /// Reads a request payload's header.
    pub fn read(payload: &'a [u8]) -> Result<Self, DataError> {
        let mut reader = Reader(payload);
        let lease = ClientLease { client: ClientId(reader.u64()?), seal: LeaseSeal(reader.u64()?) };
        let ack = RpcId(reader.u64()?);
        let remaining = reader.u32()?;
        if remaining as usize > MAX_ITEMS {
            return Err(DataError::Items(remaining));
        }
        Ok(Self { lease, ack, remaining, reader })
    }

    /// Items not read yet.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.remaining as usize
    }

    /// The next item, `Ok(None)` after the last.
    #[inline(always)]
    pub fn next_item(&mut self) -> Result<Option<Item<'a>>, DataError> {
        let mut item = None;
        self.next_into(&mut item)?;
        Ok(item)
    }

    /// Reads the next item into `slot`, and returns a reference to it. Moving an item that was just
    /// parsed stalls the processor for longer than the parsing takes.
    #[inline(always)]
    pub fn next_into<'p>(
        &mut self,
        slot: &'p mut Option<Item<'a>>,
    ) -> Result<Option<&'p Item<'a>>, DataError> {
        if self.remaining == 0 {
            return if self.reader.is_empty() { Ok(None) } else { Err(DataError::Trailing) };
        }
        self.remaining -= 1;
        Item::read_into(&mut self.reader, slot).map(Some)
    }
}

/// Appends a request payload's header to an envelope being built; returns where, for
/// [`set_count`].
pub fn begin_request(out: &mut Vec<u8>, lease: ClientLease, ack: RpcId) -> usize {
    let start = out.len();
    out.resize(start + LEASE_LEN, 0);
    set_lease(out, start, lease);
    out.extend_from_slice(&ack.0.to_le_bytes());
    out.extend_from_slice(&0u32.to_le_bytes());
    start
}

/// Sets the lease of the request begun at `start`.
pub fn set_lease(out: &mut [u8], start: usize, lease: ClientLease) {
    let mut writer = FieldWriter::new(&mut out[start..start + LEASE_LEN]);
    writer.u64(lease.client.0);
    writer.u64(lease.seal.0);
}

/// Sets the number of items of the request begun at `start`.
pub fn set_count(out: &mut [u8], start: usize, count: u32) {
    out[start + COUNT_AT..start + REQUEST_HEADER_LEN].copy_from_slice(&count.to_le_bytes());
}

/// Bytes that [`Item::write`] appends.
#[must_use]
pub fn item_len(item: &Item<'_>) -> usize {
    ITEM_HEADER_LEN
        + if item.rpc.0 != 0 { 8 } else { 0 }
        + if item.rules.unless_version.is_some() { 8 } else { 0 }
        + item.attributes.encoded_len()
        + item.key.len()
        + item.value.len()
}

impl<'a> Item<'a> {
    /// The hash whose tablet gets this item, unless it is a scan.
    #[must_use]
    #[inline]
    pub fn hash(&self, hasher: &KeyHasher) -> KeyHash {
        match self.op {
            // The keys of these items name no object, and begin with the hash itself.
            Op::Decide | Op::Range | Op::Count | Op::Usage | Op::Follow | Op::Changes => {
                KeyHash::from_prefix(self.key)
            }
            _ => hasher.hash(self.table, self.key),
        }
    }

    /// The version and the deadline that a restore gives its object. The version travels in the
    /// field of `rules.unless_version`, and the deadline as a time to live that counts from 1970.
    /// With `rules.exists` the sender vouches that the key has never had an object.
    #[must_use]
    pub fn restored(&self) -> (Version, Option<WallTime>) {
        let deadline = self.attributes.ttl.map(|since| WallTime(0) + since);
        (self.rules.unless_version.unwrap_or_default(), deadline)
    }

    /// Reads an item that [`Item::write`] wrote.
    ///
    /// # Errors
    /// If the bytes are not a valid item.
    #[inline(always)]
    pub fn read(reader: &mut Reader<'a>) -> Result<Self, DataError> {
        Self::read_into(reader, &mut None).copied()
    }

    #[inline(always)]
    fn read_into<'p>(
        reader: &mut Reader<'a>,
        slot: &'p mut Option<Self>,
    ) -> Result<&'p Self, DataError> {
        let header = reader.array::<ITEM_HEADER_LEN>()?;
        let op = Op::from_code(header[0]).ok_or(DataError::Op(header[0]))?;
        let flags = header[1];
        let known = match op {
            Op::Read
            | Op::Scan
            | Op::Watch
            | Op::Range
            | Op::Count
            | Op::Usage
            | Op::Wait
            | Op::Follow
            | Op::Changes => flags::READ_ONLY,
            Op::Decide => 0,
            Op::Commit => flags::RPC,
            Op::Remove => flags::MUTATION,
            Op::Increment | Op::Expire | Op::Touch => flags::MUTATION | flags::TTL,
            Op::WriteKeepingTtl => flags::MUTATION | flags::COUNTER,
            Op::Restore => (flags::MUTATION & !flags::IF_EXISTS) | flags::TTL | flags::COUNTER,
            Op::Write | Op::Prepare => flags::MUTATION | flags::TTL | flags::COUNTER,
        };
        if flags & !known != 0 {
            return Err(DataError::Flags(flags));
        }
        let field = |at: usize| {
            u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let key_len = usize::from(u16::from_le_bytes([header[2], header[3]]));
        let value_len = field(12) as usize;
        // A scan must have an empty key, and no other item may have one.
        if value_len > op.max_value() || (key_len < MIN_KEY) != (op == Op::Scan) {
            return Err(DataError::Length);
        }
        let rpc = if flags & flags::RPC != 0 { RpcId(reader.u64()?) } else { RpcId(0) };
        let version = if flags & flags::VERSION != 0 { Some(Version(reader.u64()?)) } else { None };
        let rules = RejectRules {
            exists: flags & flags::IF_ABSENT != 0,
            absent: flags & flags::IF_EXISTS != 0,
            unless_version: version,
        };
        let attributes = Attributes::read(flags, reader)?;
        let key = reader.take(key_len)?;
        let value = reader.take(value_len)?;
        Ok(slot.insert(Self {
            op,
            id: field(4),
            table: TableId(field(8)),
            rpc,
            rules,
            key,
            value,
            attributes,
        }))
    }

    /// Appends the item to a request being built. Key and value must be within their limits.
    pub fn write(&self, out: &mut Vec<u8>) {
        assert!(
            self.key.len() <= MAX_KEY && self.value.len() <= self.op.max_value(),
            "checked by the client"
        );
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        let flags = flag(self.rpc.0 != 0, flags::RPC)
            | flag(self.rules.unless_version.is_some(), flags::VERSION)
            | flag(self.rules.exists, flags::IF_ABSENT)
            | flag(self.rules.absent, flags::IF_EXISTS)
            | self.attributes.flags();
        let mut header = [0; ITEM_HEADER_LEN];
        let mut writer = FieldWriter::new(&mut header);
        writer.u8(self.op as u8);
        writer.u8(flags);
        writer.u16(self.key.len() as u16);
        writer.u32(self.id);
        writer.u32(self.table.0);
        writer.u32(self.value.len() as u32);
        out.extend_from_slice(&header);
        if self.rpc.0 != 0 {
            out.extend_from_slice(&self.rpc.0.to_le_bytes());
        }
        if let Some(version) = self.rules.unless_version {
            out.extend_from_slice(&version.0.to_le_bytes());
        }
        self.attributes.write(out);
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value);
    }
}
