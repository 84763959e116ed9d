//! All operations on data: what each takes, its limits, its wire item, and what its answer means.
//!
//! Programs match [`Operation`] exhaustively, so a new operation is a variant of [`AnyOperation`].
//! Only this file and the methods of the tables tell operations apart.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::commit::Commit;
use ramkeep_wire::data::{Attributes, Item, Op, ReadDates, ResponseItem, Status};
use ramkeep_wire::limits::{MAX_KEY, MAX_RESTORED_VERSION, MAX_VALUE, MIN_KEY};
use ramkeep_wire::transaction::{Prepare, UNSYNCED_VOTE, Watch, WatchPurpose};
use ramkeep_wire::{RpcId, TableId, Version};

use crate::encoded::{EncodedOperation, bare_item};
use crate::error::Error;
use crate::position::ScanPosition;
use crate::types::{NewObject, NewValue, Object, Operation, Outcome, Page, Reject};

/// One operation on one table, as a session takes it. Keys and values are copied at once.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum AnyOperation<'a> {
    /// An [`Operation`].
    Basic(Operation<'a>),
    /// A read that is sent after a pause.
    ReadLater {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// How long the client waits first.
        pause: Duration,
    },
    /// Add to a counter, and set its time to live if it has none. The outcome is an increment's.
    IncrementFor {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// What to add.
        delta: i64,
        /// How long a counter without a time to live lives from now on.
        ttl: Duration,
    },
    /// Set a key's value and kind, and keep its time to live. The outcome is a write's.
    PutKeepingTtl {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// What to write.
        value: NewValue<'a>,
        /// When to refuse.
        reject: Reject,
    },
    /// Set the time to live of a key's object, and return the object. The outcome is a read's.
    Touch {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// How long the object lives from now on.
        ttl: Duration,
    },
    /// [`Operation::Expire`] with a condition.
    ExpireWith {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// How long the object lives from now on; `None`: it does not expire.
        ttl: Option<Duration>,
        /// When to refuse.
        reject: Reject,
    },
    /// Set a key's value, kind, version and deadline. The outcome is a write's.
    Restore {
        /// The table.
        table: TableId,
        /// The key.
        key: &'a [u8],
        /// What to write.
        object: RestoredObject<'a>,
    },
    #[doc(hidden)]
    Internal(&'a EncodedOperation),
    #[doc(hidden)]
    DatedRead { table: TableId, key: &'a [u8] },
    #[doc(hidden)]
    Peek { table: TableId, key: &'a [u8] },
    /// A wait that fails as soon as the client loses touch with the key's master.
    #[doc(hidden)]
    InterruptibleWait(&'a EncodedOperation),
    /// An increment whose value is an encoded [`Addition`].
    #[doc(hidden)]
    IncrementWithin { table: TableId, key: &'a [u8], addition: &'a [u8] },
    /// An operation that is sent after a pause.
    #[doc(hidden)]
    Later { operation: &'a EncodedOperation, pause: Duration },
}

impl<'a> From<Operation<'a>> for AnyOperation<'a> {
    #[inline]
    fn from(operation: Operation<'a>) -> Self {
        Self::Basic(operation)
    }
}

impl<'a> From<&'a EncodedOperation> for AnyOperation<'a> {
    fn from(operation: &'a EncodedOperation) -> Self {
        Self::Internal(operation)
    }
}

/// An object that an operator brings from elsewhere, with the version that it had there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredObject<'a> {
    pub(crate) value: NewValue<'a>,
    pub(crate) version: Version,
    /// The time from 1970 until the object expires.
    pub(crate) deadline: Option<Duration>,
    pub(crate) is_first: bool,
}

impl<'a> RestoredObject<'a> {
    /// An object that does not expire. `version` is 1 to 2^62.
    #[must_use]
    pub fn new(value: NewValue<'a>, version: Version) -> Self {
        Self { value, version, deadline: None, is_first: false }
    }

    /// The same object, for a key that has never had one in this table. Removals and expiries of
    /// other keys then never cause [`Error::BelowRemoval`]. A key that has an object is rejected.
    ///
    /// Use it only to fill a new table that nobody else writes. If the key was removed at this
    /// version or above, the object can vanish when its master crashes.
    #[must_use]
    pub fn first_of_its_key(self) -> Self {
        let is_first = true;
        Self { is_first, ..self }
    }

    /// The same object, which has expired in 1970. A master takes it as a marker that reserves versions.
    #[doc(hidden)]
    #[must_use]
    pub fn into_marker(self) -> Self {
        Self { deadline: Some(Duration::ZERO), ..self }
    }
}

impl<'a> AnyOperation<'a> {
    /// The wire item, still without ids. `buffer` holds the bytes of a number.
    #[inline]
    pub(crate) fn item(self, buffer: &'a mut [u8; 8]) -> Item<'a> {
        match self {
            Self::Basic(operation) => basic(operation, buffer),
            other => derived(other, buffer),
        }
    }

    /// Checks the limits that every server enforces. `item` is this operation's wire item.
    #[inline]
    pub(crate) fn check_limits(self, item: &Item<'_>) -> Result<(), Error> {
        match self {
            Self::Basic(Operation::Scan { .. }) => Ok(()),
            Self::Restore { object, .. }
                if !(1..=MAX_RESTORED_VERSION).contains(&object.version.0) =>
            {
                Err(Error::InvalidVersion)
            }
            _ if item.key.len() < MIN_KEY => Err(Error::EmptyKey),
            _ if item.key.len() > MAX_KEY || item.value.len() > MAX_VALUE => Err(Error::TooLarge),
            _ => Ok(()),
        }
    }

    /// The position from which the operation continues, if it is a scan.
    #[inline]
    pub(crate) fn scan_position(self) -> Option<&'a ScanPosition> {
        match self {
            Self::Basic(Operation::Scan { from, .. }) => Some(from),
            _ => None,
        }
    }

    /// How long the client waits before it sends the item, if at all.
    #[inline]
    pub(crate) fn pause(self) -> Option<Duration> {
        match self {
            Self::ReadLater { pause, .. } | Self::Later { pause, .. } if !pause.is_zero() => {
                Some(pause)
            }
            _ => None,
        }
    }
}

/// Builds the item of an operation that is not basic, mostly by adapting a basic item.
#[inline(never)]
fn derived<'a>(operation: AnyOperation<'a>, buffer: &'a mut [u8; 8]) -> Item<'a> {
    let put = |table, key, value, ttl, reject| Operation::Put {
        table,
        key,
        object: NewObject { value, ttl },
        reject,
    };
    match operation {
        AnyOperation::Basic(operation) => basic(operation, buffer),
        AnyOperation::Internal(encoded)
        | AnyOperation::InterruptibleWait(encoded)
        | AnyOperation::Later { operation: encoded, .. } => encoded.item(),
        AnyOperation::DatedRead { table, key } => {
            bare_item(Op::Watch, table, key, &const { Watch::unreserved(WatchPurpose::Date) })
        }
        AnyOperation::Peek { table, key } => {
            bare_item(Op::Watch, table, key, &const { Watch::unreserved(WatchPurpose::Peek) })
        }
        AnyOperation::IncrementWithin { table, key, addition } => {
            bare_item(Op::Increment, table, key, addition)
        }
        AnyOperation::ReadLater { table, key, .. } => basic(Operation::Read { table, key }, buffer),
        AnyOperation::IncrementFor { table, key, delta, ttl } => {
            let mut item = basic(Operation::Increment { table, key, delta }, buffer);
            item.attributes.ttl = Some(ttl);
            item
        }
        AnyOperation::PutKeepingTtl { table, key, value, reject } => {
            Item { op: Op::WriteKeepingTtl, ..basic(put(table, key, value, None, reject), buffer) }
        }
        AnyOperation::Touch { table, key, ttl } => {
            let op = Op::Touch;
            let ttl = Some(ttl);
            let expire = basic(Operation::Expire { table, key, ttl }, buffer);
            Item { op, ..expire }
        }
        AnyOperation::ExpireWith { table, key, ttl, reject } => {
            Item { rules: reject.0, ..basic(Operation::Expire { table, key, ttl }, buffer) }
        }
        // The fields are those that `Item::restored` reads.
        AnyOperation::Restore { table, key, object } => {
            let mut version = Reject::unless_version(object.version);
            version.0.exists = object.is_first;
            let put = put(table, key, object.value, object.deadline, version);
            Item { op: Op::Restore, ..basic(put, buffer) }
        }
    }
}

#[inline]
fn basic<'a>(operation: Operation<'a>, buffer: &'a mut [u8; 8]) -> Item<'a> {
    let never = Reject::never();
    let mut attributes = Attributes::NONE;
    let (op, table, key, value, reject): (_, _, &[u8], &[u8], _) = match operation {
        Operation::Read { table, key } => (Op::Read, table, key, &[], never),
        Operation::Write { table, key, value, reject } => (Op::Write, table, key, value, reject),
        Operation::Remove { table, key, reject } => (Op::Remove, table, key, &[], reject),
        Operation::Increment { table, key, delta } => {
            *buffer = delta.to_le_bytes();
            (Op::Increment, table, key, &buffer[..], never)
        }
        // The cursor is encoded later, when the server is known.
        Operation::Scan { table, .. } => (Op::Scan, table, &[], &[], never),
        Operation::Put { table, key, object, reject } => {
            attributes.ttl = object.ttl;
            let value = match object.value {
                NewValue::Bytes(bytes) => bytes,
                NewValue::Counter(number) => {
                    *buffer = number.to_le_bytes();
                    attributes.counter = true;
                    &buffer[..]
                }
            };
            (Op::Write, table, key, value, reject)
        }
        Operation::Expire { table, key, ttl } => {
            attributes.ttl = ttl;
            (Op::Expire, table, key, &[], never)
        }
    };
    Item { op, id: 0, table, rpc: RpcId(0), rules: reject.0, key, value, attributes }
}

/// Converts the response to `request`, an encoded item of `op`, into the caller's result. The session handles the retry
/// statuses. The outer error describes a protocol violation by the server.
#[inline]
pub(crate) fn result_of(
    op: Op,
    request: &[u8],
    item: &ResponseItem<'_>,
    read_page: impl FnOnce() -> Result<Page, &'static str>,
) -> Result<Result<Outcome, Error>, &'static str> {
    match item.status {
        // The veto of the last of 65,536 keys ends the first prepare too, which is outside its window.
        Status::Stale if matches!(op, Op::Prepare | Op::Commit) => {
            Ok(Err(Error::Timeout { maybe_applied: true }))
        }
        Status::Stale => Err("the server reports an unfinished mutation as finished"),
        Status::Ok | Status::Rejected
            if matches!(op, Op::Prepare | Op::Commit) && item.version == Version(0) =>
        {
            Ok(Err(Error::Conflict))
        }
        Status::Ok | Status::Absent => outcome_of(op, item, read_page).map(Ok),
        Status::Rejected => Ok(Err(Error::Rejected { version: some(item.version) })),
        Status::Denied => Ok(Err(Error::Denied)),
        Status::OutOfMemory => Ok(Err(Error::OutOfMemory)),
        Status::NotEnoughBackups => Ok(Err(Error::NotEnoughBackups)),
        Status::TooLarge => Ok(Err(Error::TooLarge)),
        Status::NotACounter | Status::Overflow if is_add_of_transaction(op, request) => {
            failed_addition(request, item).map(Err).ok_or("the sum of no counter")
        }
        Status::NotACounter => Ok(Err(Error::NotACounter)),
        Status::Overflow => Ok(Err(Error::Overflow)),
        Status::OutOfBounds => {
            failed_addition(request, item).map(Err).ok_or("bounds of no counter")
        }
        Status::Crowded => Ok(Err(Error::Crowded)),
        Status::QuotaExceeded => Ok(Err(Error::QuotaExceeded)),
        Status::BelowRemoval => Ok(Err(Error::BelowRemoval { removed: item.version })),
        Status::NoIndex => Ok(Err(Error::IndexNotFound)),
        Status::NoRoomForIndex => Ok(Err(Error::NoRoomForIndex)),
        Status::NeedsTwoPhases if op == Op::Commit => Ok(Ok(Outcome::Read(None))),
        Status::NeedsTwoPhases => Err("only a commit can need two phases"),
        Status::Invalid => {
            Ok(Err(Error::Protocol("the server rejects the operation as invalid".to_owned())))
        }
        Status::RetryLater | Status::WrongServer | Status::LeaseOver => {
            Err("a retry status instead of a result")
        }
    }
}

/// Whether a sum that has failed `request` belongs to an add of a transaction. A prepare of any other change
/// can overflow too, in its version. A master declines a one-phase commit whose version could overflow.
#[cold]
fn is_add_of_transaction(op: Op, request: &[u8]) -> bool {
    let prepare = || Prepare::read(Item::read(&mut Reader(request)).ok()?.value);
    op == Op::Commit || (op == Op::Prepare && prepare().is_some_and(|prepare| prepare.is_add))
}

/// The error that names the counter whose sum has failed `request`.
#[cold]
fn failed_addition(request: &[u8], answer: &ResponseItem<'_>) -> Option<Error> {
    let mut item = Item::read(&mut Reader(request)).ok()?;
    if item.op == Op::Commit {
        item = Commit::read(item.value)?.parts.get(answer.version.0 as usize)?.item;
    }
    Some(Error::of_addition(answer.status, item.table, item.key))
}

/// The outcome of an answer with the status `Ok` or `Absent`.
#[inline]
fn outcome_of(
    op: Op,
    item: &ResponseItem<'_>,
    read_page: impl FnOnce() -> Result<Page, &'static str>,
) -> Result<Outcome, &'static str> {
    let is_absent = item.status == Status::Absent;
    let version = some(item.version);
    let longest = MAX_VALUE + usize::from(op == Op::Watch) * ReadDates::LEN;
    Ok(match op {
        Op::Read | Op::Touch | Op::Watch | Op::Wait if item.value.len() > longest => {
            return Err("a value over its limit");
        }
        Op::Read | Op::Touch | Op::Watch | Op::Wait if !is_absent => {
            let value = Bytes::copy_from_slice(item.value);
            Outcome::Read(Some(Object::checked(value, item.version, item.attributes)?))
        }
        Op::Read | Op::Touch | Op::Wait => Outcome::Read(None),
        Op::Changes if is_absent => Outcome::Read(None),
        Op::Prepare if item.value == UNSYNCED_VOTE => Outcome::Read(None),
        Op::Watch | Op::Range | Op::Count | Op::Usage | Op::Commit | Op::Follow | Op::Changes => {
            Outcome::Read(Some(Object {
                value: Bytes::copy_from_slice(item.value),
                version: Version(0),
                ttl: None,
                is_counter: false,
            }))
        }
        Op::Decide => Outcome::Removed(None),
        Op::Remove => Outcome::Removed(version.filter(|_| !is_absent)),
        Op::Expire if is_absent => Outcome::TtlSet(None),
        Op::Expire => Outcome::TtlSet(Some(version.ok_or("an object without a version")?)),
        _ if is_absent => return Err("status Absent for a write, increment or scan"),
        Op::Write | Op::WriteKeepingTtl | Op::Restore | Op::Prepare => {
            Outcome::Written(version.ok_or("a write without a version")?)
        }
        Op::Increment => {
            let value = item.value.try_into().map_err(|_| "a counter that is not 8 bytes")?;
            let version = version.ok_or("a counter without a version")?;
            let value = i64::from_le_bytes(value);
            Outcome::Incremented { value, version }
        }
        Op::Scan => Outcome::Page(Box::new(read_page()?)),
    })
}

fn some(version: Version) -> Option<Version> {
    (version != Version(0)).then_some(version)
}
