//! Lets transactions that add no data as a whole commit on a full master, or above a quota.
//!
//! A client may declare that its transaction frees memory, although the key on this master grows. The
//! master cannot verify that, because the other keys may lie elsewhere. So it allows a fixed excess.
//!
//! # Invariants
//! 1. Such growth adds to the *debt*, and only removed data lowers that. So a client that lies gains a
//!    fixed amount, once (rule `bound-growth-when-full`).
//! 2. Records take at most [`lock_margin`] beyond the capacity, and the debt half of that.
//!    Both fit into the memory that the capacity leaves free, so the cleaner can go on.

use ramkeep_wire::data::Status;
use ramkeep_wire::entry::object_len;
use ramkeep_wire::transaction::{Lock, Participant, RecordKey, Shrinks, weight};

use crate::log::FrameBudget;
use crate::state::{RefusedOp, SortedIndexes};
use crate::store::engine::Writer;

/// The margin for locks is `1 / MEMORY_DIVISOR` of the memory.
const MEMORY_DIVISOR: u64 = 256;
/// The margin is at least `1 / SEGMENT_DIVISOR` of a segment.
const SEGMENT_DIVISOR: u64 = 4;
/// Maximum ratio of an object's memory in one index to its weight.
const INDEX_FACTOR: u64 = 2;

/// Admits a lock whose value has `len` bytes. Returns true if the margin covers it, and false
/// if the append must check for free space.
pub(crate) fn admit_lock(
    writer: &mut Writer,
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
    let margin = lock_margin(writer);
    let records = &writer.transactions.records;
    let is_within = records.bytes + bytes <= margin;
    if is_within && !grows {
        return Ok(true);
    }
    if has_room_for(writer, participant, lock, bytes) {
        return Ok(false);
    }
    let indexes = writer.indexes.of(participant.table).len() as u64;
    let limit = margin / 2 / (1 + INDEX_FACTOR * indexes);
    let stored = weight(writer.account().objects, writer.account().payload);
    if is_within && writer.transactions.overdraw(stored, lock, limit) {
        return Ok(true);
    }
    // Other transactions are using the margin. Waiting for them could deadlock.
    let own = writer.transactions.records.bytes_of(participant.transaction);
    if !is_within && own + bytes <= margin {
        Err(RefusedOp(Status::Rejected))
    } else {
        Err(writer.no_memory())
    }
}

/// The bytes that locks and commit records may take beyond the capacity.
fn lock_margin(writer: &Writer) -> u64 {
    let of_segment = writer.log().segment_size() as u64 / SEGMENT_DIVISOR;
    of_segment.max(writer.account().budget() / MEMORY_DIVISOR)
}

fn has_room_for(writer: &Writer, participant: &Participant, lock: &Lock<'_>, bytes: u64) -> bool {
    if lock.growth == 0 {
        return bytes <= writer.room(bytes);
    }
    let sort_keys = if writer.indexes.covers(participant.table) {
        SortedIndexes::max_cost(lock.key)
    } else {
        0
    };
    !matches!(writer.log().frames, FrameBudget::Full { .. })
        && bytes + sort_keys <= writer.room(bytes)
}
