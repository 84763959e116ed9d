//! Ends the transactions that were under way at the instant, as their masters would have.
//!
//! A snapshot can fall between the phases of a commit. Say that a transaction moves 10 from key a
//! on master 1 to key b on master 2. A lock holds its key's new value:
//!
//! ```text
//!  log 1         log 2       the snapshot has
//!  a locked      nothing     both old values
//!  a locked      b locked    both new values, from the locks
//!  a committed   b locked    both new values, that of b from its lock
//! ```
//!
//! # Invariants
//! 1. A transaction is in a snapshot wholly if one of its keys had committed or all were locked, and
//!    else not at all (rule `snapshot-whole-transactions`).

use std::collections::BTreeSet;

use super::reader::LiveObjects;
use super::records::SavedRecord;

impl LiveObjects {
    /// Whether a wanted object depends on a transaction. Then [`settle`] needs the logs of all masters.
    #[must_use]
    pub fn is_unsettled(&self) -> bool {
        self.records.iter().any(SavedRecord::is_pending)
    }
}

/// Applies the committed transactions to the objects of all logs.
pub fn settle(logs: &mut [LiveObjects]) {
    let records = || logs.iter().flat_map(|log| &log.records);
    let known = BTreeSet::from_iter(records().map(|record| record.participant));
    let has_committed = |record: &&SavedRecord| match record.lock() {
        // A record that is no lock is a commit record.
        None => true,
        Some(lock) => {
            let mut peers = record.participant.peers(lock.intent.peers);
            record.participant.index == 0 && peers.all(|peer| known.contains(&peer))
        }
    };
    let committed = records().filter(has_committed);
    let committed = BTreeSet::from_iter(committed.map(|record| record.participant.transaction));
    for log in logs {
        for record in std::mem::take(&mut log.records) {
            let has_committed =
                record.is_pending() && committed.contains(&record.participant.transaction);
            planted::hook!(READER_IGNORES_LOCKS => let has_committed = false);
            if has_committed {
                log.commit(record);
            }
        }
    }
}
