//! Encodes the ranges that a move takes away from this master.
//!
//! # Invariants
//! 1. A part holds the present state of its keys. It is made under one hold of the writer's lock, so
//!    the cleaner need not keep anything for a move.
//! 2. A corrupt object is neither sent nor skipped before it is repaired.

use ramkeep_memory::Guard;
use ramkeep_wire::entry::{NewEntry, Tombstone};
use ramkeep_wire::{SegmentId, Spot, Version, extract};

use crate::index::Reference;
use crate::state::{AdoptedObject, Entries, Outflow, Owned, RefusedOp, work};
use crate::store::{Store, Writer, uncopied, uncopied_at};

/// Maximum bytes of a part, unless its only entry is longer.
pub(crate) const PART_BYTES: usize = 64 << 10;
/// Buckets of the index that are walked for one part.
const PART_BUCKETS: usize = 256;
/// Backlog of dirty keys, in bytes, from which only one part in [`WALK_INTERVAL`] advances the
/// walk.
const HIGH_BACKLOG: usize = 1 << 20;
const WALK_INTERVAL: u64 = 16;

#[derive(Clone, Copy, Debug)]
pub(crate) struct OutflowProgress {
    /// Whether the walk of the index is over.
    pub(crate) is_walked: bool,
    /// Bytes of memory for the keys that must be sent again.
    pub(crate) behind: usize,
    pub(crate) has_overflowed: bool,
}

pub(crate) fn put_entry(part: &mut Vec<u8>, entry: &NewEntry<'_>) {
    extract::append(part, 0, &[]);
    let start = part.len();
    part.resize(start + entry.encoded_len(), 0);
    entry.write(&mut part[start..]);
}

/// Appends the next entries of the outflow to `part`, up to `size` bytes. `None` if there is no
/// outflow.
pub(crate) fn read_outflow(
    store: &Store,
    part: &mut Vec<u8>,
    size: usize,
) -> Option<OutflowProgress> {
    let guard = store.pin();
    let mut writer = store.writer();
    let mut outflow = writer.moves_mut().outflow.take()?;
    outflow.parts += 1;
    let start = part.len();
    let walks = outflow.cursor.is_some()
        && (outflow.behind < HIGH_BACKLOG || outflow.parts.is_multiple_of(WALK_INTERVAL));
    let mut reading = PartBuilder {
        writer: &mut writer,
        outflow: &mut outflow,
        entries: store.entries(&guard),
        guard: &guard,
        part,
        size,
    };
    // The next part retries an entry that waits for a repair.
    let _ = if walks {
        reading.changes(size / 2).and_then(|()| reading.walk())
    } else {
        reading.changes(size)
    };
    writer.moves_mut().record_sent(part.len() - start);
    let is_walked = outflow.cursor.is_none();
    let behind = outflow.behind;
    let has_overflowed = outflow.has_overflowed();
    writer.moves_mut().outflow = Some(outflow);
    parking_lot::MutexGuard::unlock_fair(writer);
    Some(OutflowProgress { is_walked, behind, has_overflowed })
}

struct PartBuilder<'a> {
    writer: &'a mut Writer,
    outflow: &'a mut Outflow,
    entries: Entries<'a>,
    guard: &'a Guard,
    part: &'a mut Vec<u8>,
    size: usize,
}

