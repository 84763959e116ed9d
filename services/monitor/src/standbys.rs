//! Predicts the failover of each master: a takeover by its standby, or a scattered recovery.
//!
//! # Invariants
//! 1. A standby counts as ready only if the leader would choose it, as far as the reports show that.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, MasterStats, ServerReport};
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::standby::{
    FailoverReport, FollowProgress, Readiness, StandbyState, moves_can_spread,
};
use serde_json::{Value, json};

use crate::figures::up_servers;
use crate::health::Evidence;
use crate::outage::{OutageFactors, expected_outage};
use crate::{ClusterView, Process};

/// Whether a master has a standby that would take over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StandbyStatus {
    /// This server would take over.
    Ready(ServerId, FollowProgress),
    /// This server is appointed, but would not take over, for this reason.
    NotReady(ServerId, FollowProgress, String),
    /// The master wants one and has none, for this reason.
    Missing(String),
    /// The master has less data than `--standby-from`.
    NotNeeded,
    /// The master has `--standby-from never` or no backups.
    Off,
    /// The master has not answered.
    Unknown,
}

impl StandbyStatus {
    /// The name of the state in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Ready(..) => "ready",
            Self::NotReady(..) => "not_ready",
            Self::Missing(_) => "missing",
            Self::NotNeeded => "not_needed",
            Self::Off => "off",
            Self::Unknown => "unknown",
        }
    }

    pub fn appointed(&self) -> Option<(ServerId, FollowProgress)> {
        match self {
            Self::Ready(server, progress) | Self::NotReady(server, progress, _) => {
                Some((*server, *progress))
            }
            _ => None,
        }
    }

    /// Why no standby would take over. `None` if one would.
    pub fn obstacle(&self) -> Option<&str> {
        match self {
            Self::Ready(..) => None,
            Self::NotReady(_, _, why) | Self::Missing(why) => Some(why),
            Self::NotNeeded => Some("it has less data than --standby-from"),
            Self::Off => Some("standbys are off"),
            Self::Unknown => Some("it has not answered"),
        }
    }

    pub fn text(&self) -> String {
        match self {
            Self::Ready(server, progress) => match progress.readiness {
                Some(Readiness::NeedsMoves) => {
                    format!("server {server} is ready, and would pass data on to other masters")
                }
                _ => format!("server {server} is ready"),
            },
            Self::NotReady(server, _, why) => format!("server {server} is not ready: {why}"),
            Self::Unknown => "unknown: it has not answered".to_owned(),
            _ => format!("none: {}", self.obstacle().unwrap_or_default()),
        }
    }
}

/// The predicted outcome of one master's crash.
#[derive(Clone, Debug)]
pub struct Failover {
    pub master: ServerId,
    /// Its live bytes.
    pub live: u64,
    pub standby: StandbyStatus,
    /// The outage after a kill. `None` without a report, without replicas to recover from, or if it
    /// needs a server.
    pub outage: Option<Duration>,
    /// Whether too few servers would remain, so that the outage lasts until another starts.
    pub needs_server: bool,
}

impl Failover {
    /// Predicts the failover of each master that is up, by id.
    pub fn of_view(view: &ClusterView, processes: &[Process]) -> Vec<Self> {
        Self::all(&view.status, &Evidence::of_view(view, processes))
    }

    pub(crate) fn all(status: &ClusterStatus, evidence: &Evidence<'_>) -> Vec<Self> {
        let Evidence { domains, processes, redundancy, .. } = *evidence;
        let minimum = redundancy.map_or(status.settings.replicas, |known| known.min_replicas);
        let masters = || up_servers(status).filter(|server| server.entry.roles.master);
        let ids = BTreeSet::from_iter(masters().map(|server| server.entry.server));
        // Machines have no ids here, but by default each is a failure domain.
        let groups = domains.iter().flat_map(|all| all.servers.values());
        let machines = groups.filter(|group| group.iter().any(|id| ids.contains(id))).count();
        let of = |master: &ServerReport| {
            let standby = standby_of(master, status, processes);
            let behind = match standby {
                StandbyStatus::Ready(_, progress) => Some(progress.behind),
                _ => None,
            };
            let is_known = standby != StandbyStatus::Unknown && status.settings.replicas > 0;
            // The crashed master takes no share of its own recovery.
            let machines = machines.min(ids.len() - 1) as u64;
            let needs_server = status.settings.replicas > 0
                && !(has_successor(master, status, minimum) && could_be_replayed(master, status));
            let outage = stats(master).filter(|_| is_known && !needs_server).map(|stats| {
                let factors = OutageFactors::of(&stats, &status.settings);
                expected_outage(OutageFactors { machines, behind, ..factors })
            });
            let live = stats(master).map_or(0, |stats| stats.live);
            Self { master: master.entry.server, live, standby, outage, needs_server }
        };
        masters().map(of).collect()
    }

