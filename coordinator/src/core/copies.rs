//! Polls masters for their replica counts, so that `status` can show fault tolerance and stuck
//! drains.
//!
//! # Invariants
//! 1. Each backup that has crashed since a master counted is taken off that count (rule `never-overstate-tolerance`).

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::Heartbeat;
use ramkeep_wire::copies::{CopyCount, DrainObstacle, Redundancy};
use ramkeep_wire::{ListVersion, Micros, ServerId, plural};

use crate::limits::COPIES_HEARTBEATS;
use crate::state::State;

/// The leader's view of a live master's replicas.
#[derive(Debug, Default)]
struct CopyWatch {
    count: Option<CopyCount>,
    /// The segments that lacked a copy when the master was asked last.
    under_replicated: u32,
    next_count: Micros,
}

/// The replica counts of all live masters.
#[derive(Debug, Default)]
pub(super) struct CopyCounts(BTreeMap<ServerId, CopyWatch>);

impl CopyCounts {
    /// Forgets the crashed servers.
    pub(super) fn follow(&mut self, state: &State) {
        self.0.retain(|server, _| state.live_server(*server).is_ok());
    }

    /// Takes a heartbeat. Returns whether to order a new count, because the last may be outdated.
    pub(super) fn poll(&mut self, now: Micros, state: &State, report: &Heartbeat) -> bool {
        let replicas = state.replicas();
        if replicas == 0 {
            return false;
        }
        let Some(stats) = report.master.filter(|_| report.ready) else { return false };
        let known = self.0.entry(report.server).or_default();
        let is_settled = |count: CopyCount| {
            count.list >= report.list && count.backups >= replicas && count.drain.is_none()
        };
        if known.count.is_some_and(is_settled)
            && known.under_replicated == stats.under_replicated
            && now < known.next_count
        {
            return false;
        }
        known.under_replicated = stats.under_replicated;
        known.next_count = now + state.heartbeat_interval() * COPIES_HEARTBEATS;
        true
    }

    /// Records a master's count of its copies.
    pub(super) fn counted(&mut self, server: ServerId, count: CopyCount) {
        self.0.entry(server).or_default().count = Some(count);
    }

    /// The copies of each live master that has counted them for this leader.
    pub(super) fn report(&self, state: &State) -> Vec<(ServerId, CopyCount)> {
        let servers = state.servers().iter();
        let backups = servers.filter(|(_, server)| server.roles.backup);
        let crashes: Vec<ListVersion> =
            backups.filter_map(|(_, backup)| backup.crashed_in).collect();
        let without_crashed = |(server, count): (ServerId, CopyCount)| {
            // The leader does not know where the replicas are, so it assumes that each crash took one.
            let lost = crashes.iter().filter(|list| **list > count.list).count();
            let lost = u8::try_from(lost).unwrap_or(u8::MAX);
            let left = CopyCount {
                backups: count.backups.saturating_sub(lost),
                domains: count.domains.saturating_sub(lost),
                ..count
            };
            (server, left)
        };
        self.counts(state).map(without_crashed).collect()
    }

    /// How many backups writes reach.
    pub(super) fn redundancy(&self, state: &State) -> Redundancy {
        let counts = BTreeMap::from_iter(self.report(state));
        let is_healed = state.servers().iter().all(|(id, server)| {
            if server.is_ready_master() {
                counts.get(&id).is_some_and(|count| count.backups >= state.replicas())
            } else {
                !server.is_crashed() || server.recovered
            }
        });
        let of_new_writes = state.required_backups(|_| true);
        let short = state.servers().iter().flat_map(|(id, _)| state.short_heads(id));
        let short = short.filter(|_| !is_healed).map(|head| head.backups as u8);
        let of_recent_writes = short.fold(of_new_writes, u8::min);
        Redundancy {
            min_replicas: state.min_replicas(),
            of_new_writes,
            of_recent_writes,
            is_healed,
        }
    }

    fn counts(&self, state: &State) -> impl Iterator<Item = (ServerId, CopyCount)> {
        let live = self.0.iter().filter(|(server, _)| state.live_server(**server).is_ok());
        live.filter_map(|(server, watch)| Some((*server, watch.count?)))
    }

    /// Why replicas stay on a draining server, and what would end that.
    pub(super) fn drain_obstacle(&self, state: &State) -> Option<String> {
        let drains = |(server, _): &(ServerId, _)| state.moves().draining().contains(server);
        let (master, (draining, obstacle)) = self
            .counts(state)
            .find_map(|(master, count)| Some((master, count.drain.filter(drains)?)))?;
        let replicas = state.settings()?.replicas;
        let why = match obstacle {
            DrainObstacle::TooFewBackups => {
                let needed = plural::count(replicas, "other server");
                format!("fewer than {needed} with a backup would be left")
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
