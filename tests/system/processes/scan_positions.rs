//! A scan goes on from the position of an earlier one.

use ramkeep_client::blocking::BlockingTable;
use ramkeep_client::{Bytes, Error, ScanPosition};
use ramkeep_cluster::blocking::WAIT_TIMEOUT;
use ramkeep_testkit::Cluster;

/// Writes values that fill many pages, and returns their keys in order.
fn fill(table: &BlockingTable) -> Vec<Bytes> {
    let keys = Vec::from_iter((0..2_000).map(|number| Bytes::from(format!("k{number:04}"))));
    let items = Vec::from_iter(keys.iter().map(|key| (key, [0; 2_000])));
    assert!(table.multi_write(&items).iter().all(Result::is_ok));
    keys
}

/// Takes some objects after the position in `text`, and replaces that with the position after them.
fn resume(table: &BlockingTable, text: &mut Option<String>, objects: usize) -> Vec<Bytes> {
    let mut scan = match text {
        Some(text) => table.scan().after(&text.parse().unwrap()),
        None => table.scan(),
    };
    let keys = Vec::from_iter(scan.by_ref().take(objects).map(|entry| entry.unwrap().0));
    *text = scan.last_position().map(|position| position.to_string());
    keys
}

#[test]
fn scans_that_go_on_from_each_other_return_each_object_once() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(WAIT_TIMEOUT);
    for table in [client.create_table("whole")?, client.create_spread_table("spread")?] {
        let all = fill(&table);
        let mut text = None;
        let steps = [0, 1, 1, 0, 7, 100, 333, 64, 2, 700, 250, 250, 250, 1_000];
        let mut found = steps.map(|objects| resume(&table, &mut text, objects)).concat();
        found.sort();
        assert!(found == all, "{} objects of {}", found.len(), table.name());
        assert!(resume(&table, &mut text, 1).is_empty());
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_position_outlasts_a_crash_and_changes_of_its_table() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let table = cluster.blocking_client().with_deadline(WAIT_TIMEOUT).create_spread_table("t")?;
    let all = fill(&table);
    let mut text = None;
    let mut found = resume(&table, &mut text, 900);
    table.remove(&found[899])?;
    let added = Vec::from_iter((0..3_000).map(|number| (format!("new {number}"), "v")));
    assert!(table.multi_write(&added).iter().all(Result::is_ok));
    found.extend(resume(&table, &mut text, 900));
    cluster.crash_server_blocking()?;
    found.extend(resume(&table, &mut text, usize::MAX));
    found.retain(|key| key.starts_with(b"k"));
    found.sort();
    assert!(found == all, "{} objects", found.len());
    Ok(())
}

#[test]
fn a_position_of_another_table_or_a_damaged_one_is_refused() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(WAIT_TIMEOUT);
    let table = client.create_table("t")?;
    table.write("k", "v")?;
    let mut text = None;
    resume(&table, &mut text, 1);
    let text = text.unwrap();
    let foreign = client.create_table("other")?.scan().after(&text.parse()?);
    assert_eq!(Vec::from_iter(foreign), [Err(Error::InvalidPosition)]);
    for damaged in ["", "no position", &text[..text.len() / 2]] {
        assert_eq!(damaged.parse::<ScanPosition>().err(), Some(Error::InvalidPosition));
    }
    Ok(())
}
