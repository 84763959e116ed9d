//! Connects an adoption (`standby/`) with the log, the account, the quotas and the tablets.

use bytes::Bytes;
use ramkeep_wire::entry::{DigestItem, NewEntry, Object, Tombstone};
use ramkeep_wire::standby::{Absorbing, DataSize};
use ramkeep_wire::{KeyHash, LogPosition, Micros, SegmentId, SegmentKind, ServerId};

use crate::index::Reference;
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::log::Appended;
use crate::store::replay::ReplayId;
use crate::store::standby::{
    AdoptedVictim, Adoption, DAMAGED, DamagedSegment, EndedAdoption, Remainder, StandbyStep,
};
use crate::store::tablets::Owned;
use crate::store::{Store, Writer, standby, work};

impl Writer {
    /// Adopts `segments` for a replay, except the tables that were dropped since it began.
    pub(in crate::store) fn begin_adoption(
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
    pub(in crate::store) fn end_adoption(&mut self, store: &Store) -> Option<Box<Adoption>> {
        let end = self.log.disown(self.cleaner_segment_limit())?;
        let (reservation, adoption) = self.adoptions.end(&mut self.quotas, &mut self.account, end);
        if let Some(reservation) = reservation {
            self.end_replay(reservation);
        }
        store.change_tablets(self, |tablets| tablets.is_adopting = false);
        Some(adoption)
    }

    /// Subtracts an object that was copied into the log from the estimate of the remaining data.
    pub(in crate::store) fn count_copy(&mut self, object: &Object<'_>, hash: KeyHash) {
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
        let adopted = Some(adopted).filter(|_| !mutants::NO_ADOPTED_TOMBSTONE.is_planted());
        let group = [completion, adopted, Some(NewEntry::Tombstone(tombstone))];
        let appended = self.append(&Vec::from_iter(group.into_iter().flatten()), 0, 0)?;
        let len = adopted.map_or(0, |entry| entry.encoded_len());
        self.account_adopted_tombstone(owned.hash(), Some(victim), appended.last, len);
        Ok(appended)
    }

    /// Appends a tombstone of the crashed master that is not in the adopted segments, and may kill
    /// an object there.
    pub(in crate::store) fn keep_tombstone(
        &mut self,
        owned: Owned<'_>,
        dead: &Tombstone<'_>,
    ) -> Result<(), RefusedOp> {
        let victim = self.adoptions.victim(owned, dead.version).or(Err(DAMAGED))?;
        let entry = NewEntry::Tombstone(Tombstone { segment: SegmentId::ADOPTED, ..*dead });
        let appended = self.append(&[entry], 0, 0)?;
        self.charge(work::of_lookup(dead.key));
        self.account_adopted_tombstone(owned.hash(), victim, appended.last, entry.encoded_len());
        Ok(())
    }

    /// Accounts for a tombstone of `len` bytes in the segment of `at`, and forgets its victim.
    fn account_adopted_tombstone(
        &mut self,
        hash: KeyHash,
        victim: Option<AdoptedVictim>,
        at: Reference,
        len: usize,
    ) {
        self.adoptions.record_tombstone(hash, victim, len);
        self.account.reserved += len as u64;
        if let Some(adopted) = self.log.slot_of(SegmentId::ADOPTED) {
            self.log.usage_mut().add_tombstone(at.slot(), adopted, len);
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
        may_adopt.then(|| standby::excess_with_indexes(&writer, &all) == 0)
    }

    /// The free memory that the indexes of this master's followers may use.
    pub(crate) fn room_for_followers(&self) -> u64 {
        self.writer().room_for_replays(0)
    }

    /// Sets how long the copying of adopted objects waits for a restart of their server.
    pub(crate) fn set_restart_grace(&self, grace: std::time::Duration) {
        self.writer().adoptions.restart_grace = grace;
    }

    /// Lets the copying of adopted objects begin at once.
    pub(crate) fn hasten_absorbing(&self) {
        self.writer().adoptions.end_grace();
    }

    /// Does one step of copying adopted objects, and ends the adoption after the last.
    pub fn absorb(&self, now: Micros) -> StandbyStep {
        standby::absorb(&mut self.absorber.lock(), self, now)
    }

    /// The crashed master whose segments are adopted, and the progress of absorbing them.
    #[must_use]
    pub fn absorbing(&self) -> Option<(ServerId, Absorbing)> {
        self.writer().adoptions.progress()
    }

    /// Whether the tablets of `master` with this takeover need adopted segments. Replays of several
    /// masters may have the same takeover.
    pub(crate) fn has_adopted_at(&self, master: ServerId, takeover: LogPosition) -> bool {
        self.writer().adoptions.has_takeover(master, takeover)
    }

    /// The last adoption, if it has ended.
    #[must_use]
    pub fn ended_adoption(&self) -> Option<EndedAdoption> {
        self.writer().adoptions.ended()
    }

    /// The crashed master whose tablets this master has served by its last adoption.
    pub(crate) fn taken_over_from(&self) -> Option<ServerId> {
        self.writer().adoptions.taken_over_from()
    }

    /// An adopted segment that needs an intact replica. Takes the one after `last` first.
    pub(crate) fn damaged_adopted(&self, last: SegmentId) -> Option<DamagedSegment> {
        self.writer().adoptions.next_damaged(last)
    }

    /// Forgets an adoption that has ended, if nothing of its master is needed any more.
    pub fn forget_adoption(&self, is_over: impl Fn(ServerId) -> bool) {
        let mut writer = self.writer();
        if writer.adoptions.forget(is_over) {
            writer.log.unmark_takeover();
        }
    }

    /// Replaces the damaged replica of an adopted segment. Returns false if `contents` do not match
    /// its certificate. Verification takes milliseconds, and holds no lock.
    pub fn repair_adopted(&self, segment: SegmentId, kind: SegmentKind, contents: Bytes) -> bool {
        standby::repair(self, segment, kind, contents)
    }

    /// Flips a bit of an adopted replica. Returns false if there is no such byte.
    pub fn flip_adopted(&self, segment: SegmentId, offset: usize) -> bool {
        self.writer().adoptions.flip(segment, offset).is_some()
    }
}
