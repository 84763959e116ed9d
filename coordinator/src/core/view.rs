//! The read-only view from which the leader plans recoveries and moves.

use std::time::Duration;

use paxos::Slot;
use ramkeep_wire::Micros;

use super::backoff::FailedAddresses;
use super::checkups::Checkups;
use super::cuts::Cuts;
use super::detector::FailureDetector;
use super::moves::TableSizes;
use super::recovery::Partitioning;
use super::standbys::Standbys;
use crate::state::{DivergedServers, State};

/// A coordinator that is silent for this long may have been lost with the crashed server.
const COORDINATOR_TIMEOUT: Duration = Duration::from_millis(150);

/// The operator's choices that apply while this coordinator leads.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderPolicy {
    /// How a crashed master's log is divided among recovery masters.
    pub(super) partitioning: Partitioning,
    /// Whether to accept what a power failure cut off without an operator.
    pub(super) accepts_power_losses: bool,
    /// Whether to turn balancing on if it was never set.
    pub(super) balances_by_default: bool,
    /// The minimum of backups, if this coordinator creates the cluster.
    pub(super) min_replicas: u8,
}

/// The replicated state, and the leader's observations of the other processes.
pub(super) struct LeaderView<'a> {
    pub(super) now: Micros,
    pub(super) state: &'a State,
    /// The last decision in `state`.
    pub(super) applied: Slot,
    pub(super) policy: LeaderPolicy,
    pub(super) node: &'a paxos::Node,
    /// A coordinator that has answered within this time follows no other leader.
    pub(super) leader_lease: Duration,
    pub(super) detector: &'a FailureDetector,
    pub(super) cuts: &'a Cuts,
    pub(super) checkups: &'a Checkups,
    pub(super) addresses: &'a FailedAddresses,
    pub(super) standbys: &'a Standbys,
    pub(super) sizes: &'a TableSizes,
    pub(super) diverged: &'a DivergedServers,
}

impl LeaderView<'_> {
    /// Whether a coordinator seems to be lost.
    pub(super) fn lacks_coordinator(&self) -> bool {
        let mut members = self.node.members().into_iter();
        members.any(|member| member.silent.is_none_or(|silent| silent >= COORDINATOR_TIMEOUT))
    }

    /// Whether enough coordinators answer for a decision to follow soon.
    pub(super) fn has_majority(&self) -> bool {
        let members = self.node.members();
        let answers =
            |silent: Option<Duration>| silent.is_some_and(|time| time < self.leader_lease);
        2 * members.iter().filter(|member| answers(member.silent)).count() > members.len()
    }

    pub(super) fn needs_default_balancing(&self) -> bool {
        self.policy.balances_by_default && self.state.moves().balancing().is_none()
    }
}
