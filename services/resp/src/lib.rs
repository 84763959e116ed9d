//! The front: a stateless proxy for Redis clients, on the client crate (`docs/design/redis.md`).
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! `protocol` reads requests and writes replies. `commands` are functions on a `data::Keyspace`, which
//! holds what a transaction has read and will write. `core` runs them as transactions of the cluster.
//! `shell` has the sockets, the clock and Lua. `client` connects to a front or to another Redis server.
#![forbid(unsafe_code)]

// It does IO, so it belongs to the shell. It is declared here to build without the rest of that.
#[cfg(feature = "client")]
#[path = "shell/redis_client.rs"]
pub mod client;
pub mod commands;
pub mod core;
pub mod data;
pub mod limits;
pub mod mutants;
pub mod protocol;
#[cfg(feature = "shell")]
pub mod shell;
