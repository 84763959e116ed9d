//! What a master knows of each backup: its connection, its frames and its disk.

use std::cell::OnceCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{Micros, SegmentId, ServerId, SplitMix64};

use super::copyset::Copyset;

/// How long a report of a lagging disk is valid. Reports must expire, because the master avoids such a
/// backup, and so gets no acknowledgement that would correct the report.
const DISK_STATE_TTL: Duration = Duration::from_secs(1);

/// A backup's state as this master sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// Connected, with no known problem.
    Good,
    /// Not connected; not chosen until it reconnects.
    Disconnected,
    /// Timed out or refused a message; not chosen until `until`.
    Suspect { until: Micros },
    /// Has no free frame; not chosen until `until`.
    Full { until: Micros },
    /// Refuses writes because its disk has failed; not chosen until `until`.
    DiskFailed { until: Micros },
    /// Declared crashed by the coordinator.
    Crashed,
}

impl Health {
    fn is_usable(self, now: Micros) -> bool {
        match self {
            Self::Good => true,
            Self::Suspect { until } | Self::Full { until } | Self::DiskFailed { until } => {
                until <= now
            }
            Self::Disconnected | Self::Crashed => false,
        }
    }
}

/// A backup's report of a lagging disk.
#[derive(Clone, Copy, Debug)]
struct LaggingDisk {
    state: DiskState,
    /// Times of the first and the latest report of this state.
    since: Micros,
    reported_at: Micros,
}

/// The backups that replicas may be placed on.
#[derive(Debug)]
pub(crate) struct Backups {
    pub(super) copyset: Copyset,
    /// The master's standby, which is preferred among equally good backups.
    pub(super) standby: Option<ServerId>,
    health: BTreeMap<ServerId, Health>,
    /// Backups whose last acknowledgement reported few free frames.
    nearly_full: BTreeSet<ServerId>,
    /// Cached numbers of connected and of nearly full backups, which every replication pass needs.
    counts: OnceCell<(usize, usize)>,
    disks: BTreeMap<ServerId, LaggingDisk>,
    /// For each restarted server, the first known owner of its frames. See [`Self::frames`].
    frames_of: BTreeMap<ServerId, ServerId>,
    /// The number of *late acknowledgements* still to come: the answers to messages that were in flight when
    /// their replica was abandoned. They must not count for a later replica of the same segment on the same
    /// backup.
    late_acks: BTreeMap<(ServerId, SegmentId), usize>,
    random: SplitMix64,
}

impl Backups {
    pub(super) fn new(me: ServerId, replicas: usize, seed: u64) -> Self {
        Self {
            copyset: Copyset::new(me, replicas),
            standby: None,
            health: BTreeMap::new(),
            nearly_full: BTreeSet::new(),
            counts: OnceCell::new(),
            disks: BTreeMap::new(),
            frames_of: BTreeMap::new(),
            late_acks: BTreeMap::new(),
            random: SplitMix64(seed),
        }
    }

    /// Marks a backup as connected. Returns true if it was away or unknown.
    pub(super) fn connected(&mut self, server: ServerId) -> bool {
        let health = self.health.entry(server).or_insert(Health::Disconnected);
        let new = *health == Health::Disconnected;
        if new {
            *health = Health::Good;
            self.counts.take();
        }
        new
    }

    /// Sets the health of a known backup. `Crashed` is final.
    pub(super) fn set(&mut self, server: ServerId, health: Health) {
        if let Some(known) = self.health.get_mut(&server)
            && *known != Health::Crashed
        {
            *known = health;
            self.counts.take();
        }
    }

    /// Sets a backup's health, unless it is disconnected or crashed.
    pub(super) fn set_if_connected(&mut self, server: ServerId, health: Health) {
        if self.is_connected(server) {
            self.set(server, health);
        }
    }

    /// Whether there is a connection to a backup.
    pub(super) fn is_connected(&self, server: ServerId) -> bool {
        !matches!(self.health(server), Health::Disconnected | Health::Crashed)
    }

