//! Tests of the `ramkeep` binary, with real processes. They are one program, so that the libraries
//! are linked once. `cargo test --test system redis::` runs the tests of one folder.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod guide;
mod harness;
mod hostile;
mod long_drills;
mod manual;
mod ports;
mod power;
mod processes;
mod redis;
mod snapshots;
mod support;
mod upgrade;
