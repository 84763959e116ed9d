//! Tracks connections, crashes and restarts of backups, and chooses replacements.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::{Backoff, Micros, SegmentId, ServerId};

use super::placement::Health;
use super::replica::Replica;
use super::segment::ReplicatedSegment;
use super::{
    FRAME_RETURN_TIMEOUT, LOCAL_PAUSE_THRESHOLD, MAX_CHANGE_BACKOFF, MAX_SUSPECTED,
    RECOVERY_PRIORITY_PERIOD, Replication,
};

impl Replication {
    /// The connection to a backup is up, so the backup may be chosen. Messages on an earlier
    /// connection may have been lost.
    pub fn link_up(&mut self, server: ServerId) {
        if server == self.config.me || !self.backups.connected(server) {
            return;
        }
        self.needs_segment_list.insert(server);
        self.paths.connected(server);
        self.keep_link(server);
        self.find_orphans(server);
        self.damaged.connected(server);
        self.offer_left(server);
    }

    /// The connection to a backup broke or could not be made: heads replace it at once, and so do
    /// segments that were being copied to it.
    pub fn link_down(&mut self, server: ServerId) {
        self.disconnect(server, "its connection broke");
    }

    fn disconnect(&mut self, server: ServerId, reason: &str) {
        self.paths.forget(server);
        self.backups.set(server, Health::Disconnected);
        // Messages in flight will never be answered.
        let segments = self.segments.values_mut();
        for replica in segments.flat_map(|segment| &mut segment.replicas) {
            if replica.backup == server {
                replica.in_flight.clear();
            }
        }
        self.late_acks.retain(|(of, _), _| *of != server);
        if self.replace(server) {
            // Not a warning, because every orderly shutdown causes it.
            tracing::info!(backup = %server, reason, "a backup is replaced");
        }
        // This backup can no longer report that it has synced its closed replicas.
        let is_unsynced = |id: &&SegmentId| {
            let replicas = self.segments.get(*id).into_iter().flat_map(|segment| &segment.replicas);
            replicas.filter(|replica| replica.backup == server).any(Replica::is_unsynced)
        };
        let unsynced: Vec<_> = self.syncing.closed.iter().filter(is_unsynced).copied().collect();
        unsynced.into_iter().for_each(|id| self.abandon_replica(id, server));
    }

