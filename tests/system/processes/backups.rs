//! Losing a backup process loses nothing, and a backup that comes back has what it had.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use ramkeep_rpc::{Caller, Identity};
use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::{Party, SegmentId, ServerId, postcards};
use rustix::process::Signal;

use crate::harness::{Apart, Cluster, Member, arguments_of, await_that, ramkeep, spawn};

#[tokio::test]
#[ignore = "long"]
async fn a_backup_that_restarts_with_its_directory_still_has_its_replicas() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().to_str().unwrap();
    let flags = ["--servers", "1", "--backups", "2", "--min-replicas", "2", "--data", data];
    let cluster = Cluster::start(&flags);
    let master = ServerId(cluster.of_role("server")[0].id);
    cluster.json(&["table", "create", "t"]);
    cluster.json(&["put", "t", "k", "v"]);

    let old = cluster.of_role("backup")[0].clone();
    let held = segments(&inventory(&old, master).await);
    assert!(!held.is_empty());
    let arguments = arguments_of(old.pid);
    old.kill();
    let new = restart(&arguments);
    assert!(new.member.id > old.id, "a restarted process is a new server");

    let found = inventory(&new.member, master).await;
    assert!(segments(&found).is_superset(&held), "{found:?} lacks some of {held:?}");
    await_that("the restarted backup is in use and writes go on", || {
        cluster.run(&["put", "t", "k", "w"]).code() == 0
    });
    assert_eq!(cluster.json(&["get", "t", "k"])["value"], "w");
}

#[test]
#[ignore = "long"]
fn with_too_few_backups_writes_are_refused_and_reads_go_on() {
    let flags =
        ["--servers", "1", "--backups", "2", "--min-replicas", "2", "--backup-wait", "300ms"];
    let cluster = Cluster::start(&flags);
    cluster.json(&["table", "create", "t"]);
    cluster.json(&["put", "t", "k", "v"]);
    cluster.of_role("backup")[0].kill();
    let put = ["put", "t", "other", "w", "--deadline", "1s"];
    await_that("a write is refused for want of backups", || {
        let done = cluster.run(&put);
        let is_refused = done.stderr().contains("fewer backups");
        done.assert_failed(if is_refused { 5 } else { 4 }, "");
        is_refused
    });
    assert_eq!(cluster.run(&["get", "t", "k"]).stdout(), "v");
}

fn segments(inventory: &[ReplicaInfo]) -> BTreeSet<SegmentId> {
    inventory.iter().map(|replica| replica.segment).collect()
}

/// The replicas of `master` on a backup. Asks as that master: any other sender would fence it.
async fn inventory(backup: &Member, master: ServerId) -> Vec<ReplicaInfo> {
    let identity = Identity::new(None).with_party(Party::server(master));
    let link = backup.link(&identity).await;
    let request = BackupRequest::Inventory { master, after: None };
    let answer = Caller::new(link)
        .call(Kind::BackupRequest, &postcards::encode(&request), Duration::from_secs(5))
        .await
        .unwrap();
    match postcards::decode(&answer).unwrap() {
        BackupResponse::Inventory(replicas) => replicas,
        other => panic!("{other:?}"),
    }
}

/// Starts a process again from its command line: on any port, without its parent.
pub(crate) fn restart(arguments: &[String]) -> Apart {
    let mut result = Vec::new();
    let mut rest = arguments.iter().skip(1);
    while let Some(argument) = rest.next() {
        match argument.as_str() {
            "--json" => {}
            "--parent" => {
                rest.next();
            }
            "--listen" => {
                rest.next();
                result.extend(["--listen", "127.0.0.1:0"]);
            }
            other => result.push(other),
        }
    }
    Apart::start(&result)
}

#[test]
fn a_backup_whose_frames_are_cut_off_says_so_and_ends() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let log = directory.path().join("log");
    let cluster =
        Cluster::start(&["--coordinators=1", "--servers=1", "--backups=1", "--replicas=1"]);
    cluster.json(&["table", "create", "t"]);
    let mut backup = Apart::start_logging(
        &[
            "server",
            "--no-master",
            "--listen",
            "127.0.0.1:0",
            "--memory",
            "64MiB",
            "--data",
            data.to_str().unwrap(),
            "--coordinators",
            &cluster.coordinators,
        ],
        File::create(&log).unwrap().into(),
    );
    cluster.of_role("backup")[0].kill();
    let put = ["put", "t", "k", "v"];
    await_that("it holds the only copy", || cluster.run(&put).code() == 0);
    let frames = File::options().write(true).open(data.join("frames"));
    frames.unwrap().set_len(0).unwrap();
    let mut waits = ramkeep();
    waits.args(put).args(["--coordinators", &cluster.coordinators]);
    let mut waits = spawn(waits.stdout(Stdio::null()));
    let status = backup.process.child.wait().unwrap();
    waits.kill().unwrap();
    waits.wait().unwrap();
    let said = std::fs::read_to_string(&log).unwrap();
    assert_eq!(status.signal(), Some(Signal::BUS.as_raw()), "{said}");
    assert!(said.contains("was cut short"), "{said}");
}
