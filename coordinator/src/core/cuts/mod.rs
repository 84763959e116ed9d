//! Ends partial cuts: takes out the servers that the leader hears, but that cannot do their job.
//!
//! # Invariants
//! 1. A link fails only while the heartbeats of its servers come without a gap. So no pause, restart
//!    or lack of CPU counts, whether of a server or of this leader.
//! 2. A link must fail for as long as the most patient detector would wait for a silent server.
//! 3. A master is taken out only if the others have a copy of its log, and room for its data
//!    (SAFETY 88).
//! 4. While all links work, nothing here runs.

mod fitness;
mod probation;
mod stepping_down;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::{Answer, FailingLink, FailureReport, MAX_NAMED_LINKS, ServerState};
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{Micros, ProtocolVersion, ServerId};

use self::fitness::{Connectivity, Unfitness};
pub(super) use self::watch::LinkWatch;
use super::backoff::FailureCause;
use super::{Coordinator, Origin};
use crate::command::Command;
use crate::limits::{LINK_NAMED_AFTER, MOST_GRACE, PROBE_EVERY};
use crate::mutants;

/// What the leader has found at its last look at the links.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// `None` while no link is in doubt.
    pub(super) next_look: Option<Micros>,
    named: Vec<FailingLink>,
    obstacle: Option<String>,
}

impl Coordinator {
    /// The links and servers that fail.
    #[must_use]
    pub fn failures(&self) -> FailureReport {
        let crashed = self.state.servers().iter().filter(|(_, one)| one.is_crashed());
        FailureReport {
            links: self.leader.cuts.named.clone(),
            obstacle: self.leader.cuts.obstacle.clone(),
            probation: self.on_probation(),
            backed_off: self.backed_off(),
            crashed: crashed.map(|(id, one)| (id, self.state.domain_of(id, one))).collect(),
        }
    }

    /// Whether operators are told that the link from one server to the other fails.
    pub(super) fn is_link_failing(&self, from: ServerId, to: ServerId) -> bool {
        self.leader.cuts.named.iter().any(|link| link.from == Some(from) && link.to == to)
    }

    /// Handles a server's report of the peers that it cannot reach.
    pub(super) fn silent_peers(
        &mut self,
        token: u64,
        by: ServerId,
        peers: &[ServerId],
        needed: Option<ServerId>,
    ) {
        if let Err(why) = self.state.living(by) {
            return self.refuse(token, why);
        }
        let now = self.now;
        if let Some(watch) = self.hear(by) {
            watch.links.report(now, peers.iter().copied().filter(|peer| *peer != by));
            watch.links.needed = needed;
            self.look_at_links();
        }
        self.reply(token, Answer::Noted);
    }

    /// Begins to look at the links regularly. Servers report theirs from version 14 on.
    pub(super) fn look_at_links(&mut self) {
        let cuts = &mut self.leader.cuts;
        if cuts.next_look.is_none() && self.state.cluster_version() >= ProtocolVersion::V14 {
            cuts.next_look = Some(self.now);
            self.dirty = true;
        }
    }

    /// Judges the links if it is time.
    pub(super) fn judge_cuts(&mut self) {
        if self.leader.cuts.next_look.is_none_or(|at| self.now < at) {
            return;
        }
        let failing = self.failing_links();
        self.name_links(&failing);
        self.review_probation(&failing);
        self.probe_links();
        match self.choose_unfit(&failing) {
            Ok(chosen) => {
                self.leader.cuts.obstacle = None;
                for (server, why) in chosen {
                    self.take_out(server, why);
                }
            }
            Err(why) => {
                if self.leader.cuts.obstacle.is_none() {
                    tracing::warn!(%why, "a partial cut lasts, and no server can be taken out");
                }
                self.leader.cuts.obstacle = Some(why);
            }
        }
        let probes = self.leader.watches.values().any(|one| one.links.needs_probes());
        let goes_on = probes || !failing.is_empty();
        self.leader.cuts.next_look = goes_on.then_some(self.now + PROBE_EVERY);
    }

    fn steady_for(&self, server: ServerId) -> Option<Duration> {
        let watch = self.leader.watches.get(&server).filter(|watch| !watch.declaring)?;
        watch.links.steady_for(self.now)
    }

    fn failing_links(&self) -> Vec<FailingLink> {
        let link = |from: Option<ServerId>, to: ServerId, silent: Duration| {
            let steady = self.steady_for(to)?.min(self.steady_for(from.unwrap_or(to))?);
            let for_us = u64::try_from(silent.min(steady).as_micros()).ok()?;
            Some(FailingLink { from, to, for_us })
        };
        let mut all = Vec::new();
        for (server, watch) in &self.leader.watches {
            all.extend(watch.links.deaf_for(self.now).and_then(|time| link(None, *server, time)));
            let peers = watch.links.silent_peers(self.now);
            all.extend(peers.filter_map(|(peer, time)| link(Some(*server), peer, time)));
        }
        all
    }

