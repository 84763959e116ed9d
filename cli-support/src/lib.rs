//! What the commands, the drills and the load generator share: failures, output, common flags, and
//! how to reach or start a cluster.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]
// These macros panic when their output fails. See `output` and `spool`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

pub mod authority;
pub mod cluster;
pub mod columns;
pub mod connect;
pub mod coordinators;
pub mod credentials;
mod diagnosis;
pub mod failure;
pub mod global;
pub mod machine;
pub mod output;
pub mod runtime;
pub mod save;
pub mod servers;
pub mod signals;
pub mod spool;
pub mod units;
