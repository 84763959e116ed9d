//! Finds adopted objects, copies them into the log, and removes them.
//!
//! # Invariants
//! 1. Nothing can be appended to an adopted segment, and none is cleaned. So a key whose adopted object
//!    dies gets a tombstone that names [`SegmentId::ADOPTED`], which stays until the adoption ends
//!    (SAFETY 95).
//! 2. An operation that meets a damaged entry waits until another replica has been fetched.

use bytes::Bytes;
use ramkeep_memory::Guard;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{NewEntry, Object, Tombstone, object_in_memory};
use ramkeep_wire::{KeyHash, SegmentId, Spot, TableId, Version};

use super::adoption::Adoption;
use super::replicas::{DamagedLoan, KeyEntry};
use crate::index::Reference;
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::log::Appended;
use crate::store::replay::ReplayError;
use crate::store::tablets::Owned;
use crate::store::writer::Appending;
use crate::store::{Store, Writer, room, work};

const WAITS: RefusedOp = RefusedOp(Status::RetryLater);
/// Fails a takeover. It may have met a freed segment, which cannot be fetched again.
const DAMAGED: RefusedOp = RefusedOp(Status::Invalid);
/// While the adopted data does not fit, scans leave one part in so many of the memory to writes.
const KEPT_FROM_SCANS: u64 = 8;

/// A verified object in an adopted segment.
#[derive(Clone, Debug)]
pub(in crate::store) struct AdoptedObject {
    /// Its entry.
    pub(in crate::store) entry: Bytes,
    pub(in crate::store) hash: KeyHash,
}

impl AdoptedObject {
    pub(in crate::store) fn object(&self) -> Object<'_> {
        object_in_memory(&self.entry).expect("it was verified as an object")
    }
}

/// An adopted object that a removal must kill too.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct AdoptedVictim(Reference);

