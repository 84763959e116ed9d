//! Compares the backup's record of what is in RAM with the kernel's.
//!
//! The kernel takes synced pages back when RAM is short, and tells nobody. After a takeover, a standby would read each
//! such page from the disk while its writers wait. So the backup sweeps over its closed replicas, and asks the kernel
//! about each. It loads a pinned replica again, and records that any other is on the disk.
//!
//! The sweep also fits the pins to the room. That shrinks in a burst of clients, and a server may stand by for two logs, or
//! adopt one and stand by for another.
//!
//! # Invariants
//! 1. While its master lives, at most one replica is loaded again in each [`REVIEW_INTERVAL`], which leaves the disk to
//!    the syncs.
//! 2. If other programs take the RAM, each load only pushes another replica out. Those loads then pause.

use std::time::Duration;

use ramkeep_wire::Micros;

use super::residency::Borrower;
use crate::core::Backup;
use crate::frames::FrameId;
use crate::replica::ReplicaName;
use crate::replicas::{ALL_NAMES, names_of};
use crate::store::FrameStore;

/// The time between two steps of a sweep.
pub const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// The most steps of a sweep.
const STEPS_PER_SWEEP: usize = 50;
/// How long the loads pause if they have not helped.
const LOAD_PAUSE: Duration = Duration::from_mins(1);
/// One sweep proves nothing: if the kernel takes pages late in it, only the next sweep finds most of them missing.
const MAX_VAIN_SWEEPS: u8 = 2;

/// The question whether all of a replica is in RAM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Review {
    name: ReplicaName,
    pub frame: FrameId,
    /// The bytes of the replica. The rest of its frame does not matter.
    pub length: u32,
}

/// The progress of a sweep.
#[derive(Clone, Debug, Default)]
pub(super) struct Sweep {
    unreviewed: Vec<ReplicaName>,
    per_step: usize,
    left_in_step: usize,
    next_step: Micros,
    next_load: Micros,
    losses: Losses,
    previous_losses: Losses,
    /// The sweeps in a row after whose loads about as many replicas were missing.
    vain_sweeps: u8,
}

/// The pinned replicas of living masters that one sweep has not found in RAM, and how many of them it has loaded.
#[derive(Clone, Copy, Debug, Default)]
struct Losses {
    missing: usize,
    loaded: usize,
}

impl Sweep {
    /// Begins the next sweep. Pauses the loads if they keep being in vain.
    fn begin(&mut self, now: Micros, names: impl Iterator<Item = ReplicaName>) {
        self.unreviewed.extend(names);
        self.per_step = self.unreviewed.len().div_ceil(STEPS_PER_SWEEP);
        let last = std::mem::take(&mut self.losses);
        let before = std::mem::replace(&mut self.previous_losses, last);
        let is_paused = self.next_load > now + REVIEW_INTERVAL;
        let was_in_vain =
            before.loaded > 0 && 2 * last.missing + before.loaded > 2 * before.missing;
        self.vain_sweeps = if was_in_vain && !is_paused { self.vain_sweeps + 1 } else { 0 };
        if self.vain_sweeps == MAX_VAIN_SWEEPS {
            #[cfg(feature = "shell")]
            tracing::warn!(
                replicas = last.missing,
                "the kernel keeps taking a standby's replicas out of RAM, so a takeover would be slow: give this \
                 server more RAM, or stop what else uses it"
            );
            self.next_load = now + LOAD_PAUSE;
        }
    }

    /// Counts a missing replica, and returns whether to load it.
    fn loads_missing(&mut self, now: Micros) -> bool {
        self.losses.missing += 1;
        let is_due = now >= self.next_load;
        if is_due {
            self.losses.loaded += 1;
            self.next_load = now + REVIEW_INTERVAL;
        }
        is_due
    }
}

impl<S: FrameStore> Backup<S> {
    /// The next replica to look for in RAM. Call [`Self::handle_reviewed`] afterwards, and call this again after
    /// [`REVIEW_INTERVAL`] if there is none.
    pub fn poll_review(&mut self, now: Micros) -> Option<Review> {
        // Nothing can be loaded from a failed disk.
        let disk = self.storage.disk.as_mut().filter(|disk| !disk.has_failed())?;
        let sweep = &mut disk.sweep;
        if now >= sweep.next_step {
            if sweep.unreviewed.is_empty() {
                sweep.begin(now, self.replicas.frames(ALL_NAMES).map(|(name, _)| name));
            }
            sweep.left_in_step = sweep.per_step;
            sweep.next_step = now + REVIEW_INTERVAL;
            let mut of_crashed =
                self.masters.fenced().flat_map(|master| self.replicas.frames(names_of(master)));
            disk.residency.is_adopting =
                of_crashed.any(|(_, frame)| self.storage.frames.store.is_lent(frame.0));
        }
        loop {
            let sweep = &mut self.disk_mut()?.sweep;
            sweep.left_in_step = sweep.left_in_step.checked_sub(1)?;
            let name = sweep.unreviewed.pop()?;
            if let Some(review) = self.review_of(name) {
                return Some(review);
            }
        }
    }

    /// Handles the kernel's answer.
    pub fn handle_reviewed(&mut self, now: Micros, review: Review, is_in_ram: bool) {
        // The replica may have been freed meanwhile.
        if self.review_of(review.name) != Some(review) {
            return;
        }
        let borrower = match self.storage.frames.store.is_lent(review.frame.0) {
            false => Borrower::Nobody,
            true if self.masters.is_fenced(review.name.0) => Borrower::Adopter,
            true => Borrower::Follower,
        };
        let Some(disk) = self.disk_mut() else { return };
        disk.residency.review_pin(now, review.frame, borrower);
        if disk.residency.correct(now, review.frame, is_in_ram)
            && (borrower == Borrower::Adopter || disk.sweep.loads_missing(now))
        {
            disk.residency.load_again(review.frame);
        }
    }

    /// Only a replica that is closed and synced may leave RAM.
    fn review_of(&self, name: ReplicaName) -> Option<Review> {
        let (frame, replica) = self.replicas.complete(name)?;
        let may_leave = replica.closed && self.disk()?.awaited(frame).is_none();
        may_leave.then_some(Review { name, frame, length: replica.length })
    }
}
