//! Old and new `ramkeep` binaries, and clusters of them.

use std::ffi::OsStr;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use ramkeep_cluster::Announcement;
use ramkeep_cluster::blocking::Supervised;
use serde_json::Value;

/// A `ramkeep` binary.
#[derive(Clone)]
pub(crate) struct Ramkeep(pub(crate) PathBuf);

impl Ramkeep {
    /// The binary under test.
    pub(crate) fn new() -> Self {
        Self(env!("CARGO_BIN_EXE_ramkeep").into())
    }

    /// The binary of an earlier commit. The test fails if it cannot be built.
    pub(crate) fn of_commit(commit: &str) -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/release-binary");
        let built = Command::new(script).arg(commit).output().unwrap();
        Self(succeeded(built).trim_end().into())
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = without_settings(&self.0);
        // Tests that run side by side can starve a server without warning.
        command.env("RAMKEEP_SUSPECT_AFTER", "5s");
        command
    }

    /// Starts a cluster of one coordinator and four servers.
    pub(crate) fn up(&self, flags: &[&str]) -> UpCluster {
        let mut command = self.command();
        command.args(["up", "--json", "--port=0", "--coordinators=1"]);
        let up = Supervised::start(command.arg("--memory=128MiB").args(flags)).unwrap();
        let (members, addresses) = up.until_ready().unwrap();
        UpCluster { binary: self.clone(), members, coordinators: addresses.join(","), _up: up }
    }
}

/// A running `ramkeep up`, which ends when this value is dropped.
pub(crate) struct UpCluster {
    binary: Ramkeep,
    pub(crate) members: Vec<Announcement>,
    pub(crate) coordinators: String,
    _up: Supervised,
}

impl UpCluster {
    /// Runs a command of the cluster's own binary that must succeed, and returns its lines of JSON.
    pub(crate) fn run(&self, arguments: &[impl AsRef<OsStr>], input: &[u8]) -> Vec<Value> {
        let mut command = self.binary.command();
        command.env("RAMKEEP_COORDINATORS", &self.coordinators);
        command.env("RAMKEEP_DEADLINE", "60s");
        command.arg("--json").args(arguments).stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        let printed = succeeded(child.wait_with_output().unwrap());
        printed.lines().map(|line| line.parse().unwrap()).collect()
    }

    /// The same for a command that prints one line.
    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        self.run(arguments, b"").remove(0)
    }
}

/// A command with none of the environment's settings.
pub(crate) fn without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RAMKEEP_") {
            command.env_remove(name);
        }
    }
    command
}

/// The standard output of a command that must have succeeded.
pub(crate) fn succeeded(output: Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {stderr}", output.status);
    String::from_utf8(output.stdout).unwrap()
}
