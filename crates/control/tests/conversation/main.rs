//! The conversation with the coordinators: which one is asked, for how long, and with what result.
#![allow(clippy::unwrap_used, reason = "a failed step of a test is its failure")]

mod bench;
mod clusters;
mod finding_the_leader;
mod group;
mod mutations;
mod random;
