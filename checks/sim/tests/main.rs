//! The integration tests of the simulator and its checkers.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod checkers;
mod contention;
mod log_end;
mod safety;
mod seeds;
