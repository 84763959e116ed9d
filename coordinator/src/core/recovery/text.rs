//! Sizes, ends of logs and lists in the texts that operators read.

use std::fmt::Display;

use ramkeep_wire::order::LogEnd;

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

pub(super) fn describe_end(end: &LogEnd) -> String {
    format!("byte {} of segment {} in epoch {}", end.length, end.segment, end.epoch)
}

/// A number that is too small: "none", or "only 2".
pub(super) fn only(number: u64) -> String {
    match number {
        0 => "none".to_owned(),
        number => format!("only {number}"),
    }
}

/// Joins items with commas, or says "none".
pub(super) fn listed(items: &[impl Display]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    Vec::from_iter(items.iter().map(ToString::to_string)).join(", ")
}

/// Lists ids, each after its `noun`: "server 2, server 5".
pub(super) fn named(noun: &str, ids: &[impl Display]) -> String {
    listed(&Vec::from_iter(ids.iter().map(|id| format!("{noun} {id}"))))
}

/// Lists the first ids, and counts the others.
pub(super) fn first_few(noun: &str, ids: &[impl Display]) -> String {
    let (first, others) = ids.split_at(ids.len().min(MAX_NAMED));
    named(noun, first) + &and_more(", ", others.len())
}

/// The end of a shortened list: "and 3 more" after `separator`, or nothing if `more` is 0.
pub(super) fn and_more(separator: &str, more: usize) -> String {
    match more {
        0 => String::new(),
        more => format!("{separator}and {more} more"),
    }
}
