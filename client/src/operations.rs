//! All operations on data. Programs match [`Operation`] exhaustively, so it cannot grow.

use std::time::Duration;

use ramkeep_wire::{TableId, Version};

use crate::types::{NewValue, Operation, Reject};

/// One operation on one table, as the core takes it. Keys and values are copied at once.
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
}

impl<'a> From<Operation<'a>> for AnyOperation<'a> {
    #[inline]
    fn from(operation: Operation<'a>) -> Self {
        Self::Basic(operation)
    }
}

/// An object that an operator brings from elsewhere, with the version that it had there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredObject<'a> {
    pub(crate) value: NewValue<'a>,
    pub(crate) version: Version,
    /// The time from 1970 until the object expires.
    pub(crate) deadline: Option<Duration>,
}

impl<'a> RestoredObject<'a> {
    /// An object that does not expire. `version` is 1 to 2^62.
    #[must_use]
    pub fn new(value: NewValue<'a>, version: Version) -> Self {
        Self {
            value,
            version,
            deadline: None,
        }
    }
}