    /// Replaces all replicas on a backup that the coordinator has declared crashed.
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
            self.remember_left(server, id);
            self.abandon_replica(id, server);
        }
        self.orphans.forget(server);
    }

    /// Replaces a damaged closed replica.
    pub fn replica_damaged(&mut self, id: SegmentId, server: ServerId) {
        if !self.is_closed_on(id, server) {
            return;
        }
        self.abandon_replica(id, server);
        self.damaged.add(server, id);
    }

    /// Whether a backup holds a closed replica of a segment that is closed everywhere.
    #[must_use]
    pub fn is_closed_on(&self, id: SegmentId, server: ServerId) -> bool {
        self.segments.get(&id).is_some_and(|segment| {
            let on = segment.replicas.iter().find(|replica| replica.backup == server);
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
        let closed_from = |first: SegmentId| {
            let segments = self.segments.range(first..).filter(|(id, _)| is_wanted(**id));
            segments.flat_map(|(id, segment)| {
                let replicas = segment.replicas.iter();
                let closed =
                    replicas.filter(|replica| segment.closed_everywhere && replica.acked.closed);
                closed.map(|replica| (replica.backup, *id))
            })
        };
        // Only the step to the next backup looks at the whole log.
        closed_from(after.1).find(|replica| replica.0 == after.0 && *replica > after).or_else(
            || closed_from(SegmentId(0)).min_by_key(|replica| (*replica <= after, *replica)),
        )
    }

    /// Records whether any crashed master in the cluster waits for recovery.
    pub fn recovering(&mut self, any: bool) {
        let since = self.recovering_since.unwrap_or(self.pumped);
        self.recovering_since = any.then_some(since);
    }

    /// Whether backups keep the replicas of a crashed master.
    #[must_use]
    pub fn awaits_recovery(&self) -> bool {
        self.recovering_since.is_some()
    }

    /// Whether a recovery is in progress in the cluster. Background work yields to it for a limited
    /// time.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.recovers_for_less_than(RECOVERY_PRIORITY_PERIOD)
    }

    /// Whether replicas of a crashed master take frames that are likely to come back: its recovery
    /// frees them.
    #[must_use]
    pub fn frees_frames_soon(&self) -> bool {
        self.recovers_for_less_than(FRAME_RETURN_TIMEOUT)
    }

    pub(super) fn recovers_for_less_than(&self, limit: Duration) -> bool {
        let is_recent = |since| self.pumped.since(since) < limit;
        self.recovering_since.is_some_and(is_recent)
    }

    /// `server` took over the frames of `old` by restarting with its directory: the replicas in
    /// them are freed once their segments are whole elsewhere.
    pub fn inherited(&mut self, server: ServerId, old: ServerId) {
        let frames = self.frames(old);
        self.frames_of.insert(server, frames);
        self.keep_link_if_used(server);
        self.find_orphans(server);
    }

    /// The first known owner of the frames of `server`. A server that crashed before it learned its
    /// id leaves no trace in this chain.
    pub(super) fn frames(&self, server: ServerId) -> ServerId {
        self.frames_of.get(&server).copied().unwrap_or(server)
    }

    fn find_orphans(&mut self, server: ServerId) {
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
            self.abandon_replica(*id, server);
        }
        !held.is_empty()
    }

    /// Takes a backup out of a segment's set.
    pub(super) fn abandon_replica(&mut self, id: SegmentId, server: ServerId) {
        let Some(segment) = self.segments.get_mut(&id) else {
            return;
        };
        let Some(replica) = segment.abandon_replica(server) else {
            return;
        };
        if !replica.in_flight.is_empty() {
            *self.late_acks.entry((server, id)).or_default() += replica.in_flight.len();
        }
        if segment.closed_everywhere && !self.active.contains(&id) {
            self.lacking.put(id, segment.is_urgent());
        }
        self.orphans.add(server, id);
    }

    /// Restarts the backups' timeouts if this process was paused.
    pub(super) fn detect_local_pause(&mut self, now: Micros) {
        let last = std::mem::replace(&mut self.pumped, now);
        if now.since(last) < LOCAL_PAUSE_THRESHOLD {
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
        if now.since(self.next_change_not_before) > self.change_backoff {
            self.change_backoff = Duration::ZERO;
        }
        // Replace several at once only after a quiet period.
        let max = if self.change_backoff.is_zero() { MAX_SUSPECTED } else { 1 };
        for _ in 0..max {
            let Some((slow, reason)) = self.slow(now) else { return };
            self.back_off(now);
            let until = now + Duration::from_micros(self.config.retry_us);
            self.backups.set_if_connected(slow, Health::Suspect { until });
            if self.replace(slow) {
                log_replacement(slow, &reason);
            }
        }
    }

    /// Whether a head may replace a backup that still answers.
    pub(super) fn may_change_backups(&self, now: Micros) -> bool {
        let fresh = Duration::from_micros(self.config.coordinator_fresh_us);
        let sent_at = self.coordinator_contact;
        now >= self.next_change_not_before
            && sent_at.is_some_and(|sent_at| now.since(sent_at) <= fresh)
    }

    /// Finds a replaceable backup that has timed out or whose disk throttles a head, and the
    /// reason.
    fn slow(&self, now: Micros) -> Option<(ServerId, String)> {
        self.active.iter().find_map(|id| {
            let segment = self.segments.get(id)?;
            let limit = if segment.closed_everywhere {
                self.config.slow_copy_us
            } else {
                self.config.slow_backup_us
            };
            let mut replicas = segment.replicas.iter();
            let silent = replicas
                .find_map(|replica| Some((replica, self.paths.timed_out(now, replica, limit)?)));
            let Some((replica, silence)) = silent else {
                let backup = self.sole_bottleneck(now, segment)?;
                return Some((backup, "its disk does not keep up".to_owned()));
            };
            let bytes = replica.bytes_in_flight();
            let reason =
                || format!("it was silent for {silence:.0?}, with {bytes} bytes in flight");
            self.has_spare(now, segment).then(|| (replica.backup, reason()))
        })
    }

    fn back_off(&mut self, now: Micros) {
        let min = Duration::from_micros(2 * self.config.retry_us);
        self.change_backoff = Backoff { min, max: MAX_CHANGE_BACKOFF }.after(self.change_backoff);
        self.next_change_not_before = now + self.change_backoff;
    }

    /// Whether a head must continue with fewer than k backups (SAFETY 9): no spare exists, all
    /// missing backups were declared crashed or refuse writes for a failed disk, and their grants
    /// are about to expire. A backup that is only unreachable may hold the last copy of acknowledged
    /// data, which a new epoch would outdate.
    pub(super) fn must_shrink(&self, now: Micros, segment: &ReplicatedSegment) -> bool {
        let missing = |backup: &&ServerId| !segment.is_on(**backup);
        let mut missing = segment.witnesses.iter().filter(missing);
        let soon = now + Duration::from_micros(2 * self.config.renew_us);
        missing.all(|backup| {
            let health = self.backups.health(*backup);
            matches!(health, Health::Crashed | Health::DiskFailed { .. })
                && self.leases.until(*backup) <= soon
        }) && !self.has_spare(now, segment)
    }

    /// Whether there is a backup that could take on one more replica of `segment`.
    pub(super) fn has_spare(&self, now: Micros, segment: &ReplicatedSegment) -> bool {
        let taken = |backup| segment.is_on(backup) || has_pending_acks(&self.late_acks, backup);
        self.backups.has_spare(now, taken)
    }

    /// Fills up a segment's set of backups.
    pub(super) fn place(&mut self, now: Micros, id: SegmentId) {
        let k = self.config.replicas;
        let lacks = |segment: &ReplicatedSegment| segment.replicas.len() < k;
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
                segment.is_on(backup) || has_pending_acks(late, backup) || stalled.contains(&backup)
            };
            // A backup that has damaged this segment before is the last choice, unless it is the
            // standby.
            let standby = self.backups.standby;
            let avoided = |backup| {
                taken(backup) || (self.damaged.was_on(backup, id) && standby != Some(backup))
            };
            let holders = segment.backups();
            let intended = self.newcomers.copy.filter(|(copied, _)| *copied == id);
            let intended = intended
                .map(|(_, to)| to)
                .filter(|to| !avoided(*to) && self.backups.is_healthy(now, *to));
            let chosen = intended.or_else(|| self.backups.choose(now, &holders, avoided));
            let Some(backup) = chosen.or_else(|| self.backups.choose(now, &holders, taken)) else {
                break;
            };
            let frames = self.frames_of.get(&backup).copied();
            segment.add(backup, frames.unwrap_or(backup));
        }
        self.examine_later(id);
    }
}

/// Logs why this master replaces a backup that is still connected.
#[cold]
pub(super) fn log_replacement(backup: ServerId, reason: &str) {
    tracing::warn!(%backup, reason, "a backup is replaced");
}

/// Whether acknowledgements of an abandoned backup are outstanding. It may be paused, so it is not
/// chosen until they arrive.
pub(super) fn has_pending_acks(
    late: &BTreeMap<(ServerId, SegmentId), usize>,
    server: ServerId,
) -> bool {
    let all = (server, SegmentId(0))..=(server, SegmentId(u64::MAX));
    late.range(all).next().is_some()
}
