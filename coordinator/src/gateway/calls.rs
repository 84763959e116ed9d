//! The table of calls in flight to servers, and its limits.

use std::time::Duration;

use ramkeep_rpc::outbound::{CallRules, Calls, OutboundRules};
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{AttemptId, ServerId};

use crate::core::replay_of;

/// The id space of connections to servers.
const ID_SPACE: u8 = 1;

/// Maximum number of orders and queries in flight to one server. The core keeps the rest.
const MAX_IN_FLIGHT: usize = 32;

/// The timeout for a server's reply.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A call in flight to a server.
#[derive(Debug)]
pub(super) enum ServerRequest {
    Order(Box<OrderCommand>),
    /// A query, by its token.
    Ask(u64),
}

impl ServerRequest {
    /// The attempt whose replay this call polls, if any.
    pub(super) fn replay(&self) -> Option<AttemptId> {
        match self {
            Self::Order(command) => replay_of(command),
            Self::Ask(_) => None,
        }
    }
}

/// An empty table of calls.
pub(super) fn new_table() -> Calls<ServerId, ServerRequest> {
    let outbound = OutboundRules {
        // The core says when a server is probed again.
        backoff: Duration::ZERO,
        max_waiting: MAX_IN_FLIGHT,
    };
    let rules = CallRules { timeout: TIMEOUT, max_in_flight: MAX_IN_FLIGHT };
    Calls::new(ID_SPACE, outbound, rules)
}
