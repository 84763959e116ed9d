//! The leader's view of one server's links.
//!
//! # Invariants
//! 1. A server's report of a link counts only while the server repeats it.
//! 2. The leader's own link fails only if orders were lost, and none was answered since.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::{Heartbeat, MAX_PROBED, PEER_SILENT_AFTER};
use ramkeep_wire::{ListVersion, Micros, ServerId};

use super::probation::Probation;
use crate::limits::{GAPS_OUTLASTED, LINK_REPORT_TTL, MIN_LOST_ORDERS, STEADY_SLACK};

/// The links of a live server.
#[derive(Debug, Default)]
pub(in crate::core) struct LinkWatch {
    /// Since when heartbeats have come without a gap, and when the next gap would begin.
    steady_since: Micros,
    steady_until: Micros,
    /// When the last gaps have ended, the oldest first.
    gaps_ended: [Option<Micros>; GAPS_OUTLASTED],
    /// The time of the first order since the last answer.
    unanswered_since: Option<Micros>,
    lost_orders: u32,
    /// The peers of its last report, each with the time when it was first named.
    silent_peers: BTreeMap<ServerId, Micros>,
    report_expires: Micros,
    /// The silent peer whose missing vote keeps the server's keys locked.
    pub(super) needed: Option<ServerId>,
    /// The newest server list under which its log had all its copies.
    pub(super) replicated_in: Option<ListVersion>,
    pub(super) probation: Option<Probation>,
}

impl LinkWatch {
    /// The watch of a server whose predecessor was cut off. It is unreachable until it answers.
    pub(super) fn after_cut(now: Micros) -> Self {
        Self { unanswered_since: Some(now), lost_orders: MIN_LOST_ORDERS, ..Self::default() }
    }

    /// Records a heartbeat. The next one is due after `interval`.
    pub(in crate::core) fn record_heartbeat(
        &mut self,
        now: Micros,
        interval: Duration,
        report: &Heartbeat,
    ) {
        if now >= self.steady_until {
            self.steady_since = now;
            // The first heartbeat ends no gap.
            self.gaps_ended[0] = (self.steady_until > Micros(0)).then_some(now);
            self.gaps_ended.rotate_left(1);
        }
        self.steady_until = now + interval + STEADY_SLACK;
        if report.master.is_some_and(|stats| stats.under_replicated == 0) {
            self.replicated_in = Some(report.list);
        }
    }

    pub(in crate::core) fn ordered(&mut self, now: Micros) {
        self.unanswered_since.get_or_insert(now);
    }

    pub(in crate::core) fn lost_order(&mut self) {
        self.lost_orders = self.lost_orders.saturating_add(1);
    }

    pub(in crate::core) fn answered(&mut self) {
        self.unanswered_since = None;
        self.lost_orders = 0;
    }

    pub(in crate::core) fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// Whether the server is on probation, and has not passed it.
    pub(super) fn is_being_tested(&self) -> bool {
        self.probation.is_some_and(|probation| !probation.is_passed())
    }

    pub(in crate::core) fn is_unreachable(&self) -> bool {
        self.lost_orders >= MIN_LOST_ORDERS
    }

    /// Records the server's complete list of silent peers.
    pub(in crate::core) fn report(
        &mut self,
        now: Micros,
        peers: impl Iterator<Item = ServerId>,
        needed: Option<ServerId>,
    ) {
        self.needed = needed;
        let mut before = std::mem::take(&mut self.silent_peers);
        // The link may have worked in the gap between the reports, so its time starts again.
        if now >= self.report_expires {
            before.clear();
        }
        let dated = |peer: ServerId| (peer, before.get(&peer).copied().unwrap_or(now));
        self.silent_peers = peers.take(MAX_PROBED).map(dated).collect();
        self.report_expires = now + LINK_REPORT_TTL;
    }

    /// The time for which heartbeats have arrived without a gap. `None` during a gap.
    pub(super) fn steady_for(&self, now: Micros) -> Option<Duration> {
        (now < self.steady_until).then(|| now.since(self.steady_since))
    }

    /// The part of a link's silence that no pause of this server explains. `None` during a gap.
    ///
    /// The fault itself can cause gaps. With a wrong MTU, each large answer of the leader holds up the
    /// heartbeats until the server reconnects. But a paused server would answer its peers between two gaps.
    pub(super) fn unexplained(&self, now: Micros, silent: Duration) -> Option<Duration> {
        let steady = self.steady_for(now)?;
        planted::hook!(GAPS_EXCUSE_FOR_EVER => return Some(silent.min(steady)));
        let outlasts_gaps = self.gaps_ended[0].is_some_and(|at| now.since(at) < silent);
        Some(if outlasts_gaps { silent } else { silent.min(steady) })
    }

    /// The time for which the leader's orders have been lost.
    pub(super) fn unreachable_for(&self, now: Micros) -> Option<Duration> {
        self.unanswered_since.filter(|_| self.is_unreachable()).map(|since| now.since(since))
    }

    /// The peers that the server cannot reach, each with the length of its silence.
    pub(in crate::core) fn silent_peers(
        &self,
        now: Micros,
    ) -> impl Iterator<Item = (ServerId, Duration)> {
        let is_fresh = now < self.report_expires;
        let named = self.silent_peers.iter().filter(move |_| is_fresh);
        // A server names a peer only after that peer has been silent for a while.
        named.map(move |(peer, since)| (*peer, now.since(*since) + PEER_SILENT_AFTER))
    }

    /// Whether the leader must test its own link to the server.
    pub(super) fn needs_probes(&self) -> bool {
        self.lost_orders > 0 || self.is_on_probation()
    }
}