impl PartBuilder<'_> {
    /// Adds keys that have changed, until the part has `limit` bytes.
    fn changes(&mut self, limit: usize) -> Result<(), RefusedOp> {
        while self.part.len() < limit
            && let Some((table, key, version)) = self.outflow.pop()
        {
            let hash = self.writer.hasher().hash(table, &key);
            let owned = self.outflow.ranges.owned_entry(table, &key, hash);
            let found = owned.and_then(|owned| self.writer.current(self.guard, owned));
            let adopted = owned.map_or(Ok(None), |owned| uncopied(self.writer, self.guard, owned));
            let is_put = match (found, adopted) {
                (Some(object), _) => self.put(object.reference),
                (None, Err(refused)) => Err(refused),
                (None, Ok(Some(adopted))) => Ok(self.put_adopted(&adopted)),
                (None, Ok(None)) => {
                    // The replay names a segment of its own log.
                    let segment = SegmentId(1);
                    let key = &key[..];
                    let dead = Tombstone { table, version, segment, key };
                    put_entry(self.part, &NewEntry::Tombstone(dead));
                    Ok(true)
                }
            };
            if !matches!(is_put, Ok(true)) {
                self.outflow.mark_dirty(table, &key, version);
                return is_put.map(drop);
            }
        }
        Ok(())
    }

    /// Walks at least one bucket, so that the walk ends however busy the writers are.
    fn walk(&mut self) -> Result<(), RefusedOp> {
        let mut bucket = Vec::new();
        let budget = self.writer.budget();
        let is_adopting = self.writer.adoptions.is_active();
        for _ in 0..PART_BUCKETS {
            let Some(at) = self.outflow.cursor else { break };
            let spots = self.writer.index().index().bucket_at(at, &mut bucket);
            bucket.iter().for_each(|reference| self.entries.prefetch(*reference));
            let (mut is_full, end) = self.walk_adopted(at, *spots.end())?;
            for &reference in &bucket {
                let object = self.entries.object(reference);
                self.writer.charge(object.map_or(0, |object| work::of_lookup(object.key)));
                let owned =
                    object.map(|object| Owned::of_object(&object, self.entries.hash(&object)));
                // A corrupt key or table no longer hashes to its bucket.
                let Some(owned) = owned.filter(|owned| spots.contains(&owned.spot())) else {
                    self.writer.verify(self.guard, reference)?;
                    continue;
                };
                let leaves =
                    self.outflow.ranges.tablet_of(owned.table().base(), owned.hash()).is_some();
                let is_due = !is_adopting || (at..=end).contains(&owned.spot());
                if leaves && is_due && !self.put(reference)? {
                    self.outflow.mark_dirty(owned.table(), owned.key(), Version(0));
                    is_full = true;
                }
            }
            self.outflow.cursor = end.next();
            if is_full || self.writer.has_spent(budget) {
                break;
            }
        }
        Ok(())
    }

    /// Adds the adopted objects that are not in the log, from `at` to `last` or to the end of their
    /// bucket. Returns whether the part is full, and the last spot that it has covered.
    fn walk_adopted(&mut self, at: Spot, last: Spot) -> Result<(bool, Spot), RefusedOp> {
        let found = uncopied_at(self.writer, self.guard, at)?;
        planted::hook!(MOVE_SKIPS_ADOPTED => let found = None);
        let Some((objects, end)) = found else {
            return Ok((false, last));
        };
        let mut is_full = false;
        for adopted in objects.iter().filter(|adopted| adopted.spot() <= last) {
            let object = adopted.object();
            let leaves = self.outflow.ranges.tablet_of(object.table.base(), adopted.hash).is_some();
            if leaves && !self.put_adopted(adopted) {
                self.outflow.mark_dirty(object.table, object.key, Version(0));
                is_full = true;
            }
        }
        Ok((is_full, end.min(last)))
    }

    /// Adds an adopted object if the part has room for it.
    fn put_adopted(&mut self, adopted: &AdoptedObject) -> bool {
        let fits = self.fits(adopted.entry().len());
        if fits {
            extract::append(self.part, 0, adopted.entry());
        }
        fits
    }

    fn fits(&self, len: usize) -> bool {
        self.part.is_empty() || self.part.len() + len <= self.size
    }

    /// Adds an object if the part has room for it.
    fn put(&mut self, at: Reference) -> Result<bool, RefusedOp> {
        let len = self.entries.object(at).map_or(0, |object| object.entry_len());
        if !self.fits(len) {
            return Ok(false);
        }
        self.writer.verify(self.guard, at)?;
        self.writer.charge(len as u64);
        let bytes = self.writer.log().memory().tail(self.guard, at.slot(), at.offset());
        // The target refuses an entry that could not be repaired.
        let bytes = bytes.and_then(|bytes| bytes.get(..len));
        extract::append(self.part, 0, bytes.unwrap_or_default());
        Ok(true)
    }
}
