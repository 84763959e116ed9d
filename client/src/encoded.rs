//! The operations that transactions and ranges encode for themselves.

use bytes::Bytes;
use ramkeep_wire::data::{Attributes, Item, KeyWait, Op, RejectRules};
use ramkeep_wire::transaction::{Watch, WatchPurpose};
use ramkeep_wire::{KeyHash, RpcId, TableId, WallTime};

use crate::error::Error;
use crate::types::Outcome;

/// An operation whose wire item is already encoded. Its outcome is that of a read, with the bytes
/// of the answer as the value. Version 0 means that there is no object.
#[derive(Clone, Debug)]
pub struct EncodedOperation {
    pub(crate) op: Op,
    pub(crate) table: TableId,
    pub(crate) key: Bytes,
    pub(crate) value: Vec<u8>,
}

impl EncodedOperation {
    /// A wait for a change of a key. Its outcome is a read's.
    #[must_use]
    pub fn wait(table: TableId, key: Bytes, wait: KeyWait) -> Self {
        Self { op: Op::Wait, table, key, value: wait.to_bytes() }
    }

    /// An operation for the master that owns `hash`, which names no key.
    pub(crate) fn at_hash(op: Op, table: TableId, hash: KeyHash, value: Vec<u8>) -> Self {
        Self { op, table, key: Bytes::copy_from_slice(&hash.0.to_le_bytes()), value }
    }

    /// Asks the master of a key for its wall clock. [`Self::time_of`] reads the outcome.
    #[must_use]
    pub fn clock(table: TableId, key: Bytes) -> Self {
        Self { op: Op::Watch, table, key, value: Watch::unreserved(WatchPurpose::Clock).to_vec() }
    }

    /// The time in the outcome of [`Self::clock`].
    ///
    /// # Errors
    /// If the outcome has no time.
    pub fn time_of(outcome: &Outcome) -> Result<WallTime, Error> {
        if let Outcome::Read(Some(answer)) = outcome
            && let Ok(micros) = answer.value[..].try_into()
        {
            return Ok(WallTime(u64::from_le_bytes(micros)));
        }
        Err(Error::unexpected("the master's time"))
    }

    pub(crate) fn item(&self) -> Item<'_> {
        bare_item(self.op, self.table, &self.key, &self.value)
    }
}

/// An item without an id, rules or attributes.
pub(crate) fn bare_item<'a>(op: Op, table: TableId, key: &'a [u8], value: &'a [u8]) -> Item<'a> {
    Item {
        op,
        id: 0,
        table,
        rpc: RpcId(0),
        rules: RejectRules::default(),
        key,
        value,
        attributes: Attributes::NONE,
    }
}
