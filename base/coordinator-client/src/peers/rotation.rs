//! Fails over to the next coordinator, and backs off after a round of failures.

use std::time::Duration;

use ramkeep_wire::Micros;

use super::{KnownPeer, MAX_ELECTION_BACKOFF, Peers, SILENT_PEER_COOLDOWN};
use crate::limits::{RETRY_BACKOFF, backoff};

/// Backoff while only coordinators of another cluster answer, which may last long.
const FOREIGN_CLUSTER_BACKOFF: Duration = Duration::from_secs(1);

impl Peers {
    /// The current coordinator does not lead. Moves to the leader that it names, or to the next.
    pub(super) fn redirect(&mut self, now: Micros, leader: Option<&str>, why: Option<&str>) {
        self.answered = true;
        let named = leader.and_then(|address| self.number(address));
        // Followers name a dead leader until they have elected another.
        let fit = |&number: &usize| {
            let is_eligible = |peer: &KnownPeer| peer.avoided_until <= now;
            number != self.current && self.get(number).is_some_and(is_eligible)
        };
        let named = named.filter(fit);
        match why {
            None => self.advance(now, named, "it does not lead"),
            Some(why) => self.advance(now, named, &format!("it does not lead: {why}")),
        }
    }

    /// Marks `peer` as silent. If it is the current coordinator, moves on and avoids it for a
    /// while.
    pub fn give_up(&mut self, now: Micros, peer: usize, reason: &str) {
        self.mark_silent(peer);
        self.fail_over(now, peer, now + SILENT_PEER_COOLDOWN, reason);
    }

    pub(super) fn fail_over(
        &mut self,
        now: Micros,
        peer: usize,
        avoid: Micros,
        reason: &str,
    ) -> bool {
        let is_current = peer == self.current;
        if is_current {
            if let Some(peer) = self.get_mut(peer) {
                peer.avoided_until = peer.avoided_until.max(avoid);
            }
            self.advance(now, None, reason);
        }
        is_current
    }

    fn advance(&mut self, now: Micros, named: Option<usize>, reason: &str) {
        if let Some(peer) = self.get_mut(self.current) {
            peer.last_error = Some(reason.to_owned());
        }
        self.last_error = Some(self.describe_errors());
        self.current = match named {
            Some(peer) => peer,
            None => self.next_in_rotation(now),
        };
        self.failures_in_round += 1;
        let includes_all = self.is_rotation_silent();
        let in_rotation = self.all.iter().filter(|peer| includes_all || self.is_in_rotation(peer));
        let has_tried_all = self.failures_in_round >= in_rotation.count();
        planted::hook!(REDIRECT_WITHOUT_REST => let has_tried_all = false);
        if has_tried_all {
            self.failures_in_round = 0;
            self.backoffs += 1;
            // If coordinators answer, an election may end at any moment, so the pause stays short.
            let longest = if self.answered { MAX_ELECTION_BACKOFF } else { RETRY_BACKOFF.max };
            self.answered = false;
            let doubled = backoff(self.backoffs);
            let alone = self.foreign.is_some() && doubled == RETRY_BACKOFF.max;
            let pause = if alone { FOREIGN_CLUSTER_BACKOFF } else { doubled.min(longest) };
            self.paused_until = Some(now + pause);
        }
    }

    fn next_in_rotation(&mut self, now: Micros) -> usize {
        let count = self.all.len();
        let includes_all = self.is_rotation_silent();
        // Go on from the cursor. From the target of a redirect, a round could skip a coordinator for
        // ever.
        let last = self.all.iter().position(|peer| peer.number == self.rotation_cursor);
        let in_order = (1..=count).map(|step| &self.all[(last.unwrap_or(0) + step) % count]);
        let others = in_order.filter(|peer| peer.number != self.current);
        let others = || others.clone().filter(|peer| includes_all || self.is_in_rotation(peer));
        let fit = others().find(|peer| peer.avoided_until <= now);
        let next = fit.or_else(|| others().next()).map(|peer| peer.number);
        self.rotation_cursor = next.unwrap_or(self.current);
        self.rotation_cursor
    }

    /// Whether `peer` is asked in normal rounds. Others are asked only if all of these are silent.
    fn is_in_rotation(&self, peer: &KnownPeer) -> bool {
        self.known.is_none() || peer.member || !peer.configured
    }

    /// Whether all coordinators of the normal rounds are silent.
    fn is_rotation_silent(&self) -> bool {
        let mut counted = self.all.iter().filter(|peer| self.is_in_rotation(peer));
        counted.all(|peer| peer.silent)
    }

    fn describe_errors(&self) -> String {
        let describe = |peer: &KnownPeer| {
            let last_error = peer.last_error.as_ref()?;
            Some(format!("coordinator {}: {last_error}", peer.address))
        };
        let all: Vec<_> = self.all.iter().filter_map(describe).collect();
        all.join("; ")
    }

    /// The current coordinator answered as the leader: forgets all failures.
    pub(super) fn clear_failures(&mut self) {
        self.rotation_cursor = self.current;
        self.foreign = None;
        if self.last_error.is_none() && self.failures_in_round == 0 && self.backoffs == 0 {
            return;
        }
        self.failures_in_round = 0;
        self.backoffs = 0;
        self.answered = false;
        self.last_error = None;
        for peer in &mut self.all {
            peer.last_error = None;
            peer.silent = false;
        }
    }
}
