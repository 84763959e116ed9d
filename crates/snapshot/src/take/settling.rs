//! Ends the transactions that were under way at the instant, as their masters would have.
//!
//! # Invariants
//! 1. A transaction is in a snapshot wholly if one of its keys had committed or all were locked, and
//!    else not at all (SAFETY 72).

use std::collections::BTreeSet;

use ramkeep_wire::Version;
use ramkeep_wire::entry::Object;
use ramkeep_wire::transaction::{Change, Lock, Participant, RecordKind};

use super::reader::{LiveObjects, LocatedEntry};
use crate::mutants;

/// A lock or a commit record of the instant.
#[derive(Clone, Debug)]
pub(super) struct SavedRecord {
    pub(super) participant: Participant,
    pub(super) kind: RecordKind,
    pub(super) version: Version,
    pub(super) value: Vec<u8>,
    /// Whether its table is wanted.
    pub(super) is_wanted: bool,
    /// The object of a lock's key.
    pub(super) object: Option<LocatedEntry>,
}

impl SavedRecord {
    pub(super) fn lock(&self) -> Option<Lock<'_>> {
        Lock::read(&self.value).filter(|_| self.kind == RecordKind::Lock)
    }

    /// Whether it is a lock whose change is wanted and was not applied.
    fn is_pending(&self) -> bool {
        let version = self.object.map_or(Version(0), |one| one.version);
        let is_due = |lock: Lock<'_>| lock.intent.change != Change::Read && lock.seen == version;
        self.is_wanted && self.lock().is_some_and(is_due)
    }

    /// The object that its commit writes.
    pub(super) fn written(&self) -> Option<Object<'_>> {
        let lock = self.lock().filter(|one| one.intent.change != Change::Remove)?;
        Some(Object {
            table: self.participant.table,
            // A record has the version that a new key would have got.
            version: self.version.max(lock.seen.next()),
            expiry: lock.expiry,
            counter: lock.counter,
            replaces: None,
            key: lock.key,
            value: lock.intent.value,
        })
    }
}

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
    let known = BTreeSet::from_iter(records().map(|one| one.participant));
    let has_committed = |record: &&SavedRecord| match record.lock() {
        None => true,
        Some(lock) => {
            let mut peers = record.participant.peers(lock.intent.peers);
            record.participant.index == 0 && peers.all(|peer| known.contains(&peer))
        }
    };
    let committed = records().filter(has_committed);
    let committed = BTreeSet::from_iter(committed.map(|one| one.participant.transaction));
    for log in logs {
        for record in std::mem::take(&mut log.records) {
            if record.is_pending()
                && committed.contains(&record.participant.transaction)
                && !mutants::READER_IGNORES_LOCKS.is_planted()
            {
                log.commit(record);
            }
        }
    }
}
