//! The store of a move's source: reads the ranges out, freezes them, and gives them up.
//!
//! # Invariants
//! 1. A part holds the present state of its keys. It is made under one hold of the writer's lock, so
//!    the cleaner need not keep anything for a move.
//! 2. Nothing in a frozen range is read, changed or expired. For the cleaner it is owned (SAFETY 58).
//! 3. A corrupt object is neither sent nor skipped before it is repaired.

use ramkeep_memory::Guard;
use ramkeep_wire::Spot;
use ramkeep_wire::entry::{Completion, NewEntry, Tombstone};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{EndedClients, LogPosition, SegmentId, ServerId, Version, extract};

use super::outflow::Outflow;
use crate::index::Reference;
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::entries::Entries;
use crate::store::standby::AdoptedObject;
use crate::store::tablets::Tablets;
use crate::store::writer::Writer;
use crate::store::{Store, work};

/// The most bytes of a part, unless its only entry is longer.
pub(crate) const PART_BYTES: usize = 64 << 10;
/// Buckets of the index that are walked for one part.
const PART_BUCKETS: usize = 256;
/// While the keys to send again take this much memory, only one part in [`WALK_EVERY`] walks on.
const FAR_BEHIND: usize = 1 << 20;
const WALK_EVERY: u64 = 16;

/// How far an outflow is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutflowProgress {
    /// Whether the walk of the index is over.
    pub(crate) is_walked: bool,
    /// Bytes of memory for the keys that must be sent again.
    pub(crate) behind: usize,
}

/// What the target needs beside the objects, as of the freeze.
#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) calls: Vec<Completion>,
    pub(crate) ended: Vec<EndedClients>,
    pub(crate) safe: Version,
}

/// Appends an entry to a part.
pub(crate) fn put_entry(part: &mut Vec<u8>, entry: &NewEntry<'_>) {
    extract::append(part, 0, &[]);
    let start = part.len();
    part.resize(start + entry.encoded_len(), 0);
    entry.write(&mut part[start..]);
}

impl Store {
    /// Begins to note the changes in `ranges`. Returns false unless all of them are served here.
    pub(crate) fn begin_outflow(&self, ranges: &[TabletGrant]) -> bool {
        let mut writer = self.writer();
        let served = self.tablets();
        let mut leaving = Tablets::new(*self.hasher());
        let are_served = ranges.iter().all(|range| {
            served.owns_range(range.table, range.first, range.last)
                && leaving.take(*range, LogPosition::ZERO).is_ok()
        });
        writer.moves.outflow = are_served.then(|| Box::new(Outflow::new(leaving)));
        writer.moves.shedding.renew();
        are_served
    }

    /// Appends the next entries of the outflow to `part`, up to `size` bytes. `None` if there is no
    /// outflow.
    pub(crate) fn read_outflow(&self, part: &mut Vec<u8>, size: usize) -> Option<OutflowProgress> {
        let guard = self.pin();
        let mut writer = self.writer();
        let mut outflow = writer.moves.outflow.take()?;
        outflow.parts += 1;
        let walks = outflow.cursor.is_some()
            && (outflow.behind < FAR_BEHIND || outflow.parts.is_multiple_of(WALK_EVERY));
        let mut reading = PartBuilder {
            writer: &mut writer,
            outflow: &mut outflow,
            entries: self.entries(&guard),
            guard: &guard,
            part,
            size,
        };
        // What waits for a repair is tried again with the next part.
        let _ = match walks {
            true => reading.changes(size / 2).and_then(|()| reading.walk()),
            false => reading.changes(size),
        };
        let is_walked = outflow.cursor.is_none();
        let behind = outflow.behind;
        writer.moves.outflow = Some(outflow);
        parking_lot::MutexGuard::unlock_fair(writer);
        Some(OutflowProgress { is_walked, behind })
    }

    /// Stops all operations in the sorted `ranges`.
    pub(crate) fn freeze(&self, ranges: &[TabletGrant]) -> Handover {
        let mut writer = self.writer();
        if !mutants::MOVE_WITHOUT_FREEZE.is_planted() {
            self.change_tablets(&writer, |tablets| tablets.frozen = ranges.to_vec());
            writer.waits.follow_tablets(&self.tablets());
        }
        Handover {
            calls: writer.completions.logged_in(ranges),
            ended: writer.completions.ended().pages(),
            safe: writer.log.safe_version(),
        }
    }

    /// Ends the outflow, and serves its ranges again.
    pub(crate) fn thaw(&self) {
        let mut writer = self.writer();
        let outflow = writer.moves.outflow.take();
        self.change_tablets(&writer, |tablets| tablets.frozen.clear());
        writer.deadlines.tablets_taken();
        // Its keys are freed without the lock.
        drop(writer);
        drop(outflow);
    }

