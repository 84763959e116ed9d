//! The read-only view of the cluster that all recoveries share.

use std::collections::BTreeMap;

use ramkeep_wire::{BootId, ListVersion, Micros, ServerId};

use super::end::CrashedBackups;
use super::partitions::Partitioning;
use super::projection::Projection;
use super::search::LiveBackup;
use crate::core::cuts::{Cuts, LinkWatch};
use crate::core::detector::FailureDetector;
use crate::core::moves::TableSizes;
use crate::core::standbys::Standbys;
use crate::core::view::LeaderView;
use crate::state::State;

/// The cluster as recoveries see it.
#[derive(Clone)]
pub(super) struct RecoveryView<'a> {
    pub(super) state: &'a State,
    pub(super) detector: &'a FailureDetector,
    pub(super) cuts: &'a Cuts,
    pub(super) now: Micros,
    /// The newest list that all live backups are known to have.
    pub(super) known: Option<ListVersion>,
    pub(super) backups: BTreeMap<ServerId, BootId>,
    /// The backups that a write needs among these.
    pub(super) copies: u8,
    pub(super) partitioning: Partitioning,
    pub(super) accepts_power_losses: bool,
    pub(super) standbys: &'a Standbys,
    pub(super) sizes: &'a TableSizes,
    /// Predicted reports that stand in for the servers' last ones.
    pub(super) projection: Option<&'a Projection>,
}

impl<'a> RecoveryView<'a> {
    pub(super) fn new(view: &LeaderView<'a>) -> Self {
        let servers = view.state.servers().iter();
        let backups = servers.filter(|(_, s)| s.roles.backup && !s.is_crashed());
        Self {
            state: view.state,
            detector: view.detector,
            cuts: view.cuts,
            now: view.now,
            known: view.detector.known_to_backups(view.state),
            backups: backups.map(|(id, server)| (id, server.boot)).collect(),
            copies: view.state.required_backups(|_| true),
            partitioning: view.policy.partitioning,
            accepts_power_losses: view.policy.accepts_power_losses,
            standbys: view.standbys,
            sizes: view.sizes,
            projection: None,
        }
    }

    /// Whether all live backups know of this master's crash, and so refuse it.
    pub(super) fn is_known_crashed(&self, master: ServerId) -> bool {
        let found = self.state.servers().by_id(master);
        found.is_some_and(|dead| dead.crashed_in <= self.known)
    }

    /// The live backups, as the search for the end of this master's log sees them.
    pub(super) fn live_backups(&self, master: ServerId) -> BTreeMap<ServerId, LiveBackup> {
        let servers = self.state.servers();
        let crashed_in = servers.by_id(master).and_then(|dead| dead.crashed_in);
        let seen = self.backups.iter().map(|(server, boot)| {
            let is_unreachable = self.cuts.links(*server).is_some_and(LinkWatch::is_unreachable);
            let confirmed = self.detector.known_to(*server);
            let enlisted = servers.by_id(*server).map(|found| found.enlisted_in);
            let is_on_probation = self.cuts.is_on_probation(*server);
            let live = LiveBackup {
                boot: *boot,
                refuses: confirmed >= crashed_in,
                is_new: enlisted > crashed_in,
                is_on_probation,
                is_cut_off: is_unreachable && is_on_probation,
            };
            (*server, live)
        });
        seen.collect()
    }

    /// Updates what is known of the backups that held this master's replicas and have crashed.
    pub(super) fn update_crashed_backups(&self, master: ServerId, gone: &mut CrashedBackups) {
        let servers = self.state.servers();
        let joined = servers.by_id(master).map(|dead| dead.enlisted_in);
        gone.backups = self.crashed_backups(master);
        // Each directory counts once, for its last successor. A server that crashed before it
        // learned its id left the former owner's id there, so two servers may name that. The one
        // that is back is the successor.
        let away = servers.away();
        let mut successors = BTreeMap::new();
        for (id, server) in servers.iter() {
            let successor = server.replaces.map(|former| successors.entry(former).or_insert(id));
            if let Some(successor) = successor.filter(|successor| away.contains(*successor)) {
                *successor = id;
            }
        }
        let crashed_in = |id: &ServerId| {
            let server = servers.by_id(*id).filter(|_| !successors.contains_key(id))?;
            let is_last = |former| successors.get(&former) == Some(id);
            server.crashed_in.filter(|_| server.replaces.is_none_or(is_last))
        };
        gone.crashed_in = gone.backups.iter().filter_map(crashed_in).collect();
        gone.may_hold_short_head = self.state.short_heads(master).any(|head| {
            gone.crashed_in.iter().filter(|crashed| **crashed > head.since).count() >= head.backups
        });
        let crash = servers.by_id(master).and_then(|dead| dead.crashed_in);
        gone.has_failed_since_crash =
            servers.iter().any(|(_, server)| server.roles.backup && server.crashed_in > crash);
        gone.has_rebooted = servers.iter().any(|(_, server)| {
            let former = server.replaces.and_then(|former| servers.by_id(former));
            former.is_some_and(|former| former.boot != server.boot && former.crashed_in > joined)
        });
    }

    /// Crashed backups whose frames no live server has taken over, and that may hold replicas of
    /// this master. A backup that crashed before the master enlisted holds none.
    fn crashed_backups(&self, master: ServerId) -> Vec<ServerId> {
        let servers = self.state.servers();
        let joined = servers.by_id(master).map(|dead| dead.enlisted_in);
        let may_hold = |server: &ServerId| {
            let crashed = servers.by_id(*server).and_then(|backup| backup.crashed_in);
            *server != master && joined.is_none_or(|joined| crashed > Some(joined))
        };
        servers.away().into_iter().filter(may_hold).collect()
    }
}
