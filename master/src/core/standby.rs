//! Connects this master with its own standby, and with the masters that it stands by for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::coordinator::{ServerEntry, ServerList, ServerState};
use ramkeep_wire::limits::MAX_TABLETS_PER_TABLE;
use ramkeep_wire::order::{LostTablet, OrderReply};
use ramkeep_wire::standby::{
    FailoverReport, FollowReply, ListedSegment, Listing, Readiness, StandbyState,
};
use ramkeep_wire::{LogPosition, Micros, SegmentId, ServerId};

use super::{ControlPlane, Master, listed};
use crate::standby::{FetchedRepair, LogOutline};
use crate::store::{LentReplica, OwnedTablet, StandbyStep};

/// A master with more tablets has no standby. A takeover has them all in one plan.
const MAX_TABLETS_WITH_STANDBY: usize = 4 * MAX_TABLETS_PER_TABLE;

impl Master {
    /// Sets how long work that a restart would save waits after a crash.
    pub fn set_restart_grace(&self, grace: Duration) {
        self.store.set_restart_grace(grace);
        self.control.lock().appointer.restart_grace = grace;
    }

    /// Sets the [planned log](ramkeep_wire::ram::planned_data).
    pub fn plan_log(&self, bytes: Option<u64>) {
        self.store.plan_log(bytes);
        self.control.lock().appointer.avoids_sharing = bytes.is_some();
    }

    /// The next listing of the log, and the server that is or may become the standby. The server
    /// always calls [`Master::handle_follow_reply`] afterwards. A master wants a standby once it has
    /// had `from` bytes of live data.
    pub fn poll_listing(&self, now: Micros, from: u64) -> Option<(ServerId, Listing)> {
        if !self.has_backups() || self.is_fenced() {
            return None;
        }
        let control = &mut *self.control.lock();
        if !control.appointer.is_due(now) {
            return None;
        }
        // It stays set, so a master whose size hovers around `from` keeps its standby.
        control.appointer.is_wanted =
            control.appointer.is_wanted || self.store.stats().live >= from;
        if !control.appointer.is_wanted {
            return None;
        }
        let candidates = self.standby_candidates(control);
        let writer = self.store.writer();
        let log = writer.log();
        let outline = LogOutline {
            head: log.head(),
            previous_head: log.previous_head(),
            cleaned: log.cleaner_steps(),
            tablets: self.store.tablets().iter().count(),
        };
        let next = control.appointer.poll(now, outline, &candidates, &control.list);
        control.replication.map.backups.set_standby(control.appointer.standby());
        let (to, may_share) = next?;
        // Tablets and segments are consistent, because both change under the writer's lock.
        let ids = Vec::from_iter(log.listed_segments());
        let lost = |&OwnedTablet { range, takeover }: &_| LostTablet { range, takeover };
        let tablets = self.store.tablets().iter().map(lost).collect();
        drop(writer);
        control.appointer.listed = ids.len();
        let name = |id| ListedSegment { id, is_ready: control.replication.map.is_ready_on(id, to) };
        let segments = ids.into_iter().map(name).collect();
        Some((to, Listing { may_share, segments, tablets, size: self.store.data_size() }))
    }

    /// The servers that could be the standby. Those that follow this one by id come first, so that
    /// masters which choose at the same time choose different ones.
    fn standby_candidates(&self, control: &ControlPlane) -> Vec<ServerId> {
        let is_master = |entry: &ServerEntry| entry.roles.master && entry.state == ServerState::Up;
        let is_fit = |server| listed(&control.list, server).is_some_and(is_master);
        let mut all = control.replication.map.backups.farthest(is_fit);
        all.sort_unstable_by_key(|server| server.0.wrapping_sub(self.config.me.0));
        all
    }

    /// Handles the reply to a listing (`None`: no reply). Call [`Master::certify_and_send`] afterwards.
    pub fn handle_follow_reply(&self, now: Micros, from: ServerId, reply: Option<FollowReply>) {
        let control = &mut *self.control.lock();
        if let Some(FollowReply::Follows(progress)) = &reply {
            control.replication.map.standby_follows(from);
            if let Some(segment) = progress.damaged {
                control.replication.replica_damaged(segment, from);
            }
        }
        control.appointer.handle_reply(now, from, reply);
        control.replication.map.backups.set_standby(control.appointer.standby());
    }

