//! Small helpers that the tests of several folders share.

use std::path::Path;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ramkeep_cluster::blocking::Supervised;

use crate::harness::{Apart, Cluster, ramkeep};

/// Starts the smallest cluster: one coordinator, and one server without replicas.
pub(crate) fn single_server() -> Cluster {
    Cluster::start(&["--coordinators", "1", "--servers", "1", "--replicas", "0"])
}

/// Starts a further server on a free port. Spaces separate the flags.
pub(crate) fn add_server(cluster: &Cluster, data: &Path, flags: &str) -> Apart {
    let line =
        format!("server --listen 127.0.0.1:0 --coordinators {} {flags}", cluster.coordinators);
    Apart::start(&Vec::from_iter(line.split(' ').chain(["--data", data.to_str().unwrap()])))
}

/// A shell that runs `script` in `directory`. Its only variables are `PATH`, and `R` for the binary.
pub(crate) fn shell_in(directory: &Path, script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(directory).env_clear();
    shell.env("PATH", std::env::var("PATH").unwrap()).env("R", ramkeep().get_program());
    shell
}

/// The value of a flag in a command line.
pub(crate) fn value_of(arguments: &[String], flag: &str) -> String {
    let at = arguments.iter().position(|argument| argument == flag).unwrap();
    arguments[at + 1].clone()
}

/// Waits until the process has ended.
pub(crate) fn exit_status(process: &mut Supervised) -> ExitStatus {
    process.wait().unwrap()
}

/// Sets a flag when it is dropped, so that workers also stop if their test fails.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}
