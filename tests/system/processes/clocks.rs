//! Tools on a machine whose clock is wrong keep the deadlines of objects.

use std::process::Command;

use crate::harness::{Cluster, ramkeep};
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
    std::fs::write(&file, cluster.run(&["scan", "t", "--json"]).stdout()).unwrap();
    for (offset, table) in OFFSETS.into_iter().zip(["ahead", "behind"]) {
        let path = file.path().to_str().unwrap();
        run_with_clock(&cluster, offset, &["load", path, "--keep-versions", "--table", table]);
        assert_has_an_hour(&cluster, table);
    }
}
