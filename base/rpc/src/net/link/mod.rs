//! The connecting side: making links, sharing them, and waiting for envelopes on them.

mod call_error;
pub mod caller;
mod connect;
mod dial;
#[cfg(target_os = "linux")]
mod driver;
#[cfg(target_os = "linux")]
mod local;
mod names;
mod sharing;
mod wait;

pub use call_error::CallError;
pub use connect::ConnectError;
#[cfg(target_os = "linux")]
pub use driver::{OutboundDriver, OutboundHandler};
pub use names::{LookupError, unresolved_names};
pub use sharing::{Link, SendError};
pub use wait::poll_until;
