//! The ranges that are recovered here: which replay may still append, and where it began.
//!
//! # Invariants
//! 1. Ranges of different replays do not overlap, nor do they overlap a tablet that is owned.
//! 2. A replay that was ended appends nothing more; what it has put into the index is swept.
//! 3. A range is handed over only as a whole, and only when its replay is finished.

use std::collections::BTreeSet;

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{LogPosition, TableId, Version};

use crate::store::room::Need;
use crate::store::tablets::{Overlap, first_overlap};

/// Names a replay of this store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplayId(pub(super) u64);

/// How far a replay is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplayPhase {
    /// Old objects of the ranges are being swept.
    Purging,
    /// Entries are being replayed. Holds the takeover position.
    Replaying(LogPosition),
    /// All entries are in the log. Holds the takeover position.
    Finished(LogPosition),
}

#[derive(Debug)]
pub(super) struct RegisteredReplay {
    pub(super) id: ReplayId,
    /// Sorted.
    pub(super) ranges: Vec<TabletGrant>,
    /// Tables dropped during the replay. Their objects are swept when it finishes.
    pub(super) dropped: BTreeSet<TableId>,
    pub(super) phase: ReplayPhase,
    /// Whether the replay may have added to the index.
    pub(super) has_placed: bool,
    /// Bytes that the replay keeps outside the log.
    pub(super) kept: u64,
    /// The memory still reserved for the replay.
    pub(super) promised: Need,
    /// The safe version that its tablets need, once it is finished.
    pub(super) safe: Version,
}

/// All replays whose ranges were not taken yet.
#[derive(Debug, Default)]
pub struct Replays {
    pub(super) last: u64,
    pub(super) known: Vec<RegisteredReplay>,
}

impl Replays {
    /// The takeover of the finished replay of exactly this range; `None` if no replay overlaps it.
    pub(in crate::store) fn takeover(
        &self,
        grant: &TabletGrant,
    ) -> Result<Option<LogPosition>, Overlap> {
        let overlapping = |known: &&RegisteredReplay| first_overlap(&known.ranges, grant).is_some();
        match self.known.iter().find(overlapping) {
            None => Ok(None),
            Some(RegisteredReplay { phase: ReplayPhase::Finished(at), ranges, .. })
                if ranges.binary_search(grant).is_ok() =>
            {
                Ok(Some(*at))
            }
            Some(_) => Err(Overlap { grant: *grant }),
        }
    }

    /// A replay that overlaps these sorted ranges.
    pub(super) fn overlapping(&self, ranges: &[TabletGrant]) -> Option<ReplayId> {
        let is_wanted = |one: &TabletGrant| first_overlap(ranges, one).is_some();
        let mut known = self.known.iter();
        Some(known.find(|known| known.ranges.iter().any(is_wanted))?.id)
    }

    /// Whether a replay has neither ended nor handed all its ranges over.
    pub(in crate::store) fn has(&self, id: ReplayId) -> bool {
        self.known.iter().any(|known| known.id == id)
    }

    /// Whether a replay may still append.
    pub(in crate::store) fn are_running(&self) -> bool {
        let runs = |known: &RegisteredReplay| !matches!(known.phase, ReplayPhase::Finished(_));
        self.known.iter().any(runs)
    }

    /// The ranges of all replays.
    pub(in crate::store) fn ranges(&self) -> impl Iterator<Item = &TabletGrant> {
        self.known.iter().flat_map(|known| &known.ranges)
    }

    #[inline]
    pub(super) fn known_mut(&mut self, id: ReplayId) -> Option<&mut RegisteredReplay> {
        self.known.iter_mut().find(|known| known.id == id)
    }
}
