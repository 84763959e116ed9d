//! Tracks connections, crashes and restarts of backups, and chooses replacements.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::placement::Health;
use super::replica::Replica;
use super::segment::Replicated;
use super::{
    FRAMES_RETURN, MAX_BACK_OFF_US, MAX_SUSPECTED, OWN_PAUSE, RECOVERY_FIRST, Replication,
};

impl Replication {
    /// The connection to a backup is up, so the backup may be chosen. Messages on an earlier
    /// connection may have been lost.
    pub fn link_up(&mut self, server: ServerId) {
        if server == self.config.me || !self.backups.connected(server) {
            return;
        }
        self.greeted.insert(server);
        self.paths.connected(server);
        self.keep_link(server);
        self.look_for_orphans(server);
        self.damaged.connected(server);
    }

    /// The connection to a backup broke or could not be made: heads replace it at once, and so do
    /// segments that were being copied to it.
    pub fn link_down(&mut self, server: ServerId) {
        self.disconnect(server, "its connection broke");
    }

    fn disconnect(&mut self, server: ServerId, reason: &str) {
        self.paths.forget(server);
        self.backups.set(server, Health::Away);
        // Messages in flight will never be answered.
        let segments = self.segments.values_mut();
        for replica in segments.flat_map(|segment| &mut segment.replicas) {
            if replica.backup == server {
                replica.in_flight.clear();
            }
        }
        self.late_acks.retain(|(of, _), _| *of != server);
        if self.replace(server) {
            // This is no warning, because every orderly stop causes it.
            tracing::info!(backup = %server, reason, "a backup is replaced");
        }
        // Nothing will tell when this backup has synced its closed replicas.
        let is_unsynced = |id: &&SegmentId| {
            let replicas = self.segments.get(*id).into_iter().flat_map(|one| &one.replicas);
            replicas.filter(|one| one.backup == server).any(Replica::is_unsynced)
        };
        let unsynced: Vec<_> = self.syncing.closed.iter().filter(is_unsynced).copied().collect();
        unsynced.into_iter().for_each(|id| self.lose(id, server));
    }

    /// The coordinator decided that a backup is dead: every segment replaces it.
    pub fn crashed(&mut self, server: ServerId) {
        self.newcomers.copy = None;
        self.orphans.forget(server);
        self.damaged.forget(server);
        self.forget_link(server);
        if self.backups.health(server) == Health::Crashed {
            return;
        }
        self.disconnect(server, "it was declared crashed");
        self.backups.set(server, Health::Crashed);
        let held = self.segments.iter().filter(|(_, s)| s.is_on(server));
        let held: Vec<SegmentId> = held.map(|(id, _)| *id).collect();
        for id in held {
            self.lose(id, server);
        }
        self.orphans.forget(server);
    }

    /// Replaces a damaged closed replica.
    pub fn replica_damaged(&mut self, id: SegmentId, server: ServerId) {
        if !self.is_closed_on(id, server) {
            return;
        }
        self.lose(id, server);
        self.damaged.add(server, id);
    }

    /// Whether a backup holds a closed replica of a segment that is closed everywhere.
    #[must_use]
    pub fn is_closed_on(&self, id: SegmentId, server: ServerId) -> bool {
        self.segments.get(&id).is_some_and(|segment| {
            let on = segment.replicas.iter().find(|one| one.backup == server);
            segment.closed_everywhere && on.is_some_and(|replica| replica.acked.closed)
        })
    }

    /// How many replicas the closed segments should have.
    #[must_use]
    pub fn closed_replicas(&self) -> usize {
        (self.segments.len() - self.heads().count()) * self.config.replicas
    }

    /// The next closed replica of a wanted segment, ordered by backup and segment. Wraps around.
    #[must_use]
    pub fn next_closed(
        &self,
        after: (ServerId, SegmentId),
        is_wanted: impl Fn(SegmentId) -> bool,
    ) -> Option<(ServerId, SegmentId)> {
        let closed = || {
            let segments = self.segments.iter().filter(|(id, _)| is_wanted(**id));
            segments.flat_map(|(id, segment)| {
                let replicas = segment.replicas.iter();
                let closed = replicas.filter(|one| segment.closed_everywhere && one.acked.closed);
                closed.map(|replica| (replica.backup, *id))
            })
        };
        closed().filter(|replica| *replica > after).min().or_else(|| closed().min())
    }

    /// Notes whether any crashed master in the cluster waits for recovery.
    pub fn recovering(&mut self, any: bool) {
        let since = self.recovering_since.unwrap_or(self.pumped);
        self.recovering_since = any.then_some(since);
    }

