//! The client's state machine. A [`ClientSession`] routes operations to servers, batches them into
//! envelopes, and retries them after redirects, refusals and broken connections. The async client
//! drives it over sockets, and the simulator over its network.
//!
//! Pure: no clock, no sockets; a connection is a handle `L` that the driver understands.
//!
//! A *call* in this crate is what one caller waits for: one operation or many, with a [`CallId`].
//! On a master, a call is something else: one mutation with its rpc id.
//!
//! A caller opens a call, begins operations in it, and takes their results once it is over. The
//! driver, after any of that:
//! - connects for each [`ClientSession::poll_connect`], and reports [`ClientSession::connected`],
//!   [`ClientSession::lost`] or [`ClientSession::refused`];
//! - sends, while there is a [`ClientSession::next_send`], what [`ClientSession::fill`] gives;
//! - passes each envelope that arrives to [`ClientSession::receive`];
//! - closes each [`ClientSession::pop_closed`], and wakes each [`ClientSession::take_wakes`];
//! - calls [`ClientSession::handle_tick`] at [`ClientSession::next_timeout`].
//!
//! # Invariants
//! 1. A mutation is sent under a lease. If it may have been applied, it is sent again only under
//!    the same lease and rpc id, which masters run once.
//! 2. Every operation begun gets one result, at its deadline at the latest. It is not sent after
//!    its deadline.
//! 3. `Timeout { maybe_applied: false }` and `Unavailable` mean that no server has, or will, apply
//!    the operation.
//! 4. Operations on one server leave in the order in which they were begun, unless they are sent
//!    again.
//! 5. The session sends and receives only on the newest connection to each target.
//! 6. A cancelled call keeps only the slots for which a server still owes an answer.

mod api;
mod calls;
mod capacity;
mod cluster;
mod commit_state;
mod commits;
mod connections;
mod dispatcher;
mod lease;
mod map;
mod measuring;
mod one_phase;
mod servers;
mod slots;
#[cfg(test)]
mod tests;

pub use self::api::ClientSession;
pub use self::calls::CallId;
pub(crate) use self::capacity::Capacity;
#[cfg(feature = "shell")]
pub(crate) use self::capacity::WINDOW;
pub use self::connections::{Connect, OpenConnection, Target};
pub use self::slots::OpId;
use crate::error::Error;

/// The error of a mutation whose result is unknown.
pub(crate) const MAYBE_APPLIED: Error = Error::Timeout { maybe_applied: true };
/// The error of an operation that reached its deadline before it could begin.
pub(crate) const DEADLINE_EXCEEDED: Error = Error::Timeout { maybe_applied: false };

/// Why an operation did not begin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotStarted {
    /// Too many operations are under way. Try again when one has finished.
    #[error("too many operations are under way")]
    Full,
    /// The operation cannot succeed.
    #[error(transparent)]
    Refused(#[from] Error),
}
