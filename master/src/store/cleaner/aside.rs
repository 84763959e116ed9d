//! Copies a source *aside*, to the heap, if a snapshot has not fetched it yet (`log/export.rs`).
//!
//! The snapshot then reads the copy, and the source can leave the log. Otherwise a slow snapshot would stop
//! the cleaner from freeing memory. The copying does not hold the writer's lock.

use ramkeep_wire::SegmentId;

use crate::store::engine::Store;

/// Bytes that one step copies.
const STEP: usize = 64 << 10;

/// The copy in progress: the segment's id and the bytes copied so far.
#[derive(Debug, Default)]
pub(super) struct SnapshotCopy(Option<(SegmentId, Vec<u8>)>);

impl SnapshotCopy {
    /// Copies some bytes. Returns false if there is nothing to copy.
    pub(super) fn step(&mut self, store: &Store) -> bool {
        let begun = self.0.take();
        if !store.is_exporting() {
            return false;
        }
        // The guard comes first. A slot that the log names afterwards is not reused while the guard lives.
        let guard = store.pin();
        let Some(source) = store.writer().log().wanted_aside() else {
            return false;
        };
        let length = source.length as usize;
        let begun = begun.filter(|(id, copy)| *id == source.id && copy.len() < length);
        let mut copy = begun.map_or_else(|| Vec::with_capacity(length), |(_, copy)| copy);
        let range = copy.len()..length.min(copy.len() + STEP);
        let bytes = store.memory().slice(&guard, source.slot, range);
        copy.extend_from_slice(bytes.expect("the segment was in the log under this guard"));
        if copy.len() == length {
            store.writer().log_mut().put_aside(source.id, copy);
        } else {
            self.0 = Some((source.id, copy));
        }
        true
    }
}
