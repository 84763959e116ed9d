//! The segments that this master has adopted from a crashed one, from the takeover until its own log
//! has all their live objects.
//!
//! # Invariants
//! 1. A key of an adopted tablet has the object of the master's own index, or else that of the
//!    adopted segments. An adopted object is copied into the log before anything changes it
//!    (`copying.rs`).
//! 2. Each digest names the adopted segments until all their live objects are earlier in the log. So
//!    every prefix of the log is complete (SAFETY 98).
//! 3. A master has one adoption at a time, and no other until the coordinators have ended it.

use std::collections::BTreeSet;

use bytes::Bytes;
use ramkeep_wire::certificate::Claim;
use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::data::TableCounts;
use ramkeep_wire::entry::DigestItem;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::segment::UnverifiedSegment;
use ramkeep_wire::standby::{Absorbing, DataSize, TakeoverMark};
use ramkeep_wire::{
    CertificateKey, KeyHash, LogPosition, Micros, SegmentId, SegmentKind, ServerId, TableId,
};

use super::remainder::Remainder;
use super::replicas::{DamagedLoan, ReplicaIndex};
use crate::mutants;
use crate::store::ownership::whole;
use crate::store::replay::ReplayId;
use crate::store::room::{Need, width};
use crate::store::{Store, Tablets, Writer};

/// Adopted data is copied only if `1 / KEPT_FREE` of the memory stays free for clients.
const KEPT_FREE: u64 = 32;

/// What the writer knows of adoptions.
#[derive(Debug, Default)]
pub(in crate::store) struct Adoptions {
    pub(in crate::store) active: Option<Box<Adoption>>,
    /// The last one, until nothing of its master is needed any more.
    ended: Option<EndedAdoption>,
}

/// An adoption whose segments the log no longer names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedAdoption {
    /// The crashed master.
    pub master: ServerId,
    /// The takeover of its tablets, if they were ever served.
    pub takeover: Option<LogPosition>,
    /// Where the first digest without its segments ends.
    pub end: LogPosition,
}

/// The adopted segments of one crashed master.
#[derive(Debug)]
pub(in crate::store) struct Adoption {
    pub(super) master: ServerId,
    key: CertificateKey,
    /// The replay that takes the tablets over. It is registered until they are served.
    replay: ReplayId,
    /// The takeover of the tablets, once that replay has finished.
    takeover: Option<LogPosition>,
    /// Whether a tablet was ever served.
    was_served: bool,
    /// The adopted ranges that have not left.
    pub(super) tablets: Tablets,
    pub(in crate::store) replicas: ReplicaIndex,
    /// The adopted segments, by their original ids. The index has further ones until the replay ends.
    pub(super) segments: BTreeSet<SegmentId>,
    /// Whether the takeover has appended its digest with them.
    pub(super) is_named: bool,
    pub(super) remainder: Remainder,
    /// Bytes of the tombstones that stay live until the end.
    pub(super) tombstones: u64,
    /// The segments that wait for an intact replica.
    pub(super) damaged: BTreeSet<SegmentId>,
    /// The memory that is reserved for the copies, once they fit.
    pub(super) reservation: Option<ReplayId>,
    /// The bytes that must move to other masters.
    pub(super) excess: u64,
    /// Since when it waits for the next such move.
    pub(super) awaits_move: Option<Micros>,
}

/// An adopted segment that is to be fetched from another backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DamagedSegment {
    pub(crate) master: ServerId,
    pub(crate) segment: SegmentId,
    pub(crate) length: usize,
}

impl Adoption {
    pub(in crate::store) fn new(
        master: ServerId,
        key: CertificateKey,
        replay: ReplayId,
        tablets: Tablets,
        replicas: ReplicaIndex,
        remainder: Remainder,
    ) -> Self {
        Self {
            master,
            key,
            replay,
            takeover: None,
            was_served: false,
            tablets,
            replicas,
            segments: BTreeSet::new(),
            is_named: false,
            remainder,
            tombstones: 0,
            damaged: BTreeSet::new(),
            reservation: None,
            excess: 0,
            awaits_move: None,
        }
    }

    /// Whether a key's tablet is adopted.
    pub(super) fn covers(&self, table: TableId, hash: KeyHash) -> bool {
        self.tablets.tablet_of(table.base(), hash).is_some()
    }

    /// Has a damaged segment fetched again.
    #[cold]
    pub(super) fn note_damage(&mut self, DamagedLoan(segment): DamagedLoan) {
        if self.segments.contains(&segment) && self.damaged.insert(segment) {
            let master = self.master;
            tracing::warn!(%master, %segment, "an adopted replica is damaged; another is fetched");
        }
    }

    fn hashes_of(&self, table: TableId) -> u128 {
        let ranges = self.tablets.iter().map(|tablet| &tablet.range);
        ranges.filter(|range| range.table == table).map(width).sum()
    }
}

impl Writer {
    /// Whether this master could adopt so many segments now.
    pub(in crate::store) fn may_adopt(&self, segments: usize) -> bool {
        let Adoptions { active, ended } = &self.adoptions;
        active.is_none() && ended.is_none() && self.log.can_adopt(segments)
    }

