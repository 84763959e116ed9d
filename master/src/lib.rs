//! The Ramkeep master: keeps objects in a log in memory, and copies that log to backups.
//!
//! A write appends an entry to the log (`log/`), and points the hash index at it (`index/`). The master sends
//! the new bytes to its backups, and replies when they all have them (`replication/`). A read finds the entry
//! through the index. In the background, the cleaner frees the entries that overwrites and removals leave
//! behind (`store/cleaner/`). When another master crashes, this master may take over its tablets, by a replay
//! of its log (`recovery/`) or as its standby (`standby/`).
//!
//! The modules form layers, with the highest at the top. A module uses only modules of lower layers, which
//! `tests/tidy.rs` checks.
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
//! All workers share the `Store`, and read through it. The `Writer` is the part of the store that changes the
//! log and the index. One thread at a time holds it, under *the writer's lock*.
//!
//! `CONTRIBUTING.md` has a reading order, and `docs/vocabulary.md` defines the terms.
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
