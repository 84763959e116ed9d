//! `bench` and `drill` name the processes that end without being asked to. A SIGKILL from the test
//! stands in for that of a kernel without memory.

use std::fs::{self, File};

use ramkeep_cluster::blocking::Supervised;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::harness::{arguments_of, await_that, ramkeep, run, send};

const BENCH: &str = "bench --json --keys 10 --memory 64MiB --replicas 0 --servers 1 --threads 1 \
                     --clients 1 --depth 1 --warm-up 0s --seconds 1s --deadline 1s";

/// A command that has a cluster of its own.
struct OwningCommand {
    process: Supervised,
    log: NamedTempFile,
}

impl OwningCommand {
    fn start(line: &str) -> Self {
        let log = NamedTempFile::new().unwrap();
        let stderr = File::create(log.path()).unwrap().into();
        let process = Supervised::start_logging(ramkeep().args(line.split(' ')), stderr).unwrap();
        Self { process, log }
    }

    /// Starts a benchmark, and waits until it has written its keys.
    fn bench() -> Self {
        let bench = Self::start(BENCH);
        await_that("the keys are written", || bench.log().contains("unoptimised"));
        bench
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    /// Sends the signal to the first child with this role, and returns how messages name its pid.
    fn signal(&self, role: &str, signal: Signal) -> String {
        let parent = self.process.pid();
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
        let children = children.unwrap();
        let mut pids = children.split_whitespace().map(|pid| pid.parse().unwrap());
        let pid = pids.find(|pid| arguments_of(*pid)[1] == role).unwrap();
        send(pid, signal);
        format!("(pid {pid})")
    }

    /// Waits for the exit, and returns its code and the last line of standard error.
    fn end(mut self) -> (Option<i32>, String) {
        let code = self.process.child.wait().unwrap().code();
        (code, self.log().lines().last().unwrap().to_owned())
    }
}

#[test]
#[ignore = "long"]
fn a_benchmark_that_fails_names_its_killed_server_and_the_likely_cause() {
    let bench = OwningCommand::bench();
    let pid = bench.signal("server", Signal::KILL);
    let (code, last) = bench.end();
    let failure: Value = last.parse().unwrap();
    assert!(code != Some(0) && failure["error"].is_string(), "{last}");
    assert!(last.contains(&format!("server 1 {pid} got a SIGKILL")), "{last}");
    assert!(last.contains("probably for lack of memory (the "), "{last}");
    assert!(last.contains("lower --keys, --value-size, --memory or --servers"), "{last}");
    assert!(!last.contains("coordinator 1 (pid"), "{last}");
}

#[test]
#[ignore = "long"]
fn an_abort_and_another_exit_are_named_and_not_blamed_on_memory() {
    let bench = OwningCommand::bench();
    let aborted = bench.signal("server", Signal::ABORT);
    let stopped = bench.signal("coordinator", Signal::TERM);
    let (_, last) = bench.end();
    assert!(
        last.contains(&format!("server 1 {aborted} aborted, probably after a panic")),
        "{last}"
    );
    assert!(last.contains(&format!("coordinator 1 {stopped} with exit status: 0")), "{last}");
    assert!(!last.contains("memory"), "{last}");
}

#[test]
#[ignore = "long"]
fn a_benchmark_that_passes_warns_of_a_killed_process() {
    let bench = OwningCommand::bench();
    let pid = bench.signal("coordinator", Signal::KILL);
    let (code, last) = bench.end();
    assert_eq!(code, Some(0), "{last}");
    assert_eq!(last.parse::<Value>().unwrap()["warning"], "process_ended");
    assert!(last.contains(&format!("coordinator 1 {pid} got a SIGKILL")), "{last}");
}

#[test]
#[ignore = "slow"]
fn a_drill_names_a_killed_process_but_not_its_own_victim() {
    let drill = OwningCommand::start("drill crash --size 1MiB");
    while !drill.process.line().unwrap().contains("workload runs") {}
    let pid = drill.signal("coordinator", Signal::KILL);
    let (code, last) = drill.end();
    assert_eq!(code, Some(1), "{last}");
    assert!(last.contains(&format!("; coordinator 1 {pid} got a SIGKILL")), "{last}");
    assert!(last.ends_with("lower --value-size, --size, --fill, --memory or --servers"), "{last}");
}

#[test]
#[ignore = "long"]
fn processes_that_a_drill_ends_on_purpose_are_not_named() {
    for drill in ["cold", "crash --signal term"] {
        let done = run(&Vec::from_iter(format!("drill {drill} --size 1MiB --json").split(' ')));
        assert_eq!(done.code(), 0, "{done:?}");
        assert!(!done.stderr().contains("process_ended"), "{done:?}");
    }
}
