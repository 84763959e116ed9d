//! Each drill that needs no root, with the least data and time. Together they inject the failures of
//! `docs/guarantees.md`.

use serde_json::Value;

use super::drills::{assert_none, assert_some, passing_drill};
use crate::harness::{binary, run};

fn drill(line: &str) -> Value {
    passing_drill(&binary(), &Vec::from_iter(line.split(' ')))
}

#[test]
fn two_servers_that_fail_together_lose_nothing() {
    let report =
        drill("crash --servers 5 --kills 2 --at-once --scattered --size 256KiB --steady 0s");
    assert_eq!(report["each"][0]["victims"].as_array().unwrap().len(), 2, "{report}");
}

#[test]
fn the_table_of_all_drills_shows_that_sigterm_loses_nothing() {
    let line = "drill all --only term --rounds 1 --servers 3 --size 256KiB --json";
    let report = run(&Vec::from_iter(line.split(' '))).json();
    assert_eq!(report["passed"], true, "{report}");
    assert!(report.to_string().contains("crash --signal term"), "{report}");
}

#[test]
fn a_hung_server_is_replaced_and_serves_nothing_when_it_wakes() {
    let report = drill("pause --seconds 0 --servers 3 --size 256KiB --suspect-after 1s");
    assert_none(&report, &["answers_after_fence", "tablets_down"]);
    assert!(report["came_back_as"].as_u64() > report["server"].as_u64(), "{report}");
}

#[test]
fn a_killed_machine_fails_no_operation() {
    let report = drill("machine --faults kill --memory 32MiB --fill 0.01");
    assert_eq!(report["losses"][0]["fault"], "kill", "{report}");
}

#[test]
fn corrupt_replicas_are_passed_over() {
    // With a spare backup, a busy machine can make the only segment change backups. The drill skips such a segment.
    let report = drill("corrupt --copies all-but-one --servers 3 --size 256KiB");
    assert_some(&report, &["replicas_damaged"]);
    assert_none(&report, &["damage_unnoticed", "accused_wrongly"]);
}

#[test]
fn a_killed_leader_is_replaced() {
    let report = drill("coordinator --kills 1 --servers 3 --size 256KiB");
    assert_some(&report, &["metadata_commands"]);
    assert_none(&report, &["metadata_applied_twice", "metadata_lost", "metadata_failed"]);
}

#[test]
#[ignore = "long"]
fn reads_and_writes_need_no_coordinator() {
    assert_eq!(drill("outage --seconds 1 --servers 3 --size 256KiB")["seconds"], 1);
}

#[test]
fn a_cold_start_revives_no_removed_object() {
    let report = drill("cold --servers 3 --size 256KiB");
    assert_none(&report, &["revived_objects", "versions_back"]);
    assert_some(&report, &["removed_objects"]);
}

#[test]
#[ignore = "long"]
fn a_coordinator_that_lost_its_disk_votes_only_after_it_is_a_new_member() {
    let report = drill("rejoin --servers 3 --size 256KiB");
    assert_none(&report, &["leaders_elected_by_it", "metadata_applied_twice", "metadata_lost"]);
    assert_some(&report, &["tables"]);
}

#[test]
#[ignore = "long"]
fn a_load_gets_no_server_declared_crashed() {
    let report = drill("load --for 1s --clients 1 --depth 1 --servers 3 --size 256KiB");
    assert_none(&report, &["servers_declared_dead"]);
    assert_some(&report, &["load_operations"]);
}

#[test]
#[ignore = "long"]
fn connected_clients_see_servers_come_and_die() {
    let report = drill("clients --clients 4 --servers 4 --size 256KiB");
    assert_none(&report, &["clients_refused", "clients_failed", "recoveries_failed"]);
}

#[test]
fn transfers_keep_their_total_through_a_kill() {
    let report =
        drill("bank --transfers 20 --kills 1 --accounts 8 --tellers 1 --servers 3 --size 256KiB");
    assert_none(&report, &["wrong_totals", "lost_transfers", "miscounted_transfers"]);
    assert_some(&report, &["transfers"]);
}

#[test]
#[ignore = "long"]
fn no_expired_object_is_seen_and_no_living_one_lost_when_a_server_is_killed() {
    let report = run(&["drill", "expiry", "--for", "1s", "--size", "256KiB", "--json"]).json();
    assert_eq!(report["passed"], true, "{report}");
    assert_some(&report, &["servers_killed", "living_reads", "objects_expired"]);
}

#[test]
#[ignore = "long"]
fn overwrites_keep_the_frames_within_their_bound() {
    let report =
        drill("churn --for 1s --servers 3 --memory 32MiB --utilization 0.05 --value-size 5000");
    assert!(report["frames"].as_u64() <= report["frames_bound"].as_u64(), "{report}");
}

fn assert_rolls(fill: f64) {
    let report = drill(&format!("rolling --servers 3 --memory 32MiB --fill {fill} --within 1m"));
    assert_eq!(report["restarts"], 3 + 3, "{report}");
}

fn assert_scales(fill: f64) {
    let report =
        drill(&format!("scale --up-to 4 --steady 0s --memory 32MiB --fill {fill} --within 1m"));
    assert_eq!([&report["grown"]["servers"], &report["shrunk"]["servers"]], [4, 3], "{report}");
}

#[test]
#[ignore = "long"]
fn a_rolling_restart_fails_no_operation() {
    assert_rolls(0.01);
}

#[test]
#[ignore = "long"]
fn a_cluster_grows_and_shrinks() {
    assert_scales(0.01);
}

/// Masters count as even within 2 MiB, so only more data than that shows whether bytes are balanced.
#[test]
#[ignore = "long"]
fn rolling_and_scaling_leave_the_masters_even() {
    assert_rolls(0.1);
    assert_scales(0.1);
}
