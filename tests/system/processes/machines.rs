//! Three machines are enough, and any one of them may go.

use serde_json::json;
use tempfile::TempDir;

use super::drills::passing_drill;
use crate::harness::{Apart, Cluster, await_that, binary, run};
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
#[ignore = "long"]
fn with_explicit_replicas_writes_go_on_while_one_server_is_down() {
    for replicas in [2, 3] {
        let servers = format!("--servers={}", replicas + 1);
        let cluster =
            Cluster::start(&[&servers, "--coordinators=1", &format!("--replicas={replicas}")]);
        assert_eq!(cluster.json(&["min-replicas"])["min_replicas"], replicas - 1);
        cluster.create_spread_table("t");
        cluster.of_role("server")[0].kill();
        await_that("the cluster is degraded", || cluster.json(&["status"])["degraded"] == true);
        cluster.json(&["put", "t", "k", "v"]);
    }
}

#[test]
fn a_coordinator_gives_only_a_new_cluster_the_default_minimum() {
    let minimum_after_start = |data: &TempDir, flags: &str| {
        let line = format!("coordinator --listen 127.0.0.1:0 --replicas 2 {flags} --data");
        let mut arguments = Vec::from_iter(line.split_whitespace());
        arguments.push(data.path().to_str().unwrap());
        let coordinator = Apart::start(&arguments);
        let shown = run(&["min-replicas", "--json", "--coordinators", &coordinator.member.address]);
        shown.json()["min_replicas"].clone()
    };
    assert_eq!(minimum_after_start(&TempDir::new().unwrap(), "--new-cluster"), 1);

    let strict = TempDir::new().unwrap();
    assert_eq!(minimum_after_start(&strict, "--new-cluster --min-replicas 2"), 2);
    assert_eq!(minimum_after_start(&strict, "--new-cluster"), 2);
    assert_eq!(minimum_after_start(&strict, ""), 2);
}

#[test]
#[ignore = "long"]
fn a_strict_cluster_refuses_writes_until_an_operator_lowers_the_minimum() {
    let cluster = Cluster::start(&["--servers", "3", "--coordinators", "1", "--min-replicas", "2"]);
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
