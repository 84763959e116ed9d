//! The integration tests of the master. `allocations.rs` is a binary of its own, because it counts
//! the allocations of its whole process.
#![allow(clippy::unwrap_used, reason = "a failed step of a test is its failure")]

mod core;
mod recovery;
mod rig;
mod scrub;
mod snapshot;
mod store;
