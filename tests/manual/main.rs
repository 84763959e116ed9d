//! The operator's manual agrees with the binary: its names exist, and its examples run.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod commands;
mod configuration;
mod examples;
// These tests need only a part of the harness.
#[allow(dead_code)]
#[path = "../processes/harness.rs"]
mod harness;
mod help;
mod monitoring;
mod page;
mod sizing;
