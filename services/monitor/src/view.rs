//! The leader's view of its cluster.

use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{
    ClusterStatus, FailureReport, Headroom, LossRecord, PowerLoss, ServerReport, ServerState,
};
use ramkeep_wire::copies::Redundancy;
use ramkeep_wire::moves::MovesReport;
use ramkeep_wire::{Ballot, PeerId, ProtocolVersion, ServerId};

use crate::adoptions::may_be_adopted;
use crate::domains::Domains;

/// The leader's responses to one round of queries.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// Servers, tablets and recoveries.
    pub status: Box<ClusterStatus>,
    pub ballot: Ballot,
    pub version: ProtocolVersion,
    /// The logs that wait for an operator after a power failure.
    pub power_losses: Vec<PowerLoss>,
    /// The losses that were accepted, the oldest first.
    pub losses: Vec<LossRecord>,
    /// The directories of crashed servers that no live server has brought back.
    pub directories: Vec<(ServerId, String)>,
    /// The failure domains.
    pub domains: Domains,
    /// The moves and drains.
    pub moves: MovesReport,
    /// The links and servers that fail.
    pub failures: FailureReport,
    /// How many backups the writes reach.
    pub redundancy: Redundancy,
    /// The disks, journals and clocks that fail.
    pub checkups: CheckupReport,
    /// How much more data the cluster takes, if the leader can tell.
    pub headroom: Option<Headroom>,
}

impl ClusterView {
    /// Whether so few servers run that writes get fewer than k backups.
    pub fn is_degraded(&self) -> bool {
        self.redundancy.of_new_writes < self.status.settings.replicas
    }

    /// Whether a coordinator answers, but stores no decisions.
    pub fn has_hung_journal(&self, peer: PeerId) -> bool {
        self.checkups.journals.iter().any(|(id, _)| *id == peer)
    }

    /// The live servers, and those whose recovery or adoption is not over.
    pub fn shown_servers(&self) -> impl Iterator<Item = &ServerReport> {
        self.status.servers.iter().filter(|server| {
            let mut recoveries = self.status.recoveries.iter();
            server.entry.state != ServerState::Crashed
                || recoveries.any(|recovery| recovery.master == server.entry.server)
                || may_be_adopted(&self.status, &server.entry)
        })
    }
}
