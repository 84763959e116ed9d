//! No write after a restore repeats a version of the table that it succeeds.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use ramkeep_client::Version;
use ramkeep_client::blocking::{BlockingClient, BlockingTable};

use super::support::{Place, client, cluster, objects, table_names};
use crate::harness::await_that;

/// Enough keys to meet every master. Even ones are saved, and odd ones are made later.
const KEYS: u8 = 16;

/// Writes all keys, and returns their lowest and their highest new version.
fn write_all(table: &BlockingTable) -> [Version; 2] {
    let items = Vec::from_iter((0..KEYS).map(|key| ([key], "later")));
    let mut versions = Vec::from_iter(table.multi_write(&items).into_iter().map(Result::unwrap));
    versions.sort();
    [versions[0], versions[versions.len() - 1]]
}

fn write_saved(table: &BlockingTable) {
    for key in (0..KEYS).step_by(2) {
        table.write([key], "saved").unwrap();
    }
}

/// Asserts that all keys of `t` get versions above `highest`, and raises that.
#[track_caller]
fn assert_above(client: &BlockingClient, highest: &mut Version) {
    let table = client.open_table("t").unwrap();
    let [lowest, _] = write_all(&table);
    assert!(lowest > *highest, "{lowest} after {highest}");
    *highest = write_all(&table)[1];
}

#[test]
fn versions_rise_across_replacements_drops_and_loads() {
    let cluster = cluster(3, 1);
    let place = Place::new();
    let client = client(&cluster);
    let table = client.create_table("t").unwrap();
    write_saved(&table);
    place.run_on(&cluster, "create").json();
    let saved = objects(&client, "t");
    let exported = cluster.run(&["export", "t"]).stdout();
    let mut highest = Version(0);
    assert_above(&client, &mut highest);
    table.remove([1]).unwrap();

    place.run_on(&cluster, "restore --table t --replace").json();
    assert_eq!(objects(&client, "t"), saved);
    assert_above(&client, &mut highest);
    // The new table may lie on a master that has never had the dropped one.
    for round in 0..2 {
        client.drop_table("t").unwrap();
        client.create_table(&format!("other {round}")).unwrap();
        place.run_on(&cluster, "restore --table t").json();
        assert_above(&client, &mut highest);
    }
    client.drop_table("t").unwrap();
    let load = ["load", "-", "--table", "t", "--keep-versions", "--json"];
    cluster.run_with(&load, exported.as_bytes()).json();
    assert_eq!(objects(&client, "t"), saved);
    assert_above(&client, &mut highest);
    assert_eq!(table_names(&client), ["other 0", "other 1", "t"]);
}

#[test]
fn versions_rise_after_a_load_whose_rows_have_all_expired() {
    let cluster = cluster(1, 0);
    let client = client(&cluster);
    client.create_table("t").unwrap();
    let mut highest = Version(0);
    assert_above(&client, &mut highest);
    let mut row: serde_json::Value =
        serde_json::from_str(cluster.run(&["export", "t"]).stdout().lines().next().unwrap())
            .unwrap();
    row["ttl_ms"] = 1.into();
    row["expires_at_ms"] = 1.into();
    client.drop_table("t").unwrap();
    let load = ["load", "-", "--table", "t", "--keep-versions", "--json"];
    assert_eq!(cluster.run_with(&load, format!("{row}\n").as_bytes()).json()["expired"], 1);
    assert_above(&client, &mut highest);
}

#[test]
fn the_last_writes_to_the_old_table_are_below_the_first_to_the_new_one() {
    let cluster = cluster(2, 1);
    let place = Place::new();
    let client = client(&cluster);
    write_saved(&client.create_spread_table("t").unwrap());
    place.run_on(&cluster, "create").json();
    let has_begun = Barrier::new(3);
    let has_ended = AtomicBool::new(false);
    // The key 0 is overwritten, and the key 1 is removed and made again.
    let write = |key: u8| {
        let table = client.open_table("t").unwrap();
        let first = table.id();
        let mut last = Version(0);
        has_begun.wait();
        loop {
            let is_last = has_ended.load(Relaxed);
            if key == 1 {
                table.remove([key]).unwrap();
            }
            let version = table.write([key], "v").unwrap();
            assert!(version > last, "{version} after {last}");
            last = version;
            if is_last {
                return [first, table.id()];
            }
        }
    };
    thread::scope(|scope| {
        let writers = [0, 1].map(|key| scope.spawn(move || write(key)));
        has_begun.wait();
        let restores = [(); 2].map(|()| place.run_on(&cluster, "restore --replace"));
        has_ended.store(true, Relaxed);
        for (restore, writer) in restores.iter().zip(writers) {
            assert_eq!((restore.code(), &*restore.stderr()), (0, ""));
            let [first, last] = writer.join().unwrap();
            assert_ne!(first, last);
        }
    });
}

#[test]
#[ignore = "long"]
fn a_table_whose_data_is_lost_is_replaced_without_its_master() {
    let cluster = cluster(2, 0);
    let place = Place::new();
    let client = client(&cluster);
    write_saved(&client.create_table("t").unwrap());
    place.run_on(&cluster, "create").json();
    let mut highest = Version(0);
    assert_above(&client, &mut highest);
    cluster.owners_of("t")[0].kill();
    await_that("it is down", || cluster.run(&["status", "--json"]).stdout().contains("crashed"));
    place.run_on(&cluster, "restore --replace").json();
    assert_above(&client, &mut highest);
}

#[test]
#[ignore = "long"]
fn a_table_that_moves_or_loses_its_master_before_its_first_write_repeats_no_version() {
    let cluster = cluster(3, 1);
    let place = Place::new();
    let client = client(&cluster);
    write_saved(&client.create_table("t").unwrap());
    place.run_on(&cluster, "create").json();
    let mut highest = Version(0);
    assert_above(&client, &mut highest);

    place.run_on(&cluster, "restore --replace").json();
    cluster.owners_of("t")[0].kill();
    assert_above(&client, &mut highest);

    place.run_on(&cluster, "restore --replace").json();
    cluster.json(&["table", "spread", "t"]);
    cluster.json(&["balance", "now"]);
    assert_eq!(cluster.owners_of("t").len(), 2);
    assert_above(&client, &mut highest);
}