    /// Keeps the lasting failures for operators, and logs each one once.
    fn name_links(&mut self, failing: &[FailingLink]) {
        let mut named = older_than(failing, self.suspect_after() + LINK_NAMED_AFTER);
        named.truncate(MAX_NAMED_LINKS);
        let known = &self.leader.cuts.named;
        for link in &named {
            if !known.iter().any(|one| one.from == link.from && one.to == link.to) {
                let from = link.from.map_or("the leader".to_owned(), |from| self.described(from));
                tracing::warn!("{from} cannot reach {}", self.described(link.to));
            }
        }
        self.leader.cuts.named = named;
    }

    fn described(&self, server: ServerId) -> String {
        let address = self.state.servers().by_id(server).and_then(|one| one.addresses.first());
        format!("server {server} ({})", address.map_or("", String::as_str).escape_debug())
    }

    /// Tests the leader's doubtful links. The detector probes the servers that it suspects.
    fn probe_links(&mut self) {
        let doubted = self.leader.watches.iter().filter(|(server, watch)| {
            watch.links.needs_probes()
                && !watch.is_suspected()
                && self.steady_for(**server).is_some()
        });
        let doubted = Vec::from_iter(doubted.map(|(server, _)| *server));
        for server in doubted {
            self.order(server, OrderCommand::Probe);
        }
    }

    /// The servers that are in service, with these links.
    fn connectivity<'a>(&self, failing: &'a [FailingLink]) -> Connectivity<'a> {
        let up = self.state.servers().iter().filter(|(_, one)| one.state == ServerState::Up);
        let watches = self.leader.watches.iter();
        Connectivity {
            needed: watches
                .filter_map(|(server, one)| Some((*server, one.links.needed?)))
                .collect(),
            members: up.map(|(server, one)| (server, one.roles)).collect(),
            failing,
            replicas: self.state.settings().map_or(0, |all| usize::from(all.replicas)),
        }
    }

    /// The servers to take out at once, or why unfit servers must stay.
    fn choose_unfit(
        &self,
        failing: &[FailingLink],
    ) -> Result<BTreeMap<ServerId, Unfitness>, String> {
        let lasting = older_than(failing, self.suspect_after() + MOST_GRACE);
        let cluster = self.connectivity(&lasting);
        let chosen = cluster.clone().choose().map_err(|why| why.to_string())?;
        if chosen.is_empty() {
            return Ok(chosen);
        } else if self.now < self.leader.holds_crashes_until {
            return Err("the cluster is stopping".to_owned());
        }
        if let Some(late) = cluster.members.keys().find(|one| self.steady_for(**one).is_none()) {
            return Err(format!("server {late} may have crashed"));
        }
        // The links of one cut are noticed one after another, and the later ones may change the choice.
        let foreseen = self.connectivity(failing).choose().map_err(|why| why.to_string())?;
        if !foreseen.keys().eq(chosen.keys()) {
            return Err("further links have just begun to fail".to_owned());
        }
        if !mutants::TAKE_OUT_REGARDLESS.is_planted() {
            self.check_recoverable(&Vec::from_iter(chosen.keys().copied()), cluster.replicas)?;
        }
        Ok(chosen)
    }

    fn check_recoverable(&self, chosen: &[ServerId], replicas: usize) -> Result<(), String> {
        let owners = self.state.tables().owners();
        for master in chosen.iter().filter(|one| owners.contains(*one)) {
            if self.backups_lost_by(*master) + chosen.len() > replicas {
                return Err(format!("a part of the log of server {master} may have no other copy"));
            } else if let Some(lack) = self.shortage_without(*master, chosen) {
                return Err(format!("if server {master} goes, {lack}"));
            }
        }
        Ok(())
    }

    /// The backups that have crashed since a master's log last had all its copies. If this leader
    /// has never seen that, it counts those that have not come back.
    fn backups_lost_by(&self, master: ServerId) -> usize {
        let servers = self.state.servers();
        let whole_in = self.leader.watches.get(&master).and_then(|watch| watch.links.whole_in);
        let since = whole_in.or(servers.by_id(master).map(|one| one.enlisted_in));
        let away = servers.away();
        let crashed = servers.iter().filter(|(_, one)| one.roles.backup && one.crashed_in > since);
        let lost = crashed.filter(|(server, _)| whole_in.is_some() || away.contains(server));
        let lost = BTreeMap::from_iter(lost);
        // The servers that followed each other in one directory held one copy.
        let firsts =
            lost.values().filter(|one| one.replaces.is_none_or(|id| !lost.contains_key(&id)));
        firsts.count()
    }

    fn take_out(&mut self, server: ServerId, why: Unfitness) {
        tracing::warn!("taking out {}, because {why}", self.described(server));
        if let Some(watch) = self.leader.watches.get_mut(&server) {
            watch.declaring = true;
        }
        let is_one_link = matches!(why, Unfitness::LockedKeys(_));
        self.note_failure(server, if is_one_link { FailureCause::Link } else { FailureCause::Cut });
        self.propose(&Command::DeclareCrashed { server }, Origin::Crash(server));
    }
}

fn older_than(failing: &[FailingLink], age: Duration) -> Vec<FailingLink> {
    failing.iter().copied().filter(|link| Duration::from_micros(link.for_us) >= age).collect()
}
