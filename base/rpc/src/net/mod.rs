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
