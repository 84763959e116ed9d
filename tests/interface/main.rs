//! The names and programs of the latest release's manual keep working.
//!
//! `release/` is the record of that release, less the removals that the changelog lists. `names` checks what
//! scripts use, and `programs` what Rust programs use. CONTRIBUTING.md says how to renew the record.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod help;
mod names;
mod outputs;
#[allow(dead_code, reason = "the system tests use the rest")]
#[path = "../system/manual/page.rs"]
mod page;
mod programs;
mod release;

use std::process::{Command, Stdio};

use parking_lot::{Mutex, MutexGuard};
use ramkeep_cluster::Binary;

/// The folder of the record.
const RELEASE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/interface/release");

/// Whether this run replaces the record with today's names and programs.
fn is_recording() -> bool {
    std::env::var_os("RECORD_INTERFACE").is_some()
}

/// Lets one test at a time run its clusters. Unoptimised coordinators of several clusters starve each other on two
/// cores, and their elections do not end.
fn run_alone() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    RUNNING.lock()
}

/// The program under test, with nothing of the environment's settings.
fn ramkeep() -> Command {
    let mut command = Binary::new(env!("CARGO_BIN_EXE_ramkeep")).command();
    command.env_remove("RAMKEEP_TRACE").stdin(Stdio::null());
    command
}