    /// Whether a standby would take over.
    pub fn is_ready(&self) -> bool {
        matches!(self.standby, StandbyStatus::Ready(..))
    }

    pub fn json(&self) -> Value {
        let appointed = self.standby.appointed();
        let progress = appointed.map(|(_, progress)| progress);
        json!({
            "master": self.master.0,
            "state": self.standby.name(),
            "standby": appointed.map(|(server, _)| server.0),
            "behind": progress.map(|progress| progress.behind),
            "needs_moves": progress.is_some_and(|progress| progress.readiness == Some(Readiness::NeedsMoves)),
            "reason": self.standby.obstacle(),
            "needs_server": self.needs_server,
            "expected_outage_ms": self.outage.map(|outage| outage.as_millis() as u64),
        })
    }
}

fn stats(server: &ServerReport) -> Option<MasterStats> {
    server.heartbeat.as_ref()?.master
}

/// Whether the other masters have memory for this one's data. One that has not reported may have.
fn could_be_replayed(master: &ServerReport, status: &ClusterStatus) -> bool {
    let others = up_servers(status)
        .filter(|server| server.entry.roles.master && server.entry.server != master.entry.server);
    let room = others
        .map(|server| stats(server).map_or(u64::MAX, |stats| stats.room))
        .fold(0, u64::saturating_add);
    stats(master).is_none_or(|stats| MemoryAccount::from_stats(&stats).taken() <= room)
}

/// Whether another master would still have enough backups after the crash of this one.
fn has_successor(master: &ServerReport, status: &ClusterStatus, min_replicas: u8) -> bool {
    let others = || up_servers(status).filter(|server| server.entry.server != master.entry.server);
    let backups = others().filter(|server| server.entry.roles.backup).count();
    others()
        .map(|server| server.entry.roles)
        .any(|roles| roles.master && backups - usize::from(roles.backup) >= min_replicas.into())
}

fn report_of(server: ServerId, processes: &[Process]) -> Option<&FailoverReport> {
    let mut own = processes.iter().filter(|process| process.id == server.0);
    own.find_map(Process::traffic).map(|traffic| &traffic.failover)
}

fn standby_of(
    master: &ServerReport,
    status: &ClusterStatus,
    processes: &[Process],
) -> StandbyStatus {
    let Some(report) = report_of(master.entry.server, processes) else {
        return StandbyStatus::Unknown;
    };
    let (standby, progress) = match &report.standby {
        StandbyState::Off => return StandbyStatus::Off,
        StandbyState::NotNeeded => return StandbyStatus::NotNeeded,
        StandbyState::Missing(why) => return StandbyStatus::Missing(why.clone()),
        StandbyState::Appointed(standby, progress) => (*standby, *progress),
    };
    let theirs = report_of(standby, processes);
    let was_queried =
        processes.iter().any(|process| process.role == "server" && process.id == standby.0);
    let is_small = stats(master).is_none_or(|own| own.live < status.settings.segment_size.into());
    let why = match progress.readiness {
        _ if up_servers(status).all(|server| server.entry.server != standby) => "it has crashed",
        _ if was_queried && theirs.is_none() => "it does not answer",
        _ if report.adopted.is_some() => "this master is copying the data of a crashed one",
        _ if theirs.is_some_and(|report| report.adopted.is_some()) => {
            "it is copying the data of a crashed master"
        }
        None if progress.behind > 0 => "it has indexed too few of the segments",
        None if is_small => "the log has no closed segment yet",
        None => "it is ending a takeover, or both logs together have too many segments",
        Some(Readiness::NeedsMoves) if !fits_elsewhere(master, status) => {
            "it lacks memory, and so do the other masters"
        }
        Some(_) => return StandbyStatus::Ready(standby, progress),
    };
    StandbyStatus::NotReady(standby, progress, why.to_owned())
}

/// Whether the other masters have room for this one's data, and for moving it.
fn fits_elsewhere(master: &ServerReport, status: &ClusterStatus) -> bool {
    let others = up_servers(status).filter(|server| server.entry.server != master.entry.server);
    let takes = stats(master).map_or(0, |own| MemoryAccount::from_stats(&own).taken());
    moves_can_spread(takes, others.filter_map(stats).map(|stats| (stats.room, stats.memory)))
}
