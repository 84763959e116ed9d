//! `ramkeep server --instances` runs several servers as one.

use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use ramkeep_backup::shell::superblock;
use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT, eventually};
use ramkeep_wire::ClusterId;
use rustix::process::Signal;

use super::drills::passing_drill;
use crate::harness::{
    Cluster, CommandOutput, Member, arguments_of, await_that, binary, is_gone, ramkeep, send,
};
use crate::support::{exit_status, single_server};

fn command(cluster: &Cluster, data: &Path, instances: u32) -> std::process::Command {
    let mut command = ramkeep();
    let line =
        format!("server --json --listen 127.0.0.1:0 --memory 192MiB --instances {instances}");
    command
        .args(line.split(' '))
        .args(["--coordinators", &cluster.coordinators, "--data"])
        .arg(data);
    command
}

fn announced(parent: &Supervised) -> Member {
    parent.announcement().unwrap().into()
}

fn start(mut command: std::process::Command, instances: u32) -> (Supervised, Vec<Member>) {
    let parent = Supervised::start(&mut command).unwrap();
    let children = (0..instances).map(|_| announced(&parent)).collect();
    (parent, children)
}

#[test]
fn instances_share_the_memory_are_started_again_and_end_with_their_parent() {
    let cluster = Cluster::start(&["--servers=3", "--coordinators=1"]);
    let data = tempfile::tempdir().unwrap();
    let systemd = UnixDatagram::bind(data.path().join("notify")).unwrap();
    systemd.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let mut first = command(&cluster, data.path(), 3);
    first.env("NOTIFY_SOCKET", data.path().join("notify"));
    let (mut parent, children) = start(first, 3);
    let mut notice = [0; 200];
    systemd.recv(&mut notice).unwrap();
    assert!(notice.starts_with(b"READY=1"));
    drop(systemd);
    let status = cluster.json(&["status", "--wait-whole", "--servers=6"]);
    assert_eq!(status["memory"]["limit"], 6 * (64 << 20));

    children[0].kill();
    let again = announced(&parent);
    send(parent.pid().cast_signed(), Signal::KILL);
    exit_status(&mut parent);
    await_that("no child is left", || children.iter().chain([&again]).all(|it| is_gone(it.pid)));

    let fewer = CommandOutput(command(&cluster, data.path(), 2).output().unwrap());
    fewer.assert_failed(2, "has the frames of 3 instances, not 2");
}

#[test]
#[ignore = "long"]
fn a_failed_first_start_leaves_the_count_open_and_small_instances_are_warned_of() {
    let data = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let start = |size, instances| {
        let mut command = ramkeep();
        command.args(["server", size, "--instances", instances, "--listen", &address]);
        command.args(["--coordinators", &address, "--data"]).arg(data.path());
        CommandOutput(command.output().unwrap())
    };
    for (size, remedy) in [("--memory=192MiB", "raise --memory"), ("--ram=1536MiB", "raise --ram")]
    {
        let failed = start(size, "3");
        assert!(failed.stderr().contains("3 instances hold 24MiB less data"), "{failed:?}");
        assert!(failed.stderr().contains(remedy), "{failed:?}");
        assert_eq!(failed.code(), 5, "{failed:?}");
    }
    let lone = start("--memory=192MiB", "1");
    assert_eq!(lone.code(), 5, "{lone:?}");
}

#[test]
#[ignore = "long"]
fn a_signal_or_a_shutdown_stops_all_instances_and_their_parent() {
    let cluster = Cluster::start(&["--servers=3", "--coordinators=1"]);
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for signal in [Some(Signal::TERM), Some(Signal::POWER), None] {
        let (mut parent, children) = start(command(&cluster, data.path(), 2), 2);
        cluster.json(&["status", "--wait-whole", "--servers=5"]);
        match signal {
            Some(signal) => send(parent.pid().cast_signed(), signal),
            None => drop(cluster.json(&["shutdown", "--discard-data"])),
        }
        assert_eq!(exit_status(&mut parent).code(), Some(0), "{signal:?}");
        assert!(children.iter().all(|child| is_gone(child.pid)));
    }
}

/// The cold start must end within the clients' deadline, so this test needs the cores for itself.
#[test]
#[ignore = "slow"]
fn machines_with_instances_lose_nothing_in_a_kill_a_restart_and_a_cold_start() {
    let report =
        passing_drill(&binary(), &["machine", "--instances=2", "--memory=64MiB", "--fill=0.2"]);
    assert_eq!(report["losses"][2]["fault"], "cold");
}

