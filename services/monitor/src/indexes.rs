//! The sorted indexes that wait for memory, as their masters report them.

use std::collections::BTreeMap;

use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::MappedTable;
use ramkeep_wire::indexes::BY_KEY;
use serde_json::{Value, json};

use crate::Process;

/// Each waiting index by its table and name, with the servers on which it waits.
pub struct WaitingIndexes(pub(crate) BTreeMap<(TableId, String), Vec<u64>>);

pub(crate) fn name_of(table: TableId, tables: &[MappedTable]) -> Option<&str> {
    let found = tables.iter().find(|mapped| mapped.table == table);
    found.map(|mapped| mapped.name.as_str())
}

impl WaitingIndexes {
    /// Collects the indexes from the reports of the masters.
    pub fn of(processes: &[Process]) -> Self {
        let mut all = BTreeMap::<_, Vec<u64>>::new();
        for process in processes {
            for index in process.traffic().iter().flat_map(|traffic| &traffic.indexes.waiting) {
                all.entry(index.clone()).or_default().push(process.id);
            }
        }
        Self(all)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The indexes as JSON. `tables` gives the tables their names.
    pub fn json(&self, tables: &[MappedTable]) -> Value {
        let object = |((id, name), servers): (&(TableId, String), &Vec<u64>)| {
            json!({
                "table": name_of(*id, tables),
                "table_id": id.0,
                "name": (name != BY_KEY).then_some(name),
                "servers": servers,
            })
        };
        self.0.iter().map(object).collect()
    }
}
