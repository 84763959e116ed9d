//! Gives no work to a new server until its links, its disk and its clock are known to work.
//!
//! Two of three servers write with one backup each. If the third counted as soon as it enlists, they
//! would need it for every write, although it may be behind a closed port. So it first has to exchange a
//! probe with each of them. That takes a healthy server a few milliseconds. One that was taken out, or
//! fails the test, must stay fit for seconds, so that it does not flap.
//!
//! A server must also go by the cluster's time, and make no server unfit. If the others can write
//! without it, its disk must also have completed a sync. Checkups come milliseconds apart
//! meanwhile, so a healthy server passes before its first head is reported. One that was taken out
//! or has failed must stay fit for 3 s or more. If locked keys were the reason, it must reach all
//! servers.
//!
//! # Invariants
//! 1. A server on probation stays joining, so it gets no tablets (rule `probation-after-exclusion`).
//! 2. The state has every new server on probation, and masters do not count it (rule `check-new-servers`).

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::{FailingLink, ServerState};
use ramkeep_wire::{Micros, ServerId};

use super::fitness::{Connectivity, Unfitness};
use super::{Cuts, LinkWatch};
use crate::core::backoff::FailedAddresses;
use crate::core::checkups::UnknownTime;
use crate::core::view::LeaderView;
use crate::state::{Server, State};

/// The probation of one server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probation {
    fit_since: Micros,
    verdict: ProbationVerdict,
}

impl Probation {
    pub(super) fn new(now: Micros) -> Self {
        Self { fit_since: now, verdict: ProbationVerdict::Untested }
    }

    /// Whether only the decision is missing.
    pub(super) fn is_passed(&self) -> bool {
        self.verdict == ProbationVerdict::Passed
    }
}

/// The result of one look at a server on probation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::core) enum ProbationVerdict {
    #[error("{0}")]
    Unfit(Unfitness),
    #[error("it has not exchanged a probe with server {0} yet")]
    AwaitsPeer(ServerId),
    #[error("it has not reached another server yet")]
    Alone,
    #[error("{0}")]
    NoTime(UnknownTime),
    #[error("the leader has not checked its disk and its clock yet")]
    Untested,
    #[error("its disk has not completed a sync yet")]
    Unsynced,
    #[error("it was unfit, and must first stay fit for {0} s")]
    Recovering(u64),
    #[error("the coordinators have not recorded the end of its probation yet")]
    Passed,
}

/// What all servers on probation are judged by.
struct Jury<'a> {
    view: &'a LeaderView<'a>,
    cluster: Connectivity<'a>,
    /// A member that has not tried to reach all servers yet.
    uninformed: Option<ServerId>,
    /// For each server, the other ends of its links that have neither worked nor failed for long.
    untried: BTreeMap<ServerId, BTreeSet<ServerId>>,
}

impl<'a> Jury<'a> {
    fn new(view: &'a LeaderView<'a>, cluster: Connectivity<'a>) -> Self {
        let failing = BTreeSet::from_iter(cluster.failing.iter().map(|link| (link.from, link.to)));
        let mut jury = Self { view, cluster, uninformed: None, untried: BTreeMap::new() };
        // A member that the leader cannot ask must not keep out the server that would replace it.
        for (&from, _) in view.cuts.links.iter().filter(|(_, links)| !links.is_unreachable()) {
            let unanswered = view.checkups.unanswered(from);
            if unanswered.is_none() && jury.cluster.members.contains_key(&from) {
                jury.uninformed = Some(from);
            }
            for &to in unanswered.unwrap_or_default() {
                if !failing.contains(&(Some(from), to)) {
                    jury.untried.entry(from).or_default().insert(to);
                    jury.untried.entry(to).or_default().insert(from);
                }
            }
        }
        jury
    }

    fn judge(&self, server: ServerId, found: &Server, links: &LinkWatch) -> ProbationVerdict {
        let LeaderView { now, addresses, checkups, .. } = *self.view;
        let needs_all_links = addresses.needs_all_links(found);
        if let Some(why) = self.cluster.objection(server, found.roles, needs_all_links) {
            return ProbationVerdict::Unfit(why);
        }
        if let Some(wait) = self.missing_evidence(server) {
            return wait;
        }
        let is_cut_off = addresses.is_cut_off(found);
        // Recoveries would wait for a disk that hangs, until it counts as slow.
        if !checkups.disks.has_ever_synced(server) && (is_cut_off || self.has_enough_backups()) {
            return ProbationVerdict::Unsynced;
        } else if !is_cut_off {
            return ProbationVerdict::Passed;
        }
        let length = addresses.probation_of(found);
        let fit_for = links.probation.map(|probation| now.since(probation.fit_since));
        if fit_for.min(links.steady_for(now)) >= Some(length) {
            ProbationVerdict::Passed
        } else {
            ProbationVerdict::Recovering(length.as_secs())
        }
    }

