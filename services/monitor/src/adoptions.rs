//! Crashed masters whose standbys have taken over, and are still copying their data.
//!
//! # Invariants
//! 1. The leader's status shows every master that [may be adopted](may_be_adopted). The checks that
//!    protect data use only that status, so a standby that does not answer cannot hide an adoption.
//! 2. An adoption is named only if the leader or the standby reports the takeover.

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, ServerEntry, ServerState};
use ramkeep_wire::moves::MovesReport;
use ramkeep_wire::standby::Absorbing;
use serde_json::{Value, json};

use crate::figures::size_text;
use crate::{ClusterView, Process};

/// Whether a crashed master has no tablets, and is not recovered. Either its standby is copying its
/// data, or it had no tablets and is not fenced yet.
pub fn may_be_adopted(status: &ClusterStatus, entry: &ServerEntry) -> bool {
    entry.state == ServerState::Crashed
        && entry.roles.master
        && !entry.recovered
        && status.tablets.iter().all(|tablets| tablets.owner != entry.server)
        && status.recoveries.iter().all(|recovery| recovery.master != entry.server)
}

/// The masters that [may be adopted](may_be_adopted), by id.
pub fn possibly_adopted(status: &ClusterStatus) -> impl Iterator<Item = ServerId> {
    let entries = status.servers.iter().map(|server| &server.entry);
    entries.filter(|entry| may_be_adopted(status, entry)).map(|entry| entry.server)
}

/// The crashed masters whose standbys have taken over, and are still copying.
pub fn adopted(status: &ClusterStatus) -> impl Iterator<Item = ServerId> {
    possibly_adopted(status).filter(|master| has_lost_tablets(status, *master))
}

/// Whether the tablets of a crashed master were given to new owners.
pub(crate) fn has_lost_tablets(status: &ClusterStatus, master: ServerId) -> bool {
    let mut ended = status.recovered.iter();
    ended.any(|recovery| recovery.master == master && recovery.moments.planned_us.is_some())
}

/// The data of a crashed master on its way into the log of its standby.
#[derive(Clone, Debug)]
pub struct Adoption {
    pub master: ServerId,
    /// The standby, and what it has yet to do. `None` if no server reports that it is copying.
    pub progress: Option<(ServerId, Absorbing)>,
    /// The obstacle to the moves that the standby needs.
    pub obstacle: Option<String>,
}

impl Adoption {
    /// All adoptions, by the crashed master.
    pub fn of_view(view: &ClusterView, processes: &[Process]) -> Vec<Self> {
        Self::all(&view.status, Some(&view.moves), processes)
    }

    pub(crate) fn all(
        status: &ClusterStatus,
        moves: Option<&MovesReport>,
        processes: &[Process],
    ) -> Vec<Self> {
        let of = |master| {
            let progress = processes.iter().find_map(|process| {
                let (of, progress) = process.traffic()?.failover.adopted?;
                (of == master).then_some((ServerId(process.id), progress))
            });
            let needs_moves = progress.is_some_and(|(_, progress)| progress.excess > 0);
            let obstacle = moves.filter(|_| needs_moves).and_then(|moves| moves.obstacle.clone());
            let is_certain = progress.is_some() || has_lost_tablets(status, master);
            is_certain.then_some(Self { master, progress, obstacle })
        };
        possibly_adopted(status).filter_map(of).collect()
    }

    /// Why the copying waits. `None` if it goes on.
    pub fn wait(&self) -> Option<String> {
        let (_, Absorbing { excess, damaged, .. }) = self.progress?;
        if let Some(segment) = damaged {
            return Some(format!("it has found no intact replica of segment {segment}"));
        }
        let moving = format!("{} must first move to other masters", size_text(excess));
        match &self.obstacle {
            // The leader's obstacle may include this remedy, which the finding gives by itself.
            Some(why) => Some(format!(
                "{moving}, and the moves wait ({})",
                why.replace(": add a server", "")
            )),
            None => (excess > 0).then_some(moving),
        }
    }

    /// Formats the progress as text, without the reason for a wait.
    pub fn text(&self) -> String {
        let master = self.master;
        match self.progress {
            Some((by, Absorbing { left, .. })) => format!(
                "server {by} has taken over from server {master}, and has {} left to copy",
                size_text(left)
            ),
            None => format!("the data of server {master} is not copied to its new master yet"),
        }
    }

    pub fn json(&self) -> Value {
        let progress = self.progress.map(|(_, progress)| progress);
        json!({
            "master": self.master.0,
            "standby": self.progress.map(|(by, _)| by.0),
            "left": progress.map(|progress| progress.left),
            "excess": progress.map(|progress| progress.excess),
            "damaged_segment": progress.and_then(|progress| progress.damaged).map(|segment| segment.0),
            "waits": self.wait(),
        })
    }
}
