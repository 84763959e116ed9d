//! The client's state machine. A [`ClientSession`] routes operations to servers, batches them into
//! *envelopes* (network messages), and retries them after redirects, refusals and broken connections.
//!
//! The session does no IO and reads no clock. A *driver* does both for it: the async client over sockets, or
//! the simulator over its own network. The type `L` is the driver's handle for a connection.
//!
//! A *call* in this crate is what one caller waits for: one operation or many, with a [`CallId`]. The
//! master's code uses the word differently, for one mutation with its rpc id.
//!
//! # The parts
//! | file | job |
//! |---|---|
//! | `api/` | has the methods of [`ClientSession`], for callers and for the driver |
//! | `calls.rs` | counts the unfinished operations of each call, and keeps the caller's waker |
//! | `slots.rs` | stores each pending operation in a *slot*, encoded as an *item* of a request |
//! | `capacity.rs` | measures how much pending work the session can still take |
//! | `dispatcher.rs` | routes operations, handles their answers, and retries them |
//! | `servers.rs` | has a send queue for each server, and detects servers that stop answering |
//! | `pacing.rs` | holds the reads of transactions back while a popular key is written and commits pile up |
//! | `connections.rs` | tracks the connections that are open or wanted |
//! | `cluster.rs` | talks to the coordinators, for the tablet map (`map.rs`) and the client lease (`lease.rs`) |
//! | `commits.rs` | commits transactions, in one phase (`one_phase.rs`) or two (`commit_state.rs`) |
//! | `measuring.rs` | retries a commit that a full master has refused, if the commit adds no data |
//!
//! # The way of one read
//! 1. The caller calls `open` and `begin`. The read gets a slot. The map assigns its key's hash to server 2,
//!    so the read joins that server's queue.
//! 2. The driver's `next_send` returns server 2, and `fill` writes that queue into an envelope.
//! 3. The driver passes the response to `receive`. The answer's id names the slot, which stores the result.
//!    The call has no other operation, so it is *over*, and `take_wakes` returns the caller's waker.
//! 4. The caller calls `take` and `close`.
//!
//! # The driver's duties
//! After a caller has used the session, and after each of its own events, the driver:
//! - opens a connection for each [`ClientSession::poll_connect`], and reports the result with
//!   [`ClientSession::connected`], [`ClientSession::lost`] or [`ClientSession::refused`];
//! - sends the bytes of [`ClientSession::fill`], for as long as [`ClientSession::next_send`] returns a
//!   target;
//! - passes each envelope that arrives to [`ClientSession::receive`];
//! - closes the connections from [`ClientSession::pop_closed`], and wakes the tasks from
//!   [`ClientSession::take_wakes`];
//! - calls [`ClientSession::handle_tick`] at [`ClientSession::next_timeout`].
//!
//! # Invariants
//! 1. A mutation carries a client lease and an rpc id. If it may have been applied, it is sent again only
//!    with the same lease and id, by which a master recognises it (`docs/design/exactly-once.md`).
//! 2. Every operation that has begun gets one result, at its deadline at the latest. It is not sent after its
//!    deadline.
//! 3. `Timeout { maybe_applied: false }` and `Unavailable` mean that no server has applied the operation, and
//!    that none will.
//! 4. Operations on one server leave in the order in which they were begun, unless they are sent
//!    again, or are reads of transactions.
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
mod pacing;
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
