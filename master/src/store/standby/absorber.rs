//! Copies the live objects of the adopted segments into the log, while clients use them.
//!
//! # Invariants
//! 1. The copying begins only when all that is left fits in memory, and that memory is reserved.
//!    Until then the leader moves ranges away (SAFETY 26). Sorted indexes give way only if it does not.
//! 2. It pauses while a range moves away, because nothing in a frozen range may change (SAFETY 58).
//! 3. A segment counts as copied only if each of its entries was verified.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_memory::Slot;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{self, Entry, object_in_memory};
use ramkeep_wire::{KeyHash, Micros, SegmentId};

use super::StandbyStep;
use super::replicas::DamagedLoan;
use crate::index::Reference;
use crate::recovery::ReplayLead;
use crate::store::answer::RefusedOp;
use crate::store::tablets::Owned;
use crate::store::{IndexGrowth, Replay, Store, Writer};

/// The most entries and bytes that are copied under one hold of the writer's lock.
const BATCH_ENTRIES: usize = 64;
const BATCH_BYTES: usize = 64 << 10;
/// If no move makes room for this long, sorted indexes give way to the copies.
const MOVE_PATIENCE: Duration = Duration::from_secs(5);

/// How far the copying is.
#[derive(Debug)]
pub(in crate::store) struct Absorber {
    /// A replay without tablets, which holds the reserved memory.
    reservation: Replay,
    /// The segments that are left. The first is copied up to `at`.
    slots: VecDeque<Slot>,
    at: usize,
    lead: ReplayLead,
}

/// An object of the segment that is being copied.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    at: usize,
    len: usize,
    hash: KeyHash,
}

impl Store {
    /// Does one step of copying adopted objects, and ends the adoption after the last.
    pub fn absorb(&self, now: Micros) -> StandbyStep {
        let mut absorber = self.absorber.lock();
        let mut writer = self.writer();
        let Some(adoption) = writer.served_adoption() else {
            return StandbyStep::Rests;
        };
        let is_copied = absorber.as_ref().is_some_and(|one| one.slots.is_empty());
        if is_copied || adoption.tablets.iter().next().is_none() {
            let Some(ended) = writer.end_adoption(self) else {
                return StandbyStep::Waits;
            };
            drop(writer);
            tracing::info!(master = %ended.master, "the adopted segments are no longer needed");
            *absorber = None;
            return StandbyStep::Absorbed { hurries: false };
        }
        if writer.moves.outflow.is_some() || self.write_refusal().is_some() {
            writer.adoptions.active.iter_mut().for_each(|one| one.awaits_move = None);
            return StandbyStep::Waits;
        }
        let hurries = writer.ranges_await_copies();
        drop(writer);
        if absorber.is_none() {
            *absorber = Absorber::begin(now, self);
        }
        match absorber.as_mut().is_some_and(|one| one.step(now, self)) {
            true => StandbyStep::Absorbed { hurries },
            false => StandbyStep::Waits,
        }
    }
}

