//! The methods of [`Backup`] that drive its disk: syncing, sealing, loading and evicting.

use std::time::Duration;

use ramkeep_rpc::Wake;
use ramkeep_wire::checkup::{DiskVitals, IDLE_SYNC_INTERVAL};
use ramkeep_wire::disk::DiskReport;
use ramkeep_wire::{Micros, WallTime};

use super::batches::FrameState;
use super::pace::{DiskOptions, Pace};
use super::{Disk, IMMEDIATELY};
use crate::core::Backup;
use crate::frames::{FrameId, ReplicaIdentity};
use crate::mutants;
use crate::replica::ReplicaName;
use crate::store::FrameStore;

impl<S: FrameStore> Backup<S> {
    /// Sets how the disk is used. Call it before the first message. Frames in tmpfs ignore it.
    pub fn set_disk_options(&mut self, options: DiskOptions) {
        let frame = u64::from(self.segment_size());
        if let Some(disk) = &mut self.disk {
            disk.pace = Pace::new(options);
            let frames = |bytes: u64| usize::try_from(bytes / frame).unwrap_or(usize::MAX);
            disk.residency.max_resident = options.replica_memory.map(frames);
        }
    }

    /// Returns two wakes: one is raised when [`Self::sync_due`] becomes earlier, the other when a
    /// frame must be loaded or evicted. `None` without a disk.
    #[must_use]
    pub fn disk_wakes(&self) -> Option<(Wake, Wake)> {
        let disk = self.disk.as_ref()?;
        Some((disk.sync_wanted.clone(), disk.loader_wanted.clone()))
    }

    /// When to call [`Self::begin_sync`]. `None`: not before something changes.
    #[must_use]
    pub fn sync_due(&self) -> Option<Micros> {
        let disk = self.disk.as_ref()?;
        match disk.batches.needs_checkpoints() {
            _ if disk.syncing.is_some() || disk.has_failed() => None,
            true => Some(IMMEDIATELY),
            false => disk.due,
        }
    }

    /// Writes the checkpoints that are due. The caller then syncs the whole file, and calls
    /// [`Self::finish_sync`]. `wall` is the wall clock at `now`.
    pub fn begin_sync(&mut self, now: Micros, wall: WallTime) {
        let Some(disk) = &mut self.disk else { return };
        assert!(disk.syncing.replace(now).is_none(), "one sync at a time");
        let closes = disk.due.take_if(|due| *due <= now).is_some();
        let mut write = |states: &[(FrameId, FrameState)]| {
            for (frame, state) in states {
                let mark = state.mark(now, wall);
                self.frames.checkpoint(*frame, &state.identity, &state.certified, mark);
            }
        };
        let due = disk.batches.begin(closes);
        match mutants::CHECKPOINT_BEFORE_CONTENTS.is_planted() {
            true => write(disk.batches.contents().0),
            false => write(due),
        }
    }

    /// Handles the result of a sync.
    pub fn finish_sync(&mut self, now: Micros, result: Result<(), String>) {
        let Some(disk) = &mut self.disk else { return };
        let began = disk.syncing.take().expect("a sync was begun");
        disk.syncs += 1;
        disk.synced_at = now;
        disk.error = result.err();
        let mut free = Vec::new();
        if disk.has_failed() {
            free = disk.take_superseded(|_| true);
        } else {
            disk.pace.measure(disk.batches.contents().1, now.since(began));
            for (frame, state) in disk.batches.finish() {
                let ReplicaIdentity { master, segment, .. } = state.identity;
                // An inherited replica may itself wait for a newer copy.
                if !disk.superseded.contains(&((master, segment), frame)) {
                    free.extend(disk.take_superseded(|name| name == (master, segment)));
                }
                if state.certified.closed {
                    disk.residency.mark_evictable(frame);
                }
            }
            disk.wake_to_evict();
        }
        free.into_iter().for_each(|frame| self.release(frame));
    }

    /// Gives final checkpoints to the replicas that `is_selected` selects.
    pub(crate) fn finalize(&mut self, is_selected: impl Fn(&ReplicaName) -> bool) {
        let Some(disk) = &mut self.disk else { return };
        for (_, replica) in self.replicas.iter().filter(|(name, _)| is_selected(name)) {
            disk.finalize(replica.frame);
        }
    }