    /// Whether backups keep the replicas of a crashed master.
    #[must_use]
    pub fn awaits_recovery(&self) -> bool {
        self.recovering_since.is_some()
    }

    /// Whether a recovery is under way in the cluster. Background work yields to it for a limited
    /// time.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.recovers_for_less_than(RECOVERY_FIRST)
    }

    /// Whether replicas of a crashed master take frames that are likely to come back: its recovery
    /// frees them.
    #[must_use]
    pub fn frees_frames_soon(&self) -> bool {
        self.recovers_for_less_than(FRAMES_RETURN)
    }

    fn recovers_for_less_than(&self, limit: Duration) -> bool {
        let is_recent = |since| self.pumped.since(since) < limit;
        self.recovering_since.is_some_and(is_recent)
    }

    /// `server` took over the frames of `old` by restarting with its directory: the replicas in
    /// them are freed once their segments are whole elsewhere.
    pub fn inherited(&mut self, server: ServerId, old: ServerId) {
        let frames = self.frames(old);
        self.frames_of.insert(server, frames);
        self.keep_link_if_used(server);
        self.look_for_orphans(server);
    }

    /// The first known owner of the frames of `server`. A server that crashed before it learned its
    /// id leaves no trace in this chain.
    pub(super) fn frames(&self, server: ServerId) -> ServerId {
        self.frames_of.get(&server).copied().unwrap_or(server)
    }

    fn look_for_orphans(&mut self, server: ServerId) {
        let frames = self.frames(server);
        for (id, segment) in &self.segments {
            if segment.was_in(frames) && !segment.is_on(server) {
                self.orphans.add(server, *id);
            }
        }
        self.orphans.due = true;
    }

    /// Takes a backup out of all sets in which it does not yet hold a closed replica. Returns
    /// whether there were any.
    fn replace(&mut self, server: ServerId) -> bool {
        let open = |id: &&SegmentId| {
            let segment = self.segments.get(*id);
            segment.is_some_and(|segment| segment.is_open_on(server))
        };
        let held: Vec<SegmentId> = self.active.iter().filter(open).copied().collect();
        for id in &held {
            self.lose(*id, server);
        }
        !held.is_empty()
    }

    /// Takes a backup out of a segment's set.
    pub(super) fn lose(&mut self, id: SegmentId, server: ServerId) {
        let Some(segment) = self.segments.get_mut(&id) else {
            return;
        };
        let Some(replica) = segment.lose(server) else {
            return;
        };
        if !replica.in_flight.is_empty() {
            *self.late_acks.entry((server, id)).or_default() += replica.in_flight.len();
        }
        if segment.closed_everywhere && !self.active.contains(&id) {
            self.lacking.put(id, segment.is_bare());
        }
        self.orphans.add(server, id);
    }

    /// Restarts the backups' timeouts if this process was paused.
    pub(super) fn note_own_pause(&mut self, now: Micros) {
        let last = std::mem::replace(&mut self.pumped, now);
        if now.since(last) < OWN_PAUSE {
            return;
        }
        for id in self.active.union(&self.syncing.closed) {
            let segment = self.segments.get_mut(id);
            for replica in segment.into_iter().flat_map(|s| &mut s.replicas) {
                replica.waiting_since = now;
            }
        }
    }

    /// Replaces slow backups if spares exist. Backs off, so that an overloaded machine does not add
    /// copying to its load (SAFETY 10). Requires a recent answer from the coordinator: the change
    /// must be recorded there, and a slow backup is better than none.
    pub(super) fn replace_slow(&mut self, now: Micros) {
        if !self.may_change_backups(now) {
            return;
        }
        let quiet = now.since(self.next_change_not_before).as_micros();
        if quiet > u128::from(self.change_back_off_us) {
            self.change_back_off_us = 0;
        }
        // Replace several at once only after a quiet period.
        let most = if self.change_back_off_us == 0 { MAX_SUSPECTED } else { 1 };
        for _ in 0..most {
            let Some((slow, reason)) = self.slow(now) else { return };
            self.back_off(now);
            let until = now + Duration::from_micros(self.config.retry_us);
            self.backups.doubt(slow, Health::Suspect { until });
            if self.replace(slow) {
                log_replacement(slow, &reason);
            }
        }
    }

    /// Whether a head may replace a backup that still answers.
    pub(super) fn may_change_backups(&self, now: Micros) -> bool {
        let fresh = Duration::from_micros(self.config.coordinator_fresh_us);
        let heard = self.coordinator_heard;
        now >= self.next_change_not_before && heard.is_some_and(|heard| now.since(heard) <= fresh)
    }

    /// A backup that can be replaced, and has let a message wait too long or holds a head back.
    /// Returns the reason too.
    fn slow(&self, now: Micros) -> Option<(ServerId, String)> {
        self.active.iter().find_map(|id| {
            let segment = self.segments.get(id)?;
            let limit = if segment.closed_everywhere {
                self.config.slow_copy_us
            } else {
                self.config.slow_backup_us
            };
            let mut replicas = segment.replicas.iter();
            let silent =
                replicas.find_map(|one| Some((one, self.paths.undue_silence(now, one, limit)?)));
            let Some((replica, silence)) = silent else {
                let backup = self.holds_back_alone(now, segment)?;
                return Some((backup, "its disk does not keep up".to_owned()));
            };
            let bytes = replica.unanswered();
            let reason =
                || format!("it was silent for {silence:.0?}, with {bytes} bytes in flight");
            self.has_spare(now, segment).then(|| (replica.backup, reason()))
        })
    }

    fn back_off(&mut self, now: Micros) {
        self.change_back_off_us =
            (self.change_back_off_us * 2).clamp(2 * self.config.retry_us, MAX_BACK_OFF_US);
        self.next_change_not_before = now + Duration::from_micros(self.change_back_off_us);
    }

    /// Whether a head must continue with fewer than k backups (SAFETY 9): no spare exists, all
    /// missing backups were declared crashed or refuse writes for a failed disk, and their grants
    /// are about to expire. A backup that is only unreachable may hold the last copy of acknowledged
    /// data, which a new epoch would outdate.
    pub(super) fn must_shrink(&self, now: Micros, segment: &Replicated) -> bool {
        let missing = |backup: &&ServerId| !segment.is_on(**backup);
        let mut missing = segment.witnesses.iter().filter(missing);
        let soon = now + Duration::from_micros(2 * self.config.renew_us);
        missing.all(|backup| {
            let health = self.backups.health(*backup);
            matches!(health, Health::Crashed | Health::Broken { .. })
                && self.leases.until(*backup) <= soon
        }) && !self.has_spare(now, segment)
    }

    /// Whether there is a backup that could take on one more replica of `segment`.
    pub(super) fn has_spare(&self, now: Micros, segment: &Replicated) -> bool {
        let taken = |backup| segment.is_on(backup) || owes_answers(&self.late_acks, backup);
        self.backups.has_spare(now, taken)
    }

    /// Fills up a segment's set of backups.
    pub(super) fn place(&mut self, now: Micros, id: SegmentId) {
        let k = self.config.replicas;
        let lacks = |segment: &Replicated| segment.replicas.len() < k;
        if !self.segments.get(&id).is_some_and(lacks) || self.waits_for_earlier_survivor(id) {
            return;
        }
        let stalled = self.stalled(now);
        let Some(segment) = self.segments.get_mut(&id) else {
            return;
        };
        while segment.replicas.len() < self.config.replicas {
            let late = &self.late_acks;
            let taken = |backup| {
                segment.is_on(backup) || owes_answers(late, backup) || stalled.contains(&backup)
            };
            // A backup that has damaged this segment before is the last choice, unless it is the standby.
            let standby = self.backups.standby;
            let shunned = |backup| {
                taken(backup) || (self.damaged.was_on(backup, id) && standby != Some(backup))
            };
            let holders = segment.backups();
            let meant = self.newcomers.copy.filter(|(copied, _)| *copied == id);
            let meant = meant
                .map(|(_, to)| to)
                .filter(|to| !shunned(*to) && self.backups.is_well(now, *to));
            let chosen = meant.or_else(|| self.backups.choose(now, &holders, shunned));
            let Some(backup) = chosen.or_else(|| self.backups.choose(now, &holders, taken)) else {
                break;
            };
            let frames = self.frames_of.get(&backup).copied();
            segment.add(backup, frames.unwrap_or(backup));
        }
        self.examine_later(id);
    }
}

/// Tells the operator why this master gives up a backup that is still connected.
#[cold]
pub(super) fn log_replacement(backup: ServerId, reason: &str) {
    tracing::warn!(%backup, reason, "a backup is replaced");
}

/// Whether an abandoned backup still owes answers. It may be paused, so it is not chosen until it
/// answers.
pub(super) fn owes_answers(
    late: &BTreeMap<(ServerId, SegmentId), usize>,
    server: ServerId,
) -> bool {
    let all = (server, SegmentId(0))..=(server, SegmentId(u64::MAX));
    late.range(all).next().is_some()
}
