//! A server on a machine: sockets, threads, files and the clock around
//! [`ServerCore`](crate::core::ServerCore).
//!
//! # Invariants
//! 1. The core's outputs are performed in order, under its lock, and without blocking.
//! 2. Data requests and acknowledgements of replication do not touch the core's lock.

mod busy;
mod cleaning;
mod memory;
mod mirroring;
mod pauses;
mod populating;
mod ports;
mod replaying;
mod server;
mod stalls;
mod standing_by;
mod threads;

pub use memory::memory_of;
pub use server::{ServerOptions, ServerShell, StartError};
