//! The front: a stateless proxy that lets Redis clients use the cluster (`docs/design/redis.md`). To the
//! cluster, a front is an ordinary user of the client crate.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! | module | its job |
//! |---|---|
//! | `shell` | owns the sockets, the clock and the Lua interpreter |
//! | `protocol` | parses requests and encodes replies |
//! | `core` | runs commands as operations and transactions of the cluster; start reading here |
//! | `commands` | implements each Redis command as a plain function on a `data::Keyspace` |
//! | `data` | has the stored formats, and the `Keyspace`: what a transaction has read and will write |
//! | `client` | connects to a front or to a Redis server, as a Redis client does |
#![forbid(unsafe_code)]

// `client` does IO, so its file is in `shell/`. It is declared here so that it builds without the shell.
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
