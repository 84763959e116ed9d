//! A leader whose own links or journal fail lets another coordinator lead.
//!
//! # Invariants
//! 1. A coordinator steps down at most once in [`STEP_DOWN_COOLDOWN`]. So if all have the same fault,
//!    one of them stays, and names the links.

use ramkeep_wire::Micros;

use super::Cuts;
use crate::consensus::{peer, time};
use crate::core::checkups::Checkups;
use crate::limits::{CHECKUP_INTERVAL, STEP_DOWN_COOLDOWN};

/// Minimum number of servers that only the leader cannot reach, for the fault to count as its own.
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
        let reported = |to| cuts.named.iter().any(|link| link.from.is_some() && link.to == to);
        let unreached = cuts.named.iter().filter(|link| !reported(link.to)).count();
        if unreached < MIN_UNREACHED || node.members().len() < 2 {
            return;
        }
        self.step_down(now, node, &format!("only this leader cannot reach {unreached} servers"));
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
