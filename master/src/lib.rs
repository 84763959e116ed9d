//! The Ramkeep master: keeps objects in a log in memory, and copies that log to backups.
//!
//! A module names only those of lower layers, which `tests/tidy.rs` checks.
//!
//! ```text
//!  core/          `Master`: joins all parts, and carries out the coordinators' orders
//!  ----------------------------------------------------------------------------------------
//!  replication/   sends the log to backups, and decides what is durable
//!  recovery/      fetches the log of a crashed master
//!  moves/         migrates tablets between live masters
//!  standby/       finds a standby, and stands by for others
//!  ----------------------------------------------------------------------------------------
//!  store/         `Store` and `Writer`, and all that runs on them: operations, cleaner, replay
//!  ----------------------------------------------------------------------------------------
//!  state/         the data structure of each feature: tablets, locks, quotas, deadlines
//!  ----------------------------------------------------------------------------------------
//!  log/           segments, digests and the durable position
//!  ----------------------------------------------------------------------------------------
//!  index/         the hash index, from a key to its entry in the log
//!  lease.rs       the right to answer reads
//!  share.rs       the time that background work may take
//! ```
//!
//! `CONTRIBUTING.md` has a reading order.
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
pub mod share;
mod standby;
mod state;
pub mod store;
