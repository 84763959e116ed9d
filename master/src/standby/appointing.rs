//! The master's side: finds a standby, and decides when to send it the next *listing* of the log's closed
//! segments.
//!
//! A listing is also the request to stand by: the server that accepts one is the standby. The search has two
//! rounds. In the first, only servers that stand by for no other master accept. In the second, servers may
//! stand by for several masters. If both rounds fail, the master waits, and begins again.
//!
//! A server with a limit of RAM has room for one followed log. So its master *reviews* the choice from time to time: it
//! sends its standby a listing of the first round. A standby that follows another master too refuses that listing, but
//! goes on following. The master then asks the others, and changes to one that stands by for nobody. Say that servers 2
//! and 3 stand by for each other, and 4 joins. Master 4 must share server 2. Master 3 then changes to server 4.
//!
//! # Invariants
//! 1. One listing is in flight at a time, and each gets exactly one answer, which is `None` if it
//!    was lost.
//! 2. A master keeps a standby that it does not share as long as it can, because a new standby needs a copy of the whole log.
//! 3. Servers that stand by for nobody are asked first, so that each holds about as many replicas.
//! 4. After a crash of the standby, the master first waits for that server to restart. The restarted server,
//!    its *successor*, has a new id, but still has all the replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::{ServerList, ServerState};
use ramkeep_wire::standby::{FollowProgress, FollowReply, StandbyState};
use ramkeep_wire::{Backoff, Micros, SegmentId, ServerId};

use crate::log::CleanerSteps;

/// Interval between listings while the log changes, or the standby is behind.
const MIN_LIST_INTERVAL: Duration = Duration::from_millis(20);
/// The interval grows by one [`MIN_LIST_INTERVAL`] for each this many segments. A listing names every
/// segment, and both sides handle it under locks that writes need. So a long log is listed less often.
const SEGMENTS_PER_INTERVAL: usize = 2_048;
const MAX_LIST_INTERVAL: Duration = Duration::from_millis(500);
/// A standby that answers no listing for this long is replaced.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff before a new search. It doubles each time the master loses a standby that has refused or
/// stopped answering, because each new standby needs replicas moved to it.
const BACKOFF: Backoff = Backoff { min: Duration::from_secs(2), max: Duration::from_secs(600) };
/// The time between two reviews, and between two listings of one review.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
const REVIEW_STEP: Duration = Duration::from_secs(1);
/// Maximum stored length of a refusal's reason, in characters.
const MAX_REASON: usize = 200;

/// A summary of the log, to detect changes. Equal outlines give listings with the same segments and
/// about the same tablets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogOutline {
    pub(crate) head: SegmentId,
    pub(crate) previous_head: Option<SegmentId>,
    pub(crate) cleaned: CleanerSteps,
    pub(crate) tablets: usize,
}

/// The search for a standby, and the listings for it.
#[derive(Debug, Default)]
pub(crate) struct Appointer {
    /// Whether the master has had enough data to want a standby.
    pub(crate) is_wanted: bool,
    standby: Option<(ServerId, FollowProgress)>,
    answered: Micros,
    /// How long to wait for the successor of a crashed standby.
    pub(crate) restart_grace: Duration,
    /// The standby that has crashed, and the time until which the master waits for its successor.
    crashed: Option<(ServerId, Micros)>,
    is_in_flight: bool,
    /// When the last listing was sent, and the log's outline at that time.
    sent: (Micros, LogOutline),
    /// How many segments that listing named.
    pub(crate) listed: usize,
    /// The servers that have refused in this round, with their reasons.
    refused: BTreeMap<ServerId, String>,
    /// Whether this round also asks the servers that stand by for another master.
    may_share: bool,
    cooldown_until: Micros,
    backoff: Duration,
    /// Why the last round found no standby.
    obstacle: Option<String>,
    /// Whether the master reviews its choice.
    pub(crate) avoids_sharing: bool,
    next_review: Micros,
    /// Whether the listing in flight belongs to a review.
    is_reviewing: bool,
}

impl Appointer {
    pub(crate) fn standby(&self) -> Option<ServerId> {
        self.standby.map(|(server, _)| server)
    }

    /// Whether [`Self::poll`] may have something to send.
    pub(crate) fn is_due(&self, now: Micros) -> bool {
        let pause = MAX_LIST_INTERVAL
            .min(MIN_LIST_INTERVAL * (1 + self.listed / SEGMENTS_PER_INTERVAL) as u32);
        !self.is_in_flight && now >= self.cooldown_until && now.since(self.sent.0) >= pause
    }

    /// The server that gets the next listing, and whether it may stand by for another master too.
    /// `candidates` are the servers that could be the standby, the best first.
    pub(crate) fn poll(
        &mut self,
        now: Micros,
        log: LogOutline,
        candidates: &[ServerId],
        list: &ServerList,
    ) -> Option<(ServerId, bool)> {
        if let Some((standby, _)) = self.standby.take_if(|(server, _)| !candidates.contains(server))
        {
            tracing::info!(%standby, "the standby has crashed, drains, or is in a worse domain");
            self.begin_round(false);
            let has_crashed = list
                .servers
                .iter()
                .any(|entry| entry.server == standby && entry.state == ServerState::Crashed);
            self.crashed = has_crashed.then_some((standby, now + self.restart_grace));
        }
        self.is_reviewing =
            self.standby.is_some() && self.avoids_sharing && now >= self.next_review;
        let next = match self.standby {
            Some((standby, _)) if self.is_reviewing => {
                self.next_to_review(now, standby, candidates)
            }
            Some((standby, progress)) => {
                let has_update = log != self.sent.1 || progress.behind > 0;
                (has_update || now.since(self.sent.0) >= MAX_LIST_INTERVAL)
                    .then_some((standby, true))
            }
            None if let Some((crashed, _)) = self.crashed.filter(|(_, until)| now < *until) => {
                let mut successors =
                    list.servers.iter().filter(|entry| entry.replaces == Some(crashed));
                let successor = successors.find(|entry| candidates.contains(&entry.server))?;
                self.crashed = None;
                Some((successor.server, true))
            }
            None => self.next_candidate(now, candidates),
        }?;
        self.is_in_flight = true;
        self.sent = (now, log);
        Some(next)
    }