    /// Records whether a backup has few free frames.
    #[inline]
    pub(super) fn set_few_frames(&mut self, server: ServerId, has_few: bool) {
        let has_changed = if has_few {
            self.nearly_full.insert(server)
        } else {
            !self.nearly_full.is_empty() && self.nearly_full.remove(&server)
        };
        if has_changed {
            self.counts.take();
        }
    }

    /// Records a backup's disk state. Returns whether it has changed.
    #[inline]
    pub(super) fn set_disk(&mut self, now: Micros, server: ServerId, state: DiskState) -> bool {
        let known = match state {
            DiskState::Good if self.disks.is_empty() => None,
            DiskState::Good => self.disks.remove(&server),
            _ => {
                let same = self.disks.get(&server).filter(|known| known.state == state);
                let since = same.map_or(now, |known| known.since);
                let reported_at = now;
                self.disks.insert(server, LaggingDisk { state, since, reported_at })
            }
        };
        known.map_or(DiskState::Good, |known| known.state) != state
    }

    /// A backup's last reported disk state.
    #[inline]
    pub(super) fn disk(&self, server: ServerId) -> DiskState {
        self.disks.get(&server).map_or(DiskState::Good, |known| known.state)
    }

    /// How long a backup has continuously reported that its disk is at its budget.
    pub(super) fn at_budget_for(&self, server: ServerId) -> Duration {
        let known = self.disks.get(&server);
        let known = known.filter(|known| known.state == DiskState::AtBudget);
        known.map_or(Duration::ZERO, |known| known.reported_at.since(known.since))
    }

    /// Whether any working disk lags.
    pub(super) fn has_lagging_disks(&self) -> bool {
        self.disks.values().any(|known| known.state < DiskState::Failed)
    }

    /// Expires old reports of lagging disks. Reports of failed disks do not expire.
    pub(super) fn forget_old_disk_states(&mut self, now: Micros) {
        self.disks.retain(|server, known| match known.state {
            DiskState::Failed => self.health.get(server) != Some(&Health::Crashed),
            _ => now.since(known.reported_at) < DISK_STATE_TTL,
        });
    }

    /// Whether `replicas` backups are connected, but fewer than that have enough free frames.
    pub(super) fn run_short_of_frames(&self, replicas: usize) -> bool {
        if self.nearly_full.is_empty() {
            return false;
        }
        let connected = |server: &&ServerId| self.is_connected(**server);
        let (all, few) = *self.counts.get_or_init(|| {
            let all = self.health.keys().filter(connected).count();
            (all, self.nearly_full.iter().filter(connected).count())
        });
        // If too few backups are connected, the master lacks servers and not frames, and cleaning would not
        // help.
        few > 0 && all >= replicas && all - few < replicas
    }

    /// A backup's health. An unknown backup counts as crashed.
    pub(super) fn health(&self, server: ServerId) -> Health {
        self.health.get(&server).copied().unwrap_or(Health::Crashed)
    }

    /// Chooses a backup for one more replica of a segment, by the criteria in `placement.rs`. `holders` have
    /// the segment already, and backups that are `taken` are excluded. `has_damaged` tells whether a backup
    /// has had a damaged replica of this segment.
    pub(super) fn choose(
        &mut self,
        now: Micros,
        holders: &[ServerId],
        taken: impl Fn(ServerId) -> bool + Copy,
        has_damaged: impl Fn(ServerId) -> bool,
    ) -> Option<ServerId> {
        let rank = |id| {
            let disk = self.disk(id);
            let copies = self.copyset.copies_in_domain(id, holders.iter().copied());
            planted::hook!(DAMAGE_COSTS_A_DOMAIN => let copies = if has_damaged(id) { usize::MAX } else { copies });
            let is_other = self.standby != Some(id) || self.nearly_full.contains(&id);
            // The lowest tuple wins. Its first field treats good and late disks alike, so a better failure
            // domain outweighs a disk that is only late.
            (disk.max(DiskState::Late), copies, has_damaged(id), disk, is_other)
        };
        let Some(best) = self.spares(now, taken).map(rank).min() else {
            return self.draining_spare(now, taken);
        };
        let spares = self.spares(now, taken).filter(|id| rank(*id) == best);
        let spares: Vec<ServerId> = spares.collect();
        Some(spares[self.random.below(spares.len() as u64) as usize])
    }