    /// Ends the outflow, and gives its ranges to `target`. [`Store::sweep`] frees their memory.
    pub(crate) fn release(&self, ranges: &[TabletGrant], target: ServerId) {
        let mut writer = self.writer();
        writer.moves.outflow = None;
        writer.moves.shedding.renew();
        self.change_tablets(&writer, |tablets| {
            tablets.frozen.clear();
            tablets.moved = (ranges.to_vec(), target);
            ranges.iter().for_each(|range| tablets.cut_out(range));
        });
        writer.completions.forget_where(ranges);
        writer.disown_adopted(ranges);
        if !mutants::RELEASE_KEEPS_QUOTA.is_planted() {
            writer.quotas.divide(&self.access(), &self.tablets());
        }
        for range in ranges {
            writer.moves.released.insert(range.table);
            writer.moves.discarded.insert(*range);
            writer.sweep.add(*range);
        }
    }

    /// Whether ranges of this table have moved away from here.
    pub(crate) fn has_released(&self, range: &TabletGrant) -> bool {
        self.writer().moves.released.contains(&range.table)
    }

    /// Whether a sweep is about to give memory back.
    pub(crate) fn sweeps(&self) -> bool {
        self.writer().sweep.gives_back()
    }
}

/// The making of one part.
struct PartBuilder<'a> {
    writer: &'a mut Writer,
    outflow: &'a mut Outflow,
    entries: Entries<'a>,
    guard: &'a Guard,
    part: &'a mut Vec<u8>,
    size: usize,
}

impl PartBuilder<'_> {
    /// Adds keys that have changed, until the part has `most` bytes.
    fn changes(&mut self, most: usize) -> Result<(), RefusedOp> {
        while self.part.len() < most
            && let Some((table, key, version)) = self.outflow.pop()
        {
            let hash = self.writer.hasher.hash(table, &key);
            let owned = self.outflow.ranges.owned_entry(table, &key, hash);
            let found = owned.and_then(|owned| self.writer.current(self.guard, owned));
            let adopted = owned.map_or(Ok(None), |owned| self.writer.uncopied(self.guard, owned));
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
                self.outflow.send_later(table, &key, version);
                return is_put.map(drop);
            }
        }
        Ok(())
    }

    /// Walks at least one bucket, so that the walk ends however busy the writers are.
    fn walk(&mut self) -> Result<(), RefusedOp> {
        let mut bucket = Vec::new();
        let budget = self.writer.budget();
        let is_adopting = self.writer.adoptions.active.is_some();
        for _ in 0..PART_BUCKETS {
            let Some(at) = self.outflow.cursor else { break };
            let spots = self.writer.index.index().bucket_at(at, &mut bucket);
            bucket.iter().for_each(|one| self.entries.prefetch(*one));
            let (mut is_full, end) = self.walk_adopted(at, *spots.end())?;
            for &reference in &bucket {
                let object = self.entries.object(reference);
                self.writer.charge(object.map_or(0, |one| work::of_look(one.key)));
                let place = object.map(|one| (one, self.writer.hasher.hash(one.table, one.key)));
                // A corrupt key or table no longer hashes to its place in the index.
                let Some((object, hash)) = place.filter(|(_, hash)| spots.contains(&hash.spot()))
                else {
                    self.writer.verify(self.guard, reference)?;
                    continue;
                };
                let leaves = self.outflow.ranges.tablet_of(object.table.base(), hash).is_some();
                let is_due = !is_adopting || (at..=end).contains(&hash.spot());
                if leaves && is_due && !self.put(reference)? {
                    self.outflow.send_later(object.table, object.key, Version(0));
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
        let found = self.writer.uncopied_at(self.guard, at)?;
        let Some((objects, end)) = found.filter(|_| !mutants::MOVE_SKIPS_ADOPTED.is_planted())
        else {
            return Ok((false, last));
        };
        let mut is_full = false;
        for one in objects.iter().filter(|one| one.hash.spot() <= last) {
            let object = one.object();
            let leaves = self.outflow.ranges.tablet_of(object.table.base(), one.hash).is_some();
            if leaves && !self.put_adopted(one) {
                self.outflow.send_later(object.table, object.key, Version(0));
                is_full = true;
            }
        }
        Ok((is_full, end.min(last)))
    }

    /// Adds an adopted object if the part has room for it.
    fn put_adopted(&mut self, one: &AdoptedObject) -> bool {
        let has_room = self.has_room(one.entry.len());
        if has_room {
            extract::append(self.part, 0, &one.entry);
        }
        has_room
    }

    fn has_room(&self, len: usize) -> bool {
        self.part.is_empty() || self.part.len() + len <= self.size
    }

    /// Adds an object if the part has room for it.
    fn put(&mut self, at: Reference) -> Result<bool, RefusedOp> {
        let len = self.entries.object(at).map_or(0, |one| one.entry_len());
        if !self.has_room(len) {
            return Ok(false);
        }
        self.writer.verify(self.guard, at)?;
        self.writer.charge(len as u64);
        let bytes = self.writer.log.memory().tail(self.guard, at.slot(), at.offset());
        // The target refuses an entry that could not be repaired.
        let bytes = bytes.and_then(|bytes| bytes.get(..len));
        extract::append(self.part, 0, bytes.unwrap_or_default());
        Ok(true)
    }
}
