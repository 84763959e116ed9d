//! The integration tests of the coordinator.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod apply;
mod core;
mod process;