    /// The bytes by which adopted data of this size exceeds the free memory.
    pub(super) fn excess_of(&self, need: &Need) -> u64 {
        (need.total() + self.account.budget() / KEPT_FREE).saturating_sub(self.room_for_data(0))
    }

    /// The same if no sorted index is to give way.
    pub(super) fn excess_with_indexes(&self, remainder: &Remainder) -> u64 {
        let mut need = remainder.need();
        need.beside += remainder.sorted().min(self.account.budget()) + self.indexes.bytes();
        self.excess_of(&need)
    }

    /// Adopts segments. The quotas count their objects from now on (SAFETY 97).
    pub(in crate::store) fn begin_adoption(
        &mut self,
        store: &Store,
        mut adoption: Adoption,
        segments: &[DigestItem],
    ) {
        adoption.segments = segments.iter().map(|item| item.segment).collect();
        if mutants::ADOPT_GONE_SEGMENTS.is_planted() {
            adoption.segments.extend(adoption.replicas.slots.iter().map(|(_, one)| one.id));
        }
        if mutants::ADOPT_FORGETS_QUOTA.is_planted() {
            adoption.remainder = Remainder::default();
        }
        for (table, bytes) in adoption.remainder.tables() {
            self.quotas.changed(table, 0, bytes as usize);
        }
        self.log.adopt(segments);
        self.adoptions.active = Some(Box::new(adoption));
        store.change_tablets(self, |tablets| tablets.is_adopting = true);
    }

    /// A replay has finished with this takeover. With `is_served`, one of its tablets is served too.
    pub(in crate::store) fn note_takeover(
        &mut self,
        id: ReplayId,
        at: LogPosition,
        is_served: bool,
    ) {
        if let Some(adoption) = self.adoptions.active.as_mut().filter(|one| one.replay == id) {
            adoption.takeover = Some(at);
            adoption.was_served |= is_served;
        }
    }

    /// Marks the log before the first adopted tablet is served (SAFETY 99). Returns false if these
    /// tablets must wait for that.
    pub(in crate::store) fn mark_takeover(&mut self, grants: &[TabletGrant]) -> bool {
        if let Some(adoption) = self.adoptions.active.as_ref().filter(|one| !one.was_served)
            && let Some(takeover) = adoption.takeover
            && grants.iter().any(|grant| adoption.tablets.overlapping(grant).is_some())
            && !mutants::TAKEOVER_UNMARKED.is_planted()
        {
            let mark = TakeoverMark { master: adoption.master, takeover };
            return self.log.mark_takeover(mark, self.segments_of_cleaner());
        }
        true
    }

    /// The adoption, once all its tablets are served or given up.
    pub(super) fn served_adoption(&self) -> Option<&Adoption> {
        let active = self.adoptions.active.as_deref();
        active.filter(|adoption| !self.replays.has(adoption.replay))
    }

    /// Whether some objects of a table may be only in adopted segments.
    pub(in crate::store) fn has_adopted(&self, table: TableId) -> bool {
        self.adoptions
            .active
            .as_ref()
            .is_some_and(|adoption| adoption.tablets.overlapping(&whole(&table)).is_some())
    }

    /// Whether moves must make room before the adopted data can be copied.
    pub(in crate::store) fn has_excess(&self) -> bool {
        self.adoptions.active.as_ref().is_some_and(|adoption| adoption.excess > 0)
    }

    /// Whether a range is adopted. While adopted data does not fit, that moves away first.
    pub(in crate::store) fn leaves_first(&self, range: &TabletGrant) -> bool {
        self.served_adoption().is_some_and(|one| one.tablets.overlapping(range).is_some())
    }

    /// Counts the adopted objects that are served and not copied.
    pub(in crate::store) fn count_adopted(&self, stats: &mut MasterStats) {
        if let Some(adoption) = self.served_adoption() {
            adoption.remainder.add_to(stats);
        }
    }

    /// Estimates the keys of a table that are served and not copied. Its quota counts their bytes.
    pub(in crate::store) fn adopted_keys(&self, table: TableId) -> TableCounts {
        self.served_adoption().map(|one| one.remainder.keys_of(table)).unwrap_or_default()
    }

    /// These ranges have moved away, were dropped, or will not be served.
    pub(in crate::store) fn disown_adopted(&mut self, ranges: &[TabletGrant]) {
        let Some(adoption) = &mut self.adoptions.active else {
            return;
        };
        for of_table in ranges.chunk_by(|one, next| one.table == next.table) {
            let table = of_table[0].table;
            let all = adoption.hashes_of(table);
            of_table.iter().for_each(|range| adoption.tablets.cut_out(range));
            let kept = adoption.hashes_of(table);
            let gone = adoption.remainder.keep_part(table, kept, all);
            self.quotas.changed(table, gone as usize, 0);
        }
    }

