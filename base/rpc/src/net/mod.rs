//! The sockets, threads and clocks that carry out the rules of [`crate::protocol`].
//!
//! | folder | job |
//! |---|---|
//! | `transport` | moves bytes over TCP, a Unix socket or shared memory |
//! | `auth` | authenticates a peer, by the kernel or by TLS |
//! | `polling` | decides when a thread polls and when it sleeps |
//! | `worker` | runs the event loops |
//! | `server` | accepts connections and serves them |
//! | `link` | makes connections and waits for answers |
//! | `platform` | holds what a client does otherwise on macOS and Windows |
//!
//! # Large values
//! Values of 64 KiB or more go from the segment directly to the socket, or to its encryption. Bytes
//! that the socket does not take are copied, so a slow reader holds no segment.
//!
//! # Rejected alternatives
//! - **Holding a batch's reads until its writes are durable, or one message in flight to each
//!   backup.** On two cores, neither gained throughput beyond the noise, and both add a part of a
//!   round trip.
//! - **Acknowledgements inside the replication that goes the other way.** Both are rarely ready in
//!   the same round, so this saves at most a sixth of the TCP segments. Acknowledgements would then
//!   depend on the order of two connections.
//! - **Not reading writes while replication is behind.** Reads on the same connections would wait
//!   too.
//! - **Deriving a reply's checksum from the entry's.** One corrupt byte would close the connection
//!   at every retry.
//!
//! # Limits
//! - Other users and the coordinators get no shared memory. A stalled or busy connection keeps an
//!   enlarged ring.
//! - When other threads keep the cores busy, the rate of single reads varies widely.

// Only servers use some of the shared code.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

mod auth;
pub mod clock;
mod link;
pub mod platform;
pub mod polling;
mod report;
#[cfg(target_os = "linux")]
mod server;
mod stop;
mod throttle;
mod transport;
#[cfg(target_os = "linux")]
mod worker;

pub use auth::handshake::HandshakeError;
pub(crate) use auth::identity::SocketSettings;
pub use auth::{private, text, tls};
pub use link::caller::{self, Caller};
pub use link::{
    CallError, ConnectError, Link, LookupError, SendError, poll_until, unresolved_names,
};
#[cfg(target_os = "linux")]
pub use link::{OutboundDriver, OutboundHandler};
pub use polling::PollMode;
pub use report::ProcessHealth;
#[cfg(target_os = "linux")]
pub use server::{BindError, Serving};
pub use stop::StopRequests;
pub use throttle::LogThrottle;
pub use transport::{Transport, TransportError};
#[cfg(target_os = "linux")]
pub use worker::{WorkerHandle, WorkerPool};
