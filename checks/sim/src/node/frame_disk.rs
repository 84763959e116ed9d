//! The disk under a backup's frames, and the two threads of the shell that wait for it.
//!
//! # Invariants
//! 1. One sync and one load run at a time. Each takes the disk's latency, and time for its bytes.
//! 2. Nothing ends while the disk stalls.

use std::time::Duration;

use ramkeep_backup::{Backup, DiskOptions, FrameId, MemoryStore};
use ramkeep_wire::Micros;

use crate::context::Context;

/// How often the loader looks for a replica to evict, while too many are in RAM.
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);
/// How often a review finds that the kernel has taken pages of a replica.
const RECLAIMED_PERCENT: u64 = 30;

/// The delay of a healthy disk that flushes its journal, or serves a neighbour.
const SLOW_SYNC: Duration = Duration::from_millis(200);

/// The disk of a machine, and how its server is told to use it.
#[derive(Clone, Copy, Debug)]
pub struct FrameDisk {
    /// The server's flags.
    pub options: DiskOptions,
    /// The range of times that a sync or load takes without bytes, microseconds.
    pub latency: (u64, u64),
    /// Bytes a second.
    pub rate: u64,
    /// How many of a thousand syncs take 200 ms longer.
    pub slow_per_mille: u64,
    /// What is wrong with it.
    pub trouble: Option<DiskTrouble>,
}

/// A fault of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskTrouble {
    /// The slowdown factor of all disk operations.
    Slow(u32),
    /// Nothing ends.
    Stalls,
    /// No sync ends, but loads do.
    StallsSyncs,
    /// Syncs fail, and write nothing for certain.
    Fails,
}

/// The work that a process has given its disk.
#[derive(Debug)]
pub(super) struct DiskWork {
    disk: FrameDisk,
    /// When the running sync ends.
    syncing: Option<Micros>,
    loading: Option<(Micros, FrameId)>,
    next: Option<Micros>,
}

impl DiskWork {
    pub(super) fn new(disk: FrameDisk) -> Self {
        Self { disk, syncing: None, loading: None, next: None }
    }

    /// A disk that is no longer slow ends its running work in its usual time.
    pub(super) fn change(&mut self, now: Micros, disk: FrameDisk) {
        let before = std::mem::replace(&mut self.disk, disk).trouble;
        if matches!(before, Some(DiskTrouble::Slow(_))) && disk.trouble.is_none() {
            let soon = now + Duration::from_micros(disk.latency.1);
            self.syncing = self.syncing.map(|end| end.min(soon));
            self.loading = self.loading.map(|(end, frame)| (end.min(soon), frame));
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.next
    }

    /// Ends and begins syncs and loads. Returns whether a sync has ended.
    pub(super) fn act(
        &mut self,
        context: &mut Context<'_>,
        core: &mut Backup<MemoryStore>,
    ) -> bool {
        let now = context.now;
        let loads = self.disk.trouble != Some(DiskTrouble::Stalls);
        let syncs = loads && self.disk.trouble != Some(DiskTrouble::StallsSyncs);
        let has_synced = self.syncing.take_if(|end| syncs && *end <= now).is_some();
        if has_synced && self.disk.trouble == Some(DiskTrouble::Fails) {
            core.store_mut().fail_sync();
            core.finish_sync(now, Err("Input/output error".to_owned()));
        } else if has_synced {
            core.store_mut().finish_sync();
            core.finish_sync(now, Ok(()));
        }
        if core.sync_due().is_some_and(|due| due <= now) {
            core.begin_sync(now, context.wall());
            let bytes = core.store_mut().begin_sync();
            let odds = self.disk.slow_per_mille;
            let is_slow = odds > 0 && context.rng.below(0..1_000) < odds;
            let delay = if is_slow { SLOW_SYNC } else { Duration::ZERO };
            self.syncing = Some(now + self.takes(context, bytes as u64) + delay);
        }
        if let Some((_, frame)) = self.loading.take_if(|(end, _)| loads && *end <= now) {
            core.handle_loaded(now, frame, true);
        }
        while core.poll_evict(now).is_some() {}
        while self.disk.options.ram.is_some()
            && let Some(review) = core.poll_review(now)
        {
            core.handle_reviewed(now, review, !context.rng.percent(RECLAIMED_PERCENT));
        }
        if self.loading.is_none()
            && let Some(frame) = core.poll_load()
        {
            let takes = self.takes(context, core.segment_size().into());
            self.loading = Some((now + takes, frame));
        }
        let sync_ends = self.syncing.filter(|_| syncs);
        let load_ends = self.loading.filter(|_| loads).map(|(end, _)| end);
        let evicts = core.evicts_soon().then_some(now + EVICTION_INTERVAL);
        let all = [sync_ends, load_ends, core.sync_due(), evicts];
        self.next = all.into_iter().flatten().min();
        has_synced
    }

    fn takes(&self, context: &mut Context<'_>, bytes: u64) -> Duration {
        let (least, most) = self.disk.latency;
        let writing = Duration::from_micros(bytes * 1_000_000 / self.disk.rate);
        let usual = context.rng.micros(least..most) + writing;
        match self.disk.trouble {
            Some(DiskTrouble::Slow(times)) => usual * times,
            _ => usual,
        }
    }
}
