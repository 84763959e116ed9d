//! Connects an adoption (`state/adoption/`) with the log, the account, the quotas and the tablets.

use std::sync::Arc;

use ramkeep_wire::certificate::Claim;
use ramkeep_wire::entry::{DigestItem, NewEntry, Object, Tombstone};
use ramkeep_wire::segment::UnverifiedSegment;
use ramkeep_wire::standby::{Absorbing, DataSize};
use ramkeep_wire::{KeyHash, LogPosition, SegmentId, SegmentKind, ServerId, Spot};

use super::{Store, Writer};
use crate::index::Reference;
use crate::log::Appended;
use crate::state::{
    AdoptedVictim, Adoption, DAMAGED, DamagedSegment, EndedAdoption, LentReplica, MemoryNeed,
    Owned, RefusedOp, Remainder, ReplayId, work,
};

/// Adopted data is copied only if `1 / HEADROOM_DIVISOR` of the memory stays free for clients.
const HEADROOM_DIVISOR: u64 = 32;

impl Writer {
    /// Adopts `segments` for a replay, except the tables that were dropped since it began.
    pub(crate) fn begin_adoption(
        &mut self,
        store: &Store,
        replay: ReplayId,
        adoption: Adoption,
        segments: &[DigestItem],
    ) {
        self.adoptions.begin(&mut self.quotas, adoption, segments);
        self.log.adopt(segments);
        store.change_tablets(self, |tablets| tablets.is_adopting = true);
        self.adoptions.disown(&mut self.quotas, &self.replays.dropped(replay));
    }

    /// Appends a digest without the adopted segments. Returns the adoption, so that it is freed
    /// outside the lock. `None` if the log has no space for that digest yet.
    pub(crate) fn end_adoption(&mut self, store: &Store) -> Option<Box<Adoption>> {
        let end = self.log.disown(self.cleaner_segment_limit())?;
        let (reservation, adoption) = self.adoptions.end(&mut self.quotas, &mut self.account, end);
        if let Some(reservation) = reservation {
            self.end_replay(reservation);
        }
        store.change_tablets(self, |tablets| tablets.is_adopting = false);
        Some(adoption)
    }

    /// Subtracts an object that was copied into the log from the estimate of the remaining data.
    pub(crate) fn count_copy(&mut self, object: &Object<'_>, hash: KeyHash) {
        self.adoptions.count_copy(&mut self.quotas, object, hash);
    }

    /// Appends a tombstone together with one for the adopted object of its key.
    #[cold]
    pub(super) fn append_with_adopted_tombstone(
        &mut self,
        owned: Owned<'_>,
        completion: Option<NewEntry<'_>>,
        tombstone: Tombstone<'_>,
        victim: AdoptedVictim,
    ) -> Result<Appended, RefusedOp> {
        let adopted = NewEntry::Tombstone(Tombstone { segment: SegmentId::ADOPTED, ..tombstone });
        let adopted = Some(adopted);
        planted::hook!(NO_ADOPTED_TOMBSTONE => let adopted = None);
        let group = [completion, adopted, Some(NewEntry::Tombstone(tombstone))];
        let appended = self.append(&Vec::from_iter(group.into_iter().flatten()), 0, 0)?;
        let len = adopted.map_or(0, |entry| entry.encoded_len());
        self.account_adopted_tombstone(owned.spot(), Some(victim), appended.last, len);
        Ok(appended)
    }

    /// Appends a tombstone of the crashed master that is not in the adopted segments, and may kill
    /// an object there.
    pub(crate) fn keep_tombstone(
        &mut self,
        owned: Owned<'_>,
        dead: &Tombstone<'_>,
    ) -> Result<(), RefusedOp> {
        let victim = self.adoptions.victim(owned, dead.version).or(Err(DAMAGED))?;
        let entry = NewEntry::Tombstone(Tombstone { segment: SegmentId::ADOPTED, ..*dead });
        let appended = self.append(&[entry], 0, 0)?;
        self.charge(work::of_lookup(dead.key));
        self.account_adopted_tombstone(owned.spot(), victim, appended.last, entry.encoded_len());
        Ok(())
    }

    /// Accounts for a tombstone of `len` bytes in the segment of `at`, and forgets its victim.
    fn account_adopted_tombstone(
        &mut self,
        spot: Spot,
        victim: Option<AdoptedVictim>,
        at: Reference,
        len: usize,
    ) {
        self.adoptions.record_tombstone(spot, victim, len);
        // The cleaner cannot drop this tombstone before the adoption ends, so it takes memory like
        // live data.
        self.account.reserved += len as u64;
        if let Some(adopted) = self.log.slot_of(SegmentId::ADOPTED) {
            self.log.usage.add_tombstone(at.slot(), adopted, len);
        }
    }
}

