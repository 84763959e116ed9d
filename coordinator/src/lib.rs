//! The Ramkeep coordinator: a deterministic state machine that stores the cluster's membership and
//! the owners of tablets.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! ```text
//!  sessions, connections, disk, time ──> gateway::Gateway ──> GatewayOutput: persist, connections, reply
//!                                   │    ▲
//!  requests, replies, time ──> core::Coordinator ──> Output: persist, send, reply, order
//!                                   │    ▲
//!                          propose  ▼    │ decided
//!                              consensus::Consensus      (one peer of a Paxos group)
//!                                        │
//!                                        ▼
//!                              state::State::apply       (the same on every peer)
//! ```
//! Everything here but `shell` is pure: time and random bytes come in as arguments.
#![forbid(unsafe_code)]

pub mod command;
pub mod consensus;
pub mod core;
mod entropy;
pub mod gateway;
pub mod journal;
pub mod limits;
pub mod mirror;
pub mod mutants;
pub mod rescue;
#[cfg(feature = "shell")]
pub mod shell;
pub mod state;

pub use crate::command::{Applied, Command, Principal};
pub use crate::core::{Config, Coordinator, CoreOutput};
pub use crate::gateway::{DiskJob, Gateway, GatewayEnd, GatewayOutput, SessionId};
pub use crate::state::State;
