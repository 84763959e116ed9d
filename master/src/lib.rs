//! The Ramkeep master: log, index, tablets, replication, recovery.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]

pub mod core;
pub mod index;
mod lease;
mod locks;
mod log;
mod moves;
pub mod mutants;
pub mod recovery;
pub mod replication;
mod standby;
mod state;
pub mod store;
