//! After a restore, one version of a key names no second value.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Error, Reject, Version};
use serde_json::json;

use super::gate::Gate;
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

/// Creates a table with one key, and returns the key's version.
fn create_with(client: &BlockingClient, name: &str, value: &str) -> Version {
    client.create_table(name).unwrap().write("apple", value).unwrap()
}

/// Asserts that the key has this value in `prices`, and that a condition with the `stale` version fails.
#[track_caller]
fn assert_renumbered(client: &BlockingClient, value: &str, stale: Version) {
    let table = client.open_table("prices").unwrap();
    let object = table.read("apple").unwrap().unwrap();
    assert_eq!(object.value, value);
    let written = table.write_with("apple", "stale", Reject::unless_version(stale));
    assert_eq!(written, Err(Error::Rejected { version: Some(object.version) }));
    assert!(stale < object.version && object.version < table.write("apple", "next").unwrap());
}

#[test]
fn a_table_that_takes_the_name_of_another_gets_a_fresh_version() {
    let cluster = cluster(1, 0);
    let place = Place::new();
    let client = client(&cluster);
    let held = create_with(&client, "prices", "1.00");
    assert_eq!(create_with(&client, "staging", "2.00"), held);
    place.run_on(&cluster, "create").json();
    let line = "restore --table staging --as prices --replace";
    assert_eq!(place.run_on(&cluster, line).json()["fresh_versions"], json!(["prices"]));
    let first = client.open_table("prices").unwrap().read("apple").unwrap().unwrap().version;
    assert_renumbered(&client, "2.00", held);

    client.drop_table("prices").unwrap();
    place.run_on(&cluster, "restore --table prices").json();
    assert_renumbered(&client, "1.00", first);

    place.run_on(&cluster, &format!("{line} --keep-versions")).json();
    assert_eq!(objects(&client, "prices"), objects(&client, "staging"));
}

#[test]
fn a_snapshot_of_another_cluster_or_of_an_earlier_table_gets_a_fresh_version() {
    let place = Place::new();
    let own = cluster(1, 0);
    let saved = create_with(&client(&own), "prices", "saved");
    place.run_on(&own, "create").json();
    client(&own).drop_table("prices").unwrap();
    for (cluster, drops) in [(own, false), (cluster(1, 0), false), (cluster(1, 0), true)] {
        let client = client(&cluster);
        assert_eq!(create_with(&client, "prices", "other"), saved);
        if drops {
            client.drop_table("prices").unwrap();
        }
        place.run_on(&cluster, "restore --replace").json();
        assert_renumbered(&client, "saved", saved);
    }
}

#[test]
fn objects_keep_their_versions_if_no_other_table_has_had_the_name() {
    let cluster = cluster(1, 0);
    let place = Place::new();
    let client = client(&cluster);
    create_with(&client, "prices", "saved");
    place.run_on(&cluster, "create").json();
    let saved = objects(&client, "prices");
    client.drop_table("prices").unwrap();
    assert_eq!(place.run_on(&cluster, "restore").json()["fresh_versions"], json!([]));
    assert_eq!(objects(&client, "prices"), saved);

    place.run_on(&cluster, "create").json();
    for _ in 0..2 {
        create_with(&client, "prices", "later");
        place.run_on(&cluster, "restore --replace").json();
        assert_eq!(objects(&client, "prices"), saved);
    }
}

#[test]
fn a_restore_begins_again_if_another_table_takes_the_name_meanwhile() {
    let cluster = cluster(1, 0);
    let place = Place::new();
    let client = client(&cluster);
    let saved = create_with(&client, "prices", "saved");
    place.run_on(&cluster, "create").json();
    let file = &place.files("segments")[0];
    let first = Gate::at(file);
    let restore = place.start_on(&cluster, "restore --replace");
    let verifying = first.await_reader();
    let second = Gate::at(file);
    verifying.release();
    let filling = second.await_reader();
    client.drop_table("prices").unwrap();
    assert_eq!(create_with(&client, "prices", "other"), saved);
    filling.release();
    assert_eq!(restore.wait().json()["fresh_versions"], json!(["prices"]));
    assert_renumbered(&client, "saved", saved);
    assert_eq!(table_names(&client), ["prices"]);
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
    // Only the master of the restored table uses the versions that this restore reserves.
    place.run_on(&cluster, "restore --replace").json();
    let mut highest = Version(0);
    assert_above(&client, &mut highest);
    cluster.owners_of("t")[0].kill();
    await_that("it is down", || cluster.run(&["status", "--json"]).stdout().contains("crashed"));
    let refused = place.run_on(&cluster, "restore --replace");
    assert!(refused.stderr().contains("--accept-torn-transactions"), "{refused:?}");
    assert_eq!(table_names(&client), ["t"]);
    place.run_on(&cluster, "restore --replace --accept-torn-transactions").json();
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
