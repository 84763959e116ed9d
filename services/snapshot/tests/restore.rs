//! What the ids of a cluster's tables tell a restore.

use ramkeep_snapshot::restore::TableHistory;
use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::MappedTable;

/// Whether a cluster with these tables is in use, for a restore whose own table is the last one.
fn is_in_use(tables: &[(u32, &str)]) -> bool {
    let map = Vec::from_iter(tables.iter().map(|&(id, name)| MappedTable {
        table: TableId(id),
        name: name.to_owned(),
        tablets: Vec::new(),
    }));
    let staged = map.last().unwrap().table;
    TableHistory::new(&map, &[staged]).is_in_use(|name| name == "incidental")
}

#[test]
fn a_cluster_whose_tables_were_all_dropped_is_in_use() {
    assert!(!is_in_use(&[(1, "staged")]));
    assert!(!is_in_use(&[(1, "incidental"), (2, "staged")]));
    assert!(is_in_use(&[(1, "orders"), (2, "staged")]));
    assert!(is_in_use(&[(2, "staged")]));
    assert!(is_in_use(&[(1, "incidental"), (3, "staged")]));
}

planted::caught! {
    ramkeep_snapshot::mutants::RESTORE_FORGETS_DROPS => a_cluster_whose_tables_were_all_dropped_is_in_use,
}
