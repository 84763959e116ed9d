//! The pure part of reads that merge the pages of all masters: ranges of an index, and steps of a scan.

mod reader;
mod scan;

pub use self::reader::{RangeReader, SortedEntry};
pub use self::scan::{ScanStep, scan_step};
