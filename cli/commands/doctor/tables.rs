//! Checks for the tables that a restore has left.

use ramkeep_snapshot::shell::StagingName;
use ramkeep_wire::coordinator::{MappedTable, TabletState};

use super::Finding;
use super::Severity::{Problem, Warning};

pub(super) fn restores(tables: &[MappedTable]) -> Vec<Finding> {
    let is_kept = |table: &&MappedTable| {
        let mut tablets = table.tablets.iter();
        tablets.all(|tablet| tablet.state != TabletState::Dropping)
    };
    let kept = tables.iter().filter(is_kept);
    kept.filter_map(|table| leftover(&table.name)).collect()
}

fn leftover(name: &str) -> Option<Finding> {
    let staging = StagingName::parse(name)?;
    let target = staging.target;
    Some(match staging.is_replaced() {
        true => (
            Problem,
            format!(
                "table {name} is the old table {target} that a restore has replaced, and programs \
                 that had it open still write to it: copy what you need of it, and remove it with \
                 `ramkeep table drop`"
            ),
        ),
        false => (
            Warning,
            format!(
                "table {name} belongs to an unfinished restore of table {target}: if none runs, \
                 repeat the restore, or free the memory with `ramkeep table drop`"
            ),
        ),
    })
}