impl Absorber {
    /// Reserves the memory for all that is left. If it does not fit, notes by how much.
    fn begin(now: Micros, store: &Store) -> Option<Self> {
        let mut writer = store.writer();
        let adoption = writer.adoptions.active.as_ref()?;
        let need = adoption.remainder.need();
        let objects = adoption.remainder.objects();
        let slots = adoption.replicas.slots.iter().map(|(slot, _)| slot).collect();
        let since = adoption.awaits_move.unwrap_or(now);
        let excess = match now.since(since) < MOVE_PATIENCE {
            true => writer.excess_with_indexes(&adoption.remainder),
            false => writer.excess_of(&need),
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
        Some(Self { reservation, slots, at: 0, lead: ReplayLead::new() })
    }

    /// Copies a batch. Returns false if it must wait.
    fn step(&mut self, now: Micros, store: &Store) -> bool {
        let appended = || store.writer().log().appended_position();
        if self.lead.must_wait(now, store.durability().position(), appended) {
            return false;
        }
        match self.reservation.grow_index(store) {
            Ok(IndexGrowth::Worked) => return true,
            Ok(IndexGrowth::Waits) => return false,
            Ok(IndexGrowth::Done) | Err(_) => {}
        }
        let Some((slot, id, contents)) = self.intact_segment(store) else {
            return false;
        };
        let Some((batch, next)) = collect(store, &contents, self.at) else {
            if let Some(adoption) = &mut store.writer().adoptions.active {
                adoption.note_damage(DamagedLoan(id));
            }
            return true;
        };
        let mut writer = store.writer();
        let copied = writer.absorb_batch(store, slot, &contents, &batch);
        parking_lot::MutexGuard::unlock_fair(writer);
        let reached = copied.err().unwrap_or(next);
        self.lead.replayed(reached - self.at);
        self.at = reached;
        if self.at == contents.len() {
            self.slots.pop_front();
            self.at = 0;
        }
        copied.is_ok()
    }

    /// The segment to go on with. Those that wait for a repair come last.
    fn intact_segment(&mut self, store: &Store) -> Option<(Slot, SegmentId, Bytes)> {
        let writer = store.writer();
        let adoption = writer.adoptions.active.as_ref()?;
        for _ in 0..self.slots.len() {
            let slot = *self.slots.front()?;
            let indexed = adoption.replicas.slots.at(slot)?;
            if !adoption.damaged.contains(&indexed.id) {
                return Some((slot, indexed.id, indexed.replica.contents.clone()));
            }
            self.slots.rotate_left(1);
            self.at = 0;
        }
        None
    }
}

/// Verifies the next entries from `first` on, without a lock. Returns their objects and where they
/// end; `None` if one is damaged.
fn collect(store: &Store, contents: &[u8], first: usize) -> Option<(Vec<Candidate>, usize)> {
    let mut batch = Vec::with_capacity(BATCH_ENTRIES);
    let mut at = first;
    while at < contents.len().min(first + BATCH_BYTES) && batch.len() < BATCH_ENTRIES {
        let (entry, len) = entry::read(&contents[at..]).ok()?;
        if let Entry::Object(object) = entry {
            let hash = store.hasher().hash(object.table, object.key);
            store.index().prefetch(hash);
            batch.push(Candidate { at, len, hash });
        }
        at += len;
    }
    Some((batch, at))
}

impl Writer {
    /// Copies those objects of a batch that are live and not in the log. If it must wait, the error is
    /// the offset of the first object that it has not copied.
    fn absorb_batch(
        &mut self,
        store: &Store,
        slot: Slot,
        contents: &[u8],
        batch: &[Candidate],
    ) -> Result<(), usize> {
        let guard = store.pin();
        if let Some(adoption) = &self.adoptions.active {
            batch.iter().for_each(|one| adoption.replicas.index().prefetch(one.hash));
        }
        for &Candidate { at, len, hash } in batch {
            let entry = &contents[at..at + len];
            let object = object_in_memory(entry).ok_or(at)?;
            // A move may have begun since the last look.
            let may_copy = self.moves.outflow.is_none() && !self.indexes.free_unused();
            let adoption = self.adoptions.active.as_ref().filter(|_| may_copy).ok_or(at)?;
            let is_wanted = adoption.replicas.has(hash, Reference::new(slot, at))
                && adoption.covers(object.table, hash)
                && self.current(&guard, Owned::adopted(&object, hash)).is_none();
            if !is_wanted {
                continue;
            }
            let copied = self.copy_adopted(&guard, entry, hash, false);
            let lacks_room = copied == Err(RefusedOp(Status::OutOfMemory));
            let segment = self.log.segment_size() as u64;
            // The estimate was too low, so moves must make room for the rest.
            self.adoptions.active.as_mut().ok_or(at)?.excess = u64::from(lacks_room) * segment;
            copied.or(Err(at))?;
        }
        Ok(())
    }
}
