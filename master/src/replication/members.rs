//! Tells the tasks when a backup connects, disconnects, crashes, restarts or damages a replica.

use ramkeep_wire::coordinator::ServerList;
use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::Replication;
use super::backups::Health;
use super::replica::Replica;

impl Replication {
    /// Applies the live backups and failure domains of a new server list.
    pub(crate) fn take_list(&mut self, backups: impl Iterator<Item = ServerId>, list: &ServerList) {
        self.map.target.take_list(self.map.config.me, list);
        self.links.copyset_changed();
        let backups = Vec::from_iter(backups);
        if self.map.backups.copyset.take_list(
            backups.iter().copied(),
            &list.domains,
            &list.draining,
        ) {
            self.spreading.examine_all(&self.map);
        }
        self.map.set_listed_backups(&backups);
        self.newcomers.take_members(&mut self.map, list.is_balancing);
    }

    /// The connection to a backup is up, so the backup may be chosen. Messages on an earlier
    /// connection may have been lost.
    pub(crate) fn link_up(&mut self, server: ServerId) {
        if server == self.map.config.me || !self.map.backups.connected(server) {
            return;
        }
        self.lists.connected(server);
        self.map.paths.connected(server);
        self.links.keep(&self.map, server);
        self.map.find_abandoned(server);
        self.damaged.connected(server);
        self.reattaching.connected(&self.map, server);
    }

    /// The connection to a backup broke or could not be made. The master abandons that backup's replicas of
    /// heads and its unfinished copies at once. Closed and synced replicas stay until the backup is declared
    /// crashed.
    pub(crate) fn link_down(&mut self, server: ServerId) {
        self.disconnect(server, "its connection broke");
    }

    fn disconnect(&mut self, server: ServerId, reason: &str) {
        self.map.paths.forget(server);
        self.map.backups.set(server, Health::Disconnected);
        // Messages in flight will never be answered.
        let segments = self.map.segments.values_mut();
        for replica in segments.flat_map(|segment| &mut segment.replicas) {
            if replica.backup == server {
                replica.in_flight.clear();
            }
        }
        self.map.backups.forget_late_acks(server);
        if self.map.abandon_open_replicas(server) {
            // Not a warning, because every orderly shutdown causes it.
            tracing::info!(backup = %server, reason, "a backup is replaced");
        }
        // Abandon the closed replicas that are not synced too, because the backup cannot report their sync
        // without a connection.
        let is_unsynced = |id: &&SegmentId| {
            let replicas =
                self.map.segments.get(*id).into_iter().flat_map(|segment| &segment.replicas);
            replicas.filter(|replica| replica.backup == server).any(Replica::is_unsynced)
        };
        let unsynced: Vec<_> =
            self.syncing.unsynced().iter().filter(is_unsynced).copied().collect();
        unsynced.into_iter().for_each(|id| self.map.abandon_replica(id, server));
    }

    /// Replaces all replicas on a backup that the coordinator has declared crashed.
    pub(crate) fn crashed(&mut self, server: ServerId) {
        self.map.relocation = None;
        self.map.abandoned.forget(server);
        self.damaged.forget(server);
        self.links.forget(server);
        if self.map.backups.health(server) == Health::Crashed {
            return;
        }
        self.disconnect(server, "it was declared crashed");
        self.map.backups.set(server, Health::Crashed);
        // Closed replicas outlast a broken connection, but not a crash.
        let held = self.map.segments.iter().filter(|(_, s)| s.is_on(server));
        let held: Vec<SegmentId> = held.map(|(id, _)| *id).collect();
        for id in held {
            // `remember` reads the replica's progress, which `abandon_replica` discards.
            self.reattaching.remember(&self.map, server, id);
            self.map.abandon_replica(id, server);
        }
        // A crashed backup can free nothing. If it restarts, `inherited` finds its replicas again.
        self.map.abandoned.forget(server);
    }

    /// Records that `server` has restarted with the directory of `old`, and so has inherited its replicas.
    /// Those that are not reattached are freed once their segments are fully replicated elsewhere.
    pub(crate) fn inherited(&mut self, server: ServerId, old: ServerId) {
        self.map.backups.inherit_frames(server, old);
        self.links.keep_if_used(&self.map, server);
        self.map.find_abandoned(server);
    }

    /// Replaces a damaged closed replica.
    pub(crate) fn replica_damaged(&mut self, id: SegmentId, server: ServerId) {
        if !self.map.is_closed_on(id, server) {
            return;
        }
        self.map.abandon_replica(id, server);
        if let Some(segment) = self.map.segments.get_mut(&id) {
            segment.former.retain(|replica| replica.backup != server);
        }
        self.damaged.add(server, id);
    }

    /// Adapts the copyset and the connections to it. Call it on each tick.
    pub(crate) fn review_links(&mut self, now: Micros) {
        self.links.review(now, &mut self.map, &mut self.spreading, &self.lists);
    }
}
