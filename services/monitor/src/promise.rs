//! The losses that the data survives, by where its copies are.
//!
//! With two backups, data should survive the loss of two servers or two racks. But the worst segment
//! decides. If one lies as below, the data survives the loss of two servers, and of only one rack:
//!
//! ```text
//! rack a: master, backup     rack b: backup     rack c: no copy
//! ```
//!
//! # Invariants
//! 1. Data counts as surviving no loss unless a master has counted its copies (rule
//!    `never-overstate-tolerance`). That includes adopted segments, whose copies no master counts.

use std::fmt;

use ramkeep_wire::ServerId;
use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{ClusterStatus, ServerReport, ServerState, TabletState};
use ramkeep_wire::copies::CopyCount;

use crate::adoptions::{has_lost_tablets, possibly_adopted};

/// The simultaneous losses, including disks, that every acknowledged write survives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Number of servers that may be lost.
    pub servers: usize,
    /// Number of whole failure domains that may be lost instead.
    pub domains: usize,
}

/// Why the data survives less than its servers allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// This master has crashed, and is not recovered yet.
    Recovery(ServerId),
    /// This master has crashed, and its standby is still copying its data.
    Adoption(ServerId),
    /// This master has not reported its copies to the leader.
    Unreported(ServerId),
    /// A segment of this master lacks a replica.
    Replicas(ServerId),
    /// Copies of a segment of this master share a failure domain.
    SharedDomain(ServerId),
    /// The copies on this backup do not reach its disk.
    Disk(ServerId),
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovery(id) => {
                write!(f, "the copies of server {id} are not counted until it is recovered")
            }
            Self::Adoption(id) => {
                write!(f, "the data of server {id} is still being copied after a takeover")
            }
            Self::Unreported(id) => write!(f, "server {id} has not reported its copies yet"),
            Self::Replicas(id) => {
                write!(f, "segments of server {id} lack a copy: if that lasts, add a server")
            }
            Self::Disk(id) => write!(f, "the copies on server {id} do not reach its disk"),
            Self::SharedDomain(id) => write!(
                f,
                "copies of server {id} share a failure domain: if that lasts, give the smallest \
                 domain more servers or more --frames"
            ),
        }
    }
}

/// The fault tolerance of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The losses survived with the current placement of the copies.
    pub survived: Losses,
    /// The losses survived with the best placement on these servers.
    pub possible: Losses,
    /// Why the two differ.
    pub shortfall: Option<Shortfall>,
}

impl Promise {
    /// `copies` are the masters' counts, by id.
    pub(crate) fn of(
        status: &ClusterStatus,
        possible: Losses,
        draining: &[ServerId],
        copies: &[(ServerId, CopyCount)],
    ) -> Self {
        let mut promise = Self { survived: possible, possible, shortfall: None };
        let is_lost = |state| matches!(state, TabletState::Down | TabletState::Recovering);
        if let Some(lost) = status.tablets.iter().find(|group| is_lost(group.state)) {
            promise.limit(Losses::default(), Shortfall::Recovery(lost.owner));
        }
        // An empty master counts if it may get tablets at any moment.
        let matters = |server: &&ServerReport| {
            let id = server.entry.server;
            server.entry.roles.master
                && server.entry.state == ServerState::Up
                && (!draining.contains(&id) || status.tablets.iter().any(|group| group.owner == id))
        };
        for master in status.servers.iter().filter(matters) {
            let found = copies.binary_search_by_key(&master.entry.server, |(id, _)| *id);
            match found {
                Ok(at) => promise.limit_by_count(master.entry.server, copies[at].1),
                Err(_) => promise.limit_by_heartbeat(master),
            }
        }
        for master in possibly_adopted(status) {
            let why = if has_lost_tablets(status, master) {
                Shortfall::Adoption(master)
            } else {
                Shortfall::Recovery(master)
            };
            promise.limit(Losses::default(), why);
        }
        promise
    }

    /// Leaves out the copies on the backups whose disks are slow or have failed.
    pub fn discount_disks(&mut self, status: &ClusterStatus, checkups: &CheckupReport) {
        let reports = status.servers.iter().filter_map(|server| server.heartbeat.as_ref());
        let holders = reports.filter(|report| report.backup.is_some_and(|stats| stats.used > 0));
        for bad in holders.filter(|it| checkups.disks.iter().any(|(id, _)| *id == it.server)) {
            let Losses { servers, domains } = self.survived;
            let left =
                Losses { servers: servers.saturating_sub(1), domains: domains.saturating_sub(1) };
            self.limit(left, Shortfall::Disk(bad.server));
        }
    }

    fn limit_by_count(&mut self, master: ServerId, count: CopyCount) {
        let most = Losses { servers: count.backups.into(), domains: count.domains.into() };
        if most.servers < self.possible.servers {
            self.limit(most, Shortfall::Replicas(master));
        } else {
            self.limit(most, Shortfall::SharedDomain(master));
        }
    }

    /// Limits the promise by a heartbeat, which only shows whether all copies are placed ideally.
    fn limit_by_heartbeat(&mut self, master: &ServerReport) {
        let id = master.entry.server;
        match master.heartbeat.as_ref().and_then(|report| report.master) {
            Some(stats) if stats.under_replicated == 0 => {}
            Some(_) => self.limit(Losses::default(), Shortfall::Replicas(id)),
            None => self.limit(Losses::default(), Shortfall::Unreported(id)),
        }
    }

    fn limit(&mut self, most: Losses, why: Shortfall) {
        let left = Losses {
            servers: self.survived.servers.min(most.servers),
            domains: self.survived.domains.min(most.domains),
        };
        if left != self.survived {
            self.survived = left;
            self.shortfall = Some(why);
        }
    }

    /// Whether every master has reported.
    pub fn is_known(&self) -> bool {
        !matches!(self.shortfall, Some(Shortfall::Unreported(_)))
    }
}
