//! Carries the pulls of a move's target. They have a connection of their own, so that a frozen range
//! never waits behind a read from a disk.
//!
//! # Invariants
//! 1. Every pull gets exactly one answer, which is `None` if it was lost.

use std::time::Duration;

use ramkeep_master::core::Master;
use ramkeep_rpc::outbound::{CallRules, Calls, OutboundEnd, OutboundId, OutboundRules};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::{Micros, MoveId, Party, ServerId, postcards};

const OUTBOUND: OutboundRules = OutboundRules { rest: Duration::from_millis(10), max_waiting: 1 };
const CALLS: CallRules = CallRules { patience: Duration::from_millis(500), max_in_flight: 1 };

/// The pull that is on its way.
#[derive(Debug)]
pub(super) struct Pulls {
    calls: Calls<ServerId, MoveId>,
    /// The source that there is a connection to, and its move.
    source: Option<(ServerId, MoveId)>,
}

impl Pulls {
    pub(super) fn new(id_space: u8) -> Self {
        Self { calls: Calls::new(id_space, OUTBOUND, CALLS), source: None }
    }

    pub(super) fn calls(&mut self) -> &mut Calls<ServerId, MoveId> {
        &mut self.calls
    }

    /// Replays what has come, and asks for more. Returns whether the master needs a pump.
    pub(super) fn advance(&mut self, now: Micros, master: &Master) -> bool {
        let late = self.calls.handle_tick(now);
        if !master.moves() {
            self.disconnect();
            return false;
        }
        if !late.is_empty() {
            self.disconnect();
        }
        for (_, id) in late {
            master.handle_pulled(now, id, None);
        }
        let has_appended = master.drive_move(now);
        let Some((from, pull)) = master.poll_pull(now) else {
            return has_appended;
        };
        if self.source != Some((from, pull.id)) {
            self.disconnect();
            self.source = Some((from, pull.id));
        }
        let addresses = master.addresses_of(from);
        let party = Party::server(from);
        let payload = postcards::encode(&pull);
        let called = self.calls.call(now, &from, &addresses, party, Kind::Pull, &payload, pull.id);
        if called.is_err() {
            master.handle_pulled(now, pull.id, None);
        }
        // The pull may have asked the backups for a sync.
        true
    }

    fn disconnect(&mut self) {
        if let Some((source, _)) = self.source.take() {
            self.calls.forget(&source);
        }
    }

    pub(super) fn handle_received(
        &mut self,
        now: Micros,
        master: &Master,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        if let Some((_, id)) = self.calls.handle_received(connection, envelope) {
            master.handle_pulled(now, id, Some(envelope.payload));
        }
    }

    pub(super) fn handle_down(
        &mut self,
        now: Micros,
        master: &Master,
        connection: OutboundId,
        end: &OutboundEnd,
    ) {
        let ended = self.calls.handle_down(now, connection, end);
        for id in ended.into_iter().flat_map(|ended| ended.calls) {
            master.handle_pulled(now, id, None);
        }
    }
}
