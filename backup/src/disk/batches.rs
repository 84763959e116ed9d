//! Group commit of replica states. States reach the disk in numbered batches, and a batch takes two
//! syncs: one for its bytes, and one for its checkpoints. The second is also the first of the next
//! batch.
//!
//! One sync cannot do both, because the disk may write a checkpoint before the bytes that it names.
//!
//! ```text
//!                sync 1    sync 2         sync 3
//! batch 5        bytes     checkpoints                  (on the disk after sync 2)
//! batch 6        open      bytes          checkpoints
//! batch 7                  open           bytes
//! ```
//!
//! # Invariants
//! 1. A sync covers what was written before it began. So a batch is closed before its first sync,
//!    and its checkpoints are written between the two (rule `checkpoint-after-sync`).
//! 2. A state whose frame was freed gets no checkpoint.
//! 3. Batches reach the disk in order.

use std::time::Duration;

use ramkeep_wire::disk::SyncMark;
use ramkeep_wire::{BootId, ListVersion, Micros, WallTime};

use super::pace::Backlog;
use crate::checkpoint::FINAL;
use crate::frames::{Certified, FrameId, ReplicaIdentity};

/// A replica's state, with the metadata for its checkpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameState {
    pub(super) identity: ReplicaIdentity,
    pub(super) certified: Certified,
    /// When the state was received, if this process received it and the master waited for that.
    pub(super) received: Option<Micros>,
    pub(super) list: ListVersion,
    /// The backup acknowledges nothing beyond this state before that is synced too.
    pub(super) is_final: bool,
    /// An earlier process wrote the checkpoint, which only needs a sync. Another one would lose the
    /// receive time, and cost a write for each replica at each start.
    pub(super) has_checkpoint: bool,
}

impl FrameState {
    /// The value for the checkpoint's boot id. A closed replica cannot establish the log's end, so
    /// it always records its receive time.
    pub(super) fn mark(&self, now: Micros, wall: WallTime) -> BootId {
        if self.is_final && !self.certified.closed {
            return FINAL;
        }
        let received = self.received.map(|at| now.0.saturating_sub(at.0));
        let received = WallTime(received.map_or(0, |ago| wall.0.saturating_sub(ago)));
        let list = self.list;
        SyncMark { received, list }.to_boot()
    }
}

/// Sync progress of one frame.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FrameProgress {
    pub(super) newest: Option<FrameState>,
    /// The batch that has the newest state; 0 if none is needed.
    pub(super) batch: u64,
    /// The state that is on the disk.
    pub(super) synced: Option<Certified>,
}

#[derive(Clone, Debug, Default)]
struct Batch {
    is_used: bool,
    /// Time of the first write, if any.
    since: Option<Micros>,
    bytes: u64,
    states: Vec<(FrameId, FrameState)>,
}

/// The three batches in the sync pipeline.
#[derive(Clone, Debug)]
pub(super) struct Batches {
    pub(super) frames: Vec<FrameProgress>,
    /// The batch that accepts writes. Its states are copied when it is closed.
    open: Batch,
    changed: Vec<FrameId>,
    /// The closed batch, whose bytes are synced or being synced.
    contents: Batch,
    /// The batch whose checkpoints are being synced.
    checkpoints: Batch,
    /// The number of the open batch.
    pub(super) number: u64,
    /// All batches up to this number are on the disk.
    pub(super) synced: u64,
    /// Total bytes of the synced batches.
    pub(super) written: u64,
}

impl Batches {
    pub(super) fn new(frames: usize) -> Self {
        Self {
            frames: vec![FrameProgress::default(); frames],
            open: Batch::default(),
            changed: Vec::new(),
            contents: Batch::default(),
            checkpoints: Batch::default(),
            number: 1,
            synced: 0,
            written: 0,
        }
    }

    /// Records new bytes in some frame.
    #[inline]
    pub(super) fn record_write(&mut self, now: Micros, bytes: u64) {
        self.open.since.get_or_insert(now);
        self.open.bytes += bytes;
        self.touch();
    }

    /// Makes sure that the open batch is synced, also if nothing is added to it.
    #[inline]
    pub(super) fn touch(&mut self) {
        self.open.is_used = true;
    }

    /// Records a frame's new state.
    #[inline]
    pub(super) fn changed(&mut self, frame: FrameId, state: FrameState) {
        self.touch();
        let progress = &mut self.frames[frame.index()];
        progress.newest = Some(state);
        // A head changes with every write, but only its last state in a batch gets a checkpoint.
        if std::mem::replace(&mut progress.batch, self.number) != self.number {
            self.changed.push(frame);
        }
    }

    /// Forgets a frame's replica (invariant 2).
    pub(super) fn freed(&mut self, frame: FrameId) {
        self.frames[frame.index()] = FrameProgress::default();
        self.changed.retain(|other| *other != frame);
        for batch in [&mut self.contents, &mut self.checkpoints] {
            batch.states.retain(|(other, _)| *other != frame);
        }
    }

    /// Whether the frame's newest state is on the disk.
    #[inline]
    pub(super) fn is_synced(&self, frame: FrameId) -> bool {
        self.frames[frame.index()].batch <= self.synced
    }

    /// The bytes of the open batch, unless it is empty.
    #[inline]
    pub(super) fn open(&self) -> Option<u64> {
        self.open.is_used.then_some(self.open.bytes)
    }

    /// Whether a closed batch waits for its second sync.
    pub(super) fn needs_checkpoints(&self) -> bool {
        self.contents.is_used
    }

    /// Size and age of the unsynced writes, if any.
    #[inline]
    pub(super) fn backlog(&self, now: Micros) -> Option<Backlog> {
        let all = [&self.checkpoints, &self.contents, &self.open];
        let since = all.iter().find_map(|batch| batch.since);
        let lag = since.map_or(Duration::ZERO, |since| now.since(since));
        let bytes = all.iter().map(|batch| batch.bytes).sum();
        all.iter().any(|batch| batch.is_used).then_some(Backlog { bytes, lag })
    }

    /// A sync is about to begin: closes the open batch if `closes`. Returns the states whose
    /// checkpoints must be written first.
    pub(super) fn begin(&mut self, closes: bool) -> &[(FrameId, FrameState)] {
        self.checkpoints = std::mem::take(&mut self.contents);
        if closes {
            self.contents = std::mem::take(&mut self.open);
            let state = |frame: FrameId| Some((frame, self.frames[frame.index()].newest?));
            // The states are copied, because later writes go beyond what this sync covers.
            self.contents.states = self.changed.drain(..).filter_map(state).collect();
            self.number += 1;
        }
        &self.checkpoints.states
    }

    /// The states whose bytes the running sync writes, and the number of those bytes.
    pub(super) fn contents(&self) -> (&[(FrameId, FrameState)], u64) {
        (&self.contents.states, self.contents.bytes)
    }

    /// Completes a successful sync. Returns the newly synced states.
    pub(super) fn finish(&mut self) -> Vec<(FrameId, FrameState)> {
        let done = std::mem::take(&mut self.checkpoints);
        self.synced += u64::from(done.is_used);
        self.written += done.bytes;
        for (frame, state) in &done.states {
            self.frames[frame.index()].synced = Some(state.certified);
        }
        done.states
    }
}
