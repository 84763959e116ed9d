//! Lets transactions that add no data as a whole commit on a full master, or above a quota.
//!
//! # Invariants
//! 1. What is admitted on a client's word is a debt, which only removed data repays. So a client that
//!    lies gains a fixed amount, once (SAFETY 80).
//! 2. Records take at most [`Writer::lock_margin`] beyond the capacity, and the debt half of that.
//!    Both fit into the memory that the capacity leaves free, so the cleaner can go on.

use ramkeep_wire::data::Status;
use ramkeep_wire::entry::object_len;
use ramkeep_wire::transaction::{Lock, Participant, RecordKey, Shrinks, weight};

use super::records::weight_added;
use crate::store::Writer;
use crate::store::answer::RefusedOp;
use crate::store::indexes::SortedIndexes;
use crate::store::log::FrameBudget;

/// The margin for locks is one in so many bytes of the memory.
const PART_OF_MEMORY: u64 = 256;
/// It is at least one in so many bytes of a segment.
const PART_OF_SEGMENT: u64 = 4;
/// An index takes at most so many times the weight of an object.
const INDEX_FACTOR: u64 = 2;

impl Writer {
    /// Admits a lock whose value has `len` bytes. Returns true if it needs no room, and false if the
    /// room decides.
    pub(in crate::store) fn admit_lock(
        &mut self,
        participant: &Participant,
        lock: &Lock<'_>,
        len: usize,
        shrinks: Shrinks,
    ) -> Result<bool, RefusedOp> {
        let grows = lock.growth > 0;
        if grows && !shrinks.memory {
            return Ok(false);
        }
        let bytes = object_len(size_of::<RecordKey>(), len) as u64;
        let margin = self.lock_margin();
        let records = &self.transactions.records;
        let is_within = records.bytes + bytes <= margin;
        if is_within && !grows {
            return Ok(true);
        }
        if self.has_room_for(participant, lock, bytes) {
            return Ok(false);
        }
        if is_within && self.overdraw(participant, lock) {
            return Ok(true);
        }
        // Other transactions have the margin for the moment. Waiting for them could deadlock.
        let own = self.transactions.records.bytes_of(participant.transaction);
        match !is_within && own + bytes <= margin {
            true => Err(RefusedOp(Status::Rejected)),
            false => Err(self.no_memory()),
        }
    }

    /// The bytes that locks and commit records may take beyond the capacity.
    fn lock_margin(&self) -> u64 {
        let of_segment = self.log.segment_size() as u64 / PART_OF_SEGMENT;
        of_segment.max(self.account.budget() / PART_OF_MEMORY)
    }

    fn has_room_for(&self, participant: &Participant, lock: &Lock<'_>, bytes: u64) -> bool {
        if lock.growth == 0 {
            return bytes <= self.room(bytes);
        }
        let sort_keys = match self.indexes.covers(participant.table) {
            true => SortedIndexes::most_for(lock.key),
            false => 0,
        };
        !matches!(self.log.frames, FrameBudget::Full { .. })
            && bytes + sort_keys <= self.room(bytes)
    }

    fn overdraw(&mut self, participant: &Participant, lock: &Lock<'_>) -> bool {
        let indexes = self.indexes.of(participant.table).len() as u64;
        let limit = self.lock_margin() / 2 / (1 + INDEX_FACTOR * indexes);
        // Records come and go, so they count only with what their commits add.
        let records = &self.transactions.records;
        let all = weight(self.account.objects, self.account.payload);
        let size = all.saturating_sub(records.weight) + records.adds;
        self.transactions.overdraft.take(size, weight_added(lock), limit)
    }
}
