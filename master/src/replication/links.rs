//! The backups to which a master needs a connection: its copyset, and all that may hold a replica.
//!
//! # Invariants
//! 1. A backup outside the copyset stays connected until it has been told to free its last replica,
//!    and for a while after that. So does a server that has taken over its frames.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::coordinator::ServerList;
use ramkeep_wire::{Micros, ServerId};

use super::Replication;
use super::placement::Health;

/// Interval between checks for unused connections of a bounded copyset.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The connections beyond the copyset.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The frames that may hold replicas, each named by its first known owner.
    used: BTreeSet<ServerId>,
    /// The live owners of such frames, and whether they held no replica at the last check.
    kept: BTreeMap<ServerId, bool>,
    /// Grows whenever [`Replication::wanted_links`] may have changed.
    version: u64,
    next_review: Micros,
}

impl Replication {
    /// Applies the live backups and failure domains of a new server list.
    pub fn follow_backups(&mut self, backups: impl Iterator<Item = ServerId>, list: &ServerList) {
        self.target.follow(self.config.me, list);
        self.links.version += 1;
        if self.backups.copyset.follow(backups, &list.domains, &list.draining) {
            self.examine_all();
        }
        self.newcomers.follow(self.backups.copyset.members(), list.is_balancing);
    }

    /// Makes the draining backups available, if a backup has refused a message for lack of a disk or a frame.
    pub(super) fn prepare_stand_ins(&mut self, refusing: ServerId, health: Health) {
        match health {
            Health::DiskFailed { .. } => self.record_failed_disk(refusing),
            Health::Full { .. } => self.keep_draining_links(),
            _ => {}
        }
    }

    /// Records that a backup with a failed disk refuses writes. Draining backups may replace it.
    fn record_failed_disk(&mut self, server: ServerId) {
        if self.backups.copyset.record_failed_disk(server) {
            self.links.version += 1;
            self.examine_all();
        }
    }

    /// Connects to the draining backups, because they may have to stand in for a full one.
    fn keep_draining_links(&mut self) {
        for &server in self.backups.copyset.draining() {
            if self.links.kept.insert(server, false).is_none() {
                self.links.version += 1;
            }
        }
    }

    /// The backups to keep a connection to.
    #[must_use]
    pub fn wanted_links(&self) -> BTreeSet<ServerId> {
        let members = self.backups.copyset.members().iter();
        members.chain(self.links.kept.keys()).copied().collect()
    }

    /// Changes whenever [`Self::wanted_links`] does.
    #[must_use]
    pub fn links_version(&self) -> u64 {
        self.links.version
    }

    /// Keeps the connection to a backup that may receive replicas.
    pub(super) fn keep_link(&mut self, server: ServerId) {
        self.links.used.insert(self.frames(server));
        self.links.kept.insert(server, false);
    }

    /// Keeps the connection to a server whose inherited frames may hold replicas.
    pub(super) fn keep_link_if_used(&mut self, server: ServerId) {
        if self.links.used.contains(&self.frames(server)) {
            self.links.kept.insert(server, false);
        }
    }

    pub(super) fn forget_link(&mut self, server: ServerId) {
        self.links.kept.remove(&server);
    }

    /// Widens a copyset that is short of frames, and disconnects from backups that hold nothing.
    pub fn review_links(&mut self, now: Micros) {
        if !self.backups.copyset.is_bounded() {
            return;
        }
        if self.backups.copyset.can_widen() && self.backups.is_copyset_half_full() {
            self.backups.copyset.widen();
            self.links.version += 1;
            self.examine_all();
        }
        if now < self.links.next_review {
            return;
        }
        self.links.next_review = now + REVIEW_INTERVAL;
        let kept = self.links.kept.keys().copied();
        let outside: Vec<_> = kept.filter(|id| self.backups.copyset.excludes(*id)).collect();
        for server in outside {
            let is_idle = self.backups.is_connected(server) && !self.needs_link_to(server);
            if self.links.kept.insert(server, is_idle) == Some(true) && is_idle {
                self.links.used.remove(&self.frames(server));
                self.links.kept.remove(&server);
                self.links.version += 1;
            }
        }
    }

    fn needs_link_to(&self, server: ServerId) -> bool {
        let mut segments = self.segments.values();
        self.needs_segment_list.contains(&server)
            || self.orphans.are_on(server)
            || segments.any(|segment| segment.is_on(server) || segment.witnesses.contains(&server))
    }
}
