//! Counts the copies that the log really has, for the promises of `status`.
//!
//! # Invariants
//! 1. A replica counts only if its backup has acknowledged all that is durable in the segment
//!    (SAFETY 76).

use ramkeep_wire::coordinator::ServerList;
use ramkeep_wire::copies::{CopyCount, DrainObstacle};
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{SegmentId, ServerId};

use super::Replication;
use super::members::owes_answers;
use super::placement::Health;
use super::replica::Replica;
use super::segment::Replicated;
use crate::mutants;

impl Replication {
    /// Looks at every segment, so it is not for the pump.
    #[must_use]
    pub fn count_copies(&self, list: &ServerList) -> CopyCount {
        let mut backups = self.config.replicas;
        let mut domains = self.config.replicas;
        let mut holders = Vec::new();
        for (id, segment) in &self.segments {
            if self.is_needed(*id, segment) {
                holders.clear();
                holders.extend(self.holders(*id, segment));
                backups = backups.min(holders.len());
                domains = domains.min(self.other_domains(&holders));
            }
        }
        let obstacle = |server: &ServerId| Some((*server, self.drain_obstacle(*server)?));
        CopyCount {
            list: list.version,
            backups: u8::try_from(backups).unwrap_or(u8::MAX),
            domains: u8::try_from(domains).unwrap_or(u8::MAX),
            drain: list.draining.iter().find_map(obstacle),
        }
    }

    /// Whether a recovery could need a segment. It needs no new survivor, and no new head until a
    /// backup may have closed the head before it.
    fn is_needed(&self, id: SegmentId, segment: &Replicated) -> bool {
        let is_open = |head: &Replicated| head.replicas.iter().all(|one| !one.sent.closed);
        let follows_open_head = || self.heads().any(|(old, head)| old < id && is_open(head));
        match segment.closed_everywhere {
            true => !segment.young,
            false => !follows_open_head(),
        }
    }

    /// The backups from which a recovery could get all of a segment.
    fn holders(&self, id: SegmentId, segment: &Replicated) -> impl Iterator<Item = ServerId> {
        let is_complete = move |one: &&Replica| match segment.closed_everywhere {
            true => one.acked.closed,
            false => one.acked.closed || one.holds(segment.durable.max(1), segment.epoch),
        };
        let complete = segment.replicas.iter().filter(is_complete);
        let relocated = self.orphans.relocated(id).filter(|one| !segment.is_on(*one));
        let all = complete.map(|one| one.backup).chain(relocated);
        all.take(self.config.replicas)
    }

    /// The failure domains of `holders`, without that of this master.
    fn other_domains(&self, holders: &[ServerId]) -> usize {
        let is_first = |(at, server): &(usize, &ServerId)| {
            let earlier = holders[..*at].iter().copied();
            self.backups.copyset.copies_beside(**server, earlier) == 0
                || mutants::COUNT_COPIES_AS_DOMAINS.is_planted()
        };
        holders.iter().enumerate().filter(is_first).count()
    }

    /// What keeps replicas of this log on a draining backup. Segments that lack a replica are
    /// copied first, so they hold the drain up too.
    fn drain_obstacle(&self, draining: ServerId) -> Option<DrainObstacle> {
        let mut segments = self.segments.values();
        if !self.orphans.are_on(draining) && !segments.any(|one| one.is_on(draining)) {
            return None;
        }
        if !self.backups.copyset.drains(draining) {
            return Some(DrainObstacle::TooFewBackups);
        }
        let must_be_copied =
            |one: &&Replicated| one.is_on(draining) || one.replicas.len() < self.config.replicas;
        let mut waiting = self.segments.values().filter(must_be_copied);
        waiting.find_map(|segment| {
            let members = self.backups.copyset.members().iter();
            let mut spares = members.filter(|one| !segment.is_on(**one));
            let first = self.unfitness(*spares.next()?)?;
            spares.all(|one| self.unfitness(*one).is_some()).then_some(first)
        })
    }

    /// Why no replica is relocated to a backup.
    fn unfitness(&self, server: ServerId) -> Option<DrainObstacle> {
        let now = self.pumped;
        match self.backups.health(server) {
            Health::Away | Health::Crashed => Some(DrainObstacle::Silent(server)),
            Health::Suspect { until } if now < until => Some(DrainObstacle::Silent(server)),
            Health::Broken { until } if now < until => Some(DrainObstacle::Disk(server)),
            _ if self.backups.disk(server) != DiskState::Good => Some(DrainObstacle::Disk(server)),
            _ if !self.backups.is_well(now, server) => Some(DrainObstacle::Frames(server)),
            _ => owes_answers(&self.late_acks, server).then_some(DrainObstacle::Silent(server)),
        }
    }
}