    /// A draining backup that can take the replica, if a member of the copyset is full. Without this
    /// fallback, a drain could leave too few backups, and stop all writes.
    fn draining_spare(&self, now: Micros, taken: impl Fn(ServerId) -> bool) -> Option<ServerId> {
        let is_full =
            |id: &ServerId| matches!(self.health(*id), Health::Full { until } if now < until);
        let mut draining = self.copyset.draining().iter().copied();
        let spare = draining.find(|id| !taken(*id) && self.is_healthy(now, *id));
        spare.filter(|_| self.copyset.members().iter().any(is_full))
    }

    /// Whether [`Self::choose`] would find a member of the copyset.
    pub(super) fn has_spare(&self, now: Micros, taken: impl Fn(ServerId) -> bool) -> bool {
        self.spares(now, taken).next().is_some()
    }

    /// Whether a backup is usable, and owes no acknowledgements for an abandoned replica.
    pub(super) fn answers(&self, now: Micros, server: ServerId) -> bool {
        self.health(server).is_usable(now) && !self.has_late_acks(server)
    }

    /// Whether a backup is usable, has a good disk and has enough free frames.
    pub(super) fn is_healthy(&self, now: Micros, server: ServerId) -> bool {
        self.health(server).is_usable(now)
            && self.disk(server) == DiskState::Good
            && !self.nearly_full.contains(&server)
    }

    /// Whether half of the copyset has few frames left.
    pub(super) fn is_copyset_half_full(&self) -> bool {
        let members = self.copyset.members();
        let full = members.iter().filter(|id| self.nearly_full.contains(id));
        2 * full.count() >= members.len()
    }

    /// Whether a backup is fit for a relocation. A relocation is optional, so its target must have no known
    /// problem.
    pub(super) fn takes_relocation(&self, now: Micros, server: ServerId) -> bool {
        self.is_healthy(now, server) && !self.has_late_acks(server)
    }

    /// Records that `server` has restarted with the directory of `old`.
    pub(super) fn inherit_frames(&mut self, server: ServerId, old: ServerId) {
        self.frames_of.insert(server, self.frames(old));
    }

    /// Records that a replica was abandoned with `count` messages in flight.
    pub(super) fn expect_late_acks(&mut self, server: ServerId, id: SegmentId, count: usize) {
        if count > 0 {
            *self.late_acks.entry((server, id)).or_default() += count;
        }
    }

    pub(super) fn forget_late_acks(&mut self, server: ServerId) {
        self.late_acks.retain(|(of, _), _| *of != server);
    }

    /// Whether a backup owes acknowledgements for an abandoned replica. It may be paused, so it is
    /// not chosen until they arrive.
    pub(super) fn has_late_acks(&self, server: ServerId) -> bool {
        let all = (server, SegmentId(0))..=(server, SegmentId(u64::MAX));
        self.late_acks.range(all).next().is_some()
    }

    pub(super) fn with_late_acks(&self) -> impl Iterator<Item = ServerId> {
        self.late_acks.keys().map(|(server, _)| *server)
    }

    /// The backups whose last refusal was for lack of space.
    pub(super) fn last_seen_full(&self) -> impl Iterator<Item = ServerId> {
        let full = self.health.iter().filter(|(_, health)| matches!(health, Health::Full { .. }));
        full.map(|(server, _)| *server)
    }

