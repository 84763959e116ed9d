//! A scan, page by page: a read of every key that was known when it began.

use std::collections::BTreeMap;

use bytes::Bytes;
use ramkeep_client::Object;
use ramkeep_wire::{Micros, TableId};

use crate::context::Context;
use crate::history::{Invocation, Observed, TableKey};
use crate::lifetimes::{Sighting, number_of};

/// A scan under way.
#[derive(Debug)]
pub(super) struct WorkloadScan {
    table: TableId,
    invoked: u64,
    /// Keys that were known when it began.
    known: Vec<TableKey>,
    found: BTreeMap<TableKey, Observed>,
    twice: Vec<TableKey>,
    /// The true time at which it began.
    asked: Micros,
    /// The objects that expire, by their number.
    expiring: BTreeMap<usize, Object>,
}

impl WorkloadScan {
    /// Starts a scan of `table`.
    pub(super) fn begin(context: &mut Context<'_>, table: TableId) -> Self {
        let history = &mut *context.history;
        let known = history.keys().map(|(place, _)| place);
        Self {
            table,
            known: known.filter(|place| place.0 == table).cloned().collect(),
            invoked: history.tick(),
            found: BTreeMap::new(),
            twice: Vec::new(),
            asked: context.events.now(),
            expiring: BTreeMap::new(),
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
            if let Some(number) = number_of(&key) {
                let before = self.expiring.insert(number, object);
                self.twice.extend(before.map(|_| place));
                continue;
            }
            let found = Observed::Found { version: object.version, value: object.value.to_vec() };
            if self.found.insert(place.clone(), found).is_some() {
                self.twice.push(place);
            }
        }
    }

    /// Records the finished scan in the history. Returns the keys that appeared twice.
    pub(super) fn end(mut self, context: &mut Context<'_>, client: u32) -> Vec<TableKey> {
        let history = &mut *context.history;
        let lives = history.lifetimes.iter_mut().enumerate();
        for (number, life) in lives.filter(|(_, life)| life.table == self.table) {
            life.sightings.push(Sighting {
                asked: self.asked,
                answered: context.events.now(),
                found: self.expiring.remove(&number),
            });
        }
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