    /// Whether the servers that are up can write without any of those on probation.
    fn has_enough_backups(&self) -> bool {
        let servers = self.view.state.servers().iter();
        let up = servers.filter(|(_, it)| it.roles.backup && it.state == ServerState::Up);
        up.count() > self.cluster.min_replicas
    }

    fn missing_evidence(&self, server: ServerId) -> Option<ProbationVerdict> {
        let LeaderView { checkups, detector, cuts, .. } = self.view;
        if checkups.unanswered(server).is_none() || !checkups.clocks.is_set(server) {
            let why = checkups.clocks.unknown();
            return Some(why.map_or(ProbationVerdict::Untested, ProbationVerdict::NoTime));
        }
        let mut untried = self.untried.get(&server).into_iter().flatten().copied();
        let member = untried.find(|peer| self.cluster.members.contains_key(peer));
        if let Some(peer) = self.uninformed.or(member) {
            return Some(ProbationVerdict::AwaitsPeer(peer));
        }
        // If the first server of a cold start were the sick one, no other could pass after it.
        let reaches = |from, to| checkups.unanswered(from).is_some_and(|all| !all.contains(&to));
        let is_linked = |&peer| peer != server && reaches(server, peer) && reaches(peer, server);
        let needs_nobody = detector.heartbeat(server).is_some_and(|report| report.ready);
        let is_alone = self.cluster.members.is_empty() && !cuts.links.keys().any(is_linked);
        (is_alone && !needs_nobody).then_some(ProbationVerdict::Alone)
    }
}

/// The watch of a server that is new to this leader, perhaps on probation.
pub(super) fn first_watch(
    now: Micros,
    state: &State,
    server: ServerId,
    is_cut_off: bool,
) -> LinkWatch {
    let is_tested = state.probation().contains(&server);
    planted::hook!(NO_PROBATION => let is_tested = false);
    if !is_tested {
        return LinkWatch::default();
    }
    let mut watch = if is_cut_off { LinkWatch::after_cut(now) } else { LinkWatch::default() };
    watch.probation = Some(Probation::new(now));
    watch
}

impl Cuts {
    /// Judges the servers on probation. One that passes counts for those after it.
    pub(in crate::core) fn judge_probation(
        &self,
        view: &LeaderView<'_>,
        failing: &[FailingLink],
    ) -> Vec<(ServerId, ProbationVerdict)> {
        let mut tested = self.links.iter().filter(|(_, links)| links.is_being_tested()).peekable();
        if tested.peek().is_none() {
            return Vec::new();
        }
        let mut jury = Jury::new(view, self.connectivity(view, failing));
        let judged = tested.filter_map(|(&server, links)| {
            let found = view.state.live_server(server).ok()?;
            let verdict = jury.judge(server, found, links);
            if verdict == ProbationVerdict::Passed {
                jury.cluster.members.insert(server, found.roles);
            }
            Some((server, verdict))
        });
        judged.collect()
    }

    /// Records a verdict. Returns whether the coordinators must decide the end of the probation.
    pub(in crate::core) fn record_verdict(
        &mut self,
        now: Micros,
        state: &State,
        addresses: &mut FailedAddresses,
        server: ServerId,
        verdict: ProbationVerdict,
    ) -> bool {
        let probation = self.links.get_mut(&server).and_then(|links| links.probation.as_mut());
        let Some((probation, found)) = probation.zip(state.live_server(server).ok()) else {
            return false;
        };
        let is_news = std::mem::replace(&mut probation.verdict, verdict) != verdict;
        match verdict {
            ProbationVerdict::Unfit(why) => {
                if is_news {
                    tracing::warn!("server {server} stays on probation, because {why}");
                }
                probation.fit_since = now;
                // A new leader has no record yet, and a restart must not end the probation.
                addresses.cut_off(found);
            }
            ProbationVerdict::Passed => {
                tracing::info!(%server, "a server has passed its probation");
                addresses.reconnected(found);
                if state.probation().contains(&server) {
                    return true;
                }
                self.probation_decided(now, state, server);
            }
            _ => {}
        }
        false
    }

    /// Ends a probation, or begins it again if its end was not decided.
    pub(in crate::core) fn probation_decided(&mut self, now: Micros, state: &State, id: ServerId) {
        let goes_on = state.probation().contains(&id);
        self.record(id, |links| links.probation = goes_on.then(|| Probation::new(now)));
    }

    /// The servers on probation, each with what it waits for.
    pub(in crate::core) fn verdicts(&self) -> impl Iterator<Item = (ServerId, ProbationVerdict)> {
        self.links.iter().filter_map(|(server, links)| Some((*server, links.probation?.verdict)))
    }

    pub(in crate::core) fn on_probation(&self) -> Vec<ServerId> {
        self.verdicts().map(|(server, _)| server).collect()
    }

    pub(in crate::core) fn is_on_probation(&self, server: ServerId) -> bool {
        self.links(server).is_some_and(LinkWatch::is_on_probation)
    }
}
