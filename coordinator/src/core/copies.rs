//! Asks the masters where their copies are, for the promises of `status` and the reasons of drains.
//!
//! # Invariants
//! 1. Each backup that has crashed since a master counted is taken off that count (SAFETY 76).

use ramkeep_wire::copies::{CopyCount, DrainObstacle};
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{ListVersion, Micros, ProtocolVersion, ServerId};

use super::Coordinator;
use crate::limits::COPIES_HEARTBEATS;

/// What the leader knows of the copies of a living master.
#[derive(Debug, Default)]
pub(super) struct CopyWatch {
    count: Option<CopyCount>,
    /// The segments that lacked a copy when the master was asked last.
    under_replicated: u32,
    next_count: Micros,
}

impl Coordinator {
    /// A server has reported. Asks its master for a count if the last one may be outdated.
    pub(super) fn ask_for_copies(&mut self, server: ServerId) {
        let replicas = self.state.settings().map_or(0, |all| all.replicas);
        if replicas == 0 || self.state.cluster_version() < ProtocolVersion::V14 {
            return;
        }
        let pause = self.heartbeat_interval() * COPIES_HEARTBEATS;
        let Some(watch) = self.leader.watches.get_mut(&server) else {
            return;
        };
        let report = watch.heartbeat.as_ref().filter(|report| report.ready);
        let Some((list, stats)) = report.and_then(|one| Some((one.list, one.master?))) else {
            return;
        };
        let known = &mut watch.copies;
        let is_settled = |count: CopyCount| {
            count.list >= list && count.backups >= replicas && count.drain.is_none()
        };
        if known.count.is_some_and(is_settled)
            && known.under_replicated == stats.under_replicated
            && self.now < known.next_count
        {
            return;
        }
        known.under_replicated = stats.under_replicated;
        known.next_count = self.now + pause;
        self.order(server, OrderCommand::CountCopies);
    }

    /// A master has counted its copies.
    pub(super) fn copies_counted(&mut self, server: ServerId, count: CopyCount) {
        if let Some(watch) = self.leader.watches.get_mut(&server) {
            watch.copies.count = Some(count);
        }
    }

    /// The copies of each living master that has counted them for this leader.
    pub(super) fn copies(&self) -> Vec<(ServerId, CopyCount)> {
        let servers = self.state.servers().iter();
        let backups = servers.filter(|(_, one)| one.roles.backup);
        let crashes: Vec<ListVersion> = backups.filter_map(|(_, one)| one.crashed_in).collect();
        let without_crashed = |(server, count): (ServerId, CopyCount)| {
            let lost = crashes.iter().filter(|list| **list > count.list).count();
            let lost = u8::try_from(lost).unwrap_or(u8::MAX);
            let left = CopyCount {
                backups: count.backups.saturating_sub(lost),
                domains: count.domains.saturating_sub(lost),
                ..count
            };
            (server, left)
        };
        self.counts().map(without_crashed).collect()
    }

    fn counts(&self) -> impl Iterator<Item = (ServerId, CopyCount)> {
        let watches = self.leader.watches.iter();
        let living = watches.filter(|(server, _)| self.state.living(**server).is_ok());
        living.filter_map(|(server, watch)| Some((*server, watch.copies.count?)))
    }

    /// Why replicas stay on a draining server, and what would end that.
    pub(super) fn drain_obstacle(&self) -> Option<String> {
        let drains = |(server, _): &(ServerId, _)| self.state.moves().draining().contains(server);
        let (master, (draining, obstacle)) = self
            .counts()
            .find_map(|(master, count)| Some((master, count.drain.filter(drains)?)))?;
        let replicas = self.state.settings()?.replicas;
        let why = match obstacle {
            DrainObstacle::TooFewBackups => {
                format!("fewer than {replicas} other servers with backups would be left")
            }
            DrainObstacle::Frames(server) => {
                format!("no other backup can take them, and server {server} is short of frames")
            }
            DrainObstacle::Disk(server) => format!(
                "no other backup can take them, and the disk of server {server} is slow or has failed"
            ),
            DrainObstacle::Silent(server) => {
                format!("no other backup can take them, and server {server} does not answer it")
            }
        };
        Some(format!(
            "server {master} cannot take its replicas off server {draining}, because {why}: add a \
             server, or run `ramkeep undrain {draining}`"
        ))
    }
}
