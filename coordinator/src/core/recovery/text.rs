//! Sizes and lists in the texts that operators read.

use std::fmt::Debug;

/// Maximum number of backups, partitions or segments that a shortened list names.
pub(super) const MAX_NAMED: usize = 4;

/// Formats a byte count with a unit.
pub(super) fn size(bytes: u64) -> String {
    match bytes {
        0..10_240 => format!("{bytes} bytes"),
        10_240..10_485_760 => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}

/// Lists ids or numbers: "server-2, server-5". The `Debug` form of an id is its name.
pub(super) fn listed(items: &[impl Debug]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    Vec::from_iter(items.iter().map(|item| format!("{item:?}"))).join(", ")
}

/// Lists the first ids, and counts the others.
pub(super) fn first_few(ids: &[impl Debug]) -> String {
    let (named, others) = ids.split_at(ids.len().min(MAX_NAMED));
    listed(named) + &and_more(", ", others.len())
}

/// The end of a shortened list: "and 3 more" after `separator`, or nothing if `more` is 0.
pub(super) fn and_more(separator: &str, more: usize) -> String {
    match more {
        0 => String::new(),
        more => format!("{separator}and {more} more"),
    }
}
