//! The state of an *adoption*: the time in which a standby serves a crashed master's tablets from its
//! replicas of that master's segments. It lasts from the failover until this master's own log has all their
//! live objects. `standby/mod.rs` tells the whole takeover.
//!
//! Say that a master crashes with 1,000 segments, of which its standby has indexed 998:
//!
//! ```text
//!  state                     what happens                                    until
//!  active, replay running    2 segments are replayed; a digest names 998     the standby gets the tablets
//!  active, served            reads use the replicas; a thread copies them    a digest omits the 998
//!  ended                     the crashed master's replicas still exist       the coordinators record the end
//! ```
//!
//! All clients wait in the first state. In the second, an operation waits only if the copy that it needs does
//! not fit, if its replica is damaged, or if it is a range query whose sorted index needs the copies. If the
//! standby crashes in the second state, its own digest names the 998 segments, so its recovery replays both
//! logs as one.
//!
//! During an adoption the master has two hash indexes: its own, and the follower's index of the replicas. Say
//! that `x` is adopted at version 4:
//!
//! ```text
//!  operation   own log and index                               index of the replicas
//!  read x      has no x                                        answers with version 4
//!  write x     gets a copy of version 4, and then version 5    still has version 4
//!  read x      answers with version 5                          is not asked
//!  remove x    gets tombstones for its own and the adopted x   forgets x
//! ```
//!
//! # Files
//! ```text
//!  mod.rs         begins and ends the adoption, and tracks its tablets
//!  replicas.rs    the index of the replicas, which the follower has built
//!  lent.rs        copies an entry out of a replica, and verifies the copy
//!  lookup.rs      finds a key's adopted object
//!  sort_keys.rs   the sorted indexes of the adopted objects
//!  remainder.rs   estimates the data that is not copied yet
//! ```
//!
//! `store/engine/adoption.rs` connects this state with the log, the account and the quotas.
//!
//! # Invariants
//! 1. For a key of an adopted tablet, an object in the master's own index wins over an adopted object. An
//!    adopted object is copied into the log before anything changes it (`store/engine/copying.rs`).
//! 2. Each digest names the adopted segments until all their live objects are copied to earlier positions of
//!    the log. So wherever a crash ends the log, a recovery finds each object in the log or in an adopted
//!    segment (rule `keep-adopted-until-synced`).
//! 3. A master has one adoption at a time. It begins no other until the coordinators have recorded the end.

mod lent;
mod lookup;
mod remainder;
mod replicas;
mod sort_keys;

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::entry::DigestItem;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::standby::Absorbing;
use ramkeep_wire::{CertificateKey, KeyHash, LogPosition, Micros, SegmentId, ServerId, TableId};

use crate::log::Log;
use crate::state::memory::Account;
use crate::state::quotas::Quotas;
use crate::state::replays::{ReplayId, Replays};
use crate::state::tablets::{Tablets, whole, width};

pub(crate) use lent::CopyBuffer;
pub use lent::LentReplica;
pub(crate) use lookup::{AdoptedObject, AdoptedVictim, DAMAGED};
pub(crate) use remainder::Remainder;
pub use replicas::DamagedLoan;
pub(crate) use replicas::{IndexedReplica, NewKeyEntry, ReplicaIndex};
pub(crate) use sort_keys::{adopted_set, forget_adopted_sort_key};

/// This master's running adoption, and the one that has just ended.
#[derive(Debug, Default)]
pub(crate) struct Adoptions {
    pub(crate) active: Option<Box<Adoption>>,
    /// The last ended adoption. It is kept until the coordinators count the crashed master as recovered.
    ended: Option<EndedAdoption>,
    /// How long the copying waits for a crashed server to restart.
    pub(crate) restart_grace: Duration,
}

/// An adoption whose segments the log no longer names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedAdoption {
    /// The crashed master.
    pub master: ServerId,
    /// The takeover position of the adopted tablets in this master's log, if they were ever served.
    pub takeover: Option<LogPosition>,
    /// Where the first digest without its segments ends.
    pub end: LogPosition,
}