impl Adoption {
    /// The newest entry of a key in the replicas, if its tablet is adopted.
    fn newest(&self, owned: Owned<'_>) -> Result<Option<KeyEntry<'_>>, DamagedLoan> {
        match self.covers(owned.table(), owned.hash()) {
            true => self.replicas.find(owned.table(), owned.key(), owned.hash()),
            false => Ok(None),
        }
    }

    fn is_adopted(&self, entry: &KeyEntry<'_>) -> bool {
        let indexed = self.replicas.slots.at(entry.reference.slot());
        indexed.is_some_and(|indexed| self.segments.contains(&indexed.id))
    }

    /// The object that a key has in the adopted segments.
    fn object_of(&self, owned: Owned<'_>) -> Result<Option<KeyEntry<'_>>, DamagedLoan> {
        Ok(self.newest(owned)?.filter(|entry| !entry.is_tombstone && self.is_adopted(entry)))
    }
}

impl Writer {
    /// Looks into the adopted segments, if there are any. Damage is noted for its repair.
    fn look_at_adopted<T>(
        &mut self,
        look: impl FnOnce(&Adoption) -> Result<Option<T>, DamagedLoan>,
    ) -> Result<Option<T>, RefusedOp> {
        let Some(adoption) = &mut self.adoptions.active else {
            return Ok(None);
        };
        look(adoption).map_err(|damaged| {
            adoption.note_damage(damaged);
            WAITS
        })
    }

    /// The object of a key, if it is only in the adopted segments.
    pub(in crate::store) fn uncopied(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
    ) -> Result<Option<AdoptedObject>, RefusedOp> {
        if self.adoptions.active.is_none() || self.current(guard, owned).is_some() {
            return Ok(None);
        }
        let found = self.look_at_adopted(|adoption| {
            let found = adoption.object_of(owned)?;
            Ok(found.map(|entry| adoption.replicas.slots.bytes_of(&entry)))
        })?;
        self.charge(found.as_ref().map_or(0, |entry| entry.len() as u64));
        Ok(found.map(|entry| AdoptedObject { entry, hash: owned.hash() }))
    }

    /// The objects that are only in the adopted segments, from the spot `at` to the end of its bucket.
    /// Returns that end too; `None` if nothing is adopted.
    pub(in crate::store) fn uncopied_at(
        &mut self,
        guard: &Guard,
        at: Spot,
    ) -> Result<Option<(Vec<AdoptedObject>, Spot)>, RefusedOp> {
        let hasher = self.hasher;
        let mut found = self.look_at_adopted(|adoption| {
            let mut bucket = Vec::new();
            let spots = adoption.replicas.index().bucket_at(at, &mut bucket);
            let mut objects = Vec::new();
            for reference in bucket {
                let Some(entry) = adoption.replicas.slots.entry(reference)? else { continue };
                let hash = hasher.hash(entry.table, entry.key);
                if !entry.is_tombstone && hash.spot() >= at && adoption.covers(entry.table, hash) {
                    let entry = adoption.replicas.slots.bytes_of(&entry);
                    objects.push(AdoptedObject { entry, hash });
                }
            }
            Ok(Some((objects, *spots.end())))
        })?;
        if let Some((objects, _)) = &mut found {
            self.charge(objects.iter().map(|one| one.entry.len() as u64).sum());
            objects.retain(|one| {
                let object = one.object();
                self.current(guard, Owned::adopted(&object, one.hash)).is_none()
            });
        }
        Ok(found)
    }

    /// Copies a key's adopted object into the log, unless that has happened.
    #[inline]
    pub(in crate::store) fn claim_key(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
    ) -> Result<(), RefusedOp> {
        match self.adoptions.active.is_some() {
            true => self.claim(guard, owned, false),
            false => Ok(()),
        }
    }

    /// As [`Self::claim_key`]. With `is_owed` it takes memory even if there is no room, as a commit
    /// must (SAFETY 70).
    #[cold]
    pub(in crate::store) fn claim(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        is_owed: bool,
    ) -> Result<(), RefusedOp> {
        match self.uncopied(guard, owned)? {
            // Moves will make room.
            Some(one) => self.copy_adopted(guard, &one.entry, one.hash, is_owed).or(Err(WAITS)),
            None => Ok(()),
        }
    }

    /// Appends a verified adopted object whose key has none in the log.
    pub(super) fn copy_adopted(
        &mut self,
        guard: &Guard,
        entry: &[u8],
        hash: KeyHash,
        is_owed: bool,
    ) -> Result<(), RefusedOp> {
        let object = object_in_memory(entry).expect("it was verified as an object");
        let owned = Owned::adopted(&object, hash);
        let takes = room::stays(object.key.len(), entry.len());
        let copy = match object.replaces {
            None => NewEntry::Verbatim(entry),
            Some(_) => NewEntry::Object(Object { replaces: None, ..object }),
        };
        let place = |writer: &mut Self| {
            if !is_owed && takes > writer.room_for_replays(takes) {
                return Err(RefusedOp(Status::OutOfMemory));
            }
            let new = Appending { entry: copy, value_len: object.value.len(), is_paid: true };
            writer.append_object(guard, owned, new, None, None).map(|_| true)
        };
        match self.adoptions.active.as_ref().and_then(|adoption| adoption.reservation) {
            Some(reservation) => self.spend(reservation, takes, place)?,
            None => _ = place(self)?,
        }
        self.deadlines.note(object.expiry);
        self.count_copy(&object, hash);
        if let Some(adoption) = &mut self.adoptions.active
            && adoption.replicas.sorted.covers(object.table)
        {
            self.charged += adoption.replicas.sorted.changed(object.table, Some(&object), None);
        }
        Ok(())
    }

    /// Whether a scan must wait for moves, because its copies would take the last room of the writers.
    fn keeps_room_from_scans(&self) -> bool {
        self.has_excess() && self.room(0) < self.account.budget() / KEPT_FROM_SCANS
    }

    /// An object that the crashed master has counted is in this master's log.
    pub(in crate::store) fn count_copy(&mut self, object: &Object<'_>, hash: KeyHash) {
        if let Some(adoption) = &mut self.adoptions.active
            && adoption.covers(object.table, hash)
        {
            let payload = object.key.len() + object.value.len();
            let gone = adoption.remainder.copied(object.table, payload, object.lasting_len());
            self.quotas.changed(object.table, gone as usize, 0);
        }
    }

    /// The adopted object that would come back after a crash if this key were removed.
    #[cold]
    pub(in crate::store) fn adopted_victim(
        &mut self,
        owned: Owned<'_>,
        version: Version,
    ) -> Result<Option<AdoptedVictim>, RefusedOp> {
        self.look_at_adopted(|adoption| {
            let dead = adoption.object_of(owned)?.filter(|entry| entry.version <= version);
            Ok(dead.map(|entry| AdoptedVictim(entry.reference)))
        })
    }

    /// Appends a tombstone together with one for the adopted object of its key.
    #[cold]
    pub(in crate::store) fn append_with_adopted_tombstone(
        &mut self,
        owned: Owned<'_>,
        completion: Option<NewEntry<'_>>,
        tombstone: Tombstone<'_>,
        victim: AdoptedVictim,
    ) -> Result<Appended, RefusedOp> {
        let adopted = NewEntry::Tombstone(Tombstone { segment: SegmentId::ADOPTED, ..tombstone });
        let adopted = Some(adopted).filter(|_| !mutants::NO_ADOPTED_TOMBSTONE.is_planted());
        let group = [completion, adopted, Some(NewEntry::Tombstone(tombstone))];
        let appended = self.append(&Vec::from_iter(group.into_iter().flatten()), 0, 0)?;
        let len = adopted.map_or(0, |entry| entry.encoded_len());
        self.bury_adopted(owned.hash(), Some(victim), appended.last, len);
        Ok(appended)
    }

    /// Appends a tombstone of the crashed master that is not in the adopted segments, and may kill
    /// an object there.
    pub(in crate::store) fn keep_tombstone(
        &mut self,
        owned: Owned<'_>,
        dead: &Tombstone<'_>,
    ) -> Result<(), RefusedOp> {
        let victim = self.adopted_victim(owned, dead.version).or(Err(DAMAGED))?;
        let entry = NewEntry::Tombstone(Tombstone { segment: SegmentId::ADOPTED, ..*dead });
        let appended = self.append(&[entry], 0, 0)?;
        self.charge(work::of_look(dead.key));
        self.bury_adopted(owned.hash(), victim, appended.last, entry.encoded_len());
        Ok(())
    }

    /// Accounts for a tombstone of `len` bytes in the segment of `at`, and forgets its victim.
    fn bury_adopted(
        &mut self,
        hash: KeyHash,
        victim: Option<AdoptedVictim>,
        at: Reference,
        len: usize,
    ) {
        let adoption = self.adoptions.active.as_mut().expect("only an adoption has victims");
        if let Some(AdoptedVictim(reference)) = victim {
            adoption.replicas.forget(hash, reference);
        }
        adoption.tombstones += len as u64;
        self.account.reserved += len as u64;
        if let Some(adopted) = self.log.slot_of(SegmentId::ADOPTED) {
            self.log.usage_mut().add_tombstone(at.slot(), adopted, len);
        }
    }

    /// Whether an object in a replayed segment is dead or present, by what the replicas have of its
    /// key. The freed segments among them still prove that it is dead.
    pub(in crate::store) fn is_outdated_by_adopted(
        &mut self,
        owned: Owned<'_>,
        version: Version,
    ) -> Result<bool, RefusedOp> {
        let outdates = self.look_at_adopted(|adoption| {
            Ok(adoption.newest(owned)?.map(|known| {
                let stays = known.is_tombstone || adoption.is_adopted(&known);
                known.version > version || (known.version == version && stays)
            }))
        });
        Ok(outdates.or(Err(DAMAGED))? == Some(true))
    }

    /// Whether this segment of the crashed master is adopted.
    pub(in crate::store) fn has_adopted_segment(&self, segment: SegmentId) -> bool {
        self.adoptions.active.as_ref().is_some_and(|one| one.segments.contains(&segment))
    }

    /// Ends the replay of a takeover. It gives the freed segments back, and copies the locks and
    /// commit records, which only the log's own index can follow (SAFETY 92, 97). Returns false if the
    /// caller must call again.
    pub(in crate::store) fn settle_adoption(&mut self, guard: &Guard) -> Result<bool, ReplayError> {
        let adoption = self.adoptions.active.as_mut().ok_or(ReplayError::Ended)?;
        let slots = &mut adoption.replicas.slots;
        let gone = slots.iter().filter(|(_, one)| !adoption.segments.contains(&one.id));
        for slot in Vec::from_iter(gone.map(|(slot, _)| slot)) {
            slots.release(slot);
        }
        let budget = self.budget();
        while !mutants::ADOPT_FORGETS_RECORDS.is_planted()
            && let Some(adoption) = &self.adoptions.active
            && let Some(&reference) = adoption.replicas.records.first()
        {
            let slots = &adoption.replicas.slots;
            let record = slots.entry(reference).or(Err(ReplayError::Damaged))?;
            if let Some(record) = record.map(|record| slots.bytes_of(&record)) {
                let object = object_in_memory(&record).ok_or(ReplayError::Damaged)?;
                let hash = self.hasher.hash(object.table, object.key);
                let is_wanted = adoption.covers(object.table, hash)
                    && self.current(guard, Owned::adopted(&object, hash)).is_none();
                match is_wanted.then(|| self.copy_adopted(guard, &record, hash, false)) {
                    Some(Err(WAITS)) => return Ok(false),
                    Some(Err(_)) => return Err(ReplayError::OutOfMemory),
                    Some(Ok(())) | None => {}
                }
            }
            if let Some(adoption) = &mut self.adoptions.active {
                adoption.replicas.records.remove(&reference);
            }
            if self.has_spent(budget) {
                return Ok(false);
            }
        }
        // Only once: a new head may take a segment of the cleaner, which a waiting replay needs.
        let segments = self.segments_of_cleaner();
        let adoption = self.adoptions.active.as_mut().ok_or(ReplayError::Ended)?;
        adoption.is_named = adoption.is_named || self.log.restate(segments).is_some();
        Ok(adoption.is_named)
    }
}

impl Store {
    /// Copies the adopted objects of a table from the spot `at` on, for a scan. Returns the last spot
    /// whose objects are all in the log, and the work that this took.
    #[cold]
    pub(in crate::store) fn claim_spots(
        &self,
        guard: &Guard,
        table: TableId,
        at: Spot,
    ) -> Result<(Spot, u64), RefusedOp> {
        let mut writer = self.writer();
        let before = writer.work();
        let found = match writer.has_adopted(table) && !mutants::SCAN_SKIPS_ADOPTED.is_planted() {
            true => writer.uncopied_at(guard, at)?,
            false => None,
        };
        let Some((objects, end)) = found else {
            return Ok((Spot(u64::MAX), 0));
        };
        // Nothing in a frozen range may change, and a scan of it is refused anyway.
        let tablets = self.tablets();
        let is_served = |one: &AdoptedObject| tablets.owned_at(table, &[], one.hash).is_some();
        for one in objects.iter().filter(|one| one.object().table == table && is_served(one)) {
            if self.write_refusal().is_some() || writer.keeps_room_from_scans() {
                return Err(WAITS);
            }
            writer.copy_adopted(guard, &one.entry, one.hash, false).or(Err(WAITS))?;
        }
        Ok((end, writer.work() - before))
    }
}