    /// Gives the adopted segments up, once a digest without them is appended. Returns them, to be
    /// freed without the lock; `None` if the log has no room for that digest yet.
    pub(super) fn end_adoption(&mut self, store: &Store) -> Option<Box<Adoption>> {
        let end = self.log.disown(self.segments_of_cleaner())?;
        let adoption = self.adoptions.active.take().expect("only an adoption ends");
        for (table, bytes) in adoption.remainder.tables() {
            self.quotas.changed(table, bytes as usize, 0);
        }
        self.account.reserved -= adoption.tombstones;
        let takeover = adoption.takeover.filter(|_| adoption.was_served);
        self.adoptions.ended = Some(EndedAdoption { master: adoption.master, takeover, end });
        if let Some(reservation) = adoption.reservation {
            self.end_replay(reservation);
        }
        store.change_tablets(self, |tablets| tablets.is_adopting = false);
        Some(adoption)
    }
}

impl Store {
    /// Whether this master could take over from one with so many segments and this data. If so,
    /// tells whether that data fits in its memory, so that no sorted index must give way.
    pub(crate) fn could_adopt(&self, segments: usize, size: &DataSize) -> Option<bool> {
        let all = Remainder::whole(size);
        let writer = self.writer();
        writer.may_adopt(segments).then(|| writer.excess_with_indexes(&all) == 0)
    }

    /// The memory that this master could use and does not, for the indexes of its followers.
    pub(crate) fn room_for_followers(&self) -> u64 {
        self.writer().room_for_replays(0)
    }

    /// The crashed master whose segments the log names, and what is left to do.
    #[must_use]
    pub fn absorbing(&self) -> Option<(ServerId, Absorbing)> {
        let writer = self.writer();
        let adoption = writer.adoptions.active.as_ref()?;
        let progress = Absorbing {
            left: adoption.remainder.live(),
            excess: adoption.excess,
            damaged: adoption.damaged.first().copied(),
        };
        Some((adoption.master, progress))
    }

    /// Whether the tablets of `master` with this takeover need adopted segments. Replays of several
    /// masters may have the same takeover.
    pub(crate) fn has_adopted_at(&self, master: ServerId, takeover: LogPosition) -> bool {
        let active = &self.writer().adoptions.active;
        active.as_ref().is_some_and(|one| one.master == master && one.takeover == Some(takeover))
    }

    /// The last adoption, if it has ended.
    #[must_use]
    pub fn ended_adoption(&self) -> Option<EndedAdoption> {
        self.writer().adoptions.ended
    }

    /// The crashed master whose tablets this master has served by its last adoption.
    pub(crate) fn taken_over_from(&self) -> Option<ServerId> {
        let Adoptions { active, ended } = &self.writer().adoptions;
        let active = active.as_ref().filter(|one| one.was_served).map(|one| one.master);
        active.or(ended.filter(|one| one.takeover.is_some()).map(|one| one.master))
    }

    /// Forgets an adoption that has ended, if nothing of its master is needed any more.
    pub fn forget_adoption(&self, is_over: impl Fn(ServerId) -> bool) {
        let mut writer = self.writer();
        if writer.adoptions.ended.take_if(|one| is_over(one.master)).is_some() {
            writer.log.unmark_takeover();
        }
    }

    /// An adopted segment that needs an intact replica. Takes the one after `last` first.
    pub(crate) fn damaged_adopted(&self, last: SegmentId) -> Option<DamagedSegment> {
        let writer = self.writer();
        let adoption = writer.adoptions.active.as_ref()?;
        let later = adoption.damaged.iter().find(|id| **id > last);
        let segment = *later.or(adoption.damaged.first())?;
        let (_, held) = adoption.replicas.slots.iter().find(|(_, one)| one.id == segment)?;
        let length = held.replica.contents.len();
        Some(DamagedSegment { master: adoption.master, segment, length })
    }

    /// Replaces the damaged replica of an adopted segment. Returns false if `contents` do not match
    /// its certificate. Proving takes milliseconds, and holds no lock.
    pub fn repair_adopted(&self, segment: SegmentId, kind: SegmentKind, contents: Bytes) -> bool {
        let writer = self.writer();
        let cluster = writer.log.config().cluster;
        let Some(adoption) = &writer.adoptions.active else {
            return true;
        };
        let Some((slot, held)) = adoption.replicas.slots.iter().find(|(_, one)| one.id == segment)
        else {
            return true;
        };
        let Adoption { master, key, replay, .. } = **adoption;
        let length = held.replica.contents.len() as u32;
        let claim = Claim::closed(cluster, master, segment, kind, length);
        let unverified = UnverifiedSegment::new(claim, held.replica.certificate, &contents);
        drop(writer);
        if unverified.verify(&key).is_err() {
            return false;
        }
        let mut writer = self.writer();
        if let Some(adoption) = writer.adoptions.active.as_mut().filter(|one| one.replay == replay)
            && let Some(held) = adoption.replicas.slots.at_mut(slot)
        {
            held.replica.contents = contents;
            adoption.damaged.remove(&segment);
        }
        true
    }
}
