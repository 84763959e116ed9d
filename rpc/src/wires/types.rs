//! The ids, outputs and ends of wires, shared by cores and the code that does their IO.

use ramkeep_wire::Party;
use ramkeep_wire::hello::Refusal;

/// Identifies one outgoing connection, from the request to connect until its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WireId {
    /// Which of the process's tables made it.
    pub room: u8,
    /// Its number there.
    pub number: u64,
}

/// An action on a wire. Actions must be carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireOutput {
    /// Connect to a party at one of its addresses; see [`Reach`](super::Reach). Ends with an up or
    /// a down.
    Connect {
        /// The new wire.
        wire: WireId,
        /// The party's addresses.
        addresses: Vec<String>,
        /// The expected party; `NONE`: any.
        to: Party,
    },
    /// Send whole envelopes on a wire that is up.
    Send {
        /// The wire.
        wire: WireId,
        /// The envelopes.
        bytes: Vec<u8>,
    },
    /// Close the wire, or stop connecting. No event follows.
    Close {
        /// The wire.
        wire: WireId,
    },
}

/// Why a wire ended or could not connect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireEnd {
    /// No process of that identity is at any of the addresses.
    #[error("no process of this identity listens there")]
    Nobody,
    /// One side refused the other.
    #[error("{0}")]
    Refused(Refusal),
    /// It was up, and closed or broke.
    #[error("{0}")]
    Closed(String),
    /// Connecting failed in a way that does not prove the peer absent.
    #[error("{0}")]
    Unclear(String),
}
