//! The read-only view of the cluster that all recoveries share.

use std::collections::BTreeMap;

use ramkeep_wire::{BootId, ListVersion, Micros, ServerId};

use super::end::CrashedBackups;
use super::partitions::Partitioning;
use super::search::LivingBackup;
use crate::core::detector::Liveness;
use crate::core::standbys::Standbys;
use crate::state::State;

/// The cluster as recoveries see it.
pub(super) struct RecoveryView<'a> {
    pub(super) state: &'a State,
    pub(super) watches: &'a BTreeMap<ServerId, Liveness>,
    pub(super) now: Micros,
    /// The newest list that all living backups are known to have.
    pub(super) known: Option<ListVersion>,
    pub(super) backups: BTreeMap<ServerId, BootId>,
    pub(super) partitioning: Partitioning,
    pub(super) accepts_power_losses: bool,
    pub(super) standbys: &'a Standbys,
    /// Whether all coordinators follow the leader, so that moves may begin.
    pub(super) can_move: bool,
}

impl RecoveryView<'_> {
    /// Whether this master gets nothing more from any living backup.
    pub(super) fn is_known_crashed(&self, master: ServerId) -> bool {
        let found = self.state.servers().by_id(master);
        found.is_some_and(|dead| dead.crashed_in <= self.known)
    }

    pub(super) fn is_on_probation(&self, server: ServerId) -> bool {
        self.watches.get(&server).is_some_and(|watch| watch.links.is_on_probation())
    }

    /// The living backups, as the search for the end of this master's log sees them.
    pub(super) fn living_backups(&self, master: ServerId) -> BTreeMap<ServerId, LivingBackup> {
        let servers = self.state.servers();
        let crashed_in = servers.by_id(master).and_then(|dead| dead.crashed_in);
        let seen = self.backups.iter().map(|(server, boot)| {
            let watch = self.watches.get(server);
            let is_deaf = watch.is_some_and(|watch| watch.links.is_deaf());
            let confirmed = watch.map(|watch| watch.confirmed);
            let enlisted = servers.by_id(*server).map(|found| found.enlisted_in);
            let living = LivingBackup {
                boot: *boot,
                refuses: confirmed >= crashed_in,
                is_new: enlisted > crashed_in,
                is_cut_off: is_deaf && self.is_on_probation(*server),
            };
            (*server, living)
        });
        seen.collect()
    }

    /// Updates what is known of the backups that held this master's replicas and have crashed.
    pub(super) fn note_gone(&self, master: ServerId, gone: &mut CrashedBackups) {
        let servers = self.state.servers();
        let joined = servers.by_id(master).map(|dead| dead.enlisted_in);
        gone.backups = self.crashed_backups(master);
        // Each directory counts once, for its last heir. A server that crashed before it learned its
        // id left the former owner's there, so two may name that. The one that is back is the heir.
        let away = servers.away();
        let mut heirs = BTreeMap::new();
        for (id, server) in servers.iter() {
            let heir = server.replaces.map(|former| heirs.entry(former).or_insert(id));
            if let Some(heir) = heir.filter(|heir| away.contains(*heir)) {
                *heir = id;
            }
        }
        let crashed_in = |id: &ServerId| {
            let server = servers.by_id(*id).filter(|_| !heirs.contains_key(id))?;
            let is_last = |former| heirs.get(&former) == Some(id);
            server.crashed_in.filter(|_| server.replaces.is_none_or(is_last))
        };
        gone.crashed_in = gone.backups.iter().filter_map(crashed_in).collect();
        gone.has_rebooted = servers.iter().any(|(_, server)| {
            let former = server.replaces.and_then(|former| servers.by_id(former));
            former.is_some_and(|former| former.boot != server.boot && former.crashed_in > joined)
        });
    }

    /// Crashed backups whose frames no living server has taken over, and that may hold replicas of
    /// this master. A backup that crashed before the master enlisted holds none.
    fn crashed_backups(&self, master: ServerId) -> Vec<ServerId> {
        let servers = self.state.servers();
        let joined = servers.by_id(master).map(|dead| dead.enlisted_in);
        let may_hold = |server: &ServerId| {
            let crashed = servers.by_id(*server).and_then(|one| one.crashed_in);
            *server != master && joined.is_none_or(|joined| crashed > Some(joined))
        };
        servers.away().into_iter().filter(may_hold).collect()
    }
}
