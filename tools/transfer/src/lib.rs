//! Brings data into a cluster and out of it: [`load`] stores the rows of a file, [`export`] reads a
//! table, and [`restore`] makes tables from a snapshot.
//!
//! Nothing here parses flags, prints or handles signals. The caller does that, as an [`Observer`].
//! Errors do name the flags of `ramkeep`, because they tell its user what to do.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod cluster_clock;
mod cluster_host;
pub mod collections;
pub mod export;
pub mod load;
pub mod object_lines;
mod observer;
mod pipeline;
pub mod restore;
pub mod snapshots;

pub use observer::{Observer, StepProgress, StopRequests, unless_stopped};