#[test]
fn the_bound_of_ram_counts_the_frames_in_tmpfs_that_fewer_instances_have_left() {
    let cluster = single_server();
    let bound = |data: &Path, instances: &str| {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = ramkeep();
        command.args(["server", "--trace=info", "--memory=192MiB", "--listen=127.0.0.1:0"]);
        command.args(["--coordinators", &cluster.coordinators]);
        command.args(["--instances", instances, "--data"]).arg(data);
        let _parent = Supervised::start_logging(&mut command, log.reopen().unwrap().into());
        let logged = || {
            let log = std::fs::read_to_string(log.path()).unwrap();
            log.split_once("take at most ")?.1.split_once("MiB")?.0.parse::<u64>().ok()
        };
        // Frames that have never joined a cluster are made anew.
        let has_joined = |number| {
            let found = superblock(&data.join(format!("instance-{number}")));
            found.is_some_and(|found| found.cluster != ClusterId::default())
        };
        await_that("the frames have joined", || has_joined(1) && has_joined(2));
        eventually("the bound is logged", logged).unwrap()
    };
    let [fresh, used] = [(); 2].map(|()| tempfile::tempdir_in("/dev/shm").unwrap());
    bound(used.path(), "2");
    // Each of two instances keeps the frames of 96 MiB of memory, where one of three wants those of 64.
    let further_frames = 2 * 4 * (96 - 64);
    let more = bound(used.path(), "3") - bound(fresh.path(), "3");
    assert!((further_frames..further_frames + 8).contains(&more), "{more}");
}

fn damage(data: &Path, instance: u32) {
    std::fs::write(data.join(format!("instance-{instance}/frames")), "cut off").unwrap();
}

#[test]
#[ignore = "long"]
fn sound_instances_serve_beside_damaged_ones_and_the_doctor_names_each_dead_one() {
    let cluster = Cluster::start(&["--servers=3", "--coordinators=1"]);
    let data = tempfile::tempdir().unwrap();
    let (mut parent, first) = start(command(&cluster, data.path(), 3), 3);
    cluster.json(&["status", "--wait-whole", "--servers=6", "--deadline=60s"]);
    let of_instance = |number: u32| {
        let flag = format!("--instance={number},");
        let is_it =
            |child: &&Member| arguments_of(child.pid).iter().any(|it| it.starts_with(&flag));
        first.iter().find(is_it).unwrap()
    };
    let [one, two, three] = [1, 2, 3].map(of_instance);
    parent.end(Signal::TERM).unwrap();
    damage(data.path(), 1);
    damage(data.path(), 3);

    let (mut parent, _) = start(command(&cluster, data.path(), 3), 1);
    let named_as_down = || {
        let told = cluster.run(&["doctor"]).stdout();
        [one, two, three].map(|child| told.contains(&format!("({}, directory ", child.address)))
    };
    await_that("both dead instances are named", || named_as_down() == [true, false, true]);

    // A mended instance returns without a restart of the others.
    std::fs::remove_dir_all(data.path().join("instance-1")).unwrap();
    announced(&parent);
    cluster.json(&["status", "--wait-whole", "--servers=5", "--deadline=60s"]);
    cluster.json(&["shutdown", "--discard-data"]);
    assert_eq!(exit_status(&mut parent).code(), Some(0));

    damage(data.path(), 1);
    damage(data.path(), 2);
    let mut parent = Supervised::start(&mut command(&cluster, data.path(), 3)).unwrap();
    assert_eq!(exit_status(&mut parent).code(), Some(5), "no instance can start");
}

#[test]
fn a_setting_that_the_cluster_refuses_ends_the_parent_with_its_error() {
    let cluster = single_server();
    for (flags, code, words) in [
        ("--memory=192MiB --segment-size=4MiB", 5, "with --segment-size 2097152"),
        ("--memory=8MiB", 2, "--memory 4MiB: "),
    ] {
        let data = tempfile::tempdir().unwrap();
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = ramkeep();
        command.args(["server", "--instances=2", "--listen=127.0.0.1:0"]).args(flags.split(' '));
        command.args(["--coordinators", &cluster.coordinators, "--data"]).arg(data.path());
        let parent = Supervised::start_logging(&mut command, log.reopen().unwrap().into());
        assert_eq!(exit_status(&mut parent.unwrap()).code(), Some(code), "{flags}");
        let log = std::fs::read_to_string(log.path()).unwrap();
        assert!(log.contains(words) && !log.contains("starts again"), "{log}");
    }
}