    /// The segments of another master's listing whose replicas this server's backup should lend.
    ///
    /// # Errors
    /// Why this server does not stand by for that master.
    pub fn wanted_replicas(
        &self,
        master: ServerId,
        listing: &Listing,
    ) -> Result<Vec<SegmentId>, String> {
        let control = self.control.lock();
        if control.list.draining.contains(&self.config.me) {
            return Err("it drains".to_owned());
        }
        if listed(&control.list, master).is_none_or(|entry| entry.state == ServerState::Crashed) {
            return Err("it does not know the master as living".to_owned());
        }
        let neighbours = exclusive_neighbours(&control.list, master);
        drop(control);
        self.following.check_neighbours(master, &neighbours)?;
        if listing.tablets.len() > MAX_TABLETS_WITH_STANDBY {
            return Err(format!("the master has more than {MAX_TABLETS_WITH_STANDBY} tablets"));
        }
        self.following.wanted(&self.store, master, listing)
    }

    /// Takes another master's listing, with the [wanted](Master::wanted_replicas) replicas.
    pub fn handle_listing(
        &self,
        now: Micros,
        master: ServerId,
        listing: Listing,
        lent: BTreeMap<SegmentId, LentReplica>,
    ) -> FollowReply {
        let tables = BTreeSet::from_iter(listing.tablets.iter().map(|tablet| tablet.range.table));
        let mut indexes = self.control.lock().list.indexes.clone();
        indexes.retain(|table, _| tables.contains(&table));
        let following = &self.following;
        FollowReply::Follows(following.take_listing(
            now,
            &self.store,
            master,
            listing,
            lent,
            indexes,
        ))
    }

    /// Whether backups keep the replicas of a crashed master.
    #[must_use]
    pub fn awaits_recovery(&self) -> bool {
        self.control.lock().replication.map.awaits_recovery()
    }

    /// Stops standing by for a live master.
    pub fn stop_following(&self, now: Micros, master: ServerId) {
        let control = self.control.lock();
        self.following.dismiss(now, |id, _| id == master && !awaits_recovery(&control.list, id));
    }

    /// Drops followers that are no longer needed, and forgets a finished adoption.
    pub(super) fn review_standbys(&self, now: Micros, list: &ServerList) {
        let is_over = |master| listed(list, master).is_none_or(|entry| entry.recovered);
        // A follower holds the frames of its replicas, and a drain waits for those.
        let drains = list.draining.contains(&self.config.me);
        self.following.dismiss(now, |master, is_silent| {
            is_over(master) || ((is_silent || drains) && !awaits_recovery(list, master))
        });
        self.store.forget_adoption(is_over);
        let followed = self.following.bytes();
        self.store.writer().set_followed_bytes(followed);
    }

    /// The masters that this server could take over from.
    #[must_use]
    pub fn standby_claims(&self) -> Vec<(ServerId, Readiness)> {
        self.following.claims(&self.store)
    }

    /// Whether [`Master::stand_by`] has work.
    #[must_use]
    pub fn has_standby_work(&self) -> bool {
        self.following.has_work() || self.store.tablets().is_adopting()
    }

    /// The most segments of another master that this standby has not indexed, with the open ones.
    #[must_use]
    pub fn standby_lag(&self) -> usize {
        self.following.lag()
    }

    /// Does a step of a standby's work: indexes replicas, or copies adopted objects. Call it from a
    /// background thread.
    pub fn stand_by(&self, now: Micros) -> StandbyStep {
        if self.is_fenced() {
            return StandbyStep::Idle;
        }
        let has_followed = self.following.step(&self.store);
        if !self.store.tablets().is_adopting() {
            return if has_followed { StandbyStep::Followed } else { StandbyStep::Idle };
        }
        let fetched = self.repair.lock().take_fetched();
        if let Some(FetchedRepair { segment, kind, contents }) = fetched {
            let is_intact = self.store.repair_adopted(segment, kind, contents);
            self.repair.lock().handle_verified(is_intact);
        }
        match self.store.absorb(now) {
            absorbed @ StandbyStep::Absorbed { .. } => absorbed,
            _ if has_followed => StandbyStep::Followed,
            _ => StandbyStep::Waits,
        }
    }

