//! Sends the prober's probes over connections, and reports the results back.
//!
//! # Invariants
//! 1. At most one probe is in flight to each server. So a hung server occupies only one connection, however
//!    often the prober chooses it.
//! 2. A failure that proves nothing about the peer is not reported to the prober. The prober's timeout then
//!    notices the missing answer.

use std::time::Duration;

use ramkeep_rpc::outbound::{
    CallLost, CallRules, Calls, EndedCalls, OutboundEnd, OutboundId, OutboundRules,
};
use ramkeep_wire::coordinator::{Request, ServerList, Symptom};
use ramkeep_wire::directory_check::{DirectoryCheck, STOP_NOTICE};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Party, ServerId};

use super::prober::{ProbeStep, Prober};
use super::silence::Silences;

/// A probe without an answer is abandoned after this time, long after [`Prober`] has noticed.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// At most one waiting probe for each server, and no pause before reconnecting.
const OUTBOUND: OutboundRules = OutboundRules { backoff: Duration::ZERO, max_waiting: 1 };
const CALLS: CallRules = CallRules { timeout: CALL_TIMEOUT, max_in_flight: 1 };

/// A prober and its connections.
#[derive(Debug)]
pub(super) struct Probes {
    prober: Prober,
    /// The probes in flight. Each has the prober's number, except extra probes of silent peers.
    pub(super) calls: Calls<ServerId, Option<u64>>,
    silences: Silences,
}

impl Probes {
    pub(super) fn new(id_space: u8, me: ServerId, seed: u64) -> Self {
        Self {
            prober: Prober::new(me, seed),
            calls: Calls::new(id_space, OUTBOUND, CALLS),
            silences: Silences::default(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.prober.is_idle()
    }

    /// Whether the list shows a peer as live.
    pub(super) fn knows(&self, peer: ServerId) -> bool {
        self.prober.knows(peer)
    }

    pub(super) fn is_silent(&self, now: Micros, peer: ServerId) -> bool {
        self.silences.is_silent(now, peer)
    }

    /// Asks a live peer about its directory. This is no call, so it does not hold up the prober.
    pub(super) fn ask(&mut self, now: Micros, peer: ServerId, question: &DirectoryCheck) {
        let outbound = self.calls.outbound();
        if let Some(addresses) = self.prober.addresses_of(peer)
            && outbound.ensure(now, &peer, addresses, Party::server(peer))
        {
            outbound.send(&peer, Kind::Probe, 0, &question.to_bytes());
        }
    }

    /// Sends the [`STOP_NOTICE`] on all connections.
    pub(super) fn announce_stop(&mut self) {
        for (peer, _) in self.prober.probed() {
            self.calls.outbound().send(peer, Kind::Probe, 0, STOP_NOTICE);
        }
    }

    /// Stops probing the servers that the list does not show as live.
    pub(super) fn take_list(&mut self, list: &ServerList) {
        self.prober.take_list(list);
        self.silences.retain(|peer| self.prober.knows(peer));
        let known: Vec<ServerId> = self.calls.outbound().keys().copied().collect();
        for server in known {
            if !self.prober.knows(server) {
                // The prober has forgotten these calls.
                self.calls.forget(&server);
            }
        }
    }

    /// Advances time. Returns the suspicions to send to the leader.
    pub(super) fn handle_tick(&mut self, now: Micros) -> Vec<Request> {
        self.prober.handle_tick(now);
        // The prober has already noticed these timeouts.
        drop(self.calls.handle_tick(now));
        let mut reports = Vec::new();
        while let Some(step) = self.prober.poll_step() {
            match step {
                ProbeStep::Probe { number, server, addresses } => {
                    self.probe(now, Some(number), server, &addresses);
                }
                ProbeStep::Report(request) => reports.push(request),
            }
        }
        reports
    }

    /// The peers that this server probes, with their addresses. The one with the next id is the first.
    pub(super) fn probed(&self) -> Vec<&(ServerId, Vec<String>)> {
        self.prober.probed().collect()
    }

    pub(super) fn is_round_due(&self, now: Micros) -> bool {
        self.silences.is_round_due(now)
    }

    /// Probes the peers that owe an answer again. Returns the silent ones if a report is due, with those
    /// that are `failing` otherwise.
    pub(super) fn poll_silent(
        &mut self,
        now: Micros,
        failing: Vec<ServerId>,
    ) -> Option<Vec<ServerId>> {
        let round = self.silences.poll_round(now, failing);
        for server in round.probes {
            self.probe_out_of_turn(now, server);
        }
        round.report
    }

    /// Probes the peers that have not answered yet, and returns them. `anew` discounts all earlier answers.
    pub(super) fn probe_unanswered(&mut self, now: Micros, anew: bool) -> Vec<ServerId> {
        if anew {
            self.silences.forget_answers();
        }
        let new = self.prober.probed().filter(|(peer, _)| !self.silences.has_reached(*peer));
        let new = Vec::from_iter(new.cloned());
        for (peer, addresses) in &new {
            self.probe(now, None, *peer, addresses);
        }
        new.into_iter().map(|(peer, _)| peer).collect()
    }

    fn probe_out_of_turn(&mut self, now: Micros, server: ServerId) {
        if let Some(addresses) = self.prober.addresses_of(server).map(<[String]>::to_vec) {
            self.probe(now, None, server, &addresses);
        }
    }

    fn probe(&mut self, now: Micros, number: Option<u64>, server: ServerId, addresses: &[String]) {
        self.silences.probed(now, server);
        let to = Party::server(server);
        // Fails if a probe is still in flight. The prober's timeout then notices the silence.
        let _ = self.calls.call(now, &server, addresses, to, Kind::Probe, &[], number);
    }

    pub(super) fn handle_received(&mut self, connection: OutboundId, envelope: &Envelope<'_>) {
        // The answer to an abandoned probe also shows that the link works.
        if let Some(server) = self.calls.outbound().key(connection) {
            self.silences.answered(*server);
        }
        if let Some((_, Some(number))) = self.calls.handle_received(connection, envelope) {
            self.prober.handle_answer(number);
        }
    }

    pub(super) fn handle_down(&mut self, now: Micros, connection: OutboundId, end: &OutboundEnd) {
        let Some(ended) = self.calls.handle_down(now, connection, end) else {
            return;
        };
        // A peer that is too busy for another connection has been reached.
        if matches!(end, OutboundEnd::Refused(Refusal::Busy)) {
            self.silences.answered(ended.key);
        }
        if let Some(symptom) = symptom(&ended) {
            for number in ended.calls.into_iter().flatten() {
                self.prober.handle_failed(number, symptom);
            }
        }
    }

    /// Reports that a connection to `server` closed unexpectedly.
    pub(super) fn handle_closed(&mut self, server: ServerId) {
        self.prober.handle_closed(server);
    }
}

fn symptom(ended: &EndedCalls<ServerId, Option<u64>>) -> Option<Symptom> {
    match ended.lost {
        _ if ended.was_up => Some(Symptom::Closed),
        CallLost::Nobody => Some(Symptom::Refused),
        CallLost::Closed | CallLost::Late | CallLost::Unclear => None,
    }
}
