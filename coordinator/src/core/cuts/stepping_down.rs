//! A leader whose own links fail lets another coordinator lead.
//!
//! # Invariants
//! 1. A coordinator steps down at most once in [`STEP_DOWN_EVERY`]. So if all have the same fault,
//!    one of them stays, and names the links.

use crate::consensus::time;
use crate::core::Coordinator;
use crate::limits::STEP_DOWN_EVERY;

/// The fault counts as the leader's if it alone cannot reach so many servers.
const MIN_UNREACHED: usize = 2;

impl Coordinator {
    /// Steps down if taking out servers cannot end a cut, and the fault is this leader's.
    pub(in crate::core) fn step_down_if_cut_off(&mut self) {
        let cuts = &self.leader.cuts;
        if cuts.obstacle.is_none() || self.now < self.may_step_down_at {
            return;
        }
        let reported = |to| cuts.named.iter().any(|link| link.from.is_some() && link.to == to);
        let unreached = cuts.named.iter().filter(|link| !reported(link.to)).count();
        let is_stopping = self.now < self.leader.holds_crashes_until;
        if unreached < MIN_UNREACHED || is_stopping || self.consensus.node().members().len() < 2 {
            return;
        }
        tracing::warn!("stepping down, because only this leader cannot reach {unreached} servers");
        self.may_step_down_at = self.now + STEP_DOWN_EVERY;
        self.consensus.node_mut().step_down(time(self.now));
    }
}
