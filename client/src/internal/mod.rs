//! The pure parts of transactions and ranges, which the simulator drives too. Any release may change
//! them.

mod attempt;
mod range;

use bytes::Bytes;
use ramkeep_wire::TableId;
use ramkeep_wire::data::{Attributes, Item, Op, RejectRules};

pub use self::attempt::{Attempt, Ending, Prepares};
pub use self::range::{RangeReader, SortedEntry};
use crate::operations::AnyOperation;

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
        Item {
            op: self.op,
            id: 0,
            table: self.table,
            rpc: ramkeep_wire::RpcId(0),
            rules: RejectRules::default(),
            key: &self.key,
            value: &self.value,
            attributes: Attributes::NONE,
        }
    }
}

impl<'a> From<&'a EncodedOperation> for AnyOperation<'a> {
    fn from(operation: &'a EncodedOperation) -> Self {
        Self::Internal(operation)
    }
}
