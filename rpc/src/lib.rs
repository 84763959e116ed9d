//! Authenticated envelopes over TCP, Unix sockets and shared memory, polled.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! The rules are pure: [`hello`] opens a connection, [`Expect`] and [`Batch`] check received
//! envelopes, [`Service`] and [`Session`] answer. They need no socket, and the simulator runs them.
//!
//! With the feature `sockets`, the accepting side is a `WorkerPool` whose workers own connections
//! and run each request to completion where it arrives. The connecting side is a `Link`, which any
//! number of tasks share. Both poll their sockets while there is traffic and sleep when there is
//! none (`PollMode`).
#![forbid(unsafe_code)]

pub mod address;
#[cfg(feature = "sockets")]
mod buffer;
#[cfg(feature = "sockets")]
pub mod caller;
#[cfg(feature = "sockets")]
pub mod clock;
mod closed;
mod direct;
mod dispatch;
#[cfg(feature = "sockets")]
mod handshake;
mod health;
pub mod hello;
pub mod identity;
#[cfg(feature = "sockets")]
mod link;
pub mod mutants;
pub mod outbound;
#[cfg(feature = "sockets")]
mod outbound_driver;
#[cfg(feature = "sockets")]
mod poller;
#[cfg(feature = "sockets")]
pub mod polling;
#[cfg(feature = "sockets")]
pub mod private;
mod proved;
mod receive;
#[cfg(feature = "sockets")]
mod report;
#[cfg(feature = "sockets")]
mod same_user;
#[cfg(feature = "sockets")]
mod send;
#[cfg(feature = "sockets")]
mod server;
pub mod service;
#[cfg(feature = "sockets")]
mod shm;
#[cfg(feature = "sockets")]
mod socket;
#[cfg(feature = "sockets")]
mod spare;
#[cfg(feature = "sockets")]
mod stream;
#[cfg(feature = "sockets")]
mod throttle;
#[cfg(feature = "sockets")]
pub mod tls;
#[cfg(feature = "sockets")]
mod transport;
mod wake;
#[cfg(feature = "sockets")]
mod watched;
#[cfg(feature = "sockets")]
mod worker;
#[cfg(feature = "sockets")]
mod yielding;

pub use address::{Address, AddressError};
#[cfg(feature = "sockets")]
pub use caller::{CallError, Caller};
pub use closed::{Closed, Parting, hand_over};
pub use direct::DirectSender;
pub use dispatch::{Dispatch, Dispatched, Outbox};
#[cfg(feature = "sockets")]
pub use handshake::HandshakeError;
pub use health::ProcessHealth;
pub use hello::{Handshake, HelloError, Opened};
pub use identity::Identity;
#[cfg(feature = "sockets")]
pub use link::{ConnectError, Link, SendError, WaitError, poll_until};
#[cfg(feature = "sockets")]
pub use link::{LookupError, unresolved_names};
#[cfg(feature = "sockets")]
pub use outbound_driver::{OutboundDriver, OutboundHandler};
#[cfg(feature = "sockets")]
pub use polling::PollMode;
pub use proved::Proved;
pub use receive::{Batch, Expect};
#[cfg(feature = "sockets")]
pub use server::{BindError, Serving};
pub use service::{Peer, PrefetchStep, Router, Service, Session};
#[cfg(feature = "sockets")]
pub use transport::{Transport, TransportError};
pub use wake::Wake;
#[cfg(feature = "sockets")]
pub use worker::{WorkerHandle, WorkerPool};
