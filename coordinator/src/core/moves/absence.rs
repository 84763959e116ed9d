//! Delays balancing while the cluster is degraded. It needs another server anyway, and data that the
//! survivors exchanged meanwhile would have to move a second time.

use ramkeep_wire::Micros;
use ramkeep_wire::moves::Balancing;

use super::fills::{Fills, MasterFill};
use super::thresholds::{DELAY_FREE_DIVISOR, MISSING_SERVER_DELAY};
use crate::core::view::LeaderView;

/// The reason for the delay, for operators.
pub(super) const AWAITS_SERVER: &str =
    "a server is missing, and has five minutes to return; `ramkeep balance now` does not wait";

/// The end of the delay, while the cluster is degraded.
#[derive(Debug, Default)]
pub(super) struct ServerAbsence(Option<Micros>);

impl ServerAbsence {
    pub(super) fn observe(&mut self, view: &LeaderView<'_>) {
        let is_degraded = view.state.required_backups(|_| true) < view.state.replicas();
        self.0 = is_degraded.then(|| self.0.unwrap_or(view.now + MISSING_SERVER_DELAY));
    }

    /// Ends the delay, because an operator has asked for balancing.
    pub(super) fn end_delay(&mut self) {
        self.0 = Some(Micros(0));
    }

    /// Whether no move should even out these masters. A drain goes on.
    pub(super) fn delays_balancing(&self, view: &LeaderView<'_>, fills: &Fills) -> bool {
        // `MasterFill::drains` is also set for a master that is only too small, which is no reason to hurry.
        let draining = view.state.moves().draining();
        let can_wait = |master: &MasterFill| {
            !draining.contains(&master.server)
                && master.free >= master.taken.saturating_add(master.free) / DELAY_FREE_DIVISOR
        };
        self.0.is_some_and(|until| view.now < until)
            && view.state.moves().balancing() == Some(Balancing::On)
            && view.standbys.overfull().is_none()
            && fills.masters.iter().all(can_wait)
    }
}
