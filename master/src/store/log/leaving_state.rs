//! The survivors and sources that the cleaner has under way. `leaving.rs` has the rules.

use std::collections::{BTreeSet, VecDeque};

use ramkeep_wire::{LogPosition, SegmentId};

use crate::mutants;

/// Ids between a head and the next that survivors can have.
pub(super) const SURVIVOR_IDS: u64 = (1 << 6) - 1;

/// A segment that the cleaner is emptying or has emptied.
#[derive(Clone, Copy, Debug)]
pub(super) struct SourceSegment {
    pub(super) id: SegmentId,
    /// The last survivor that received one of its entries.
    pub(super) within: Option<SegmentId>,
    /// Whether all its live entries are in survivors.
    pub(super) is_empty: bool,
}

/// How far the cleaner has come, counted since the log began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleanerSteps {
    /// Segments whose cleaning has begun.
    pub begun: u64,
    /// Survivors that were sealed.
    pub sealed: u64,
    /// Survivors that are on all their backups.
    pub safe: u64,
    /// Digests that left something out.
    pub left_out: u64,
    /// Segments that have left the log.
    pub gone: u64,
}

/// What the cleaner has under way in the log.
#[derive(Debug, Default)]
pub(super) struct Leaving {
    /// The survivor that is being filled.
    pub(super) filling: Option<SegmentId>,
    /// The next survivor gets the id after this one: the newest survivor or the previous head.
    pub(super) last: SegmentId,
    /// Survivors that are sealed, but not closed on all their backups yet.
    pub(super) unsafe_yet: BTreeSet<SegmentId>,
    /// Closed heads that the backups have not synced. They do not leave yet.
    pub(super) unsynced: BTreeSet<SegmentId>,
    /// In the order in which they were begun.
    pub(super) sources: VecDeque<SourceSegment>,
    /// How many sources the last digest omits, and where that digest ends.
    pub(super) left_out: Option<(usize, LogPosition)>,
    /// Segments with corrupt memory, which must not be cleaned.
    pub(super) rotten: BTreeSet<SegmentId>,
    /// Changes that replication has not taken yet: new survivors, and segments that have left.
    pub(super) new: Vec<SegmentId>,
    pub(super) gone: Vec<SegmentId>,
    pub(super) steps: CleanerSteps,
}

impl Leaving {
    pub(super) fn new(head: SegmentId) -> Self {
        Self { last: head, ..Self::default() }
    }

    /// A new head opens after this one: survivors from now on are above it.
    pub(super) fn rolled(&mut self, sealed: SegmentId) {
        self.last = sealed;
    }

    pub(super) fn is_filling(&self) -> bool {
        self.filling.is_some()
    }

    /// Sources that can leave by now.
    pub(super) fn ready(&self) -> usize {
        let not_safe = self.unsafe_yet.first().copied().into_iter().chain(self.filling);
        let first = not_safe.min().unwrap_or(SegmentId(u64::MAX));
        let is_ready = |source: &&SourceSegment| {
            let early = mutants::LEAVE_BEFORE_SURVIVORS.is_planted();
            let is_synced = !self.unsynced.contains(&source.id);
            source.is_empty && is_synced && (source.within < Some(first) || early)
        };
        self.sources.iter().take_while(is_ready).count()
    }

    /// Whether a digest that omits the first `left_out` sources names a closed segment.
    pub(super) fn names(&self, id: SegmentId, left_out: usize) -> bool {
        !self.unsafe_yet.contains(&id) && !self.sources.iter().take(left_out).any(|s| s.id == id)
    }
}
