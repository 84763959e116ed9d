//! Takes out servers whose heartbeats arrive, but whose links or disks keep them from doing their job.
//!
//! A *cut* is a partial network partition, which the failure detector cannot see. Say that a firewall
//! closes the port of server 3. Its heartbeats still leave, but no master can replicate to it:
//!
//! ```text
//! server 1 ──x──> server 3 <──x── server 2     1 and 2 report that 3 is silent
//!                    └── heartbeats ──> leader
//! ```
//!
//! `watch.rs` collects the reports, `fitness.rs` blames server 3, and the leader declares it crashed.
//! When it restarts, `probation.rs` keeps it out of service until its links work.
//!
//! # Invariants
//! 1. A link fails only while the heartbeats of its servers come without a gap, or if its silence
//!    outlasts several gaps. So a pause, a restart or a lack of CPU counts only if the server answers
//!    no peer between those gaps.
//! 2. A link must fail for as long as the failure detector's longest timeout.
//! 3. A master is taken out only if the others have a copy of its log, and room for its data
//!    (rule `exclude-only-if-recoverable`). A server that may not start again must hold no other last copy
//!    either (rule `keep-the-last-copy`).
//! 4. While all links and disks work and nobody is on probation, nothing here runs.
//!
//! # Limits
//! - With TLS, a server that has no room for a new connection looks cut off to its peers. Clients and
//!   strangers cannot cause that, because they are evicted first.
//! - A move between the two ends of a bad link fails, although both are fit. A drain chooses
//!   another target.
//! - A server that cannot reach the leader looks dead, so no link is reported. It enlists again
//!   after the repair.

mod fitness;
mod probation;
mod stepping_down;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::{FailingLink, FailureReport, MAX_NAMED_LINKS, ServerState};
use ramkeep_wire::last_copy::{LastCopies, LogCopies};
use ramkeep_wire::{ListVersion, Micros, PeerId, ServerId};

use self::fitness::{Connectivity, Unfitness};
use self::probation::first_watch;
pub(super) use self::stepping_down::StepDown;
pub(super) use self::watch::LinkWatch;
use super::backoff::{FailedAddresses, FailureCause};
use super::checkups::Checkups;
use super::detector::FailureDetector;
use super::recovery::shortage_without;
use super::view::LeaderView;
use crate::limits::{LINK_WARNING_DELAY, MAX_GRACE, PROBE_INTERVAL};
use crate::state::{Server, State};

/// The links of all live servers, and the result of the leader's last check of them.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    links: BTreeMap<ServerId, LinkWatch>,
    /// The newest server list under which each log that awaits its recovery had all its copies.
    replicated_before_crash: BTreeMap<ServerId, ListVersion>,
    /// When the next check is due; `None` while no link is in doubt.
    next_check: Option<Micros>,
    named: Vec<FailingLink>,
    obstacle: Option<String>,
    /// The servers that this leader has taken out, until a successor is up.
    taken_out: BTreeMap<ServerId, String>,
}

impl Cuts {
    /// Forgets crashed servers, and starts watching new ones, which inherit their directory's record.
    pub(super) fn follow(&mut self, now: Micros, state: &State, addresses: &mut FailedAddresses) {
        let crashed = self.links.extract_if(.., |server, _| state.live_server(*server).is_err());
        self.replicated_before_crash
            .extend(crashed.filter_map(|(server, watch)| Some((server, watch.replicated_in?))));
        self.replicated_before_crash
            .retain(|id, _| state.servers().by_id(*id).is_some_and(|server| !server.recovered));
        for (server, found) in state.servers().live() {
            if self.links.contains_key(&server) {
                continue;
            }
            addresses.inherit_failures(state, server);
            let watch = first_watch(now, state, server, addresses.is_cut_off(found));
            if watch.is_on_probation() {
                self.start_checks(now);
            }
            self.links.insert(server, watch);
        }
        self.taken_out.retain(|id, _| {
            let mut up = state.servers().iter().filter(|(_, new)| new.state == ServerState::Up);
            state.servers().by_id(*id).is_some()
                && !up.any(|(next, server)| next > *id && succeeds(state, server, *id))
        });
    }

