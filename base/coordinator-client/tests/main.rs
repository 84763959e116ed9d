//! The integration tests of requests to the coordinators.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod asking;
mod conversation;
#[cfg(feature = "shell")]
mod fake_leader;
mod sockets;
