//! A core's outbound connections, without IO. The core emits [`OutboundAction`]s and is told the
//! results. Sockets ([`crate::OutboundDriver`]) or the simulator's network carry out the outputs.
//!
//! # Invariants
//! 1. Each key has at most one connection. An [`OutboundId`] is never reused. Events of a replaced
//!    or closed connection are stale, and are ignored.
//! 2. Envelopes on one connection leave in order. When a connection ends, queued envelopes and
//!    those in flight are lost, and the sender is told of the end.
//! 3. At most [`OutboundRules::max_waiting`] envelopes wait for a connection; the oldest are
//!    dropped.
//! 4. After a connection ended, the next to that key is made [`OutboundRules::backoff`] later at the
//!    earliest.

mod calls;
mod path_tests;
mod reach;
mod table;
#[cfg(test)]
mod tests;

use ramkeep_wire::Party;
use ramkeep_wire::hello::Refusal;

pub use calls::{CallLost, CallRules, Calls, EndedCalls};
pub use path_tests::{PathTests, echo};
pub use reach::{AddressAttempts, Attempt};
pub use table::{OutboundRules, OutboundTable};

/// Identifies one outgoing connection, from the request to connect until its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OutboundId {
    /// The id space of the table that made the connection.
    pub space: u8,
    /// The connection's number in that id space.
    pub number: u64,
}

/// An action on a connection. Actions must be carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutboundAction {
    /// Connect to a party at one of its addresses; see [`AddressAttempts`]. Ends with an up or
    /// a down.
    Connect {
        /// The new connection.
        connection: OutboundId,
        /// The party's addresses.
        addresses: Vec<String>,
        /// The expected party; `NONE`: any.
        to: Party,
    },
    /// Send whole envelopes on a connection that is up.
    Send {
        connection: OutboundId,
        /// The envelopes.
        bytes: Vec<u8>,
    },
    /// Close the connection, or stop connecting. No event follows.
    Close { connection: OutboundId },
}

/// Why a connection ended or could not connect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutboundEnd {
    /// No process of that identity is at any of the addresses.
    #[error("no process of this identity listens there")]
    Nobody,
    /// One side refused the other.
    #[error("{0}")]
    Refused(Refusal),
    /// The connection was up, and closed or broke.
    #[error("{0}")]
    Closed(String),
    /// Connecting failed in a way that does not show that the peer is absent.
    #[error("{0}")]
    Unclear(String),
}
