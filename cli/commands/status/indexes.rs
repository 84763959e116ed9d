//! The sorted indexes that wait for memory, as their masters report them.

use std::collections::BTreeMap;

use ramkeep_monitor::Process;
use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::MappedTable;
use ramkeep_wire::indexes::BY_KEY;
use serde_json::{Value, json};

/// Each waiting index by its table and name, with the servers on which it waits.
pub(crate) struct WaitingIndexes(BTreeMap<(TableId, String), Vec<u64>>);

fn name_of(table: TableId, tables: &[MappedTable]) -> Option<&str> {
    let found = tables.iter().find(|one| one.table == table);
    found.map(|one| one.name.as_str())
}

impl WaitingIndexes {
    pub(crate) fn of(processes: &[Process]) -> Self {
        let mut all = BTreeMap::<_, Vec<u64>>::new();
        for process in processes {
            for index in process.traffic().iter().flat_map(|one| &one.indexes.waiting) {
                all.entry(index.clone()).or_default().push(process.id);
            }
        }
        Self(all)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A line for each. A table that is not among `tables` is named by its id.
    pub(crate) fn warnings(&self, tables: &[MappedTable]) -> String {
        let mut text = String::new();
        for ((id, name), servers) in &self.0 {
            let table = name_of(*id, tables).map_or_else(|| format!("#{}", id.0), str::to_owned);
            let (what, cure) = match name.as_str() {
                BY_KEY => ("the order".to_owned(), "drop an index"),
                name => (format!("index {name}"), "drop it"),
            };
            let noun = if servers.len() == 1 { "server" } else { "servers" };
            let servers = Vec::from_iter(servers.iter().map(u64::to_string)).join(", ");
            text += &format!(
                "warning: {what} of table {table} waits for memory on {noun} {servers}, and answers \
                 nothing meanwhile: add a server, remove objects, or {cure}\n"
            );
        }
        text
    }

    pub(crate) fn json(&self, tables: &[MappedTable]) -> Value {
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
