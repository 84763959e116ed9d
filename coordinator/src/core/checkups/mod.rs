//! Finds the disks, journals and clocks that fail while their processes still answer.
//!
//! The leader asks each server for its vitals once a second. While something waits for an answer, such
//! as a server on probation, the rounds begin 5 ms apart and slow down from there. These extra rounds
//! go only to the servers whose list, links, disk or clock are not confirmed yet.
//!
//! When a path that has worked comes into doubt, all processes test all their paths. Otherwise the first
//! server that notices would look like the sick one.

mod clocks;
mod crowding;
mod disks;
mod journals;
mod members;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ramkeep_wire::checkup::{
    Checkup, CheckupDetails, CheckupReport, MAX_PATH_FAULTS, MAX_PATH_REASON, MAX_REPORTED,
    MemberMachine, MemberVitals, Vitals,
};
use ramkeep_wire::coordinator::{Heartbeat, MAX_PROBED};
use ramkeep_wire::limits::MAX_COORDINATORS;
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{ListVersion, Micros, PeerId, ServerId};

use self::clocks::Clocks;
pub(super) use self::clocks::UnknownTime;
pub(super) use self::disks::{DiskFault, Disks};
use self::journals::Journals;
use self::members::Members;
use super::detector::FailureDetector;
use super::effects::{LeaderEffect, Origin};
use crate::command::Command;
use crate::limits::{CHECKUP_INTERVAL, FOLLOWER_LINK_DELAY, MIN_CHECKUP_INTERVAL};
use crate::state::State;

#[derive(Debug, Default)]
struct ServerCheckups {
    is_in_flight: bool,
    /// The server list and the unanswered probes of its last answer.
    list: ListVersion,
    unanswered: Vec<ServerId>,
    /// The peers to which its work does not get through, each with the reason.
    faults: Vec<(ServerId, String)>,
    unreached_coordinators: Vec<String>,
    /// A live follower that it has not reached at any address, and since when there is one.
    unreached_follower: Option<(PeerId, Micros)>,
}

impl ServerCheckups {
    fn has_unproven_link(&self) -> bool {
        !self.unanswered.is_empty() || self.unreached_follower.is_some()
    }

    fn find_unreached_follower(&mut self, now: Micros, node: &paxos::Node) {
        let since = self.unreached_follower.take().map_or(now, |(_, since)| since);
        if self.unreached_coordinators.is_empty() {
            return;
        }
        let is_unreached = |at: &&str| self.unreached_coordinators.iter().any(|known| known == at);
        let follower = node.members().into_iter().find(|status| {
            status.member.id != node.setup().me
                && status.silent.is_some_and(|time| time < CHECKUP_INTERVAL)
                && node.addresses_of(status.member.id).iter().all(is_unreached)
        });
        self.unreached_follower = follower.map(|status| (PeerId(status.member.id.0), since));
    }
}

/// The leader's checkups, and their results.
#[derive(Debug, Default)]
pub(super) struct Checkups {
    servers: BTreeMap<ServerId, ServerCheckups>,
    pub(super) clocks: Clocks,
    pub(super) disks: Disks,
    pub(super) journals: Journals,
    pub(super) members: Members,
    /// Whether a path has come into doubt, and when all may next be tested for that reason.
    has_doubt: bool,
    next_retest: Micros,
    /// The first list that has all live servers, while one of them is on probation.
    awaited_list: ListVersion,
    /// `None` until this leader has followed the server list.
    next_round: Option<Micros>,
    next_full_round: Micros,
    /// When something has last begun to wait for answers.
    hurried_at: Micros,
    /// When the running recheck began, and when the last one began that has ended.
    recheck_since: Option<Micros>,
    rechecked_since: Option<Micros>,
}

impl Checkups {
    /// Follows the server list.
    pub(super) fn follow(&mut self, now: Micros, state: &State) {
        self.servers.retain(|server, _| state.live_server(*server).is_ok());
        for (server, _) in state.servers().live() {
            if let Entry::Vacant(entry) = self.servers.entry(server) {
                entry.insert(ServerCheckups::default());
                // A recheck that has ended says nothing of a server that came later.
                self.rechecked_since = None;
            }
        }
        self.clocks.follow(state);
        self.disks.follow(state);
        let newest = state.servers().live().map(|(_, server)| server.enlisted_in).max();
        let awaited = newest.filter(|_| !state.probation().is_empty()).unwrap_or_default();
        if std::mem::replace(&mut self.awaited_list, awaited) < awaited || self.next_round.is_none()
        {
            self.hurry(now);
        }
    }

