//! The pure parts of transactions and ranges, which the simulator drives too. Any release may change
//! them.

mod attempt;
mod plan;
mod range;
mod scan;

use bytes::Bytes;
use ramkeep_wire::data::{Attributes, Item, Op, RejectRules};
use ramkeep_wire::{RpcId, TableId};

pub use self::attempt::{Attempt, Ending, Stamp};
pub use self::plan::Prepares;
pub(crate) use self::plan::StoredSize;
pub use self::range::{RangeReader, SortedEntry};
pub use self::scan::{ScanStep, scan_step};
use crate::operations::AnyOperation;
#[cfg(feature = "shell")]
pub use crate::shell::internal::{check_every_read, declare_shrinking, run_all, stamp};

/// An item that the client has encoded for itself. Its outcome is a read's, with the bytes of the
/// answer as the value. A version of 0 says that there is no object.
#[derive(Clone, Debug)]
pub struct EncodedOperation {
    op: Op,
    table: TableId,
    key: Bytes,
    value: Vec<u8>,
}

impl EncodedOperation {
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

impl<'a> From<&'a EncodedOperation> for AnyOperation<'a> {
    fn from(operation: &'a EncodedOperation) -> Self {
        Self::Internal(operation)
    }
}