    /// The next request for a replica of a damaged adopted segment. The server always calls
    /// [`Master::handle_repair`] afterwards.
    pub fn poll_repair(&self, now: Micros) -> Option<(ServerId, BackupRequest)> {
        if !self.store.tablets().is_adopting() {
            return None;
        }
        let control = self.control.lock();
        let backups =
            control.list.servers.iter().filter(|entry| control.list.takes_replicas(entry));
        let mut repair = self.repair.lock();
        let damaged = self.store.damaged_adopted(repair.last);
        repair.poll(now, damaged, backups.map(|entry| entry.server))
    }

    /// Handles the reply to a request from [`Master::poll_repair`] (`None`: no reply).
    pub fn handle_repair(&self, answer: Option<&(BackupResponse, &[u8])>) {
        self.repair.lock().handle_answer(answer);
    }

    /// The reply that says a partition is recovered, with these takeovers. The crashed master's
    /// replicas must stay while the log needs them (rule `keep-adopted-until-synced`).
    pub(super) fn recovered(
        &self,
        control: &mut ControlPlane,
        master: ServerId,
        at: Vec<LogPosition>,
    ) -> OrderReply {
        let Some(&takeover) = at.first() else {
            return OrderReply::Recovered(at);
        };
        if self.store.has_adopted_at(master, takeover) {
            return OrderReply::Adopted(at);
        }
        let ended = self.store.ended_adoption().filter(|ended| ended.master == master);
        match ended.filter(|ended| ended.takeover == Some(takeover)) {
            Some(ended) if !self.is_synced(control, ended.end) => OrderReply::NotReady,
            _ => OrderReply::Recovered(at),
        }
    }

    /// Says whether the log still needs the segments of a crashed master.
    pub(super) fn absorption(&self, control: &mut ControlPlane, master: ServerId) -> OrderReply {
        if let Some((_, progress)) = self.store.absorbing().filter(|(of, _)| *of == master) {
            return OrderReply::Absorbing(progress);
        }
        let ended = self.store.ended_adoption().filter(|ended| ended.master == master);
        planted::hook!(ABSORBED_UNSYNCED => let ended = None);
        if ended.is_none_or(|ended| self.is_synced(control, ended.end)) {
            OrderReply::Done
        } else {
            OrderReply::Absorbing(Default::default())
        }
    }

    /// Reports the standby and any adopted log. `may_have_standby` is false if standbys are off.
    #[must_use]
    pub fn failover_report(&self, may_have_standby: bool) -> FailoverReport {
        let standby = if may_have_standby && self.has_backups() {
            self.control.lock().appointer.state()
        } else {
            StandbyState::Off
        };
        FailoverReport { standby, adopted: self.store.absorbing() }
    }
}

fn awaits_recovery(list: &ServerList, master: ServerId) -> bool {
    listed(list, master).is_some_and(super::orders::waits_for_recovery)
}

/// The masters that may fail together with `master`, and so need other standbys. There are none if the
/// other failure domains have too few servers for that.
fn exclusive_neighbours(list: &ServerList, master: ServerId) -> Vec<ServerId> {
    let up =
        list.servers.iter().filter(|entry| entry.roles.master && entry.state == ServerState::Up);
    let (near, far): (Vec<_>, Vec<_>) =
        up.partition(|entry| list.domains.get(&entry.server) == list.domains.get(&master));
    let standbys =
        far.iter().filter(|entry| entry.roles.backup && !list.draining.contains(&entry.server));
    if standbys.count() < near.len() {
        return Vec::new();
    }
    near.iter().map(|entry| entry.server).filter(|id| *id != master).collect()
}
