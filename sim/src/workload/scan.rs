//! A scan, page by page: a read of every key that was known when it began.

use std::collections::BTreeMap;

use bytes::Bytes;
use ramkeep_client::Object;
use ramkeep_wire::TableId;

use crate::history::{History, Invocation, Observed, TableKey};

/// A scan under way.
#[derive(Debug)]
pub(super) struct WorkloadScan {
    table: TableId,
    invoked: u64,
    /// Keys that were known when it began.
    known: Vec<TableKey>,
    found: BTreeMap<TableKey, Observed>,
    twice: Vec<TableKey>,
}

impl WorkloadScan {
    /// Starts a scan of `table`.
    pub(super) fn begin(history: &mut History, table: TableId) -> Self {
        let known = history.keys().map(|(place, _)| place);
        Self {
            table,
            known: known.filter(|place| place.0 == table).cloned().collect(),
            invoked: history.tick(),
            found: BTreeMap::new(),
            twice: Vec::new(),
        }
    }

    /// The scanned table.
    pub(super) fn table(&self) -> TableId {
        self.table
    }

    /// Adds the objects of one page.
    pub(super) fn found(&mut self, objects: Vec<(Bytes, Object)>) {
        for (key, object) in objects {
            let place = (self.table, key.to_vec());
            let found = Observed::Found {
                version: object.version,
                value: object.value.to_vec(),
            };
            if self.found.insert(place.clone(), found).is_some() {
                self.twice.push(place);
            }
        }
    }

    /// Records the finished scan in the history. Returns the keys that appeared twice.
    pub(super) fn end(mut self, history: &mut History, client: u32) -> Vec<TableKey> {
        for place in self.known {
            self.found.entry(place).or_insert(Observed::Absent);
        }
        for (place, outcome) in self.found {
            let ticket = history.invoke_at(self.invoked, client, &place, Invocation::Read);
            history.complete(ticket, outcome);
        }
        self.twice
    }
}
