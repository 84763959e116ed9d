//! Tracks the peers that answer no probes, so that the leader can detect partial network partitions.
//!
//! # Invariants
//! 1. Any answer ends a silence, however late the answer is. So a peer behind a congested link does not count
//!    as silent.
//! 2. A server whose peers all answer reports nothing, except once when the last silence ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::coordinator::{MAX_PROBED, PEER_SILENT_AFTER};
use ramkeep_wire::{Micros, ServerId};

/// The interval between two reports, and between the extra probes of a peer that does not answer.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// The peers with unanswered probes.
#[derive(Debug, Default)]
pub(super) struct Silences {
    /// The time of each peer's first probe since its last answer.
    since: BTreeMap<ServerId, Micros>,
    /// The peers that have answered since the last thorough checkup.
    reached: BTreeSet<ServerId>,
    next_round: Micros,
    /// Whether the last report named a peer.
    has_reported: bool,
}

/// The probes and the report that are due because of silent peers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SilenceRound {
    /// The peers to probe out of turn.
    pub(super) probes: Vec<ServerId>,
    /// The peers to report to the leader.
    pub(super) report: Option<Vec<ServerId>>,
}

impl Silences {
    pub(super) fn probed(&mut self, now: Micros, peer: ServerId) {
        self.since.entry(peer).or_insert(now);
    }

    pub(super) fn answered(&mut self, peer: ServerId) {
        self.since.remove(&peer);
        self.reached.insert(peer);
    }

    pub(super) fn forget_answers(&mut self) {
        self.reached.clear();
    }

    pub(super) fn has_reached(&self, peer: ServerId) -> bool {
        self.reached.contains(&peer)
    }

    pub(super) fn is_silent(&self, now: Micros, peer: ServerId) -> bool {
        self.since.get(&peer).is_some_and(|since| now.since(*since) >= PEER_SILENT_AFTER)
    }

    pub(super) fn retain(&mut self, is_live: impl Fn(ServerId) -> bool) {
        self.since.retain(|peer, _| is_live(*peer));
        self.reached.retain(|peer| is_live(*peer));
    }

    pub(super) fn is_round_due(&self, now: Micros) -> bool {
        self.next_round <= now
    }

    /// The peers in `silent` are reported although they may answer.
    pub(super) fn poll_round(&mut self, now: Micros, mut silent: Vec<ServerId>) -> SilenceRound {
        if !self.is_round_due(now) {
            return SilenceRound::default();
        }
        self.next_round = now + ROUND_INTERVAL;
        silent.extend(self.silent_for(now, PEER_SILENT_AFTER));
        silent.sort_unstable();
        silent.dedup();
        silent.truncate(MAX_PROBED);
        let had_reported = std::mem::replace(&mut self.has_reported, !silent.is_empty());
        SilenceRound {
            probes: self.silent_for(now, ROUND_INTERVAL),
            report: (had_reported || self.has_reported).then_some(silent),
        }
    }

    fn silent_for(&self, now: Micros, time: Duration) -> Vec<ServerId> {
        let silent = self.since.iter().filter(|(_, since)| now.since(**since) >= time);
        silent.map(|(peer, _)| *peer).take(MAX_PROBED).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: ServerId = ServerId(2);

    fn at(ms: u64) -> Micros {
        Micros(ms * 1_000)
    }

    #[test]
    fn a_silent_peer_is_probed_again_and_reported_until_it_answers() {
        let mut silences = Silences::default();
        silences.probed(at(0), PEER);
        assert_eq!(
            silences.poll_round(at(100), vec![]),
            SilenceRound { probes: vec![PEER], report: None }
        );
        silences.probed(at(100), PEER);
        assert_eq!(silences.poll_round(at(500), vec![]).report, Some(vec![PEER]));
        assert_eq!(silences.poll_round(at(550), vec![]), SilenceRound::default());
        assert_eq!(silences.poll_round(at(600), vec![]).report, Some(vec![PEER]));
        silences.answered(PEER);
        assert_eq!(silences.poll_round(at(700), vec![]).report, Some(Vec::new()));
        assert_eq!(silences.poll_round(at(800), vec![]), SilenceRound::default());
    }

    #[test]
    fn neither_a_slow_peer_nor_a_dead_one_is_reported() {
        let mut silences = Silences::default();
        silences.probed(at(0), ServerId(3));
        silences.retain(|peer| peer == PEER);
        for ms in (0..4_000).step_by(400) {
            silences.probed(at(ms), PEER);
            assert_eq!(silences.poll_round(at(ms + 400), vec![]).report, None);
            silences.answered(PEER);
        }
    }
}
