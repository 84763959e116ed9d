//! Snapshots: all tables of a cluster at one instant.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]

pub mod mutants;
pub mod restore;
#[cfg(feature = "shell")]
pub mod shell;
pub mod take;
