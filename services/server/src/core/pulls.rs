//! Sends the *pulls* of a move: the requests with which the target fetches objects from the source.
//!
//! Pulls have their own connection. At the end of a move, the range is frozen, and its clients wait for the
//! last pull. On a shared connection, that pull could wait behind a replica that is read from a disk.
//!
//! # Invariants
//! 1. Every pull gets exactly one answer, which is `None` if it was lost.

use std::time::Duration;

use ramkeep_master::core::Master;
use ramkeep_rpc::outbound::{CallRules, Calls, OutboundEnd, OutboundId, OutboundRules};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::moves::{MAX_PULLS, Pull};
use ramkeep_wire::{Micros, MoveId, Party, ServerId};

use super::adaptive_timeout::{AdaptiveTimeout, MAX_RESPONSE_TIMEOUT};
use super::interface::Outbox;

/// How long a source on a fast link may be silent.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(500);
const OUTBOUND: OutboundRules =
    OutboundRules { backoff: Duration::from_millis(10), max_waiting: MAX_PULLS };
const CALLS: CallRules = CallRules { timeout: MAX_RESPONSE_TIMEOUT, max_in_flight: MAX_PULLS };

/// The pulls in flight, and their connection.
#[derive(Debug)]
pub(super) struct Pulls {
    pub(super) calls: Calls<ServerId, Pull>,
    /// The source that there is a connection to, and its move.
    source: Option<(ServerId, MoveId)>,
    silence: AdaptiveTimeout,
}

impl Pulls {
    pub(super) fn new(id_space: u8) -> Self {
        let calls = Calls::new(id_space, OUTBOUND, CALLS);
        Self { calls, source: None, silence: AdaptiveTimeout::default() }
    }

    /// Replays the received data, and pulls more.
    pub(super) fn advance(&mut self, now: Micros, master: &Master, outbox: &mut Outbox) {
        if !master.moves() {
            return self.disconnect(now, master);
        }
        let late = self.calls.handle_tick(now);
        if !late.is_empty() || self.silence.is_overdue(now, SILENCE_TIMEOUT) {
            self.disconnect(now, master);
        }
        for (_, pull) in late {
            master.handle_pulled(now, &pull, None);
        }
        if master.drive_move(now) {
            outbox.request_replication();
        }
        while let Some((from, pull)) = master.poll_pull(now) {
            self.send(now, master, from, pull);
            // The pull may have asked the backups for a sync.
            outbox.request_replication();
        }
    }

    fn send(&mut self, now: Micros, master: &Master, from: ServerId, pull: Pull) {
        // Pulls of an earlier move must not take this move's places in flight.
        if self.source != Some((from, pull.id)) {
            self.disconnect(now, master);
            self.source = Some((from, pull.id));
        }
        let addresses = master.addresses_of(from);
        let party = Party::server(from);
        match self.calls.call(
            now,
            &from,
            &addresses,
            party,
            Kind::Pull,
            &ramkeep_wire::postcards::encode(&pull),
            pull,
        ) {
            Ok(()) => self.silence.record_request(now),
            Err(pull) => master.handle_pulled(now, &pull, None),
        }
    }

    fn disconnect(&mut self, now: Micros, master: &Master) {
        if let Some((source, _)) = self.source.take() {
            let lost = self.calls.forget(&source);
            self.report_lost(now, master, &lost);
        }
    }

    /// Reports the pulls of a connection that has ended.
    fn report_lost(&mut self, now: Micros, master: &Master, lost: &[Pull]) {
        self.silence = AdaptiveTimeout::default();
        lost.iter().for_each(|pull| master.handle_pulled(now, pull, None));
    }

    pub(super) fn handle_received(
        &mut self,
        now: Micros,
        master: &Master,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        if let Some((from, pull)) = self.calls.handle_received(connection, envelope) {
            assert_eq!(
                self.source,
                Some((from, pull.id)),
                "the pulls of an earlier move were lost"
            );
            self.silence.record_response(now);
            master.handle_pulled(now, &pull, Some(envelope.payload));
        }
    }

    pub(super) fn handle_down(
        &mut self,
        now: Micros,
        master: &Master,
        connection: OutboundId,
        end: &OutboundEnd,
    ) {
        if let Some(ended) = self.calls.handle_down(now, connection, end) {
            self.report_lost(now, master, &ended.calls);
        }
    }
}
