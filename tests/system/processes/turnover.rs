//! What changes in a cluster over the years: its servers, its coordinators, and the cluster itself.

use std::path::Path;

use crate::harness::{Apart, Cluster, Member, await_that, run};
use crate::ports::reserved_address;
use crate::support::{add_server, exit_status, single_server};

/// Starts a process with its files in `data`. Spaces separate the arguments.
fn start(line: &str, data: &Path) -> Apart {
    Apart::start(&Vec::from_iter(line.split(' ').chain(["--data", data.to_str().unwrap()])))
}

/// Starts a coordinator that knows one member of the group.
fn add_coordinator(id: u64, member: &Member, directory: &Path) -> Apart {
    let address = reserved_address();
    let peers = format!("{}={}", member.id, member.address);
    let line = format!("coordinator --id {id} --listen {address} --peers {peers}");
    start(&line, &directory.join(id.to_string()))
}

#[test]
#[ignore = "long"]
fn a_drained_and_stopped_server_is_forgotten() {
    let cluster = Cluster::start(&["--coordinators=1", "--servers=3", "--replicas=1"]);
    cluster.json(&["table", "create", "t"]);
    cluster.json(&["put", "t", "k", "v"]);
    let scrapped = cluster.owners_of("t")[0];
    cluster.json(&["drain", &scrapped.id.to_string()]);
    scrapped.kill();
    await_that("the server is forgotten", || {
        cluster.json(&["status"])["servers"].as_array().unwrap().len() == 2
    });
    cluster.up.until_whole(2).unwrap();
    assert_eq!(cluster.json(&["get", "t", "k"])["value"], "v");
}

#[test]
#[ignore = "long"]
fn a_cluster_that_a_crash_made_too_small_is_whole_once_that_server_is_drained() {
    let cluster = Cluster::start(&["--coordinators=1", "--servers=3", "--replicas=1"]);
    let lost = cluster.of_role("server")[0];
    lost.kill();
    cluster.up.until_whole(2).unwrap();
    let advice = format!("`ramkeep drain {}`", lost.id);
    cluster.run(&["status", "--wait-whole", "--deadline=2s"]).assert_failed(4, &advice);
    cluster.json(&["drain", &lost.id.to_string()]);
    cluster.json(&["status", "--wait-whole", "--deadline=30s"]);
}

#[test]
fn a_further_coordinator_is_told_why_it_has_no_vote() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = single_server();
    let _further = add_coordinator(2, cluster.of_role("coordinator")[0], directory.path());
    await_that("status gives the reason once", || {
        cluster.run(&["status"]).stdout().matches("the group cannot grow").count() == 1
    });
}

#[test]
fn a_restarted_server_finds_coordinators_that_were_all_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&["--servers=1", "--replicas=0"]);
    let data = directory.path().join("s");
    let server = add_server(&cluster, &data, "--memory 32MiB");
    let founders = cluster.of_role("coordinator");
    let successors = [4, 5, 6].map(|id| add_coordinator(id, founders[2], directory.path()));
    await_that("the leader knows all", || {
        cluster.json(&["status"])["coordinators"].as_array().unwrap().len() == 6
    });
    let known = format!("--coordinators={},{}", cluster.coordinators, successors[0].member.address);
    for (lost, successor) in founders.iter().zip(&successors) {
        let Member { id, address, .. } = &successor.member;
        lost.kill();
        let line = format!("coordinator replace {} --by {id} {known}", lost.id);
        let replaced = run(&Vec::from_iter(line.split(' ')));
        assert!(replaced.code() == 0 && replaced.stderr().contains(address), "{replaced:?}");
        await_that("the server notes the new address", || {
            std::fs::read_to_string(data.join("coordinators")).is_ok_and(|it| it.contains(address))
        });
    }
    let former = server.member.id;
    drop(server);
    assert!(add_server(&cluster, &data, "--memory 32MiB").member.id > former);
}

#[test]
fn a_front_exits_when_its_cluster_is_rebuilt() {
    let address = reserved_address();
    let build = || {
        let directory = tempfile::tempdir().unwrap();
        let line = format!("--id 1 --listen {address} --peers 1={address} --replicas 0");
        let coordinator =
            start(&format!("coordinator --new-cluster {line}"), &directory.path().join("c"));
        let line = format!("server --listen 127.0.0.1:0 --memory 32MiB --coordinators {address}");
        (start(&line, &directory.path().join("s")), coordinator, directory)
    };
    let first = build();
    let mut front =
        Apart::start(&["resp", "--listen=127.0.0.1:0", &format!("--coordinators={address}")]);
    drop(first);
    let _second = build();
    assert_eq!(exit_status(&mut front.process).code(), Some(5));
}
