//! Finds the entries of a key in the adopted segments.

use ramkeep_wire::data::Status;
use ramkeep_wire::entry::Object;
use ramkeep_wire::{KeyHash, KeyHasher, SegmentId, Spot, Version};

use super::lent::VerifiedEntry;
use super::replicas::{DamagedLoan, KeyEntry};
use super::{Adoption, Adoptions};
use crate::index::Reference;
use crate::state::answer::RefusedOp;
use crate::state::quotas::Quotas;
use crate::state::tablets::Owned;

/// The refusal for a damaged replica during a failover. It makes the failover fail, and the leader falls back
/// to a scattered recovery. Waiting for a repair could take for ever, because the other backups may have
/// freed the damaged segment.
pub(crate) const DAMAGED: RefusedOp = RefusedOp(Status::Invalid);

/// A verified copy of an object in an adopted segment.
#[derive(Clone, Debug)]
pub(crate) struct AdoptedObject {
    copy: VerifiedEntry,
    pub(crate) hash: KeyHash,
}

impl AdoptedObject {
    /// Returns `None` if the entry is no object.
    pub(crate) fn of(copy: VerifiedEntry, hasher: &KeyHasher) -> Option<Self> {
        let object = copy.object()?;
        let hash = hasher.hash(object.table, object.key);
        Some(Self { copy, hash })
    }

    /// The encoded log entry.
    pub(crate) fn entry(&self) -> &[u8] {
        self.copy.bytes()
    }

    pub(crate) fn object(&self) -> Object<'_> {
        self.copy.object().expect("it was verified as an object")
    }

    pub(crate) fn spot(&self) -> Spot {
        Owned::of_object(&self.object(), self.hash).spot()
    }
}

/// The adopted object of a key that is being removed. It needs a tombstone of its own, or a recovery of this
/// master would bring it back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdoptedVictim(Reference);

impl Adoption {
    /// The newest entry of a key in the replicas, if its tablet is adopted.
    fn newest(&self, owned: Owned<'_>) -> Result<Option<KeyEntry>, DamagedLoan> {
        if self.covers(owned.table(), owned.hash()) {
            self.replicas.find(owned.table(), owned.key(), owned.spot())
        } else {
            Ok(None)
        }
    }

    fn is_adopted(&self, entry: &KeyEntry) -> bool {
        let indexed = self.replicas.slots.at(entry.reference.slot());
        indexed.is_some_and(|indexed| self.segments.contains(&indexed.id))
    }

    /// The object that a key has in the adopted segments.
    pub(crate) fn object_of(&self, owned: Owned<'_>) -> Result<Option<KeyEntry>, DamagedLoan> {
        Ok(self.newest(owned)?.filter(|entry| !entry.is_tombstone && self.is_adopted(entry)))
    }
}

impl Adoptions {
    /// Runs a query on the adoption, if there is one. Records any damage for repair.
    fn query<T>(
        &mut self,
        look: impl FnOnce(&Adoption) -> Result<Option<T>, DamagedLoan>,
    ) -> Result<Option<T>, RefusedOp> {
        let Some(adoption) = &mut self.active else {
            return Ok(None);
        };
        look(adoption).map_err(|damaged| {
            adoption.record_damage(damaged);
            RefusedOp(Status::RetryLater)
        })
    }

    /// The adopted object that would come back after a crash if this key were removed.
    #[cold]
    pub(crate) fn victim(
        &mut self,
        owned: Owned<'_>,
        version: Version,
    ) -> Result<Option<AdoptedVictim>, RefusedOp> {
        self.query(|adoption| {
            let dead = adoption.object_of(owned)?.filter(|entry| entry.version <= version);
            Ok(dead.map(|entry| AdoptedVictim(entry.reference)))
        })
    }

    /// Whether a failover can skip an object of an unindexed segment, because the replicas show that the
    /// object is dead or already adopted. A newer entry proves it dead even if that entry's segment is not
    /// adopted.
    pub(crate) fn outdates(
        &mut self,
        owned: Owned<'_>,
        version: Version,
    ) -> Result<bool, RefusedOp> {
        let outdates = self.query(|adoption| {
            Ok(adoption.newest(owned)?.map(|known| {
                // Two objects of the same version are an original and the cleaner's copy. The replayed object
                // is needed if the indexed one lies in a segment that is not adopted.
                let stays = known.is_tombstone || adoption.is_adopted(&known);
                known.version > version || (known.version == version && stays)
            }))
        });
        Ok(outdates.or(Err(DAMAGED))? == Some(true))
    }

    /// Whether this segment of the crashed master is adopted.
    pub(crate) fn has_segment(&self, segment: SegmentId) -> bool {
        self.active.as_ref().is_some_and(|adoption| adoption.segments.contains(&segment))
    }

    /// Subtracts an object that was copied into the log from the estimate of the remaining data.
    pub(crate) fn count_copy(&mut self, quotas: &mut Quotas, object: &Object<'_>, hash: KeyHash) {
        if let Some(adoption) = &mut self.active
            && adoption.covers(object.table, hash)
        {
            let payload = object.key.len() + object.value.len();
            let gone = adoption.remainder.copied(object.table, payload, object.lasting_len());
            quotas.changed(object.table, gone as usize, 0);
        }
    }

    /// Counts a tombstone of `len` bytes, and removes its victim from the index of the replicas.
    pub(crate) fn record_tombstone(
        &mut self,
        spot: Spot,
        victim: Option<AdoptedVictim>,
        len: usize,
    ) {
        let adoption = self.active.as_mut().expect("only an adoption has victims");
        if let Some(AdoptedVictim(reference)) = victim {
            adoption.replicas.forget(spot, reference);
        }
        adoption.tombstones += len as u64;
    }

    /// The object that a key has in the adopted segments.
    pub(crate) fn object_of(
        &mut self,
        owned: Owned<'_>,
    ) -> Result<Option<AdoptedObject>, RefusedOp> {
        self.query(|adoption| {
            let found = adoption.object_of(owned)?;
            Ok(found.map(|entry| AdoptedObject { copy: entry.copy, hash: owned.hash() }))
        })
    }

    /// The adopted objects from the spot `at` to the end of its bucket, and that end.
    pub(crate) fn objects_at(
        &mut self,
        at: Spot,
    ) -> Result<Option<(Vec<AdoptedObject>, Spot)>, RefusedOp> {
        self.query(|adoption| {
            let mut bucket = Vec::new();
            let spots = adoption.replicas.index().bucket_at(at, &mut bucket);
            bucket.iter().for_each(|reference| adoption.replicas.slots.prefetch(*reference));
            let mut objects = Vec::with_capacity(bucket.len());
            for reference in bucket {
                let Some(entry) = adoption.replicas.slots.entry(reference)? else { continue };
                let hash = entry.hash(adoption.tablets.hasher());
                if !entry.is_tombstone
                    && entry.spot(hash) >= at
                    && adoption.covers(entry.table, hash)
                {
                    objects.push(AdoptedObject { copy: entry.copy, hash });
                }
            }
            Ok(Some((objects, *spots.end())))
        })
    }
}