    /// The links of a live server.
    pub(super) fn links(&self, server: ServerId) -> Option<&LinkWatch> {
        self.links.get(&server)
    }

    /// Passes an event to the links of a server, if it is watched.
    pub(super) fn record(&mut self, server: ServerId, event: impl FnOnce(&mut LinkWatch)) {
        self.links.entry(server).and_modify(event);
    }

    /// The links and servers that fail.
    pub(super) fn report(&self, view: &LeaderView<'_>) -> FailureReport {
        let crashed = view.state.servers().iter().filter(|(_, server)| server.is_crashed());
        let backoff = |server: &ServerId| view.addresses.backoff_of(view.now, view.state, *server);
        FailureReport {
            links: self.named.clone(),
            obstacle: self.obstacle.clone(),
            probation: self.on_probation(),
            backed_off: self.links.keys().filter_map(backoff).collect(),
            crashed: crashed.map(|(id, server)| (id, view.state.domain_of(id, server))).collect(),
        }
    }

    /// The servers that are on probation or were taken out, each with the reason.
    pub(super) fn excluded(&self, state: &State) -> impl Iterator<Item = (ServerId, String)> {
        let is_alone = |id| !state.servers().live().any(|(_, server)| succeeds(state, server, id));
        let gone = Vec::from_iter(self.taken_out.iter().filter(|(id, _)| is_alone(**id)));
        let gone = gone.into_iter().map(|(id, why)| (*id, why.clone()));
        self.verdicts().map(|(id, verdict)| (id, verdict.to_string())).chain(gone)
    }

    /// Whether the link from one server to the other is reported to operators as failing.
    pub(super) fn is_link_failing(&self, from: ServerId, to: ServerId) -> bool {
        self.named.iter().any(|link| link.from == Some(from) && link.to == to)
    }

    /// Starts periodic checks of the links. Returns whether they were off.
    pub(super) fn start_checks(&mut self, now: Micros) -> bool {
        let starts = self.next_check.is_none();
        if starts {
            self.next_check = Some(now);
        }
        starts
    }

    /// Makes the next check due at once, because a checkup has news of servers on probation.
    pub(super) fn check_soon(&mut self, now: Micros) {
        self.next_check = Some(now);
    }

    pub(super) fn due(&self) -> Option<Micros> {
        self.next_check
    }

    /// Checks the links if that is due, and returns the failing ones.
    pub(super) fn check(
        &mut self,
        now: Micros,
        state: &State,
        detector: &FailureDetector,
        checkups: &mut Checkups,
    ) -> Option<Vec<FailingLink>> {
        self.next_check.filter(|at| *at <= now)?;
        let failing = self.failing_links(now, detector);
        let new = self.report_links(state, &failing);
        if new.iter().any(|link| link.from.is_none()) {
            checkups.retest_members(now);
        }
        let disks = &checkups.disks;
        let continues = !failing.is_empty()
            || self.links.iter().any(|(id, links)| links.needs_probes() || disks.has_fault(*id));
        self.next_check = continues.then_some(now + PROBE_INTERVAL);
        Some(failing)
    }

    /// Records the result of [`Cuts::choose_unfit`]. Returns the servers to declare crashed.
    pub(super) fn take_out(
        &mut self,
        state: &State,
        checkups: &Checkups,
        chosen: Result<BTreeMap<ServerId, Unfitness>, String>,
    ) -> Vec<(ServerId, FailureCause)> {
        if let (Err(why), None) = (&chosen, &self.obstacle) {
            tracing::warn!(%why, "a server is unfit, and cannot be taken out");
        }
        self.obstacle = chosen.as_ref().err().cloned();
        let taken_out = chosen.into_iter().flatten().map(|(server, why)| {
            let cause = checkups.fault_of(server).map(|cause| format!(" ({cause})"));
            let reason = format!("{why}{}", cause.unwrap_or_default());
            let shown = reason.replace(char::is_control, " ");
            tracing::warn!("taking out {}, because {shown}", describe_server(state, server));
            self.taken_out.insert(server, reason);
            let is_one_link = matches!(why, Unfitness::LockedKeys(_));
            (server, if is_one_link { FailureCause::Link } else { FailureCause::Cut })
        });
        taken_out.collect()
    }

