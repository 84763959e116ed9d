//! Delays balancing while the cluster is degraded, which means that too few servers are left for all copies.
//! Such a cluster needs another server anyway. If the remaining masters evened out their data meanwhile, that data
//! would move a second time when the server arrives.

use ramkeep_wire::Micros;
use ramkeep_wire::moves::Balancing;

use super::fills::{Fills, MasterFill};
use super::thresholds::{DELAY_FREE_DIVISOR, MISSING_SERVER_DELAY};
use crate::core::view::LeaderView;

/// The reason for the delay, for operators.
pub(super) const AWAITS_SERVER: &str = "a server is missing, so balancing waits up to five minutes for its \
     return: run `ramkeep balance now` to stop waiting";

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

    /// Whether the moves that even out the masters must wait. They do not wait if a master is being drained
    /// or is short of memory, or if an operator has run `balance now`.
    pub(super) fn delays_balancing(&self, view: &LeaderView<'_>, fills: &Fills) -> bool {
        // Do not use `MasterFill::drains` here. It is also set for a master that is only too small, and such
        // a master is no reason to end the delay.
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
