//! Watches the disks of the backups, and decides which of them the cluster is better off without.
//!
//! # Invariants
//! 1. A server is taken out for its disk only if masters have no other backup to put in its place,
//!    and the remaining backups still reach the minimum for a write.
//! 2. If the disk is only full, all sound disks must also be clearly larger. Disks of one size fill
//!    together, and taking out the first would only lose a copy (rule `keep-equally-full-disks`).

use std::collections::BTreeMap;

use ramkeep_wire::checkup::{Checkup, DiskVitals};
use ramkeep_wire::coordinator::{BackupStats, Heartbeat};
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{Micros, ServerId};

use crate::core::backoff::FailedAddresses;
use crate::limits::FULL_DISK_DELAY;
use crate::state::State;

/// A disk is clearly larger than another if it has room for this many percent of the other's frames.
const LARGER_PERCENT: u64 = 125;
/// A backup counts as nearly full when about this share of its frames is free.
const NEARLY_FULL_PERCENT: u64 = 31;
/// The share that a server needs after it was taken out, so that one with only just enough stays out.
const RETURN_PERCENT: u64 = 38;
/// The frames that a server on probation needs beyond its share, for the new heads that its return causes.
const RETURN_FRAMES: u64 = 2;

/// Why a backup cannot keep copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(in crate::core) enum DiskFault {
    #[error("its disk is full")]
    Full,
    #[error("its disk hangs")]
    Hung,
    #[error("its disk has failed")]
    Failed,
}

/// The progress of a sync that the leader wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RequestedSync {
    #[default]
    Wanted,
    /// It began before this time.
    Begun(Micros),
    Done,
}

#[derive(Debug, Default)]
struct DiskWatch {
    is_backup: bool,
    vitals: DiskVitals,
    /// Whether its next process would not find its replicas, by its last answer.
    has_lost_directory: bool,
    is_on_probation: bool,
    frames: BackupStats,
    /// The segments of its master's log.
    segments: u64,
    full_since: Option<Micros>,
    sync: RequestedSync,
    has_ever_synced: bool,
}

impl DiskWatch {
    /// Whether the disk is too full to serve in a cluster whose logs have this many `segments`.
    fn is_full(&self, was_taken_out: bool, segments: u64) -> bool {
        if !self.is_on_probation {
            return self.full_since.is_some();
        }
        // Its used frames say nothing: no master frees or adds a replica there during the probation.
        let all = u64::from(self.frames.frames);
        let free = all.saturating_sub(segments - self.segments);
        let percent = if was_taken_out { RETURN_PERCENT } else { NEARLY_FULL_PERCENT };
        self.frames.lacks_room && free < all * percent / 100 + RETURN_FRAMES
    }

    fn fault(&self, is_full: bool) -> Option<DiskFault> {
        match self.vitals.state {
            DiskState::Failed => Some(DiskFault::Failed),
            // Otherwise masters do not wait for a slow disk, and it may only be busy.
            DiskState::Slow if self.vitals.holds_acks => Some(DiskFault::Hung),
            _ => is_full.then_some(DiskFault::Full),
        }
    }
}

/// The disks of the live servers. One without a backup answers like a perfect disk.
#[derive(Debug, Default)]
pub(in crate::core) struct Disks(BTreeMap<ServerId, DiskWatch>);

impl Disks {
    pub(super) fn follow(&mut self, state: &State) {
        self.0.retain(|server, _| state.live_server(*server).is_ok());
        for (id, server) in state.servers().live() {
            let watch = self.0.entry(id).or_default();
            watch.is_backup = server.roles.backup;
            watch.is_on_probation = state.probation().contains(&id);
        }
    }

    pub(super) fn record_heartbeat(&mut self, now: Micros, report: &Heartbeat) {
        let Some(watch) = self.0.get_mut(&report.server) else { return };
        watch.segments = report.master.map_or(0, |stats| stats.segments.into());
        watch.frames = report.backup.unwrap_or_default();
        let is_full = watch.frames.is_disk_full() && !watch.is_on_probation;
        watch.full_since = is_full.then(|| watch.full_since.unwrap_or(now));
    }

    pub(super) fn record(&mut self, now: Micros, server: ServerId, to: &Checkup, disk: DiskVitals) {
        let Some(watch) = self.0.get_mut(&server) else { return };
        watch.vitals = disk;
        watch.has_lost_directory = false;
        if to.is_thorough && watch.sync == RequestedSync::Wanted {
            watch.sync = RequestedSync::Begun(now);
        }
        // Syncs end in order, so this one has ended if all that still waits is younger. The ages come
        // from two clocks with different rates, hence the margin.
        if let RequestedSync::Begun(by) = watch.sync
            && disk.lag_us.is_none_or(|lag| lag < to.sent.0.saturating_sub(by.0) / 2)
        {
            watch.sync = RequestedSync::Done;
            watch.has_ever_synced = true;
        }
    }

