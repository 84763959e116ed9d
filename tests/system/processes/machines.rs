//! Three machines are enough, and any one of them may go.

use serde_json::json;

use super::drills::passing_drill;
use crate::harness::{Cluster, await_that, binary, run};
use crate::redis::support::{cluster_with_front, connect};
use crate::support::add_server;

#[test]
fn two_of_three_servers_write_and_tell_that_copies_are_missing() {
    let (cluster, front) = cluster_with_front("--servers 3");
    let mut redis = connect(&front);
    assert_eq!(redis.ask("SET key old; WAIT 2 0"), "+OK; :2");
    cluster.of_role("server")[0].kill();
    for key in 0..24 {
        assert_eq!(redis.ask(&format!("SET key{key} new; WAIT 1 0")), "+OK; :1");
    }
    assert_eq!(redis.ask("WAIT 2 50"), ":1");
    let status = cluster.json(&["status"]);
    assert_eq!([&status["degraded"], &status["whole"]], [true, false]);
    assert!(cluster.run(&["status"]).stdout().contains("the cluster is degraded"));
    assert!(cluster.run(&["status", "--prometheus"]).stdout().contains("ramkeep_degraded 1"));

    let data = tempfile::tempdir().unwrap();
    let _third = add_server(&cluster, data.path(), "--memory 64MiB");
    assert_eq!(redis.ask("WAIT 2 0; GET key"), ":2; old");
    assert_eq!(cluster.json(&["status"])["degraded"], false);
}

#[test]
fn explicit_replicas_are_strict_until_an_operator_lowers_the_minimum() {
    let cluster = Cluster::start(&["--servers", "3", "--coordinators", "1", "--replicas", "2"]);
    assert_eq!(cluster.json(&["min-replicas"]), json!({ "replicas": 2, "min_replicas": 2 }));
    cluster.create_spread_table("t");
    cluster.of_role("server")[0].kill();
    assert_ne!(cluster.run(&["put", "t", "k", "v", "--deadline", "3s"]).code(), 0);
    for wrong in ["0", "3"] {
        cluster.run(&["min-replicas", wrong]).assert_failed(2, "must be from 1 to 2");
        run(&["up", "--min-replicas", wrong]).assert_failed(2, "must be from 1 to 2");
    }
    assert_eq!(cluster.json(&["min-replicas", "1"])["min_replicas"], 1);
    await_that("writes go on", || cluster.run(&["put", "t", "k", "v"]).code() == 0);
}

#[test]
#[ignore = "slow"]
fn each_machine_fails_in_turn_and_no_operation_does() {
    let report = passing_drill(&binary(), &["machine", "--memory", "64MiB", "--fill", "0.2"]);
    let faults = report["losses"].as_array().unwrap().iter().map(|loss| &loss["fault"]);
    assert_eq!(Vec::from_iter(faults), ["kill", "hang", "off", "restart"]);
}

#[test]
fn a_drill_refuses_a_fill_that_two_machines_cannot_hold() {
    run(&["drill", "machine", "--fill", "0.7"]).assert_failed(2, "no room for the data of one");
}
