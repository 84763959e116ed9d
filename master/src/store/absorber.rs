//! The absorber: copies the live objects of the adopted segments into this master's log, while clients use
//! them. These are steps 8 and 9 of the takeover in `standby/mod.rs`.
//!
//! Adopted segments cannot be cleaned, and a master can adopt only one log at a time. So the adoption must
//! end. The tablets are served already, so the copying runs in the background:
//!
//! 1. Wait for the crashed server to restart. If it does, the tablets move back to it straight from the
//!    replicas, and copying them here would have been wasted.
//! 2. Reserve memory for all remaining objects.
//! 3. Grow the hash index for them.
//! 4. Copy the segments, 64 objects at a time. Skip objects that are dead, or in the log already.
//! 5. Append a digest without the adopted segments, which ends the adoption on this master.
//!
//! Say that 6 GiB are adopted, and 4 GiB are free. In step 2, the absorber reports an *excess* of 2 GiB, plus
//! some headroom for clients. The leader moves that much data to other masters, and then the copying begins.
//!
//! # Invariants
//! 1. Copying begins only when all remaining data fits in memory, and that memory is reserved (rule
//!    `check-room-before-replay`). Until then the leader moves ranges away. If no move begins within
//!    [`MOVE_TIMEOUT`], the master may evict sorted indexes, and push adopted pages out of RAM.
//! 2. Copying pauses during an outgoing move, because a range that is frozen for a move must not change (rule
//!    `stay-frozen-until-abort`).
//! 3. A segment counts as copied only if each of its entries was verified.
//! 4. No excess is reported and nothing is absorbed during the wait for a restart. That wait ends early if
//!    memory runs short, or if a snapshot or a sorted index needs the copies.

use std::collections::VecDeque;
use std::time::Duration;

use ramkeep_memory::Slot;
use ramkeep_wire::data::Status;
use ramkeep_wire::{Micros, SegmentId};

use crate::index::Reference;
use crate::state::{AdoptedObject, CopyBuffer, DamagedLoan, LentReplica, Owned, RefusedOp};
use crate::store::engine::{Store, Writer, copy_adopted, excess_of, excess_with_indexes};
use crate::store::replay::{IndexGrowth, Replay, ReplayLead};

/// Maximum entries and bytes copied under one hold of the writer's lock.
const BATCH_ENTRIES: usize = 64;
const BATCH_BYTES: usize = 64 << 10;
/// Time to wait for a move to free memory before sorted indexes are evicted.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for a restart ends when less than `1 / GRACE_HEADROOM_DIVISOR` of the memory is free.
const GRACE_HEADROOM_DIVISOR: u64 = 6;

/// The progress of copying adopted segments.
#[derive(Debug)]
pub(crate) struct Absorber {
    /// A replay without tablets, which holds the reserved memory.
    reservation: Replay,
    /// The slots of the segments that remain to be copied. The first is copied up to the offset `at`.
    slots: VecDeque<Slot>,
    at: usize,
    lead: ReplayLead,
    buffer: CopyBuffer,
}

/// An object of the segment that is being copied.
#[derive(Debug)]
struct Candidate {
    at: usize,
    adopted: AdoptedObject,
}

impl Absorber {
    /// Reserves memory for the remaining data. If it does not fit, records the excess.
    fn begin(now: Micros, store: &Store) -> Option<Self> {
        let mut writer = store.writer();
        let adoption = writer.adoptions.active.as_ref()?;
        let need = adoption.remainder.need();
        let objects = adoption.remainder.objects();
        let slots = adoption.replicas.slots.iter().map(|(slot, _)| slot).collect();
        let since = adoption.awaits_move.unwrap_or(now);
        // At first the excess counts the sorted indexes and the adopted pages as memory in use, so that a move makes the
        // room. Evicting them is the last resort, because range queries then fail, and reads wait for the disk.
        let excess = if now.since(since) < MOVE_TIMEOUT {
            excess_with_indexes(&writer, &adoption.remainder)
                .max(writer.excess_over_ram(&adoption.remainder))
        } else {
            excess_of(&writer, &need)
        };
        let adoption = writer.adoptions.active.as_mut()?;
        adoption.excess = excess;
        adoption.awaits_move = Some(since);
        drop(writer);
        if excess > 0 {
            return None;
        }
        let mut reservation = store.reserve(need).ok()?;
        reservation.expect(store, objects);
        store.writer().adoptions.active.as_mut()?.reservation = Some(reservation.id());
        Some(Self {
            reservation,
            slots,
            at: 0,
            lead: ReplayLead::new(),
            buffer: CopyBuffer::default(),
        })
    }

    /// Copies a batch. Returns false if it must wait.
    fn step(&mut self, now: Micros, store: &Store) -> bool {
        let appended = || store.writer().log().appended_position();
        // The copies go into the same head as the writes of clients, and are replicated in order. So the
        // absorber must not run far ahead of the backups, or it would delay those writes.
        if self.lead.must_wait(now, store.durability().position(), appended)
            || store.are_replays_paused(now)
        {
            return false;
        }
        match self.reservation.grow_index(store) {
            Ok(IndexGrowth::Worked) => return true,
            Ok(IndexGrowth::Waits) => return false,
            Ok(IndexGrowth::Done) | Err(_) => {}
        }
        let Some((slot, id, replica)) = self.intact_segment(store) else {
            return false;
        };
        let Some((batch, next)) = collect(store, &replica, self.at, &mut self.buffer) else {
            if let Some(adoption) = &mut store.writer().adoptions.active {
                adoption.record_damage(DamagedLoan(id));
            }
            return true;
        };
        let mut writer = store.writer();
        let copied = absorb_batch(&mut writer, store, slot, &batch);
        parking_lot::MutexGuard::unlock_fair(writer);
        let reached = copied.err().unwrap_or(next);
        self.lead.replayed(reached - self.at);
        self.at = reached;
        if self.at == replica.len() {
            self.slots.pop_front();
            self.at = 0;
        }
        copied.is_ok()
    }

