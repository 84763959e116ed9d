//! Wrong clocks: tools keep the deadlines of objects, and a step of the cluster's time is logged.

use std::fs::{self, File};
use std::process::Command;

use ramkeep_cluster::blocking::Supervised;

use crate::harness::{Cluster, await_that, ramkeep};
use crate::support::single_server;

const OFFSETS: [&str; 2] = ["+2h", "-2h"];

fn with_expiring_object() -> Cluster {
    let cluster = single_server();
    cluster.json(&["table", "create", "t"]);
    cluster.json(&["put", "t", "k", "v", "--ttl", "1h"]);
    cluster
}

fn run_with_clock(cluster: &Cluster, offset: &str, arguments: &[&str]) {
    let mut command = Command::new("faketime");
    command.args(["-m", "--exclude-monotonic", "-f", offset]).arg(ramkeep().get_program());
    let done =
        command.args(arguments).args(["--coordinators", &cluster.coordinators]).output().unwrap();
    assert!(done.status.success(), "{done:?}");
}

fn assert_has_an_hour(cluster: &Cluster, table: &str) {
    let object = cluster.json(&["scan", table]);
    assert!((3_000_000..3_610_000).contains(&object["ttl_ms"].as_u64().unwrap()), "{object}");
}

#[test]
#[ignore = "needs faketime"]
fn a_restore_goes_by_the_clusters_clock() {
    let cluster = with_expiring_object();
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path().join("snapshots").display().to_string();
    cluster.json(&["snapshot", "create", &location]);
    for offset in OFFSETS {
        run_with_clock(&cluster, offset, &["snapshot", "restore", &location, "--replace"]);
        assert_has_an_hour(&cluster, "t");
    }
}

#[test]
#[ignore = "needs faketime"]
fn a_load_with_versions_goes_by_the_clusters_clock() {
    let cluster = with_expiring_object();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, cluster.run(&["scan", "t", "--json"]).stdout()).unwrap();
    for (offset, table) in OFFSETS.into_iter().zip(["ahead", "behind"]) {
        let path = file.path().to_str().unwrap();
        run_with_clock(&cluster, offset, &["load", path, "--keep-versions", "--table", table]);
        assert_has_an_hour(&cluster, table);
    }
}

#[test]
#[ignore = "needs faketime"]
fn the_deadlines_of_an_export_go_by_the_clusters_clock() {
    let cluster = with_expiring_object();
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    for (exporter, loader) in OFFSETS.into_iter().zip(OFFSETS.into_iter().rev()) {
        run_with_clock(&cluster, exporter, &["export", "t", path]);
        run_with_clock(&cluster, loader, &["load", path, "--table=copy"]);
        assert_has_an_hour(&cluster, "copy");
        cluster.json(&["table", "drop", "copy"]);
    }
}

#[test]
#[ignore = "needs faketime"]
fn a_step_of_all_clocks_is_logged() {
    let directory = tempfile::tempdir().unwrap();
    let [offset, next, log] = ["offset", "next", "log"].map(|name| directory.path().join(name));
    fs::write(&offset, "+0").unwrap();
    let library =
        Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
    let mut command = ramkeep();
    command.args(["up", "--json", "--port=0", "--servers=3", "--memory=64MiB", "--poll=never"]);
    command.env("LD_PRELOAD", String::from_utf8(library.unwrap().stdout).unwrap().trim());
    command.env("FAKETIME_TIMESTAMP_FILE", &offset).env("FAKETIME_CACHE_DURATION", "1");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    let up = Supervised::start_logging(&mut command, File::create(&log).unwrap().into()).unwrap();
    while !up.line().unwrap().contains("\"ready\"") {}
    fs::write(&next, "+1h").unwrap();
    fs::rename(next, offset).unwrap();
    await_that("it is logged", || {
        fs::read_to_string(&log).unwrap().contains("most clocks have jumped")
    });
}
