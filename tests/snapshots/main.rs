//! `ramkeep snapshot` with real processes.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod clusters;
mod creating;
mod damage;
mod gate;
// These tests need only a part of the harness.
#[allow(dead_code)]
#[path = "../processes/harness.rs"]
mod harness;
#[allow(dead_code)]
#[path = "../redis/client.rs"]
mod redis;
mod replacing;
mod restoring;
mod s3;
mod support;
