//! The front's integration tests, in one binary.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

mod collections;
mod long_keys;
mod trees;
mod wholes;
