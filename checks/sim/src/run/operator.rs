//! The simulated operator, who accepts losses beyond the promise. The remaining data must then be
//! served.
//!
//! Within the promise, the operator accepts only what the leader cannot know to be harmless: a shorter end, and a
//! power loss with an absent backup. The checks of the run stay on, and find any write that this loses.

use std::time::Duration;

use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::{AcceptedLoss, RecoveryReport, Request};

use super::Run;
use crate::node::SimNode;

/// How long after the faults the operator looks for stuck recoveries.
const OPERATOR_DELAY: Duration = Duration::from_secs(10);

impl Run {
    /// The leader's reports on recoveries.
    pub(super) fn recoveries(&self) -> Vec<RecoveryReport> {
        let leader = self.world.leader();
        let leader = leader.and_then(|machine| self.world.coordinator(machine));
        leader.map_or_else(Vec::new, |leader| leader.core().recovery_reports())
    }

    /// Whether a loss ends a log before an end that was planned. Only runs with disks can tell.
    pub(super) fn shortens_decided_end(&self, accepted: &AcceptedLoss) -> bool {
        self.world.ledger.as_ref().is_some_and(|ledger| ledger.shortens_decided_end(accepted))
    }

    /// Whether a recovery may wait for this loss although the faults were within the promise.
    fn is_doubt(&self, phase: &str, loss: &AcceptedLoss, has_waited: bool) -> bool {
        // Other power losses are left to the operator of `power/verdict.rs`.
        let lacks_backup = phase.contains("going on without an absent backup")
            && (self.world.accepts_power_losses || self.shortens_decided_end(loss));
        phase.starts_with("only a shorter log is left") || (lacks_backup && has_waited)
    }

    /// Accepts the loss that blocks a recovery, if one is stuck.
    pub(super) fn give_up_losses(&mut self, now: Micros) {
        let has_waited = now >= self.quiet_since + OPERATOR_DELAY;
        let gives_up = self.beyond && has_waited;
        let lost = self.recoveries().into_iter().find_map(|report| {
            let loss = report.missing.filter(|_| report.stuck)?;
            let loss = AcceptedLoss { master: report.master, loss };
            let is_doubt = !self.beyond && self.is_doubt(&report.phase, &loss, has_waited);
            (gives_up || is_doubt).then_some(loss)
        });
        let process = self.admins.first();
        let process = process.and_then(|admin| self.world.machines[*admin].process);
        let (Some(accepted), Some(process)) = (lost, process) else {
            return;
        };
        if gives_up && !self.report.gave_up {
            self.check_consistency();
            self.report.gave_up = true;
        }
        self.world.with(process, |node, context| {
            if let SimNode::Admin(admin) = node
                && admin.driver.is_idle()
            {
                admin.driver.ask_for(Request::AcceptLoss(accepted));
                admin.drive(context);
            }
        });
    }
}