    /// The next segment to copy. Segments that wait for a repair come last.
    fn intact_segment(&mut self, store: &Store) -> Option<(Slot, SegmentId, LentReplica)> {
        let writer = store.writer();
        let adoption = writer.adoptions.active.as_ref()?;
        for _ in 0..self.slots.len() {
            let slot = *self.slots.front()?;
            let indexed = adoption.replicas.slots.at(slot)?;
            if !adoption.damaged.contains(&indexed.id) {
                return Some((slot, indexed.id, indexed.replica.clone()));
            }
            // The damaged segment starts over later. Objects that were copied already are skipped
            // then.
            self.slots.rotate_left(1);
            self.at = 0;
        }
        None
    }
}

/// Reads the next entries from `first` on, without a lock. Returns their objects and where they
/// end; `None` if one is damaged.
fn collect(
    store: &Store,
    replica: &LentReplica,
    first: usize,
    buffer: &mut CopyBuffer,
) -> Option<(Vec<Candidate>, usize)> {
    let mut batch = Vec::with_capacity(BATCH_ENTRIES);
    let mut at = first;
    while at < replica.len().min(first + BATCH_BYTES) && batch.len() < BATCH_ENTRIES {
        let copy = replica.entry_at(at, buffer)?;
        let len = copy.bytes().len();
        if let Some(adopted) = AdoptedObject::of(copy, store.hasher()) {
            store.index().prefetch(adopted.spot());
            batch.push(Candidate { at, adopted });
        }
        at += len;
    }
    Some((batch, at))
}

/// Copies those objects of a batch that are live and not in the log. If it must wait, the error is
/// the offset of the first object that it has not copied.
fn absorb_batch(
    writer: &mut Writer,
    store: &Store,
    slot: Slot,
    batch: &[Candidate],
) -> Result<(), usize> {
    let guard = store.pin();
    if let Some(adoption) = &writer.adoptions.active {
        let index = adoption.replicas.index();
        batch.iter().for_each(|candidate| index.prefetch(candidate.adopted.spot()));
    }
    for &Candidate { at, ref adopted } in batch {
        let object = adopted.object();
        let owned = Owned::of_object(&object, adopted.hash);
        // A move may have begun since the last check.
        let may_copy = !writer.moves_mut().is_active() && !writer.indexes.free_unused();
        let adoption = writer.adoptions.active.as_ref().filter(|_| may_copy).ok_or(at)?;
        // The object must be its key's newest, still belong here, and not have been copied or
        // overwritten by a client.
        let is_wanted = adoption.replicas.has(owned.spot(), Reference::new(slot, at))
            && adoption.covers(object.table, adopted.hash)
            && writer.current(&guard, owned).is_none();
        if !is_wanted {
            continue;
        }
        let copied = copy_adopted(writer, &guard, adopted, false);
        let lacks_room = copied == Err(RefusedOp(Status::OutOfMemory));
        let segment = writer.log().segment_size() as u64;
        // The estimate was too low, so moves must make room for the rest.
        writer.adoptions.active.as_mut().ok_or(at)?.excess = u64::from(lacks_room) * segment;
        copied.or(Err(at))?;
    }
    Ok(())
}

/// The outcome of one step of a standby's background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandbyStep {
    /// Replicas were indexed. There is more to do.
    Followed,
    /// Adopted objects were copied, and need replication. There is more to do.
    Absorbed {
        /// Whether range queries on a sorted index wait for the end of the copying.
        is_urgent: bool,
    },
    /// The copying waits for backups, a move or a repair.
    Waits,
    Idle,
}

impl Store {
    /// Does one step of copying adopted objects, and ends the adoption after the last.
    pub fn absorb(&self, now: Micros) -> StandbyStep {
        let mut absorber = self.absorber.lock();
        let mut writer = self.writer();
        let Some(adoption) = writer.adoptions.served(writer.replays()) else {
            return StandbyStep::Idle;
        };
        let is_copied = absorber.as_ref().is_some_and(|absorber| absorber.slots.is_empty());
        // If all tablets have moved away or were dropped, nothing needs a copy.
        if is_copied || adoption.tablets.iter().next().is_none() {
            let Some(ended) = writer.end_adoption(self) else {
                return StandbyStep::Waits;
            };
            // `ended` holds the index of a whole log, which is freed without the lock.
            drop(writer);
            tracing::info!(master = %ended.master, "the adopted segments are no longer needed");
            *absorber = None;
            return StandbyStep::Absorbed { is_urgent: false };
        }
        if writer.moves_mut().is_active() || self.write_refusal().is_some() {
            if let Some(adoption) = &mut writer.adoptions.active {
                adoption.awaits_move = None;
            }
            return StandbyStep::Waits;
        }
        let is_urgent = writer.adoptions.ranges_await_copies(&writer.indexes);
        if is_urgent || writer.room(0) < writer.account().budget() / GRACE_HEADROOM_DIVISOR {
            writer.adoptions.end_grace();
        }
        if writer.adoptions.awaits_restart(now) {
            return StandbyStep::Waits;
        }
        drop(writer);
        if absorber.is_none() {
            *absorber = Absorber::begin(now, self);
        }
        if absorber.as_mut().is_some_and(|absorber| absorber.step(now, self)) {
            StandbyStep::Absorbed { is_urgent }
        } else {
            StandbyStep::Waits
        }
    }
}
