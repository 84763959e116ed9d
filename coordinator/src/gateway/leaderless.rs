//! Explains why there is no leader: once in the trace, and in every answer that names no leader.

use std::time::Duration;

use paxos::{Group, Setup};
use ramkeep_wire::{Micros, PeerId};

use super::Gateway;
use crate::core::opening::is_unopened;

/// The time without a leader before a warning is logged. It is longer than elections take.
const WARN_AFTER: Duration = Duration::from_secs(2);

const EMPTY_AND_ALONE: &str = "its directory is empty, and it has no --peers. Restart this \
    coordinator with its old directory, with the --peers of a cluster, or with --new-cluster";

fn lost_its_directory(id: paxos::PeerId, at: &str) -> String {
    format!("coordinator {id} at {at} has lost its directory")
}

/// Why a coordinator with an empty directory has no group, and what to do.
fn why_no_group(setup: &Setup) -> String {
    let others = setup.peers.iter().filter(|(id, _)| *id != setup.me);
    let others: Vec<&str> = others.map(|(_, at)| at.as_str()).collect();
    match (setup.founds, others.is_empty()) {
        (false, true) => EMPTY_AND_ALONE.to_owned(),
        (false, false) => format!(
            "its directory is empty, so the coordinators at {} must add it to their group. \
             Start them with their old directories. To create a new cluster, start all \
             coordinators with --new-cluster",
            others.join(", ")
        ),
        (true, _) => format!(
            "the new cluster waits for the coordinators at {}: start them with \
             --new-cluster and empty directories",
            others.join(", ")
        ),
    }
}

/// Why a coordinator that has found its group is no member, and what to do.
fn why_no_member(setup: &Setup, group: &Group) -> String {
    let me = setup.me;
    match group.member(me) {
        Some(_) => "the group has not added this coordinator yet".to_owned(),
        None => format!(
            "this coordinator has no vote, because the group cannot grow beyond its size of {}. Stop it, \
             or put it in a member's place with `ramkeep coordinator replace MEMBER --by {me}`",
            group.members.len()
        ),
    }
}

impl Gateway {
    /// Why the group has no leader, and what to do. `None` if an election may succeed soon.
    pub(super) fn why_no_leader(&self) -> Option<String> {
        let node = self.core.node();
        let setup = node.setup();
        let Some(group) = node.group() else {
            return Some(why_no_group(setup));
        };
        if !node.is_member() {
            return Some(why_no_member(setup, group));
        }
        if let (Some(at), Some(was)) = (node.has_moved_to(), group.member(setup.me)) {
            let me = setup.me;
            let was = &was.address;
            return Some(format!(
                "the group expects coordinator {me} at {was}, but its --peers say {at}. If you \
                 moved it, restart another coordinator with {me}={at} in --peers"
            ));
        }
        let why = self.why_no_majority(group)?;
        if is_unopened(self.core.state()) {
            return Some(format!(
                "the directories are of an earlier release, and a coordinator exits while a process of that \
                 release still runs: see the logs of the missing ones first. Apart from that, {why}"
            ));
        }
        Some(why)
    }

    /// Which members an election lacks, and what to do. `None` if a majority can vote.
    fn why_no_majority(&self, group: &Group) -> Option<String> {
        let node = self.core.node();
        let me = node.setup().me;
        let mut moved = Vec::new();
        let away = group.members.iter().filter(|member| member.id != me);
        let away = away.filter_map(|member| {
            let id = member.id;
            let at = &member.address;
            if self.peers.is_up(PeerId(id.0)) {
                return node.has_new_incarnation(id).then(|| lost_its_directory(id, at));
            }
            if let Some(calls) = node.announced_address(id) {
                moved.push(format!("{id}={calls}"));
                return Some(format!(
                    "coordinator {id} connects from {calls}, but does not answer at {at}"
                ));
            }
            Some(if node.has_new_incarnation(id) {
                lost_its_directory(id, at)
            } else {
                format!("coordinator {id} at {at} does not answer")
            })
        });
        let away: Vec<String> = away.collect();
        let all = group.members.len();
        let majority = group.majority();
        if all - away.len() >= majority {
            return None;
        }
        let away = away.join(", ");
        let missing = format!("an election needs {majority} of the {all} coordinators: {away}.");
        if !moved.is_empty() {
            let moved = moved.join(",");
            return Some(format!(
                "{missing} If you moved that coordinator and nothing runs at its old address, \
                 restart coordinator {me} with {moved} in --peers"
            ));
        }
        Some(format!(
            "{missing} Repair the network to them, or start them. Only if their directories are lost, \
             stop this coordinator and run `ramkeep coordinator rescue`"
        ))
    }

    /// Warns, once for each address, when a member connects from an unexpected address.
    pub(super) fn warn_of_new_addresses(&mut self) {
        let node = self.core.node();
        for member in node.group().iter().flat_map(|group| &group.members) {
            let id = member.id;
            let is_at = &member.address;
            let Some(calls_from) = node.announced_address(id) else {
                continue;
            };
            let warned = self.warned_addresses.insert(id, calls_from.to_owned());
            if warned.as_deref() != Some(calls_from) {
                tracing::warn!(
                    %id, calls_from, is_at,
                    "a coordinator connects from an unexpected address: if it was moved, start this one \
                     again with its new address in --peers"
                );
            }
        }
    }

    /// Warns once for each long period without a leader, or outside the group.
    pub(super) fn warn_if_leaderless(&mut self, now: Micros) {
        let node = self.core.node();
        if self.core.leads() || (node.leader().is_some() && node.is_member()) {
            self.leaderless = None;
            return;
        }
        let (since, warned) = *self.leaderless.get_or_insert((now, false));
        if warned || now.since(since) < WARN_AFTER {
            return;
        }
        if let Some(why) = self.why_no_leader() {
            tracing::warn!(%why, "no leader");
            self.leaderless = Some((since, true));
        }
    }
}
