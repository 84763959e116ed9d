//! A cluster of three servers that was killed while two of them took degraded writes. Those writes have
//! one copy, and the directory of the third server has older values of their keys.

use std::fs;
use std::path::{Path, PathBuf};

use ramkeep_backup::shell::boot_id;
use ramkeep_cluster::blocking::eventually;
use ramkeep_wire::BootId;
use serde_json::{Value, json};

use crate::archive::Archive;
use crate::directories::{date_to_boot, list, objects, shows};
use crate::relay::Passed;
use crate::second_history::{COORDINATOR, UNTIL_SYNCED, start_cluster_of};
use crate::testbed::{SERVERS, TODAY, Testbed};
use crate::{is_small, releases_from};

const DIRECTORIES: &str = "degraded.gz";
/// The objects of the table, as the release's own binary showed them.
const EXPECTED: &str = "degraded.json";
/// The position in [`crate::RELEASES`] of the first with degraded writes.
const FIRST_RELEASE: usize = 3;
const TABLE: &str = "degraded";

fn servers() -> &'static [&'static str] {
    &SERVERS[..3]
}

fn load(testbed: &Testbed, rows: std::ops::Range<usize>, value: &str) {
    let rows = String::from_iter(rows.map(|number| format!("row-{number},{value} {number}\n")));
    let load = ["load", "-", "--format", "csv", "--table", TABLE];
    testbed.lines(&load, format!("key,value\n{rows}").as_bytes());
}

/// Returns all that the processes said.
pub(crate) fn record(binary: &Path, release: &Path) -> Vec<Passed> {
    let mut testbed = Testbed::new(binary, COORDINATOR);
    let relay = testbed.listen_in();
    start_cluster_of(&mut testbed, servers(), "--new-cluster");
    testbed.create_spread_table(TABLE);
    load(&testbed, 0..40, "three copies");
    testbed.kill(servers()[2]);
    load(&testbed, 20..60, "two copies");
    for number in 15..25 {
        testbed.json(&format!("rm {TABLE} row-{number}"));
    }
    let is_degraded = || (testbed.json("status")["degraded"] == true).then_some(());
    eventually("writes are degraded", is_degraded).unwrap();
    let expected = Value::from(objects(&testbed, TABLE));
    fs::write(release.join(EXPECTED), format!("{expected:#}\n")).unwrap();
    std::thread::sleep(UNTIL_SYNCED);
    testbed.kill_all();
    let mut archive = Archive::default();
    for name in servers().iter().chain(&["coordinator-1"]) {
        archive.add_folder(testbed.root(), name);
    }
    archive.write(&release.join(DIRECTORIES));
    relay.take()
}

fn releases() -> impl Iterator<Item = PathBuf> {
    releases_from(FIRST_RELEASE).filter(|release| !is_small(release))
}

/// Starts this build on the directories, as if they had been written during `boot`.
fn assert_opens_whole(boot: BootId, coordinator_flags: &str) {
    for release in releases() {
        let expected: Value =
            serde_json::from_slice(&fs::read(release.join(EXPECTED)).unwrap()).unwrap();
        assert_eq!(list(&expected).len(), 50);
        let mut testbed = Testbed::new(TODAY, COORDINATOR);
        Archive::read(&release.join(DIRECTORIES)).unpack(testbed.root());
        for name in servers() {
            date_to_boot(&testbed.root().join(name), boot);
        }
        start_cluster_of(&mut testbed, servers(), coordinator_flags);
        let found = Value::from(objects(&testbed, TABLE));
        assert!(shows(&found, &expected), "{found:#}");
        let status = testbed.json("status");
        // An accepted power failure lists the end of each log as a loss, even if nothing followed it.
        let losses = list(&status["losses"]);
        assert_eq!(losses.is_empty(), boot == boot_id().unwrap(), "{losses:?}");
        assert!(losses.iter().all(|loss| loss["segments"] == json!([])), "{losses:?}");
        assert_eq!(status["min_replicas"], 1);
    }
}

#[test]
#[ignore = "long"]
fn degraded_writes_outlive_a_kill_of_all_processes() {
    assert_opens_whole(boot_id().unwrap(), "");
}

#[test]
fn degraded_writes_that_were_synced_outlive_a_power_failure() {
    assert_opens_whole(BootId([0xb0; 16]), "--accept-power-loss");
}
