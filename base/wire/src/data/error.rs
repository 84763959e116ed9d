//! Errors in decoding a batch of items.

use crate::bytes::Short;
use crate::ids::ClientId;
use crate::limits::MAX_ITEMS;

/// Why a request can't be read. The connection it came on is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataError {
    /// The lease's seal is not valid for this client.
    #[error("client {0} sent a lease that was not issued to it")]
    Lease(ClientId),
    #[error("data message is cut short")]
    Short,
    #[error("{0} items in one envelope, at most {MAX_ITEMS} are allowed")]
    Items(u32),
    #[error("unknown operation {0}")]
    Op(u8),
    /// Unknown flags, or reject rules for an operation that has none.
    #[error("invalid flags {0:#04x} of an item")]
    Flags(u8),
    /// Unknown status in a response.
    #[error("unknown status {0} of an item")]
    Status(u8),
    #[error("reserved bytes of an item are not zero")]
    Reserved,
    #[error("bytes after the last item")]
    Trailing,
    /// A scan has no hash ranges or too many, or they are out of order or overlap.
    #[error("a scan's ranges of hashes are invalid")]
    Ranges,
    #[error("an item's key or value has an invalid length")]
    Length,
}

impl From<Short> for DataError {
    fn from(_: Short) -> Self {
        Self::Short
    }
}
