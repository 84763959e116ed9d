//! Finds out what runs at the addresses of the servers, while the leader [opens](crate::core::opening) a cluster.
//!
//! The handshake is the whole probe. It asks for no particular party, because an old server that was restarted has
//! no id yet.

use std::time::Duration;

use ramkeep_rpc::outbound::{
    OutboundAction, OutboundEnd, OutboundId, OutboundRules, OutboundTable,
};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Party, ServerId};

/// The id space of the connections.
const ID_SPACE: u8 = 5;

#[derive(Debug)]
pub(super) struct ServerProbes(OutboundTable<ServerId>);

impl ServerProbes {
    pub(super) fn new() -> Self {
        Self(OutboundTable::new(
            ID_SPACE,
            OutboundRules { backoff: Duration::ZERO, max_waiting: 0 },
        ))
    }

    pub(super) fn begin(&mut self, now: Micros, server: ServerId, addresses: &[String]) {
        self.0.ensure(now, &server, addresses, Party::NONE);
    }

    /// Returns the server whose addresses were probed, and whether an earlier release runs there. Only such a
    /// release can have given a server its id. A server without an id has just shown that it can join later.
    pub(super) fn handle_up(
        &mut self,
        connection: OutboundId,
        local: Party,
        peer: Party,
    ) -> Option<(ServerId, bool)> {
        let server = self.0.handle_up(connection, local, peer)?;
        self.0.forget(&server);
        Some((server, peer.as_server().is_some()))
    }

    /// As [`Self::handle_up`], for a connection that has failed.
    pub(super) fn handle_down(
        &mut self,
        now: Micros,
        connection: OutboundId,
        end: &OutboundEnd,
    ) -> Option<(ServerId, bool)> {
        let (server, _) = self.0.handle_down(now, connection)?;
        self.0.forget(&server);
        Some((server, *end == OutboundEnd::Refused(Refusal::OldProcess)))
    }

    pub(super) fn poll_output(&mut self) -> Option<OutboundAction> {
        self.0.poll_output()
    }
}
