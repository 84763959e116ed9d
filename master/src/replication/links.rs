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

/// The time between two looks at the connections of a bounded copyset.
const REVIEW_EVERY: Duration = Duration::from_secs(1);

/// The connections beyond the copyset.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The frames that may hold replicas, each named by its first known owner.
    used: BTreeSet<ServerId>,
    /// The living owners of such frames, and whether the last look found them without a replica.
    kept: BTreeMap<ServerId, bool>,
    /// Grows whenever [`Replication::wanted_links`] may have changed.
    version: u64,
    next_review: Micros,
}

impl Replication {
    /// Takes the living backups of a new server list, which names their domains too.
    pub fn follow_backups(&mut self, backups: impl Iterator<Item = ServerId>, list: &ServerList) {
        self.links.version += 1;
        if self.backups.copyset.follow(backups, &list.domains, &list.draining) {
            self.examine_all();
        }
        self.newcomers.follow(self.backups.copyset.members(), list.is_balancing);
    }

    /// A backup refuses writes for its failed disk. Draining backups may have to take its place.
    pub(super) fn note_broken(&mut self, server: ServerId) {
        if self.backups.copyset.note_broken(server) {
            self.links.version += 1;
            self.examine_all();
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

    /// A backup may get replicas from now on.
    pub(super) fn keep_link(&mut self, server: ServerId) {
        self.links.used.insert(self.frames(server));
        self.links.kept.insert(server, false);
    }

    /// `server` has taken over frames.
    pub(super) fn keep_link_if_used(&mut self, server: ServerId) {
        if self.links.used.contains(&self.frames(server)) {
            self.links.kept.insert(server, false);
        }
    }

    pub(super) fn forget_link(&mut self, server: ServerId) {
        self.links.kept.remove(&server);
    }

    /// Widens a copyset that runs short of frames, and lets go of backups that hold nothing.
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
        self.links.next_review = now + REVIEW_EVERY;
        let kept = self.links.kept.keys().copied();
        let outside: Vec<_> = kept.filter(|id| self.backups.copyset.leaves_out(*id)).collect();
        for server in outside {
            let is_idle = self.backups.is_connected(server) && !self.has_business_with(server);
            if self.links.kept.insert(server, is_idle) == Some(true) && is_idle {
                self.links.used.remove(&self.frames(server));
                self.links.kept.remove(&server);
                self.links.version += 1;
            }
        }
    }

    fn has_business_with(&self, server: ServerId) -> bool {
        let mut segments = self.segments.values();
        self.greeted.contains(&server)
            || self.orphans.are_on(server)
            || segments.any(|one| one.is_on(server) || one.witnesses.contains(&server))
    }
}
