//! A cluster in a program that also starts child processes.

use std::process::Command;
use std::thread;

use ramkeep_client::Error;
use ramkeep_testkit::Cluster;

/// Until it calls `exec`, a child holds every file of its parent, and so every lock on a file.
#[test]
fn clusters_start_while_other_threads_start_child_processes() -> Result<(), Error> {
    let starting = thread::spawn(|| (0..5).try_for_each(|_| Cluster::start_blocking().map(drop)));
    // The search through this path keeps each child from `exec` for some milliseconds.
    let path = "/absent:".repeat(10_000) + "/bin:/usr/bin";
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !starting.is_finished() {
                    let status = Command::new("true").env("PATH", &path).status();
                    assert!(status.expect("the child starts").success());
                }
            });
        }
    });
    starting.join().expect("no start panics")
}
