//! Decides which tablets are served, and which take writes.
//!
//! The tablet map only says that a tablet's master is up. To answer a read, the master also needs a
//! lease from the backups of its head, and for a write it needs enough of them. So this file applies the
//! master's rules (`master/src/replication/{degraded,epochs,lease}.rs`) to the leader's reports. With
//! k = 2, they give:
//!
//! ```text
//!  the master's other backups      min-replicas 1   min-replicas 2
//!  two work                        reads, writes    reads, writes
//!  one works, one has crashed      reads, writes    reads
//!  one works, one is only silent   nothing          nothing
//!  none works                      nothing          nothing
//! ```
//!
//! # Invariants
//! 1. Every output takes a tablet's state from [`Availability`], never from the tablet map.
//!
//! # Limits
//! - A server that does not answer the caller counts as silent for the masters too.
//! - A master answers reads for up to one lease after it has lost its last backup.
//! - Room is not considered: a master that takes writes refuses those that do not fit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{
    ClusterStatus, FailingLink, RecoveryReport, ServerState, Tablet, TabletCount, TabletState,
};
use ramkeep_wire::disk::DiskState;

use crate::figures::up_servers;
use crate::health::Evidence;
use crate::{ClusterView, Process};

/// What a master that is up does for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterService {
    /// It serves reads and writes.
    Full,
    /// It holds its lease, but has fewer backups than a write needs.
    ReadOnly { working: usize, required: usize },
    /// It serves nothing.
    Unserved(UnservedCause),
}

/// Why a master that is up serves nothing. It prints as a clause about that master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnservedCause {
    /// The master itself is silent.
    NoAnswer,
    /// No backup is left to grant its lease.
    NoBackup,
    /// Its lease needs this backup, which is neither declared crashed nor replaceable.
    SilentBackup(ServerId),
}

impl fmt::Display for UnservedCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoAnswer => f.write_str("does not answer"),
            Self::NoBackup => f.write_str("has no backup to grant its lease"),
            Self::SilentBackup(id) => write!(f, "gets no lease from its backup, server {id}"),
        }
    }
}

/// The service of each master that is up.
#[derive(Clone, Debug, Default)]
pub struct Availability(BTreeMap<ServerId, MasterService>);

impl Availability {
    /// `processes` are those that were asked for their reports, if any.
    pub fn of_view(view: &ClusterView, processes: &[Process]) -> Self {
        Self::of(&view.status, &Evidence::of_view(view, processes))
    }

    pub(crate) fn of(status: &ClusterStatus, evidence: &Evidence<'_>) -> Self {
        let backups = BackupPool::of(status, evidence);
        let masters = up_servers(status).filter(|server| server.entry.roles.master);
        let ids = masters.map(|server| server.entry.server);
        Self(ids.map(|id| (id, backups.service_of(id))).collect())
    }

    /// `None` if the server is no master that is up.
    pub fn of_master(&self, server: ServerId) -> Option<MasterService> {
        self.0.get(&server).copied()
    }

    /// Whether any master takes writes.
    pub fn has_writer(&self) -> bool {
        self.0.values().any(|service| *service == MasterService::Full)
    }

    /// The state of a tablet for clients. It is normal exactly if it can be read.
    pub fn state(&self, tablet: &Tablet) -> TabletState {
        self.state_of(tablet.owner, tablet.state)
    }

    /// Whether a tablet is served, and its master has the backups for a write.
    pub fn is_writable(&self, tablet: &Tablet) -> bool {
        self.state(tablet) == TabletState::Normal
            && !matches!(self.of_master(tablet.owner), Some(MasterService::ReadOnly { .. }))
    }

    /// Why a tablet is down, with the phase of its recovery if that is among `recoveries`.
    pub fn reason(&self, tablet: &Tablet, recoveries: &[RecoveryReport]) -> Option<String> {
        let owner = tablet.owner;
        match (tablet.state, self.of_master(owner)) {
            (TabletState::Down | TabletState::Recovering, _) => {
                Some(match recoveries.iter().find(|report| report.master == owner) {
                    Some(report) => format!("server {owner} crashed: {}", report.phase),
                    None => format!("server {owner} crashed"),
                })
            }
            (TabletState::Normal, Some(MasterService::Unserved(cause))) => {
                Some(format!("server {owner} {cause}"))
            }
            _ => None,
        }
    }

