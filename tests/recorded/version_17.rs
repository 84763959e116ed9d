//! A small cluster with the data that came with cluster version 17: the placements of tables, and a log
//! that a stopping server has saved in its own frames.
//!
//! Two of its three servers were killed, and it was shut down. Only the directories of the coordinator and
//! of the third server are recorded. So the saved log is the only copy of that server's objects.

use std::fs;
use std::path::Path;

use ramkeep_backup::shell::boot_id;
use ramkeep_cluster::blocking::eventually;
use ramkeep_wire::BootId;
use serde_json::{Map, Value, json};

use crate::archive::Archive;
use crate::directories::{date_to_boot, list, objects, shows};
use crate::relay::Passed;
use crate::releases_from;
use crate::second_history::{COORDINATOR, start_cluster_of};
use crate::testbed::{SERVERS, TODAY, Testbed};

const DIRECTORIES: &str = "last-copy.gz";
/// What the release's own binary showed, and the name of the server that saved its log.
const EXPECTED: &str = "last-copy.json";
/// The position in [`crate::RELEASES`] of the first with this cluster.
const FIRST_RELEASE: usize = 5;
/// Each table's name, and its `placement` and `cause` in `table list`.
const TABLES: [(&str, &str, &str); 7] = [
    ("created", "spread", "created"),
    ("single", "one_master", "default"),
    ("requested", "spread", "requested"),
    ("evicting", "spread", "eviction"),
    ("moved", "spread", "moved"),
    ("left", "together", "requested"),
    ("right", "together", "requested"),
];

fn servers() -> &'static [&'static str] {
    &SERVERS[..3]
}

/// Returns all that the processes said.
pub(crate) fn record(binary: &Path, release: &Path) -> Vec<Passed> {
    let mut testbed = Testbed::new(binary, COORDINATOR);
    let relay = testbed.listen_in();
    start_cluster_of(&mut testbed, servers(), "--new-cluster");
    place_tables(&testbed);
    write_objects(&testbed);
    let last = master_of(&testbed, "single");
    let expected = json!({ "saved_by": last, "tables": observe(&testbed) });
    fs::write(release.join(EXPECTED), format!("{expected:#}\n")).unwrap();

    for name in servers().iter().filter(|name| **name != last) {
        testbed.kill(name);
    }
    let has_last_copy = || {
        let report = testbed.run(&["doctor"], &[]);
        String::from_utf8_lossy(&report.stdout).contains("o running backup has all").then_some(())
    };
    eventually("a server has a last copy", has_last_copy).unwrap();
    let stopped = testbed.run(&["shutdown"], &[]);
    assert!(String::from_utf8_lossy(&stopped.stderr).contains("saves its log"), "{stopped:?}");
    testbed.await_exits();
    let mut archive = Archive::default();
    for name in [last, "coordinator-1"] {
        archive.add_folder(testbed.root(), name);
    }
    archive.write(&release.join(DIRECTORIES));
    relay.take()
}

fn place_tables(testbed: &Testbed) {
    testbed.create_spread_table("created");
    for (name, ..) in &TABLES[1..] {
        testbed.json(&format!("table create {name}"));
    }
    let owner = row_of(testbed, "moved")["servers"][0].as_u64().unwrap();
    for command in [
        &format!("move moved --range 8-f --to {}", owner % 3 + 1),
        "table spread requested",
        "table evict evicting expiring",
        "table together left",
        "table together right",
    ] {
        testbed.json(command);
    }
    await_placements(testbed);
}

fn write_objects(testbed: &Testbed) {
    for (name, ..) in TABLES {
        let load = ["load", "-", "--format", "lines", "--table", name];
        testbed.lines(&load, format!("{name}\n").repeat(9).as_bytes());
    }
    // The saved log gets a closed segment, with objects that its head removes and replaces.
    for key in ["large-1", "large-2", "large-3"] {
        testbed.lines(&["put", "single", key, "-"], &vec![0; 800 << 10]);
    }
    for command in ["rm single 1", "put single 2 later --ttl 90years", "incr single counter 7"] {
        testbed.json(command);
    }
}

fn row_of(testbed: &Testbed, table: &str) -> Value {
    let tables = testbed.json("table list");
    list(&tables["tables"]).iter().find(|row| row["name"] == table).unwrap().clone()
}

fn master_of(testbed: &Testbed, table: &str) -> &'static str {
    let id = &row_of(testbed, table)["servers"][0];
    let id_of =
        |name: &str| testbed.json(&format!("status --server unix:{name}.socket"))["server"].take();
    servers().iter().find(|name| id_of(name) == *id).unwrap()
}

/// Waits until each table has its placement, and those that are kept together share one master.
fn await_placements(testbed: &Testbed) {
    let is_placed = |(name, placement, cause): &(&str, &str, &str)| {
        let row = row_of(testbed, name);
        row["placement"] == *placement && row["cause"] == *cause
    };
    let is_settled = || {
        let [left, right] = ["left", "right"].map(|name| row_of(testbed, name)["servers"].clone());
        (left == right && list(&left).len() == 1 && TABLES.iter().all(is_placed)).then_some(())
    };
    let settled = eventually("the tables have their placements", is_settled);
    assert!(settled.is_ok(), "{:#}", testbed.json("table list"));
}

fn observe(testbed: &Testbed) -> Value {
    let table = |(name, ..): (&str, _, _)| {
        let mut objects = objects(testbed, name);
        for object in objects.iter_mut().map(|object| object.as_object_mut().unwrap()) {
            // Its bounds depend on the scan.
            let expires = object.remove("deadline_ms").is_some();
            object.insert("expires".to_owned(), expires.into());
        }
        (name.to_owned(), json!({ "id": row_of(testbed, name)["id"], "objects": objects }))
    };
    Map::from_iter(TABLES.map(table)).into()
}

/// Starts this build on the directories, as if they had been written during `boot`, and on two empty ones.
fn open_whole(release: &Path, boot: BootId) -> Testbed {
    let expected: Value =
        serde_json::from_slice(&fs::read(release.join(EXPECTED)).unwrap()).unwrap();
    assert_eq!(list(&expected["tables"]["single"]["objects"]).len(), 12);
    let mut testbed = Testbed::new(TODAY, COORDINATOR);
    Archive::read(&release.join(DIRECTORIES)).unpack(testbed.root());
    date_to_boot(&testbed.root().join(expected["saved_by"].as_str().unwrap()), boot);
    start_cluster_of(&mut testbed, servers(), "");
    let found = observe(&testbed);
    assert!(shows(&found, &expected["tables"]), "{found:#}");
    assert_eq!(testbed.json("status")["losses"], json!([]));
    await_placements(&testbed);
    testbed
}

#[test]
#[ignore = "long"]
fn a_saved_log_and_the_placements_outlive_a_reboot() {
    for release in releases_from(FIRST_RELEASE) {
        open_whole(&release, BootId([0xb0; 16]));
    }
}

#[test]
#[ignore = "long"]
fn a_saved_log_and_the_placements_outlive_a_restart_and_an_upgrade() {
    for release in releases_from(FIRST_RELEASE) {
        let testbed = open_whole(&release, boot_id().unwrap());
        testbed.finish_upgrade();
        await_placements(&testbed);
        testbed.json("table spread single");
        assert_eq!(row_of(&testbed, "single")["cause"], "requested");
    }
}