    fn steady_for(
        &self,
        now: Micros,
        detector: &FailureDetector,
        id: ServerId,
    ) -> Option<Duration> {
        self.links(id).filter(|_| !detector.is_declaring(id))?.steady_for(now)
    }

    fn failing_links(&self, now: Micros, detector: &FailureDetector) -> Vec<FailingLink> {
        let link = |from: Option<ServerId>, to: ServerId, silent: Duration| {
            // While either end was paused, its silence says nothing about the link.
            let unexplained = |id| {
                self.links(id).filter(|_| !detector.is_declaring(id))?.unexplained(now, silent)
            };
            let time = unexplained(to)?.min(unexplained(from.unwrap_or(to))?);
            let for_us = u64::try_from(time.as_micros()).ok()?;
            Some(FailingLink { from, to, for_us })
        };
        let mut all = Vec::new();
        for (server, watch) in &self.links {
            all.extend(watch.unreachable_for(now).and_then(|time| link(None, *server, time)));
            let peers = watch.silent_peers(now);
            all.extend(peers.filter_map(|(peer, time)| link(Some(*server), peer, time)));
        }
        all
    }

    /// Keeps the lasting failures for operators, and logs each one once. Returns the new ones.
    fn report_links(&mut self, state: &State, failing: &[FailingLink]) -> Vec<FailingLink> {
        let mut named = older_than(failing, state.suspect_after() + LINK_WARNING_DELAY);
        named.truncate(MAX_NAMED_LINKS);
        let known = std::mem::replace(&mut self.named, named);
        let is_new = |link: &&FailingLink| {
            !known.iter().any(|old| old.from == link.from && old.to == link.to)
        };
        let new = Vec::from_iter(self.named.iter().filter(is_new).copied());
        for link in &new {
            let from =
                link.from.map_or("the leader".to_owned(), |from| describe_server(state, from));
            tracing::warn!("{from} cannot reach {}", describe_server(state, link.to));
        }
        new
    }

    /// The servers whose link from the leader needs a probe. The detector probes its own suspects.
    pub(super) fn to_probe(&self, now: Micros, detector: &FailureDetector) -> Vec<ServerId> {
        let doubted = self.links.iter().filter(|(server, watch)| {
            watch.needs_probes()
                && !detector.is_suspected(**server)
                && self.steady_for(now, detector, **server).is_some()
        });
        doubted.map(|(server, _)| *server).collect()
    }