    fn hurry(&mut self, now: Micros) {
        self.hurried_at = now;
        self.next_round = Some(now);
    }

    /// Takes a heartbeat. Returns whether a round has become due.
    pub(super) fn record_heartbeat(
        &mut self,
        now: Micros,
        report: &Heartbeat,
        is_first: bool,
    ) -> bool {
        self.disks.record_heartbeat(now, report);
        let hurries = is_first && self.next_round.is_some();
        if hurries {
            self.hurry(now);
        }
        hurries
    }

    /// Makes every server and coordinator show anew that it works, unless such a recheck is running.
    pub(super) fn recheck(&mut self, now: Micros) {
        if self.next_round.is_some() && self.recheck_since.is_none() {
            self.recheck_since = Some(now);
            self.journals.begin_sync();
            self.retest(now);
        }
    }

    /// Makes the next checkup of every process a thorough one.
    fn retest(&mut self, now: Micros) {
        self.disks.begin_sync();
        self.members.retest();
        self.hurry(now);
    }

    /// Makes the followers test their paths at once, because a link of this leader fails.
    pub(super) fn retest_members(&mut self, now: Micros) {
        self.members.retest();
        // The round that was due at this time has run already.
        self.hurry(now + MIN_CHECKUP_INTERVAL);
    }

    fn doubt_paths(&mut self, now: Micros) {
        self.has_doubt = true;
        self.hurry(now);
    }

    /// Takes a follower's answer.
    pub(super) fn member_answered(&mut self, now: Micros, from: PeerId, vitals: MemberVitals) {
        if self.members.record(now, from, vitals) {
            self.doubt_paths(now);
        }
    }

    pub(super) fn due(&self) -> Option<Micros> {
        self.next_round
    }

    /// Begins a round if one is due.
    pub(super) fn advance(
        &mut self,
        now: Micros,
        state: &State,
        detector: &FailureDetector,
        node: &paxos::Node,
    ) -> Vec<LeaderEffect> {
        let mut effects = Vec::new();
        if self.next_round.is_none_or(|due| now < due) {
            return effects;
        }
        let is_full = self.next_full_round <= now;
        if is_full {
            self.next_full_round = now + CHECKUP_INTERVAL;
        }
        if self.journals.check(now, node, is_full) {
            effects.push(LeaderEffect::Propose(Command::CheckJournals, Origin::Own));
        }
        self.servers.values_mut().for_each(|known| known.find_unreached_follower(now, node));
        if self.next_retest <= now && std::mem::take(&mut self.has_doubt) {
            self.next_retest = now + CHECKUP_INTERVAL;
            self.retest(now);
        }
        let awaits_member = self.members.advance(now, node, is_full);
        if self.unproven(node).is_none() {
            self.rechecked_since = self.recheck_since.take().or(self.rechecked_since);
        }
        self.clocks.agree(state);
        let mut waits = self.recheck_since.is_some() || awaits_member;
        for (&server, known) in &mut self.servers {
            // A server refuses orders until it has learned its id.
            if state.probation().contains(&server) && detector.heartbeat(server).is_none() {
                continue;
            }
            let owes = known.list < self.awaited_list
                || known.has_unproven_link()
                || !self.disks.has_synced(server)
                || !self.clocks.is_set(server);
            waits |= owes;
            if is_full || (owes && !known.is_in_flight) {
                known.is_in_flight = true;
                let is_thorough = self.disks.must_sync(server);
                let checkup =
                    Checkup { sent: now, is_thorough, origin_us: self.clocks.origin(server) };
                effects.push(LeaderEffect::Order(server, OrderCommand::Checkup(checkup)));
            }
        }
        let soon = now + (now.since(self.hurried_at) / 2).max(MIN_CHECKUP_INTERVAL);
        self.next_round = Some(self.next_full_round.min(if waits { soon } else { Micros::NEVER }));
        effects
    }

