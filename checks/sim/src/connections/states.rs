//! The events and states of connections.

use ramkeep_rpc::outbound::{AddressAttempts, OutboundEnd, OutboundId};
use ramkeep_rpc::{Expect, Handshake};
use ramkeep_wire::{ClusterId, Micros, Party, ProtocolVersion};

use crate::network::ConnectionId;

/// An event on one of a process's connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionEvent {
    /// An outbound connection has finished its handshake.
    Up {
        outbound: OutboundId,
        /// This process, as it said hello.
        local: Party,
        peer: Party,
        /// The cluster, as either side knew it; zero if neither did.
        cluster: ClusterId,
    },
    /// An envelope came on an outbound connection.
    Received {
        outbound: OutboundId,
        /// The envelope.
        bytes: Vec<u8>,
    },
    /// An outbound connection has ended, or could not be made.
    Down {
        outbound: OutboundId,
        /// Why.
        end: OutboundEnd,
    },
    /// A peer has connected and finished its handshake.
    Accepted {
        inbound: ConnectionId,
        peer: Party,
        /// Of which cluster, as far as it knew.
        cluster: ClusterId,
        /// The newest version that it speaks.
        version: ProtocolVersion,
    },
    /// An envelope of a kind that is served here came on an accepted connection.
    Request {
        inbound: ConnectionId,
        /// The envelope.
        bytes: Vec<u8>,
    },
    /// An accepted connection has ended.
    Gone {
        /// The connection.
        inbound: ConnectionId,
        peer: Party,
    },
}

/// This process's end of a connection.
#[derive(Debug)]
pub(super) enum Endpoint {
    /// The network has not answered yet.
    Connecting(OutboundId),
    /// The handshake is under way.
    Handshaking { side: HandshakeSide, handshake: Box<Handshake>, until: Micros },
    /// Made by this process, and open.
    Outbound { outbound: OutboundId, expect: Expect },
    /// Accepted, from a known peer.
    Inbound { peer: Party },
}

/// Which side of a handshake this process is.
#[derive(Clone, Copy, Debug)]
pub(super) enum HandshakeSide {
    Connecting(OutboundId),
    Accepting,
}

/// An outbound connection that is connecting or up.
#[derive(Debug)]
pub(super) struct OutboundState {
    pub(super) reach: AddressAttempts,
    pub(super) to: Party,
    /// The current attempt, or the open connection.
    pub(super) connection: ConnectionId,
}
