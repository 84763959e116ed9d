//! What Ramkeep's other crates use beside the public interface. Any release may change it.

pub use crate::encoded::EncodedOperation;
pub use crate::range::{RangeReader, ScanStep, SortedEntry, scan_step};
#[cfg(feature = "shell")]
pub use crate::shell::front::{
    check_every_read, declare_shrinking, has_transactions, run_all, stamp,
};
pub use crate::transaction::{Attempt, Ending, Prepares, Stamp};
