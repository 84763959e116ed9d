//! Orderly stops of servers whose directories, or those of whose backups, were lost while they ran.

use std::fs;

use rustix::process::Signal;

use super::stopping::{Place, fill, objects, outcomes};
use crate::harness::{Cluster, Member, arguments_of, await_that, is_gone, send};
use crate::support::{exit_status, value_of};

fn directory_of(server: &Member) -> String {
    value_of(&arguments_of(server.pid), "--data")
}

fn remove_directory(server: &Member) {
    fs::remove_dir_all(directory_of(server)).unwrap();
}

fn move_directory(server: &Member) {
    let directory = directory_of(server);
    fs::rename(&directory, format!("{directory}.moved")).unwrap();
}

fn terminate(process: &Member) {
    send(process.pid, Signal::TERM);
    await_that("it has ended", || is_gone(process.pid));
}

fn end(mut cluster: Cluster) {
    cluster.end(Signal::TERM);
}

/// The stop follows at once, so no periodic check has noticed the loss.
#[test]
fn shutdown_keeps_all_objects_if_two_of_three_directories_are_gone() {
    let place = Place::on_disk();
    let mut cluster = place.up(&["--coordinators", "1"]);
    let before = fill(&cluster);
    let servers = cluster.of_role("server");
    remove_directory(servers[1]);
    move_directory(servers[2]);
    let done = cluster.run(&["shutdown", "--json"]);
    assert_eq!(outcomes(&done), ["sealed", "failed", "failed", "stopped"], "{done:?}");
    assert!(done.stderr().contains("saves its log"), "{done:?}");
    exit_status(&mut cluster.up.process);
    assert_eq!(objects(&place.up(&["--coordinators", "1"])), before);
}

#[test]
#[ignore = "long"]
fn shutdown_refuses_if_no_directory_would_have_the_data() {
    let place = Place::on_disk();
    let cluster = place.up(&[]);
    let before = fill(&cluster);
    cluster.of_role("server").into_iter().for_each(move_directory);
    cluster.run(&["shutdown"]).assert_failed(3, "it has lost its directory; nothing was stopped");
    assert_eq!(objects(&cluster), before);
    await_that("status warns", || {
        cluster.run(&["status"]).stdout().contains("in a sound directory")
    });
}

#[test]
#[ignore = "long"]
fn a_degraded_cluster_keeps_all_objects_in_its_last_directory() {
    let place = Place::on_disk();
    let mut cluster = place.up(&[]);
    let before = fill(&cluster);
    let servers = cluster.of_role("server");
    let directory = directory_of(servers[2]);
    servers[2].kill();
    assert_eq!(objects(&cluster), before);
    fs::remove_dir_all(directory).unwrap();
    move_directory(servers[1]);
    // It refuses as long as the second server may have the last copy of the third's log.
    await_that("the stop", || cluster.run(&["shutdown"]).code() != 3);
    exit_status(&mut cluster.up.process);
    assert_eq!(objects(&place.up(&[])), before);
}

#[test]
#[ignore = "long"]
fn signals_keep_all_objects_wherever_the_last_directory_comes_in_their_order() {
    for order in [[0, 1, 2], [1, 0, 2], [1, 2, 0]] {
        let place = Place::on_disk();
        let cluster = place.up(&[]);
        let before = fill(&cluster);
        let servers = cluster.of_role("server");
        servers[1..].iter().for_each(|server| move_directory(server));
        cluster.of_role("coordinator").into_iter().for_each(terminate);
        order.into_iter().for_each(|at| terminate(servers[at]));
        end(cluster);
        assert_eq!(objects(&place.up(&[])), before, "{order:?}");
    }
}

#[test]
#[ignore = "long"]
fn nobody_takes_over_from_the_last_sound_directory() {
    let place = Place::on_disk();
    let cluster = place.up(&[]);
    let before = fill(&cluster);
    let servers = cluster.of_role("server");
    servers[1..].iter().for_each(|server| remove_directory(server));
    terminate(servers[0]);
    await_that("status says why", || {
        cluster.run(&["status"]).stdout().contains("none has a sound directory")
    });
    let put = cluster.run(&["put", "t", "7", "lost", "--deadline", "4s"]);
    assert_eq!(put.code(), 4, "{put:?}");
    assert_eq!(place.count(&["declared crashed"]), 0, "{}", place.log());
    servers[1..].iter().for_each(|server| terminate(server));
    end(cluster);
    assert_eq!(objects(&place.up(&[])), before);
}

#[test]
#[ignore = "long"]
fn backups_that_were_stopped_and_then_lost_do_not_count() {
    let place = Place::on_disk();
    let cluster = place.up(&[]);
    let before = fill(&cluster);
    let servers = cluster.of_role("server");
    for server in &servers[1..] {
        let directory = directory_of(server);
        terminate(server);
        fs::remove_dir_all(directory).unwrap();
    }
    await_that("status warns", || {
        cluster.run(&["status"]).stdout().contains("in a sound directory")
    });
    terminate(servers[0]);
    end(cluster);
    assert_eq!(objects(&place.up(&[])), before);
}