/// The adopted segments of one crashed master.
#[derive(Debug)]
pub(crate) struct Adoption {
    pub(crate) master: ServerId,
    pub(crate) key: CertificateKey,
    /// The replay that takes the tablets over. It is registered until they are served.
    pub(crate) replay: ReplayId,
    /// The takeover position of the tablets in this master's log, once that replay has finished.
    takeover: Option<LogPosition>,
    /// Whether a tablet was ever served.
    was_served: bool,
    /// The adopted ranges, without those that have since been moved away or dropped.
    pub(crate) tablets: Tablets,
    pub(crate) replicas: ReplicaIndex,
    /// The adopted segments, by their ids in the crashed master's log. Until the replay ends, `replicas` may
    /// also hold segments that the crashed master's cleaner had freed, and that are not adopted.
    pub(crate) segments: BTreeSet<SegmentId>,
    /// Whether the failover has appended a digest that lists the adopted segments.
    pub(crate) is_named: bool,
    pub(crate) remainder: Remainder,
    /// Bytes of the tombstones for adopted objects. The cleaner must keep them until the adoption ends.
    pub(super) tombstones: u64,
    /// The segments that wait for an intact replica.
    pub(crate) damaged: BTreeSet<SegmentId>,
    /// The memory that is reserved for the copies, once they fit.
    pub(crate) reservation: Option<ReplayId>,
    /// The bytes that must move to other masters before the rest fits in this master's memory.
    pub(crate) excess: u64,
    /// When the wait for the next outgoing move began.
    pub(crate) awaits_move: Option<Micros>,
    /// The end of the wait for a restart, once that has begun.
    grace_until: Option<Micros>,
}

/// An adopted segment that is to be fetched from another backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DamagedSegment {
    pub(crate) master: ServerId,
    pub(crate) segment: SegmentId,
    pub(crate) length: usize,
}

impl Adoption {
    pub(crate) fn new(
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
            grace_until: None,
        }
    }

    /// Whether a key's tablet is adopted.
    pub(crate) fn covers(&self, table: TableId, hash: KeyHash) -> bool {
        self.tablets.tablet_of(table.base(), hash).is_some()
    }

    /// Marks a segment as damaged, so that another replica is fetched.
    #[cold]
    pub(crate) fn record_damage(&mut self, DamagedLoan(segment): DamagedLoan) {
        if self.segments.contains(&segment) && self.damaged.insert(segment) {
            let master = self.master;
            tracing::warn!(%master, %segment, "an adopted replica is damaged; another is fetched");
        }
    }

    fn hashes_of(&self, table: TableId) -> u128 {
        let ranges = self.tablets.iter().map(|tablet| &tablet.range);
        ranges.filter(|range| range.table == table).map(width).sum()
    }

    /// Whether a part of `range` is adopted.
    pub(crate) fn overlaps(&self, range: &TabletGrant) -> bool {
        self.tablets.overlapping(range).is_some()
    }
}

impl Adoptions {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Whether this master can currently adopt `segments` segments.
    pub(crate) fn may_adopt(&self, log: &Log, segments: usize) -> bool {
        self.active.is_none() && self.ended.is_none() && log.can_adopt(segments)
    }

    /// Adopts segments. The quotas count their objects from now on (rule `include-adopted-segments`).
    pub(crate) fn begin(
        &mut self,
        quotas: &mut Quotas,
        mut adoption: Adoption,
        segments: &[DigestItem],
    ) {
        adoption.segments = segments.iter().map(|item| item.segment).collect();
        planted::hook!(ADOPT_GONE_SEGMENTS => adoption.segments.extend(adoption.replicas.slots.iter().map(|(_, held)| held.id)));
        planted::hook!(ADOPT_FORGETS_QUOTA => adoption.remainder = Remainder::default());
        for (table, bytes) in adoption.remainder.tables() {
            quotas.changed(table, 0, bytes as usize);
        }
        self.active = Some(Box::new(adoption));
    }

    /// Records the takeover position `at` of a finished replay, and whether one of its tablets `is_served`.
    pub(crate) fn record_takeover(&mut self, id: ReplayId, at: LogPosition, is_served: bool) {
        if let Some(adoption) = self.active.as_mut().filter(|adoption| adoption.replay == id) {
            adoption.takeover = Some(at);
            adoption.was_served |= is_served;
        }
    }

    /// The running adoption, if its replay is over, so that each of its tablets is either served or given up.
    pub(crate) fn served(&self, replays: &Replays) -> Option<&Adoption> {
        self.active.as_deref().filter(|adoption| !replays.has(adoption.replay))
    }