impl Store {
    /// Returns `None` if this master cannot adopt `segments` segments. Otherwise returns whether
    /// data of this `size` fits without evicting a sorted index.
    pub(crate) fn could_adopt(&self, segments: usize, size: &DataSize) -> Option<bool> {
        let all = Remainder::whole(size);
        let writer = self.writer();
        let may_adopt = writer.adoptions.may_adopt(&writer.log, segments);
        may_adopt.then(|| excess_with_indexes(&writer, &all) == 0)
    }

    /// Sets how long the copying of adopted objects waits for a restart of their server.
    pub(crate) fn set_restart_grace(&self, grace: std::time::Duration) {
        self.writer().adoptions.restart_grace = grace;
    }

    /// Lets the copying of adopted objects begin at once.
    pub(crate) fn hasten_absorbing(&self) {
        self.writer().adoptions.end_grace();
    }

    /// The crashed master whose segments are adopted, and the progress of absorbing them.
    pub fn absorbing(&self) -> Option<(ServerId, Absorbing)> {
        self.writer().adoptions.progress()
    }

    /// Whether the tablets of `master` with this takeover need adopted segments. Replays of several
    /// masters may have the same takeover.
    pub(crate) fn has_adopted_at(&self, master: ServerId, takeover: LogPosition) -> bool {
        self.writer().adoptions.has_takeover(master, takeover)
    }

    /// The last adoption, if it has ended.
    pub fn ended_adoption(&self) -> Option<EndedAdoption> {
        self.writer().adoptions.ended()
    }

    /// An adopted segment that needs an intact replica. Takes the one after `last` first.
    pub(crate) fn damaged_adopted(&self, last: SegmentId) -> Option<DamagedSegment> {
        self.writer().adoptions.next_damaged(last)
    }

    /// Forgets an adoption that has ended, if nothing of its master is needed any more.
    pub fn forget_adoption(&self, is_over: impl Fn(ServerId) -> bool) {
        self.writer().adoptions.forget(is_over);
    }

    /// Replaces the damaged replica of an adopted segment. Returns false if `contents` do not match
    /// its certificate. Verification takes milliseconds, and holds no lock.
    pub fn repair_adopted(&self, segment: SegmentId, kind: SegmentKind, contents: Vec<u8>) -> bool {
        let writer = self.writer();
        let cluster = writer.log().config().cluster;
        let Some(adoption) = &writer.adoptions.active else {
            return true;
        };
        let Some((slot, held)) =
            adoption.replicas.slots.iter().find(|(_, held)| held.id == segment)
        else {
            return true;
        };
        let Adoption { master, key, replay, .. } = **adoption;
        let length = held.replica.len() as u32;
        let claim = Claim::closed(cluster, master, segment, kind, length);
        let unverified = UnverifiedSegment::new(claim, held.replica.certificate, &contents);
        drop(writer);
        if unverified.verify(&key).is_err() {
            return false;
        }
        // The lock was released, so a later adoption may have another segment in that slot.
        let mut writer = self.writer();
        if let Some(adoption) =
            writer.adoptions.active.as_mut().filter(|adoption| adoption.replay == replay)
            && let Some(held) = adoption.replicas.slots.at_mut(slot)
        {
            held.replica = LentReplica::new(held.replica.certificate, Arc::new(contents));
            adoption.damaged.remove(&segment);
        }
        true
    }

    /// Flips a bit of an adopted replica. Returns false if there is no such byte.
    pub fn flip_adopted(&self, segment: SegmentId, offset: usize) -> bool {
        self.writer().adoptions.flip(segment, offset).is_some()
    }
}

/// The bytes by which adopted data of this size exceeds the free memory.
pub(crate) fn excess_of(writer: &Writer, need: &MemoryNeed) -> u64 {
    (need.total() + writer.account().budget() / HEADROOM_DIVISOR)
        .saturating_sub(writer.room_for_data(0))
}

/// Like [`excess_of`], but without evicting sorted indexes.
pub(crate) fn excess_with_indexes(writer: &Writer, remainder: &Remainder) -> u64 {
    let mut need = remainder.need();
    need.off_log += remainder.sorted().min(writer.account().budget()) + writer.indexes.bytes;
    excess_of(writer, &need)
}
