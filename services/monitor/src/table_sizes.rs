//! The dashboard's list of tables, with their sizes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::{MappedTable, TabletState};
use ramkeep_wire::report::MAX_REPORTED_TABLES;
use serde_json::{Value, json};

use crate::adoptions::possibly_adopted;
use crate::availability::Availability;
use crate::{ClusterView, Process};

/// The bytes of keys and values that the running masters report for each table.
pub(crate) fn reported_bytes(processes: &[Process]) -> BTreeMap<TableId, u64> {
    let mut reported = BTreeMap::new();
    let reports = processes.iter().filter_map(Process::traffic);
    for (table, bytes) in reports.flat_map(|report| &report.tables) {
        *reported.entry(*table).or_default() += bytes;
    }
    reported
}

#[derive(Debug)]
struct TableRow {
    table: TableId,
    name: String,
    /// The size when all its masters last reported it.
    bytes: Option<u64>,
    tablets: usize,
    unserved: usize,
}

/// Every table: those that are not served first, and then the largest.
///
/// Only a running master reports its part of a table. Without the sizes of the last update, a table would
/// seem to shrink in an outage.
#[derive(Debug, Default)]
pub struct TableSizes(Vec<TableRow>);

impl TableSizes {
    /// Takes the sizes that `processes` have reported.
    pub fn update(&mut self, view: &ClusterView, processes: &[Process], tables: &[MappedTable]) {
        let reported = reported_bytes(processes);
        let earlier = BTreeMap::from_iter(self.0.iter().map(|row| (row.table, row.bytes)));
        let availability = Availability::of_view(view, processes);
        // A standby that has taken over counts the data only as it copies it.
        let is_copying = possibly_adopted(&view.status).next().is_some();
        // These masters leave their smallest tables out, which need not be empty.
        let crowded = processes.iter().filter(|process| {
            process.traffic().is_some_and(|report| report.tables.len() >= MAX_REPORTED_TABLES)
        });
        let crowded = BTreeSet::from_iter(crowded.map(|process| process.id));
        let row = |table: &MappedTable| {
            let states = table.tablets.iter().map(|tablet| availability.state(tablet));
            let unserved = states.filter(|state| is_down(*state)).count();
            let may_be_left_out = table.tablets.iter().any(|it| crowded.contains(&it.owner.0));
            let now = reported.get(&table.table).copied().or((!may_be_left_out).then_some(0));
            let known = earlier.get(&table.table).copied().flatten();
            let bytes = match (unserved, is_copying) {
                (0, false) => now,
                (0, true) => known.max(now),
                _ => known,
            };
            let name = table.name.clone();
            TableRow { table: table.table, name, bytes, tablets: table.tablets.len(), unserved }
        };
        self.0 = tables.iter().map(row).collect();
        self.0.sort_by_key(|row| (row.unserved == 0, Reverse(row.bytes)));
    }

    /// Counts the tables, and lists the first `limit` of them.
    pub fn json(&self, limit: usize) -> Value {
        let listed = self.0.iter().take(limit).map(|TableRow { name, bytes, tablets, unserved, .. }| {
            json!({ "name": name, "bytes": bytes, "tablets": tablets, "unserved": unserved })
        });
        json!({
            "count": self.0.len(),
            "unserved": self.0.iter().filter(|row| row.unserved > 0).count(),
            "listed": Vec::from_iter(listed),
        })
    }
}

fn is_down(state: TabletState) -> bool {
    matches!(state, TabletState::Down | TabletState::Recovering)
}
