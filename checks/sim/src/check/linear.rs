//! The verdict on a history: version order first, search where open operations leave it undecided.

use super::wgl::{SearchResult, search};
use super::zones::{self, Violation};
use crate::history::{History, Observed, RecordedOp, TableKey};

/// Configurations that the search may visit for one key.
pub const SEARCH_BUDGET: usize = 1_000_000;

/// Checks every key of a history. Returns the keys that are not linearizable.
#[must_use]
pub fn check_history(history: &History) -> Vec<(TableKey, Violation)> {
    let wrong = |(place, operations): (&TableKey, &[RecordedOp])| {
        let violation = check_key(operations).err()?;
        Some((place.clone(), violation))
    };
    history.keys().filter_map(wrong).collect()
}

pub fn check_key(operations: &[RecordedOp]) -> Result<(), Violation> {
    zones::check(operations)?;
    let exact = operations
        .iter()
        .all(|o| !o.is_open() && !matches!(o.outcome, Observed::NotACounter | Observed::Overflow));
    if exact {
        return Ok(());
    }
    match search(operations, SEARCH_BUDGET) {
        SearchResult::Linearizable => Ok(()),
        SearchResult::NotLinearizable => Err(Violation::NoOrder),
        SearchResult::GaveUp => Err(Violation::Undecided),
    }
}
