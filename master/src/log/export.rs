//! Keeps the segments that a snapshot still needs.
//!
//! A snapshot *cuts* the log at its present end. The segments up to that cut are the *export*, and the
//! process that takes the snapshot fetches them one by one. Meanwhile the cleaner may empty one of them. It
//! then copies that segment *aside*, to the heap, so that the segment can leave the log
//! (`store/cleaner/aside.rs`).
//!
//! # Invariants
//! 1. The export has the segments that a digest would name at the cut. So the snapshot has what a recovery at
//!    that moment would find.
//! 2. An exported segment keeps its slot until it is released or copied aside (rule `bound-snapshot-holds`).
//! 3. The copies take at most `1 / SNAPSHOT_ASIDE_PART` of the log's maximum segments, or [`MIN_ASIDE`] if
//!    that is more. Beyond that, the cleaner waits for the snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use ramkeep_memory::Slot;
use ramkeep_wire::SegmentId;
use ramkeep_wire::limits::SNAPSHOT_ASIDE_PART;

use super::Log;
use super::leaving::CleanableSegment;

/// Even a small log may copy this many segments aside.
const MIN_ASIDE: usize = 2;

/// The segments that a snapshot still needs. Empty without a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Export {
    /// The length of each segment at the cut.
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
        // Adopted segments are not in this master's memory, so they are not exported.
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

    /// The segment that the snapshot should fetch next, so that it delays the cleaner least. A source that
    /// waits to leave comes first, then a segment that was copied aside, then the segment with the cleaner's
    /// best score.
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

    /// Whether the snapshot blocks the cleaner: it still needs a source, and no further segment may be copied
    /// aside.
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
