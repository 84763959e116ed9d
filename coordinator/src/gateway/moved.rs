//! Checks the old address of a coordinator that starts at a new one. If the coordinator still
//! answers there, this process has a copy of its directory and must not take part (rule `one-process-per-identity`).
//!
//! # Invariants
//! 1. Until the check ends, the gateway sends and receives nothing else.
//! 2. Only an answer from a coordinator with the same id and cluster proves a copy.

use std::time::Duration;

use ramkeep_rpc::outbound::{
    OutboundAction, OutboundEnd, OutboundId, OutboundRules, OutboundTable,
};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Party, PeerId};

/// The id space of the connection.
const ID_SPACE: u8 = 3;
/// The timeout of the check. After it, the original counts as gone.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The check whether this coordinator still runs at its old address.
#[derive(Debug)]
pub(super) struct OldAddressCheck {
    me: PeerId,
    address: String,
    outbound: OutboundTable<()>,
    until: Option<Micros>,
}

impl OldAddressCheck {
    /// A check of the old `address`.
    pub(super) fn from(me: PeerId, address: String) -> Self {
        let rules = OutboundRules { backoff: TIMEOUT, max_waiting: 0 };
        Self { me, address, outbound: OutboundTable::new(ID_SPACE, rules), until: None }
    }

    /// The old address.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// The next action that the caller must perform.
    pub(super) fn poll_output(&mut self, now: Micros) -> Option<OutboundAction> {
        if self.until.is_none() {
            self.until = Some(now + TIMEOUT);
            let to = Party::coordinator(self.me);
            let addresses = [self.address.clone()];
            self.outbound.ensure(now, &(), &addresses, to);
        }
        self.outbound.poll_output()
    }

    /// The deadline for an answer.
    pub(super) fn until(&self) -> Option<Micros> {
        self.until
    }

    /// Whether the connection that came up leads to the original.
    pub(super) fn is_original(
        &mut self,
        connection: OutboundId,
        local: Party,
        peer: Party,
    ) -> bool {
        self.outbound.handle_up(connection, local, peer).is_some()
    }

    /// Whether a connection's end shows that the original runs. `None`: the connection is not this
    /// check's.
    pub(super) fn ended(
        &mut self,
        now: Micros,
        connection: OutboundId,
        end: &OutboundEnd,
    ) -> Option<bool> {
        self.outbound.handle_down(now, connection)?;
        // A process refuses like this only if it is the party that the hello asked for.
        Some(matches!(end, OutboundEnd::Refused(Refusal::Busy | Refusal::Stopping)))
    }
}
