//! Holds back recoveries while a server that a rescue has missed may have newer data
//! (rule `lost-decision-bars-server`).
//!
//! Say that backup C goes down, and M writes on with backup B. A rescue that asks only C still takes
//! C's replica for the end of M's log. Once B has refused to join, the leader knows better, and must not
//! serve the old values from that replica.

use ramkeep_wire::coordinator::{RecoveryMoments, RecoveryReport};

use super::Recoveries;
use crate::core::view::LeaderView;

impl Recoveries {
    /// Records which recoveries must wait. A master that has worked under the rescued group is recovered
    /// as usual, so that an old directory which turns up late does not make each crash an outage.
    pub(super) fn hold_for_diverged(&mut self, view: &LeaderView<'_>) {
        let is_objected = !view.diverged.is_empty();
        planted::hook!(RECOVER_PAST_DIVERGED => let is_objected = false);
        for (master, progress) in &mut self.active {
            let is_unheard = view.state.recoveries().may_be_forgotten(*master)
                && !self.reports.contains_key(master);
            // A running server can send a heartbeat before it learns that it has diverged.
            let has_diverged = view.diverged.servers().any(|server| server == *master);
            progress.awaits_diverged = is_objected && (is_unheard || has_diverged);
            if progress.awaits_diverged {
                // Its place among the few searches that may run goes to another recovery.
                progress.end_search();
            }
        }
    }

    /// Puts the objection in the place of each offer of a loss, and of the phase of each held recovery.
    pub(super) fn show_objection(&self, view: &LeaderView<'_>, reports: &mut Vec<RecoveryReport>) {
        let Some(objection) = view.diverged.objection() else { return };
        let mut is_shown = false;
        for report in reports.iter_mut() {
            if report.missing.take().is_some() || self.active[&report.master].awaits_diverged {
                report.phase.clone_from(&objection);
                report.stuck = true;
                is_shown = true;
            }
        }
        // The old values may be served already. The cluster must not look whole then.
        if !is_shown && let Some(master) = view.diverged.servers().next() {
            reports.push(RecoveryReport {
                master,
                phase: objection,
                stuck: true,
                tablets: 0,
                since_us: 0,
                missing: None,
                moments: RecoveryMoments::default(),
            });
        }
    }
}
