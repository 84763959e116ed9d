//! Power failures and bad disks, with real processes on real file systems. Run them as root with
//! `cargo test --test system power:: -- --include-ignored`.

mod disks;
mod outages;
mod stops;
mod surroundings;

use std::process::{Command, Stdio};

use parking_lot::RwLock;
use serde_json::Value;

use crate::harness::ramkeep;

/// A test that looks at all loop devices of drills runs alone.
static DEVICES: RwLock<()> = RwLock::new(());

/// `ramkeep drill` with these words. Its small cluster stays whole on a busy machine.
fn drill(words: &str) -> Command {
    let mut command = ramkeep();
    command.arg("drill").args(words.split(' '));
    command.args(["--memory=24MiB", "--size=2MiB", "--suspect-after=2s"]);
    command
}

/// Runs a drill that must pass, and returns its rounds.
fn passed(words: &str) -> Vec<Value> {
    let _shared = DEVICES.read();
    let mut command = drill(words);
    let done = command.arg("--json").stdin(Stdio::null()).output().unwrap();
    let log = String::from_utf8_lossy(&done.stderr);
    let report: Value = serde_json::from_slice(&done.stdout).unwrap_or_default();
    assert_eq!(report["passed"], true, "{log}\n{report:#}");
    assert!(done.status.success(), "{log}");
    let rounds = report["each"].as_array().unwrap().clone();
    for round in &rounds {
        assert!(round["acknowledged_writes"].as_u64() > Some(0), "{round}");
    }
    rounds
}
