//! The pure part of reads that merge the pages of all masters: ranges of an index, and scans.

#[cfg(feature = "shell")]
pub(crate) mod counter;
#[cfg(feature = "shell")]
pub(crate) mod lanes;
mod position;
mod reader;
mod scan;

pub use self::reader::{RangeReader, SortedEntry};
pub use self::scan::{ScanStep, page_bytes, scan_step};
#[cfg(feature = "shell")]
pub(crate) use position::RangeOrigin;
pub use position::RangePosition;
