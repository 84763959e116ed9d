//! The integration tests of snapshots.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod reader;
mod restore;
