//! The segments of a snapshot's cut that the operator has not fetched yet.
//!
//! # Invariants
//! 1. A cut has the segments that a digest would name, so it reads as the log would be recovered.
//! 2. Such a segment keeps its slot until it is released or copied aside (rule `bound-snapshot-holds`).
//! 3. At most one in [`SNAPSHOT_ASIDE_PART`] of the log's segments are copied aside at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use ramkeep_memory::Slot;
use ramkeep_wire::SegmentId;
use ramkeep_wire::limits::SNAPSHOT_ASIDE_PART;

use super::Log;
use super::leaving::CleanableSegment;

/// Lower bound on the limit of segments that are copied aside.
const MIN_ASIDE: usize = 2;

/// The segments that a snapshot still needs. Empty without a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Export {
    /// The segments with their bytes up to the cut.
    lengths: BTreeMap<SegmentId, u32>,
    /// Copies of the exported segments that the cleaner has begun to empty.
    aside: BTreeMap<SegmentId, Arc<Vec<u8>>>,
}

/// Where the bytes of an exported segment are.
#[derive(Debug)]
pub(crate) enum ExportedBytes {
    InLog(Slot),
    Aside(Arc<Vec<u8>>),
}

impl Export {
    /// Whether the log must keep the segment's slot.
    pub(super) fn holds(&self, id: SegmentId) -> bool {
        planted::hook!(FREE_BEFORE_EXPORT => return false);
        self.lengths.contains_key(&id) && !self.aside.contains_key(&id)
    }
}

impl Log {
    /// Cuts the log at its end. Replaces an earlier export.
    pub(crate) fn begin_export(&mut self) {
        // The mark of a takeover outlasts its adoption, and is no segment.
        let named = self.digest().into_iter().filter(|item| !item.segment.is_adopted());
        let mut lengths: BTreeMap<_, _> = named.map(|item| (item.segment, item.length)).collect();
        // A digest lists its own head with length 0.
        lengths.insert(self.head.id, self.head.length());
        self.export = Export { lengths, aside: BTreeMap::new() };
    }

    /// Returns the export, so that its memory can be freed after the writer is unlocked.
    pub(crate) fn end_export(&mut self) -> Export {
        std::mem::take(&mut self.export)
    }

    /// The exported segments from `from` on, with their lengths.
    pub(crate) fn exported(&self, from: SegmentId) -> impl Iterator<Item = (SegmentId, u32)> {
        let all = self.export.lengths.range(from..);
        all.map(|(id, length)| (*id, *length))
    }

    /// The length and location of an exported segment.
    pub(crate) fn exported_bytes(&self, id: SegmentId) -> Option<(u32, ExportedBytes)> {
        let bytes = match self.export.aside.get(&id) {
            Some(copy) => ExportedBytes::Aside(Arc::clone(copy)),
            None => ExportedBytes::InLog(self.slot_of(id)?),
        };
        Some((*self.export.lengths.get(&id)?, bytes))
    }

    /// Takes a segment out of the export. Returns its copy, as `end_export` does.
    pub(crate) fn release_exported(&mut self, id: SegmentId) -> Option<Arc<Vec<u8>>> {
        self.export.lengths.remove(&id);
        self.export.aside.remove(&id)
    }

    /// The segment to export first: one that waits to leave, then a copy, then the one that the
    /// cleaner would choose.
    pub(crate) fn next_exported(&self) -> Option<SegmentId> {
        let Export { lengths, aside } = &self.export;
        let score = |id: &SegmentId| {
            let slot = self.slot_of(*id);
            slot.map(|slot| self.score(*id, slot, self.usage.live(slot)))
        };
        self.held_source()
            .or_else(|| aside.keys().next().copied())
            .or_else(|| lengths.keys().rev().copied().max_by_key(score))
    }

    fn held_source(&self) -> Option<SegmentId> {
        let mut sources = self.leaving.sources.iter().map(|source| source.id);
        sources.find(|id| self.export.holds(*id))
    }

    fn may_copy_aside(&self) -> bool {
        self.export.aside.len() < (self.max_segments() / SNAPSHOT_ASIDE_PART).max(MIN_ASIDE)
    }

    /// Whether a cleaned segment can leave only after the operator has fetched something.
    pub(crate) fn waits_for_export(&self) -> bool {
        !self.may_copy_aside() && self.held_source().is_some()
    }

    /// The bytes that the cleaner should copy aside now.
    pub(crate) fn wanted_aside(&self) -> Option<CleanableSegment> {
        let id = self.held_source().filter(|_| self.may_copy_aside())?;
        Some(CleanableSegment { id, slot: self.slot_of(id)?, length: self.export.lengths[&id] })
    }

    /// Keeps the copy of a segment, if the export still needs exactly these bytes.
    pub(crate) fn put_aside(&mut self, id: SegmentId, copy: Vec<u8>) {
        let length = self.export.lengths.get(&id);
        // The copy was made without the lock, so the export may have ended or been replaced.
        if length.is_some_and(|length| *length as usize == copy.len()) {
            self.export.aside.insert(id, Arc::new(copy));
        }
    }
}