    /// Adds to the answer that was just recorded.
    pub(in crate::core) fn record_lost_directory(&mut self, server: ServerId) {
        self.0.entry(server).and_modify(|watch| watch.has_lost_directory = true);
    }

    /// Whether a server says that its replicas may end with its process (rule `keep-the-last-copy`).
    pub(in crate::core) fn may_lose_replicas(&self, server: ServerId) -> bool {
        self.0.get(&server).is_some_and(|it| it.has_lost_directory || it.fault(false).is_some())
    }

    /// The backups whose directories outlast their processes, if there are others. One of them must stay
    /// listed. Those others would take over its data and go on, and their own stop would then lose
    /// everything (rule `keep-the-last-copy`).
    pub(in crate::core) fn scarce_directories(&self, state: &State) -> Vec<ServerId> {
        planted::hook!(GIVE_UP_LAST_DIRECTORY => return Vec::new());
        let backups = || self.0.iter().filter(|(_, watch)| watch.is_backup);
        let is_sound =
            |it: &DiskWatch| !it.has_lost_directory && it.vitals.state != DiskState::Failed;
        if state.replicas() == 0 || backups().all(|(_, watch)| is_sound(watch)) {
            return Vec::new();
        }
        backups().filter(|(_, watch)| is_sound(watch)).map(|(server, _)| *server).collect()
    }

    pub(super) fn begin_sync(&mut self) {
        self.0.values_mut().for_each(|watch| watch.sync = RequestedSync::Wanted);
    }

    pub(super) fn must_sync(&self, server: ServerId) -> bool {
        self.0.get(&server).is_some_and(|watch| watch.sync == RequestedSync::Wanted)
    }

    /// Whether a server has completed the sync that was requested last.
    pub(super) fn has_synced(&self, server: ServerId) -> bool {
        self.0.get(&server).is_none_or(|watch| watch.sync == RequestedSync::Done)
    }

    /// Whether this leader has seen a sync of a server's disk end.
    pub(in crate::core) fn has_ever_synced(&self, server: ServerId) -> bool {
        self.0.get(&server).is_none_or(|watch| watch.has_ever_synced)
    }

    pub(in crate::core) fn is_slow(&self, server: ServerId) -> bool {
        self.0.get(&server).is_some_and(|watch| watch.vitals.state == DiskState::Slow)
    }

    pub(super) fn slow_or_failed(&self) -> impl Iterator<Item = (ServerId, DiskVitals)> {
        let all = self.0.iter().map(|(server, watch)| (*server, watch.vitals));
        all.filter(|(_, vitals)| vitals.state >= DiskState::Slow)
    }

    pub(in crate::core) fn has_fault(&self, server: ServerId) -> bool {
        self.0.get(&server).is_some_and(|watch| watch.fault(watch.full_since.is_some()).is_some())
    }

    /// The servers that should be taken out for their disks, or stay on probation.
    pub(in crate::core) fn unfit(
        &self,
        now: Micros,
        state: &State,
        addresses: &FailedAddresses,
    ) -> BTreeMap<ServerId, DiskFault> {
        let segments = self.0.values().map(|watch| watch.segments).sum();
        let mut faults = BTreeMap::from_iter(self.0.iter().filter_map(|(id, watch)| {
            let was_taken_out = addresses.is_cut_off(state.live_server(*id).ok()?);
            Some((*id, watch.fault(watch.is_full(was_taken_out, segments))?))
        }));
        let sound = Vec::from_iter(
            self.0.iter().filter(|(id, it)| it.is_backup && !faults.contains_key(id)),
        );
        let is_master = |id| state.live_server(id).is_ok_and(|server| server.roles.master);
        // No master is its own backup.
        let usable = sound.len() - usize::from(sound.iter().any(|(id, _)| is_master(**id)));
        // With k usable backups, masters avoid the bad disk by themselves. With fewer than the minimum,
        // they could not write without it either.
        if !(state.min_replicas().into()..state.replicas().into()).contains(&usable) {
            return BTreeMap::new();
        }
        let smallest = sound.iter().map(|(_, watch)| watch.frames.frames).min().unwrap_or(0);
        faults.retain(|id, fault| {
            let watch = &self.0[id];
            let is_smaller =
                u64::from(watch.frames.frames) * LARGER_PERCENT <= u64::from(smallest) * 100;
            planted::hook!(TAKE_OUT_THE_FIRST_FULL => let is_smaller = true);
            // The cleaner may still free frames, and the other disks may be about to fill.
            let lasts = watch.is_on_probation
                || watch.full_since.is_some_and(|since| now.since(since) >= FULL_DISK_DELAY);
            *fault != DiskFault::Full || (is_smaller && lasts)
        });
        faults
    }
}