    fn spares<'a>(
        &'a self,
        now: Micros,
        taken: impl Fn(ServerId) -> bool + 'a,
    ) -> impl Iterator<Item = ServerId> + 'a {
        let usable = self.health.iter().filter(move |(_, health)| health.is_usable(now));
        let usable = usable.map(|(id, _)| *id);
        usable.filter(move |id| !taken(*id) && !self.copyset.excludes(*id))
    }

    /// Sets the backup that should hold a replica of every segment.
    pub(crate) fn set_standby(&mut self, standby: Option<ServerId>) {
        self.standby = standby;
    }

    /// The candidates for a standby: the members of the copyset outside this master's failure domain, or all
    /// members if none is outside. Draining members and those that fail `is_fit` are left out.
    pub(crate) fn farthest(&self, is_fit: impl Fn(ServerId) -> bool) -> Vec<ServerId> {
        let copyset = &self.copyset;
        let shared = |server: &ServerId| copyset.copies_in_domain(*server, std::iter::empty());
        let members =
            || copyset.members().iter().copied().filter(|backup| !copyset.drains(*backup));
        let min = members().map(|backup| shared(&backup)).min();
        members().filter(|backup| Some(shared(backup)) == min && is_fit(*backup)).collect()
    }

    /// The first known owner of the frames of `server`. A restarted server gets a new id, but keeps its
    /// directory. So this id identifies the frames across restarts: if server 3 restarts as 7 and then as 9,
    /// the result is 3 for all three.
    ///
    /// If a server crashes before it learns its id, its successor names the same predecessor. Both still map
    /// to the same first owner.
    pub(super) fn frames(&self, server: ServerId) -> ServerId {
        self.frames_of.get(&server).copied().unwrap_or(server)
    }

    /// Whether an acknowledgement belongs to an abandoned replica. Backups answer each message once
    /// and in order, so counting the messages that were in flight is enough.
    pub(super) fn take_late_ack(&mut self, from: ServerId, segment: SegmentId) -> bool {
        let Entry::Occupied(mut left) = self.late_acks.entry((from, segment)) else {
            return false;
        };
        *left.get_mut() -= 1;
        if *left.get() == 0 {
            left.remove();
        }
        true
    }
}

/// Logs why this master replaces a backup that is still connected.
#[cold]
pub(super) fn log_replacement(backup: ServerId, reason: &str) {
    tracing::warn!(%backup, reason, "a backup is replaced");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_of_frames_follows_every_change_of_a_backup() {
        let mut backups = Backups::new(ServerId(9), 2, 7);
        assert!((1..=2).all(|id| backups.connected(ServerId(id))));
        backups.set_few_frames(ServerId(1), true);
        assert!(backups.run_short_of_frames(2));
        backups.connected(ServerId(3));
        assert!(!backups.run_short_of_frames(2));
        for has_few in [true, false] {
            backups.set_few_frames(ServerId(2), has_few);
            assert_eq!(backups.run_short_of_frames(2), has_few);
        }
        backups.set(ServerId(3), Health::Disconnected);
        assert!(backups.run_short_of_frames(2));
    }

    #[test]
    fn replicas_spread_over_all_that_are_well() {
        let mut backups = Backups::new(ServerId(9), 2, 7);
        assert!((1..=4).all(|id| backups.connected(ServerId(id))));
        backups.set(ServerId(4), Health::Suspect { until: Micros(100) });
        backups.set(ServerId(3), Health::Crashed);
        let mut seen = [0; 5];
        for _ in 0..1000 {
            let chosen = backups
                .choose(Micros(0), &[], |id| id == ServerId(2), |_| false)
                .map_or(0, |id| id.0 as usize);
            seen[chosen] += 1;
        }
        assert_eq!(seen, [0, 1000, 0, 0, 0]);
        (0..1000).for_each(|_| {
            seen[backups
                .choose(Micros(100), &[], |id| id == ServerId(2), |_| false)
                .map_or(0, |id| id.0 as usize)] += 1;
        });
        assert!(seen[4] > 300 && seen[1] > 1300, "{seen:?}");
        backups.set(ServerId(3), Health::Good);
        assert_eq!(backups.health(ServerId(3)), Health::Crashed, "the dead stay dead");
    }
}
