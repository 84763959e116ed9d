//! Old and new `ramkeep` binaries, and clusters of them.

use std::path::Path;
use std::process::{Command, Output};

use ramkeep_cluster::{Binary, Up};

/// The commit of the release from which a rolling upgrade works.
pub(crate) const LATEST_RELEASE: &str = "8f24e671";

/// The binary of an earlier commit. The test fails if it cannot be built.
pub(crate) fn of_commit(commit: &str) -> Binary {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/release-binary");
    let built = Command::new(script).arg(commit).output().unwrap();
    Binary::new(succeeded(built).trim_end())
}

/// Starts a cluster of one coordinator and four servers, whose commands outwait a recovery.
pub(crate) fn up(binary: &Binary, flags: &[&str]) -> Up {
    // Tests that run side by side can starve a server without warning.
    let binary = binary.clone().with("RAMKEEP_SUSPECT_AFTER", "5s");
    let flags = [&["--coordinators=1", "--memory=128MiB"], flags].concat();
    let up = Up::start(&binary, &flags).unwrap();
    Up { binary: up.binary.with("RAMKEEP_DEADLINE", "60s"), ..up }
}

/// Runs a command of the cluster's own binary, and returns what it prints. It must succeed.
pub(crate) fn json(cluster: &Up, arguments: &[&str]) -> serde_json::Value {
    cluster.binary.json(arguments).unwrap()
}

/// The standard output of a command that must have succeeded.
pub(crate) fn succeeded(output: Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {stderr}", output.status);
    String::from_utf8(output.stdout).unwrap()
}
