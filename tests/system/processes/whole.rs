//! `status --wait-whole` waits until the next process may be stopped.

use ramkeep_cluster::ProcessRole;

use super::identity::{flags, with};
use crate::harness::{Apart, Cluster, await_that};
use crate::ports::reserved_address;
use crate::support::add_server;

/// With two copies of each write, the cluster needs all of these servers.
const SERVERS: usize = 3;

fn cluster() -> Cluster {
    Cluster::start(&["--coordinators=1", &format!("--servers={SERVERS}"), "--poll=never"])
}

/// Waits briefly for a whole cluster with this many servers, and expects the wait to fail.
fn assert_gives_up(cluster: &Cluster, servers: usize, reason: &str) {
    let servers = format!("--servers={servers}");
    cluster.run(&["status", "--wait-whole", &servers, "--deadline=2s"]).assert_failed(4, reason);
}

#[test]
fn a_wait_for_one_server_too_many_gives_up_and_says_why() {
    let cluster = cluster();
    cluster.up.until_whole(SERVERS).unwrap();
    assert_eq!(cluster.json(&["status", "--wait-whole"])["whole"], true);
    assert_gives_up(&cluster, SERVERS + 1, "3 of 4 servers");
    assert_eq!(cluster.json(&["status", "--servers=4"])["whole"], false);
}

#[test]
#[ignore = "long"]
fn a_cluster_is_whole_again_when_a_killed_server_is_replaced() {
    let cluster = cluster();
    cluster.create_spread_table("t");
    let rows: String = (0..100).map(|row| format!("{row}\n")).collect();
    cluster.run_with(&["load", "-", "--table=t", "--json"], rows.as_bytes()).json();
    cluster.up.until_whole(SERVERS).unwrap();

    cluster.up.kill(cluster.up.of_role(ProcessRole::Server).next().unwrap()).unwrap();
    assert_eq!(cluster.json(&["status"])["whole"], false);
    assert_gives_up(&cluster, SERVERS, "not whole");

    let directory = tempfile::tempdir().unwrap();
    let _replacement = add_server(&cluster, &directory.path().join("frames"), "--memory 64MiB");
    let status = cluster.up.until_whole(SERVERS).unwrap();
    assert_eq!(status["whole"], true, "{status}");
    assert_eq!(status["memory"]["under_replicated"], 0, "{status}");
    assert_eq!(cluster.run(&["scan", "t"]).stdout().lines().count(), 100);
}

#[test]
#[ignore = "long"]
fn a_cluster_on_three_machines_is_not_whole_with_its_coordinators_on_one() {
    let cluster = Cluster::start(&["--servers=3", "--poll=never"]);
    cluster.up.until_whole(SERVERS).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let _elsewhere = ["127.0.0.2", "127.0.0.3"].map(|host| {
        let line = format!(
            "server --listen {host}:0 --memory 64MiB --coordinators {} --data {}",
            cluster.coordinators,
            directory.path().join(host).display()
        );
        Apart::start(&Vec::from_iter(line.split(' ')))
    });
    assert_gives_up(&cluster, SERVERS + 2, "coordinators 1, 2, 3 share a machine");
}

#[test]
#[ignore = "slow"]
fn a_surplus_coordinator_that_was_stopped_is_not_missed() {
    let cluster = Cluster::start(&["--servers=3", "--poll=never"]);
    let directory = tempfile::tempdir().unwrap();
    let address = reserved_address().to_string();
    let place = [
        ("--id", "9".to_owned()),
        ("--listen", address.clone()),
        ("--data", directory.path().join("surplus").display().to_string()),
    ];
    let line = with(&flags(cluster.of_role("coordinator")[0].pid), &place);
    let surplus = Apart::start(&Vec::from_iter(line.iter().map(String::as_str)));
    let is_listed = || cluster.run(&["status"]).stdout().contains(&address);
    await_that("it is listed", is_listed);
    drop(surplus);
    await_that("it is forgotten", || !is_listed());
    assert!(!cluster.run(&["doctor"]).stdout().contains(&address));
}