    /// Permanently stops acknowledging writes and granting leases, and syncs everything as final.
    /// So the replicas establish the ends of their logs after a reboot (SAFETY 45).
    pub fn seal(&mut self) {
        self.is_sealing = !mutants::ACK_AFTER_SEAL.is_planted();
        self.finalize(|_| true);
        if let Some(disk) = &mut self.disk {
            disk.sync_by(IMMEDIATELY);
        }
    }

    /// Whether all replicas are synced. Always true without a disk.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        let backlog = |disk: &Disk| disk.batches.backlog(Micros(0));
        self.disk.as_deref().and_then(backlog).is_none()
    }

    /// The number of the last batch that is on the disk; `None` once the disk has failed.
    pub(crate) fn synced_batch(&self) -> Option<u64> {
        let disk = self.disk.as_ref().filter(|disk| !disk.has_failed())?;
        Some(disk.batches.synced)
    }

    /// The next frame to read from the disk. Call [`Self::handle_loaded`] afterwards.
    pub fn poll_load(&mut self) -> Option<FrameId> {
        self.disk.as_mut()?.residency.poll_load()
    }

    /// Handles the end of a load. `was_read` is false if the read failed.
    pub fn handle_loaded(&mut self, now: Micros, frame: FrameId, was_read: bool) {
        if let Some(disk) = &mut self.disk {
            disk.residency.loaded(now, frame, was_read);
        }
    }

    /// The next frame whose contents should leave RAM.
    pub fn poll_evict(&mut self, now: Micros) -> Option<FrameId> {
        let frame = self.disk.as_mut()?.residency.poll_evict(now)?;
        self.frames.store.evicted(frame.0);
        Some(frame)
    }

    /// Whether [`Self::poll_evict`] will have a frame later, without a wake.
    #[must_use]
    pub fn evicts_soon(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.residency.is_over_limit())
    }

    /// Answers the leader's checkup. It begins a sync if the leader wants one or the disk is idle, and
    /// looks for free space, because no master talks to an idle backup.
    pub fn check_disk(&mut self, now: Micros, syncs: bool) -> DiskVitals {
        if syncs {
            self.next_space_check = now;
        }
        self.check_space(now);
        let Some(disk) = &mut self.disk else { return DiskVitals::default() };
        let is_idle =
            disk.batches.backlog(now).is_none() && now.since(disk.synced_at) >= IDLE_SYNC_INTERVAL;
        // A probe without writes has no age, so a disk that hangs in one would never count as slow.
        let has_no_age = disk.batches.backlog(now).is_some_and(|backlog| backlog.lag.is_zero());
        if syncs || is_idle || has_no_age {
            disk.batches.record_write(now, 0);
            disk.is_check_due = true;
            disk.probe();
        }
        DiskVitals {
            state: disk.state(now),
            lag_us: disk.batches.backlog(now).map(|backlog| backlog.lag.as_micros() as u64),
            holds_acks: disk.holds_acks(),
        }
    }

    /// Whether the sync that has just begun is a check, which may have nothing to write.
    pub fn take_disk_check(&mut self) -> bool {
        self.disk.as_mut().is_some_and(|disk| std::mem::take(&mut disk.is_check_due))
    }

    /// The disk's state and statistics, for `status`.
    pub fn disk_report(&mut self, now: Micros) -> DiskReport {
        let frame = u64::from(self.segment_size());
        let Some(disk) = &mut self.disk else {
            return DiskReport { is_in_memory: true, ..DiskReport::default() };
        };
        let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let backlog = disk.batches.backlog(now);
        let options = disk.pace.options;
        DiskReport {
            is_in_memory: false,
            state: disk.state(now),
            limited_by: disk.pace.recent_limit(now),
            error: disk.error.clone(),
            unwritten: backlog.map_or(0, |backlog| backlog.bytes),
            budget: disk.pace.battery_budget,
            rate: disk.pace.rate(),
            lag_us: backlog.map_or(0, |backlog| us(backlog.lag)),
            written: disk.batches.written,
            syncs: disk.syncs,
            resident: disk.residency.count as u64 * frame,
            sync_every_us: us(options.sync_every),
            battery_us: us(options.battery),
            replica_memory: options.replica_memory,
        }
    }
}
