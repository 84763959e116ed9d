//! `drill disk`: a bad disk costs the cluster that disk and nothing else, and `status` says so.

use super::passed;

fn assert_survived(kind: &str, words: &str) {
    let round = &passed(&format!("disk --kind {kind} --for 1s --seed 1"))[0];
    let warning = round["status"].as_str().unwrap();
    assert!(warning.contains(words), "{warning}");
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_disk_is_full() {
    assert_survived("full", "full");
}

#[test]
#[ignore = "needs root, loop devices and a cgroup that throttles"]
fn a_disk_is_slow() {
    assert_survived("slow", "slow");
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_disk_fails() {
    assert_survived("failing", "FAILED");
}

#[test]
#[ignore = "needs root, loop devices and xfs_io"]
fn a_file_system_shuts_down() {
    assert_survived("shutdown", "FAILED");
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_frozen_disk_costs_only_its_server() {
    assert_survived("frozen", "crashed");
}
