//! Output that fails, data directories that vanish, and core dumps.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};

use crate::harness::{Cluster, await_that, ramkeep, spawn};

const SMALL: [&str; 4] = ["--servers", "2", "--replicas", "1"];

/// A pipe that takes no further byte until it is read.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(b"\n").is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

fn full_disk() -> Stdio {
    File::options().write(true).open("/dev/full").unwrap().into()
}

#[test]
#[ignore = "slow"]
fn a_cluster_serves_and_stops_whatever_becomes_of_its_log() {
    let (_unread, full) = full_pipe();
    let (_, closed) = io::pipe().unwrap();
    for log in [full_disk(), closed.into(), full.into()] {
        let mut cluster = Cluster::start_logging(&[&SMALL[..], &["--verbose"]].concat(), log);
        for line in ["table create t", "table drop t", "table create t", "put t k v"] {
            cluster.json(&line.split(' ').collect::<Vec<_>>());
        }
        assert_eq!(cluster.run(&["get", "t", "k"]).stdout(), "v");
        cluster.end(Signal::TERM);
        assert!(cluster.up.process.child.wait().unwrap().success());
    }
}

#[test]
#[ignore = "long"]
fn a_process_whose_standard_output_is_not_read_still_stops() {
    let directory = tempfile::tempdir().unwrap();
    let socket = format!("unix:{}/socket", directory.path().display());
    let (_unread, full) = full_pipe();
    let mut command = ramkeep();
    command.args(["coordinator", "--new-cluster", "--listen", &socket, "--data"]);
    command.arg(directory.path().join("data"));
    command.args(["--parent", &std::process::id().to_string()]);
    let mut child = spawn(command.stdout(full));
    await_that("it serves", || {
        crate::harness::run(&["status", "--coordinators", &socket]).code() == 0
    });
    rustix::process::kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    await_that("it stops", || child.try_wait().unwrap().is_some());
    assert!(child.wait().unwrap().success());
}

#[test]
#[ignore = "long"]
fn dropped_audit_lines_are_reported_when_the_log_has_a_reader_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    rustix::fs::mkfifoat(rustix::fs::CWD, &path, 0o600.into()).unwrap();
    let reader = File::options().read(true).write(true).open(&path).unwrap();
    let log = File::options().write(true).open(&path).unwrap();
    drop(reader);
    let flags = [&SMALL[..], &["--coordinators", "1"]].concat();
    let cluster = Cluster::start_logging(&flags, log.into());
    for _ in 0..3 {
        cluster.json(&["table", "create", "t"]);
        cluster.json(&["table", "drop", "t"]);
    }
    let leader = &cluster.json(&["status"])["processes"][0];
    assert!(leader["dropped_audit_lines"].as_u64() > Some(0), "{leader}");
    let status = cluster.run(&["status"]).stdout();
    assert!(status.contains("coordinator 1 has dropped"), "{status}");
    let (sender, lines) = std::sync::mpsc::channel();
    let mut log = BufReader::new(File::open(&path).unwrap()).lines();
    std::thread::spawn(move || log.try_for_each(|line| sender.send(line.unwrap()).ok()));
    let mut lines = std::iter::from_fn(|| lines.recv_timeout(WAIT_TIMEOUT).ok());
    assert!(lines.any(|line| line.contains("lines were dropped") && !line.contains("of_audit=0")));
    cluster.json(&["table", "create", "last"]);
    cluster.json(&["table", "drop", "last"]);
    assert!(lines.any(|line| line.contains("drop table last")));
}

#[test]
fn a_command_keeps_its_exit_code_when_standard_error_fails() {
    for line in
        ["status --nope", "server --listen 127.0.0.1:0 --data d --key-file nope --trace =,="]
    {
        let status = ramkeep().args(line.split(' ')).stderr(full_disk()).status();
        assert_eq!(status.unwrap().code(), Some(2), "{line}");
    }
}

#[test]
#[ignore = "long"]
fn a_process_warns_when_its_data_directory_is_removed_or_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("d");
    let log = directory.path().join("log");
    let flags = [&SMALL[..], &["--data", data.to_str().unwrap()]].concat();
    let cluster = Cluster::start_logging(&flags, File::create(&log).unwrap().into());
    let has_said = |process: &str, words: &str| {
        let log = fs::read_to_string(&log).unwrap();
        log.lines().any(|line| line.contains(process) && line.contains(words))
    };
    for (process, file) in [("server-1", "frames"), ("coordinator-1", "lock")] {
        fs::write(data.join("other"), "").unwrap();
        fs::rename(data.join("other"), data.join(process).join(file)).unwrap();
        await_that(process, || has_said(process, "was replaced"));
    }
    assert!(!has_said("server-2", "the data directory"));
    fs::remove_dir_all(data.join("server-2")).unwrap();
    fs::rename(data.join("coordinator-2"), data.join("aside")).unwrap();
    for process in ["server-2", "coordinator-2"] {
        await_that(process, || has_said(process, "was removed"));
        assert!(has_said(process, "restart it with an empty directory"));
    }
    fs::rename(data.join("aside"), data.join("coordinator-2")).unwrap();
    await_that("it is back", || has_said("coordinator-2", "has its files again"));
    assert!(!has_said("coordinator-3", "the data directory"));
    let lost = ["coordinator 1", "server 1", "server 2"];
    await_that("status names those that lack their files", || {
        let status = cluster.run(&["status"]).stdout();
        let warns = |process: &&str| status.contains(&format!("directory of {process} was"));
        lost.iter().all(warns) && status.matches("the data directory").count() == lost.len()
    });
    let metric = r#"ramkeep_process_lost_files{role="server",id="2"} 1"#;
    await_that(metric, || {
        let metrics = cluster.run(&["status", "--prometheus"]).stdout();
        metrics.contains(metric)
    });
}

#[test]
fn no_core_is_dumped_where_the_size_limit_does_not_count() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = ramkeep();
    command.args("coordinator --new-cluster --listen 127.0.0.1:0 --data d".split(' '));
    let mut process = Supervised::start(command.current_dir(directory.path())).unwrap();
    process.line().unwrap();
    // A system that ignores the limit acts as if there were none.
    let maximum = getrlimit(Resource::Core).maximum;
    let lifted = Rlimit { current: maximum, maximum };
    prlimit(Some(Pid::from_child(&process.child)), Resource::Core, lifted).unwrap();
    process.end(Signal::ABORT).unwrap();
    assert!(!process.child.wait().unwrap().core_dumped());
}