    /// The servers that are in service, with these links.
    fn connectivity<'a>(
        &self,
        view: &LeaderView<'_>,
        failing: &'a [FailingLink],
    ) -> Connectivity<'a> {
        let state = view.state;
        let members = self.links.iter().filter_map(|(id, links)| {
            let server = state.live_server(*id).ok()?;
            let counts = server.state == ServerState::Up || !links.is_being_tested();
            counts.then_some((*id, server.roles))
        });
        let watches = self.links.iter();
        Connectivity {
            needed: watches.filter_map(|(server, watch)| Some((*server, watch.needed?))).collect(),
            members: members.collect(),
            failing,
            bad_disks: view.checkups.disks.unfit(view.now, state, view.addresses),
            replicas: state.replicas().into(),
            min_replicas: state.min_replicas().into(),
        }
    }

    /// The servers to take out at once, or why unfit servers must stay.
    pub(super) fn choose_unfit(
        &self,
        view: &LeaderView<'_>,
        failing: &[FailingLink],
    ) -> Result<BTreeMap<ServerId, Unfitness>, String> {
        let lasting = older_than(failing, view.state.suspect_after() + MAX_GRACE);
        let cluster = self.connectivity(view, &lasting);
        let chosen = cluster.clone().choose().map_err(|why| why.to_string())?;
        if chosen.is_empty() {
            return Ok(chosen);
        } else if view.detector.holds_crashes(view.now) {
            return Err("the cluster is stopping".to_owned());
        }
        // A crash on top of the chosen servers could exceed the k losses that the data survives.
        let is_late = |id: &&ServerId| self.steady_for(view.now, view.detector, **id).is_none();
        if let Some(late) = cluster.members.keys().find(is_late) {
            return Err(format!("server {late} may have crashed"));
        }
        // The leader's link to a healthy server also fails if the leader's own machine is the sick one.
        let may_be_sick = chosen.values().any(|why| *why == Unfitness::UnreachableFromLeader)
            && view.checkups.members.doubts(PeerId(view.node.setup().me.0));
        planted::hook!(SICK_LEADER_BLAMES_SERVERS => let may_be_sick = false);
        if may_be_sick {
            return Err("the fault may be the leader's own".to_owned());
        }
        // The links of one cut are noticed one after another, and the later ones may change the choice.
        let predicted = self.connectivity(view, failing).choose().map_err(|why| why.to_string())?;
        if !predicted.keys().eq(chosen.keys()) {
            return Err("further links have just begun to fail".to_owned());
        }
        planted::hook!(TAKE_OUT_REGARDLESS => return Ok(chosen));
        self.check_recoverable(view, &chosen)?;
        Ok(chosen)
    }

    fn check_recoverable(
        &self,
        view: &LeaderView<'_>,
        chosen: &BTreeMap<ServerId, Unfitness>,
    ) -> Result<(), String> {
        let state = view.state;
        let servers = Vec::from_iter(chosen.keys().copied());
        let owners = state.tables().owners();
        let logs = state.servers().iter().filter(|(id, server)| match server.is_crashed() {
            true => server.roles.master && !server.recovered,
            false => chosen.contains_key(id) && owners.contains(id),
        });
        let logs = logs.map(|(master, server)| LogCopies {
            master,
            is_running: !server.is_crashed(),
            backups: usize::from(state.replicas())
                .saturating_sub(self.backups_lost_by(state, master)),
        });
        let mut last = LastCopies::on(&servers, logs);
        // Any other server enlists again at once, and recoveries can then read its directory.
        let may_lose_replicas = |server: &ServerId| view.checkups.disks.may_lose_replicas(*server);
        planted::hook!(TAKE_OUT_LAST_REPLICA => last.in_directories.clear());
        if !servers.iter().any(may_lose_replicas) {
            last.in_directories.clear();
        }
        if !last.is_empty() {
            return Err(format!("a part of {last} may have no other copy"));
        }
        let master = servers.iter().find(|id| owners.contains(*id));
        match master.and_then(|master| Some((master, shortage_without(view, &servers)?))) {
            Some((master, lack)) => Err(format!("if server {master} goes, {lack}")),
            None => Ok(()),
        }
    }

    /// The backups that have crashed since a master's log last had all its copies. If this leader
    /// has never seen that, it does not count those that have come back to a live master.
    fn backups_lost_by(&self, state: &State, master: ServerId) -> usize {
        let servers = state.servers();
        let replicated_in = self.links(master).and_then(|watch| watch.replicated_in);
        let replicated_in = replicated_in.or(self.replicated_before_crash.get(&master).copied());
        let counts_all = replicated_in.is_some() || state.live_server(master).is_err();
        let since = replicated_in.or(servers.by_id(master).map(|server| server.enlisted_in));
        let away = servers.away();
        let crashed =
            servers.iter().filter(|(_, server)| server.roles.backup && server.crashed_in > since);
        let lost = crashed.filter(|(server, _)| counts_all || away.contains(server));
        let lost = BTreeMap::from_iter(lost);
        // The servers that followed each other in one directory held one copy.
        let is_first = |backup: &Server| backup.replaces.is_none_or(|id| !lost.contains_key(&id));
        lost.iter().filter(|(id, backup)| **id != master && is_first(backup)).count()
    }
}

/// Whether a server has the directory or the address of `former`.
fn succeeds(state: &State, server: &Server, former: ServerId) -> bool {
    server.replaces == Some(former)
        || state.servers().by_id(former).is_some_and(|old| old.addresses == server.addresses)
}

fn describe_server(state: &State, server: ServerId) -> String {
    let address = state.servers().by_id(server).and_then(|entry| entry.addresses.first());
    format!("server {server} ({})", address.map_or("", String::as_str).escape_debug())
}

fn older_than(failing: &[FailingLink], age: Duration) -> Vec<FailingLink> {
    failing.iter().copied().filter(|link| Duration::from_micros(link.for_us) >= age).collect()
}