    fn next_candidate(&mut self, now: Micros, all: &[ServerId]) -> Option<(ServerId, bool)> {
        if let Some(next) = all.iter().find(|server| !self.refused.contains_key(server)) {
            return Some((*next, self.may_share));
        }
        // Every candidate has refused. If this was the second round, the search has failed.
        if self.may_share {
            self.obstacle = Some(match self.refused.first_key_value() {
                Some((server, why)) => format!("no server accepts; server {server}: {why}"),
                None => "no other server has both a master and a backup".to_owned(),
            });
            self.cooldown_until = now + self.backoff.max(BACKOFF.min);
        }
        self.begin_round(!self.may_share);
        None
    }

    /// The standby is asked first. If it refuses, the others are.
    fn next_to_review(
        &mut self,
        now: Micros,
        standby: ServerId,
        all: &[ServerId],
    ) -> Option<(ServerId, bool)> {
        let mut unasked = std::iter::once(&standby).chain(all);
        let next = unasked.find(|server| !self.refused.contains_key(server));
        self.next_review = now + REVIEW_STEP;
        if next.is_none() {
            self.end_review(now);
        }
        Some((*next?, false))
    }

    fn end_review(&mut self, now: Micros) {
        self.refused.clear();
        self.next_review = now + REVIEW_INTERVAL;
    }

    fn begin_round(&mut self, may_share: bool) {
        self.refused.clear();
        self.may_share = may_share;
    }

    pub(crate) fn handle_reply(&mut self, now: Micros, from: ServerId, reply: Option<FollowReply>) {
        self.is_in_flight = false;
        let why = match reply {
            Some(FollowReply::Follows(progress)) => {
                let is_new = self.standby() != Some(from);
                if is_new {
                    tracing::info!(standby = %from, "a standby is appointed");
                }
                if is_new || self.is_reviewing {
                    self.end_review(now);
                }
                self.standby = Some((from, progress));
                self.answered = now;
                self.obstacle = None;
                return;
            }
            None if self.standby() == Some(from) && now.since(self.answered) < STANDBY_TIMEOUT => {
                return;
            }
            None => "it does not answer".to_owned(),
            Some(FollowReply::Refused(why)) => why.chars().take(MAX_REASON).collect(),
        };
        if !self.is_reviewing && self.standby.take().is_some() {
            tracing::warn!(standby = %from, why, "the standby is given up");
            self.begin_round(false);
            self.cooldown_until = now + self.backoff;
            self.backoff = BACKOFF.after(self.backoff);
            self.obstacle = Some(format!("server {from} has stopped standing by: {why}"));
        }
        self.refused.insert(from, why);
    }

    pub(crate) fn state(&self) -> StandbyState {
        match (self.standby, &self.obstacle) {
            (Some((server, progress)), _) => StandbyState::Appointed(server, progress),
            (None, _) if !self.is_wanted => StandbyState::NotNeeded,
            (None, Some(why)) => StandbyState::Missing(why.clone()),
            (None, None) => StandbyState::Missing("the master is looking for one".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a master for 30 s. Returns its standbys, and how often it has sent a listing to another server.
    fn standbys_among(appointer: &mut Appointer, began: u64, busy: &[u64]) -> (Vec<u64>, usize) {
        let mut standbys = Vec::new();
        let mut questions = 0;
        for now in (began * 10..(began + 30) * 10).map(|tenths| Micros(tenths * 100_000)) {
            let candidates = [2, 3, 4].map(ServerId);
            let next =
                appointer.poll(now, LogOutline::default(), &candidates, &ServerList::default());
            let Some((to, may_share)) = next else { continue };
            questions += usize::from(appointer.standby() != Some(to));
            let reply = match may_share || !busy.contains(&to.0) {
                true => FollowReply::Follows(FollowProgress::default()),
                false => FollowReply::Refused("it stands by for 1 already".to_owned()),
            };
            appointer.handle_reply(now, to, Some(reply));
            standbys.push(appointer.standby().map_or(0, |server| server.0));
        }
        standbys.dedup();
        (standbys, questions)
    }

    #[test]
    fn a_master_leaves_only_a_shared_standby_and_only_for_a_free_one() {
        let mut appointer = Appointer { avoids_sharing: true, ..Appointer::default() };
        assert_eq!(standbys_among(&mut appointer, 0, &[]), (vec![2], 1));
        assert_eq!(standbys_among(&mut appointer, 30, &[2, 3, 4]).0, [2]);
        assert_eq!(standbys_among(&mut appointer, 60, &[2, 3]).0, [2, 4]);
        assert_eq!(standbys_among(&mut appointer, 90, &[]), (vec![4], 0));
    }

    #[test]
    fn a_larger_log_is_listed_less_often() {
        for (listed, pause_ms) in [(100, 20), (12_800, 140), (65_536, 500)] {
            let appointer = Appointer { listed, ..Appointer::default() };
            assert!(!appointer.is_due(Micros(pause_ms * 1_000 - 1)));
            assert!(appointer.is_due(Micros(pause_ms * 1_000)));
        }
    }
}