    /// The leader's counts of tablets, with their states for clients.
    pub fn counts(&self, status: &ClusterStatus) -> impl Iterator<Item = TabletCount> {
        let groups = status.tablets.iter();
        groups.map(|group| TabletCount { state: self.state_of(group.owner, group.state), ..*group })
    }

    /// Counts the tablets whose state for clients is `wanted`.
    pub fn count(&self, status: &ClusterStatus, wanted: impl Fn(TabletState) -> bool) -> usize {
        self.counts(status).filter(|group| wanted(group.state)).map(|group| group.count).sum()
    }

    fn state_of(&self, owner: ServerId, mapped: TabletState) -> TabletState {
        match (mapped, self.of_master(owner)) {
            (TabletState::Normal, Some(MasterService::Unserved(_))) => TabletState::Down,
            _ => mapped,
        }
    }
}

/// The backups from which masters choose.
struct BackupPool<'a> {
    replicas: usize,
    min_replicas: usize,
    /// The backups that are neither declared crashed nor on probation.
    live: Vec<ServerId>,
    /// The servers that have not answered the caller.
    silent: BTreeSet<ServerId>,
    /// With `--sync-every 0`, a backup refuses all writes once its disk has failed. Otherwise it goes on.
    failed_disks: BTreeSet<ServerId>,
    failing_links: &'a [FailingLink],
}

impl<'a> BackupPool<'a> {
    fn of(status: &ClusterStatus, evidence: &Evidence<'a>) -> Self {
        let probation = evidence.failures.map_or(&[][..], |all| &all.probation);
        let entries = status.servers.iter().map(|server| &server.entry);
        let live = entries.filter(|entry| {
            entry.roles.backup
                && entry.state != ServerState::Crashed
                && !probation.contains(&entry.server)
        });
        let servers = evidence.processes.iter().filter(|process| process.role == "server");
        let silent = servers.filter(|process| process.is_silent());
        let disks = evidence.checkups.iter().flat_map(|report| &report.disks);
        let failed =
            disks.filter(|(_, vitals)| vitals.state == DiskState::Failed && vitals.holds_acks);
        Self {
            replicas: status.settings.replicas.into(),
            // A check whose evidence is missing finds nothing, so the lowest minimum is assumed.
            min_replicas: evidence.redundancy.map_or(1, |known| known.min_replicas).into(),
            live: live.map(|entry| entry.server).collect(),
            silent: silent.map(|process| ServerId(process.id)).collect(),
            failed_disks: failed.map(|(id, _)| *id).collect(),
            failing_links: evidence.failures.map_or(&[], |all| &all.links),
        }
    }

    fn service_of(&self, master: ServerId) -> MasterService {
        if self.silent.contains(&master) {
            return MasterService::Unserved(UnservedCause::NoAnswer);
        }
        let live = || self.live.iter().copied().filter(|backup| *backup != master);
        let answers = |backup: &ServerId| {
            let is_cut = |link: &FailingLink| link.from == Some(master) && link.to == *backup;
            !self.silent.contains(backup) && !self.failing_links.iter().any(is_cut)
        };
        let working = live().filter(answers).filter(|backup| !self.failed_disks.contains(backup));
        let working = working.take(self.replicas).count();
        // Only the server list lowers this number. With k = 0 it is 0, and the leader grants the lease.
        let required = live().take(self.replicas).count().max(self.min_replicas).min(self.replicas);
        if working >= required {
            return MasterService::Full;
        }
        // A head goes on with too few backups only if the missing ones have crashed or failed.
        match live().find(|backup| !answers(backup)) {
            Some(backup) => MasterService::Unserved(UnservedCause::SilentBackup(backup)),
            None if working == 0 => MasterService::Unserved(UnservedCause::NoBackup),
            None => MasterService::ReadOnly { working, required },
        }
    }
}
