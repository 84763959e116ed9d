//! A leader whose own links or journal fail lets another coordinator lead.
//!
//! # Invariants
//! 1. A coordinator steps down at most once in [`STEP_DOWN_COOLDOWN`]. So if all have the same fault,
//!    one of them stays, and names the links. Failed path tests need no cooldown, because they show that
//!    the others are better. A sick coordinator can win a later election.

use ramkeep_wire::{Micros, PeerId};

use super::Cuts;
use crate::consensus::{peer, time};
use crate::core::checkups::Checkups;
use crate::limits::{CHECKUP_INTERVAL, STEP_DOWN_COOLDOWN};

/// Minimum number of servers that others reach and the leader does not, for the fault to count as its own.
const MIN_UNREACHED: usize = 2;

/// The cooldown of stepping down, which outlasts a change of leadership.
#[derive(Debug, Default)]
pub(in crate::core) struct StepDown {
    allowed_at: Micros,
}

impl StepDown {
    /// Steps down if taking out servers cannot end a cut, and the fault is this leader's.
    pub(in crate::core) fn check(&mut self, now: Micros, cuts: &Cuts, node: &mut paxos::Node) {
        if cuts.obstacle.is_none() || now < self.allowed_at {
            return;
        }
        // A server on this leader's machine shares its fault, so one other that gets through is enough.
        let is_reached = |to| {
            let mut others = cuts.links.keys().filter(|from| **from != to);
            others.any(|from| !cuts.is_link_failing(*from, to))
        };
        let own = cuts.named.iter().filter(|link| link.from.is_none());
        let unreached = own.filter(|link| is_reached(link.to)).count();
        if unreached < MIN_UNREACHED || node.members().len() < 2 {
            return;
        }
        self.step_down(
            now,
            node,
            &format!("this leader cannot reach {unreached} servers that others reach"),
        );
    }

    /// Steps down if the followers get no new connection or no large message through to this leader. New
    /// clients and recoveries need both.
    pub(in crate::core) fn check_paths(
        &mut self,
        now: Micros,
        checkups: &Checkups,
        node: &mut paxos::Node,
    ) {
        let fault = checkups.members.fault_of(PeerId(node.setup().me.0));
        planted::hook!(LEAD_OUT_OF_REACH => let fault = None);
        if let Some(why) = fault {
            self.step_down(
                now,
                node,
                &format!("the followers' tests of this leader fail: {why:?}"),
            );
        }
    }

    /// Steps down if only this leader's journal hangs. Its queue of writes would fill, and it would
    /// then refuse requests.
    pub(in crate::core) fn check_journal(
        &mut self,
        now: Micros,
        checkups: &Checkups,
        node: &mut paxos::Node,
    ) {
        let hung = checkups.journals.hung(now).map(|(id, _)| peer(id));
        if now >= self.allowed_at && hung.eq([node.setup().me]) && has_quorum_of_others(node) {
            self.step_down(now, node, "the journal of this leader hangs");
        }
    }

    fn step_down(&mut self, now: Micros, node: &mut paxos::Node, why: &str) {
        tracing::warn!("stepping down, because {why}");
        self.allowed_at = now + STEP_DOWN_COOLDOWN;
        node.step_down(time(now));
    }
}

fn has_quorum_of_others(node: &paxos::Node) -> bool {
    let members = node.members();
    let alive =
        members.iter().filter(|member| member.silent.is_some_and(|time| time < CHECKUP_INTERVAL));
    // The count includes this leader, whose journal cannot vote.
    alive.count() > members.len() / 2 + 1
}