    /// Whether some objects of a table may be only in adopted segments.
    pub(crate) fn has_table(&self, table: TableId) -> bool {
        self.active.as_ref().is_some_and(|adoption| adoption.overlaps(&whole(&table)))
    }

    /// Whether the copying still waits for the crashed server to restart and get its tablets back. The first
    /// call starts the wait.
    pub(crate) fn awaits_restart(&mut self, now: Micros) -> bool {
        let until = now + self.restart_grace;
        self.active
            .as_mut()
            .is_some_and(|adoption| now < *adoption.grace_until.get_or_insert(until))
    }

    /// Ends the wait for a restart, so that the copying can begin.
    pub(crate) fn end_grace(&mut self) {
        if let Some(adoption) = &mut self.active {
            adoption.grace_until = Some(Micros(0));
        }
    }

    /// Whether moves must make room before the adopted data can be copied.
    pub(crate) fn has_excess(&self) -> bool {
        self.active.as_ref().is_some_and(|adoption| adoption.excess > 0)
    }

    /// Removes ranges from the adoption that have moved away, were dropped, or will not be served.
    pub(crate) fn disown(&mut self, quotas: &mut Quotas, ranges: &[TabletGrant]) {
        let Some(adoption) = &mut self.active else {
            return;
        };
        for of_table in ranges.chunk_by(|range, next| range.table == next.table) {
            let table = of_table[0].table;
            let all = adoption.hashes_of(table);
            of_table.iter().for_each(|range| adoption.tablets.remove_range(range));
            let kept = adoption.hashes_of(table);
            let gone = adoption.remainder.keep_part(table, kept, all);
            quotas.changed(table, gone as usize, 0);
        }
    }

    /// Ends the adoption. `end` is where the first digest without its segments ends. Returns the replay that
    /// holds the reserved memory, which the caller must end, and the adoption.
    pub(crate) fn end(
        &mut self,
        quotas: &mut Quotas,
        account: &mut Account,
        end: LogPosition,
    ) -> (Option<ReplayId>, Box<Adoption>) {
        let adoption = self.active.take().expect("only an adoption ends");
        for (table, bytes) in adoption.remainder.tables() {
            quotas.changed(table, bytes as usize, 0);
        }
        account.reserved -= adoption.tombstones;
        let takeover = adoption.takeover.filter(|_| adoption.was_served);
        self.ended = Some(EndedAdoption { master: adoption.master, takeover, end });
        (adoption.reservation, adoption)
    }

    pub(crate) fn progress(&self) -> Option<(ServerId, Absorbing)> {
        let adoption = self.active.as_ref()?;
        let progress = Absorbing {
            left: adoption.remainder.live(),
            excess: adoption.excess,
            damaged: adoption.damaged.first().copied(),
        };
        Some((adoption.master, progress))
    }

    pub(crate) fn has_takeover(&self, master: ServerId, takeover: LogPosition) -> bool {
        self.active.as_ref().is_some_and(|adoption| {
            adoption.master == master && adoption.takeover == Some(takeover)
        })
    }

    pub(crate) fn ended(&self) -> Option<EndedAdoption> {
        self.ended
    }

    /// The next damaged segment after `last`. Wraps around, so that each gets its turn.
    pub(crate) fn next_damaged(&self, last: SegmentId) -> Option<DamagedSegment> {
        let adoption = self.active.as_ref()?;
        let later = adoption.damaged.iter().find(|id| **id > last);
        let segment = *later.or(adoption.damaged.first())?;
        let (_, held) = adoption.replicas.slots.iter().find(|(_, held)| held.id == segment)?;
        let length = held.replica.len();
        Some(DamagedSegment { master: adoption.master, segment, length })
    }

    /// Forgets the ended adoption if `is_over` says that its crashed master is recovered.
    pub(crate) fn forget(&mut self, is_over: impl Fn(ServerId) -> bool) {
        self.ended.take_if(|ended| is_over(ended.master));
    }

    /// Corrupts an adopted replica for tests.
    pub(crate) fn flip(&mut self, segment: SegmentId, offset: usize) -> Option<()> {
        self.active.as_mut()?.replicas.slots.flip(segment, offset)
    }
}
