//! The front for Redis clients, with real processes. The ignored tests need Redis and its clients:
//! `.ci/run redis` installs them, and runs these tests.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod applications;
mod client;
mod collections;
mod commands;
mod connections;
mod copying;
mod differential;
mod exports;
mod full;
mod generator;
// These tests need only a part of the harness.
#[allow(dead_code)]
#[path = "../processes/harness.rs"]
mod harness;
mod kills;
mod limits;
mod logins;
mod page;
mod scripts;
mod support;
