//! Authenticates peers. The kernel vouches for a process of the same user, and TLS for any other.

#[cfg(target_os = "linux")]
mod closed_peers;
pub(super) mod handshake;
pub(super) mod identity;
#[cfg(target_os = "linux")]
mod other_protocols;
#[cfg(unix)]
pub mod private;
#[cfg(target_os = "linux")]
pub(super) mod same_user;
pub mod text;
pub mod tls;

#[cfg(not(unix))]
pub use super::platform::private;