    /// Takes a server's answer. Returns whether it was the last of its round.
    pub(super) fn answered(
        &mut self,
        now: Micros,
        state: &State,
        server: ServerId,
        checkup: &Checkup,
        mut vitals: Vitals,
        mut faults: Vec<(ServerId, String)>,
    ) -> bool {
        let Some(known) = self.servers.get_mut(&server) else { return false };
        vitals.unanswered.truncate(MAX_PROBED);
        vitals.unreached_coordinators.truncate(MAX_COORDINATORS);
        faults.truncate(MAX_PATH_FAULTS);
        faults.retain(|(_, why)| why.len() <= MAX_PATH_REASON);
        // A thorough checkup and a new peer make paths unproven too, but no test of those is late.
        let has_worked = |peer: &ServerId| {
            !known.unanswered.contains(peer)
                && state.live_server(*peer).is_ok_and(|found| found.enlisted_in <= known.list)
        };
        let has_new_doubt = !checkup.is_thorough && vitals.unanswered.iter().any(has_worked);
        *known = ServerCheckups {
            faults,
            is_in_flight: false,
            list: vitals.list,
            unanswered: vitals.unanswered,
            unreached_coordinators: vitals.unreached_coordinators,
            unreached_follower: known.unreached_follower,
        };
        self.clocks.record(server, checkup.sent, now, vitals.clock);
        self.disks.record(now, server, checkup, vitals.disk);
        if has_new_doubt {
            self.doubt_paths(now);
        }
        self.servers.values().all(|known| !known.is_in_flight)
    }

    /// Lets the next round ask a server again, because an order to it was lost.
    pub(super) fn lost_order(&mut self, server: ServerId) {
        self.servers.entry(server).and_modify(|known| known.is_in_flight = false);
    }

    /// The peers that have not answered a server. `None` until it has tried all that are listed.
    pub(super) fn unanswered(&self, server: ServerId) -> Option<&[ServerId]> {
        let known = self.servers.get(&server)?;
        (known.list >= self.awaited_list).then_some(&known.unanswered)
    }

    /// Names a process that has not completed the requested sync, or reached all its peers.
    fn unproven(&self, node: &paxos::Node) -> Option<String> {
        let owes =
            |id: &&ServerId| !self.disks.has_synced(**id) || self.servers[id].has_unproven_link();
        let server = self.servers.keys().find(owes);
        let member = self.journals.awaited(node).or(self.members.unproven());
        let coordinator = || member.map(|peer| format!("coordinator {peer}"));
        server.map(|server| format!("server {server}")).or_else(coordinator)
    }

    /// The failing paths between live servers, each with its two ends and the reason.
    fn server_paths(&self) -> impl Iterator<Item = (ServerId, ServerId, String)> {
        self.servers.iter().flat_map(|(from, known)| {
            let faults = known.faults.iter().filter(|(to, _)| self.servers.contains_key(to));
            faults.map(|(to, why)| (*from, *to, why.clone()))
        })
    }

    /// Why real work does not get through to a server.
    pub(super) fn fault_of(&self, server: ServerId) -> Option<String> {
        self.server_paths().find(|(_, to, _)| *to == server).map(|(.., why)| why)
    }

    fn details(&self, state: &State, node: &paxos::Node, own: MemberMachine) -> CheckupDetails {
        let me = PeerId(node.setup().me.0);
        let machines = Vec::from_iter(self.members.machines().chain([(me, own)]));
        CheckupDetails {
            server_paths: self.server_paths().take(MAX_REPORTED).collect(),
            member_paths: self.members.faults().take(MAX_REPORTED).collect(),
            full_journals: machines.iter().filter(|it| it.1.lacks_space).map(|it| it.0).collect(),
            crowded: crowding::find(state, node, &machines),
        }
    }

    /// The findings for operators, with the reasons for which servers are `excluded`.
    pub(super) fn report(
        &self,
        now: Micros,
        state: &State,
        node: &paxos::Node,
        own: MemberMachine,
        excluded: impl Iterator<Item = (ServerId, String)>,
    ) -> CheckupReport {
        let unreached = self.servers.iter().filter_map(|(server, known)| {
            let (follower, since) = known.unreached_follower?;
            (now.since(since) >= FOLLOWER_LINK_DELAY).then_some((*server, follower))
        });
        let mut absent = state.standing().absent_servers(state.servers());
        CheckupReport {
            disks: self.disks.slow_or_failed().take(MAX_REPORTED).collect(),
            clocks: self.clocks.wrong().take(MAX_REPORTED).collect(),
            journals: self.journals.hung(now).collect(),
            unreached_followers: unreached.take(MAX_REPORTED).collect(),
            excluded: excluded.take(MAX_REPORTED).collect(),
            absent: absent.next(),
            also_absent: absent.collect(),
            rechecked_within_us: self.rechecked_since.map(|since| now.0.saturating_sub(since.0)),
            unproven: self.unproven(node),
            details: self.details(state, node, own),
        }
    }
}
