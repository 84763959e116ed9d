//! Records where a file can be parsed in two ways, and `load` has chosen one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::heading::SKIP_HINT;
use crate::Observer;

/// Ends each warning. Another reading often gives other keys, so it would not replace this load's rows.
const RELOAD_HINT: &str = "a second load needs an empty table, because these rows stay";

/// The ambiguities of one file. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Ambiguities(Arc<Mutex<RecordedAmbiguities>>);

#[derive(Default)]
struct RecordedAmbiguities {
    /// The first ambiguity of each kind.
    messages: BTreeMap<&'static str, String>,
    short_rows: u64,
    first_short_line: Option<u64>,
}

impl Ambiguities {
    /// Records an ambiguity. `kind` names the warning in JSON. `what` names the flag that selects
    /// the other interpretation.
    pub(super) fn record(&self, kind: &'static str, line: u64, what: &str) {
        let mut all = self.0.lock();
        all.messages.entry(kind).or_insert_with(|| format!("line {line}: {what}"));
    }

    /// Counts a row that omits its last columns.
    pub(super) fn record_short_row(&self, line: u64) {
        let mut all = self.0.lock();
        all.short_rows += 1;
        all.first_short_line.get_or_insert(line);
    }

    /// How many rows omit their last columns.
    pub(super) fn short_rows(&self) -> u64 {
        self.0.lock().short_rows
    }

    pub(super) fn warn(&self, observer: &dyn Observer) {
        let all = self.0.lock();
        if let Some(line) = all.first_short_line {
            let rows = match all.short_rows {
                1 => "1 row has".to_owned(),
                count => format!("{count} rows have"),
            };
            let message = format!(
                "{rows} fewer fields than the heading, first on line {line}; the missing last \
                 columns are stored empty; if such a row is a note, remove it; {SKIP_HINT}; \
                 {RELOAD_HINT}"
            );
            observer.warn("short_rows", &message);
        }
        for (kind, message) in &all.messages {
            observer.warn(kind, &format!("{message}; {RELOAD_HINT}"));
        }
    }
}
