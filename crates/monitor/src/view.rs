//! All that the leader tells of its cluster, and whether that cluster is whole.

use std::time::Duration;

use ramkeep_wire::coordinator::{
    ClusterStatus, CoordinatorReport, PowerLoss, ServerReport, ServerState, TabletState,
};
use ramkeep_wire::moves::MovesReport;
use ramkeep_wire::{Ballot, ListVersion, ProtocolVersion};

use crate::domains::Domains;

/// A coordinator that the leader has not heard for this long does not follow.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(1);
/// Nor does one that lacks so many slots.
const MAX_SLOTS_BEHIND: u64 = 64;

/// The leader's answers of one moment.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// Servers, tablets and recoveries.
    pub status: Box<ClusterStatus>,
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The cluster version.
    pub version: ProtocolVersion,
    /// The logs that wait for an operator after a power failure.
    pub power_losses: Vec<PowerLoss>,
    /// `None` in a cluster of version 12.
    pub domains: Option<Domains>,
    /// `None` in a cluster of version 12.
    pub moves: Option<MovesReport>,
}

impl ClusterView {
    /// The living servers, and those whose recovery is not over.
    pub fn shown_servers(&self) -> impl Iterator<Item = &ServerReport> {
        self.status.servers.iter().filter(|one| {
            let mut recoveries = self.status.recoveries.iter();
            one.entry.state != ServerState::Crashed
                || recoveries.any(|of| of.master == one.entry.server)
        })
    }

    /// Whether a coordinator is the leader, or keeps up with it.
    pub fn follows(&self, one: &CoordinatorReport) -> bool {
        let is_heard = one.silent_us.is_some_and(|us| Duration::from_micros(us) < FOLLOWS_WITHIN);
        let is_near =
            one.decided.is_some_and(|slot| slot + MAX_SLOTS_BEHIND >= self.status.decided);
        one.peer == self.status.leader || (is_heard && is_near)
    }

    /// What keeps the cluster from being whole, so that no other process should stop. Reports of
    /// servers count only if they know the server list `since`.
    pub fn lack(&self, since: ListVersion) -> Option<String> {
        let status = &self.status;
        let mut members = status.coordinators.iter().filter(|one| one.member);
        if let Some(one) = members.find(|one| !self.follows(one)) {
            return Some(format!("coordinator {} does not follow", one.peer.0));
        }
        if let Some(one) = status.recoveries.first() {
            return Some(format!("server {} is being recovered", one.master));
        } else if status
            .count_tablets(|state| matches!(state, TabletState::Down | TabletState::Recovering))
            > 0
        {
            return Some("tablets are down".to_owned());
        }
        let mut living =
            status.servers.iter().filter(|one| one.entry.state != ServerState::Crashed);
        let lacking = living.find_map(|one| {
            let lack = match one.heartbeat.as_ref().filter(|report| report.list >= since) {
                _ if one.entry.state == ServerState::Joining => "is joining",
                None => "has not reported yet",
                Some(report) if report.master.is_some_and(|one| one.under_replicated > 0) => {
                    "has segments that lack a copy"
                }
                Some(_) => return None,
            };
            Some(format!("server {} {lack}", one.entry.server))
        });
        let shortage =
            || status.shortages.iter().find(|one| one.is_now).map(|one| one.text.clone());
        lacking.or_else(shortage)
    }
}
