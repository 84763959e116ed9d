//! The watch: a read that a transaction can validate, and that can reserve its key.
//!
//! # Invariants
//! 1. Two misses of a key have the same token only if the key had no object in between (SAFETY 69).
//! 2. The clock of dated reads is the log's position plus the number of takeovers. So each change and
//!    each takeover is later than every time that was told before it (SAFETY 104).

use ramkeep_memory::Guard;
use ramkeep_wire::data::{Attributes, ReadDates, Status};
use ramkeep_wire::transaction::{Watch, WatchPurpose};
use ramkeep_wire::{KeyHash, LogPosition, Version};

use super::ReaderKind;
use super::reservations::KeyClaim;
use crate::mutants;
use crate::store::answer::{MutationAnswer, RefusedOp, Shown};
use crate::store::entries::LocatedObject;
use crate::store::{Owned, Store, WallClock, Writer};

/// Keys share so many counts of removals. A removal fails the validation of all misses of its count.
const STRIPES: usize = 4_096;

/// Counts what can hide from two misses that an object was there.
#[derive(Debug)]
pub(in crate::store) struct Absences {
    /// For each stripe, the number of its removals and the end of the last.
    removals: Box<[(u32, LogPosition)]>,
    takeovers: u32,
    /// Where the log stood at the last takeover.
    taken_at: LogPosition,
}

impl Default for Absences {
    fn default() -> Self {
        let removals = vec![(0, LogPosition::ZERO); STRIPES].into();
        Self { removals, takeovers: 0, taken_at: LogPosition::ZERO }
    }
}

impl Absences {
    #[inline]
    pub(in crate::store) fn removed(&mut self, hash: KeyHash, end: LogPosition) {
        let (count, last) = &mut self.removals[hash.0 as usize % STRIPES];
        *last = end;
        *count = count.wrapping_add((!mutants::MISS_FORGETS_REMOVALS.is_planted()).into());
    }

    pub(in crate::store) fn tablets_taken(&mut self, at: LogPosition) {
        self.taken_at = at;
        self.takeovers = self.takeovers.wrapping_add(1);
    }
}

/// What a watch has found.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) enum WatchedKey<'g> {
    Object(LocatedObject<'g>, Attributes),
    /// The token of the miss.
    Absent([u8; 16]),
}

impl Writer {
    /// Reads a key for a transaction. `may_write`: its client has the right to change the key.
    pub(in crate::store) fn watch<'g>(
        &mut self,
        store: &'g Store,
        guard: &'g Guard,
        owned: Owned<'_>,
        watch: Watch,
        may_write: bool,
        wall: WallClock<'_>,
    ) -> Result<(WatchedKey<'g>, Shown), MutationAnswer> {
        self.admit_watch(owned, watch, may_write, wall)?;
        if self.uncopied(guard, owned)?.is_some() {
            self.expire_for_reader(store, guard, owned, wall)?;
        }
        loop {
            let Some(found) = store.entries(guard).find(store.index(), owned) else {
                return Ok((
                    WatchedKey::Absent(self.token(owned.hash())),
                    store.durability().miss(),
                ));
            };
            match wall.attributes(&found.object) {
                Some(attributes) => {
                    if watch.purpose != WatchPurpose::Peek {
                        store.uses.note(owned.table(), owned.hash());
                    }
                    let shown = store.durability().entry(found.reference.slot(), found.end());
                    return Ok((WatchedKey::Object(found, attributes), shown));
                }
                None => self.expire_for_reader(store, guard, owned, wall)?,
            }
        }
    }

    fn admit_watch(
        &mut self,
        owned: Owned<'_>,
        watch: Watch,
        may_write: bool,
        wall: WallClock<'_>,
    ) -> Result<(), MutationAnswer> {
        let all = &mut self.transactions;
        let place = owned.place();
        let ticket = watch.priority.ticket;
        let mut ahead = 0;
        let waits = match watch.purpose {
            // No result depends on these.
            WatchPurpose::Measure | WatchPurpose::Peek => false,
            WatchPurpose::Date => all.holds_up(place, ReaderKind::Watch, wall),
            WatchPurpose::Validate => {
                if ticket != 0 {
                    all.reservations.end(place, ticket);
                }
                if all.records.is_changing(place) && !mutants::READ_IGNORES_LOCK.is_planted() {
                    return Err(RefusedOp(Status::Rejected).into());
                }
                false
            }
            WatchPurpose::Read if ticket == 0 => all.holds_up(place, ReaderKind::Watch, wall),
            WatchPurpose::Read => {
                let claim = KeyClaim {
                    priority: watch.priority,
                    hold: watch.hold,
                    may_write,
                    is_blocked: all.records.is_locked(place) || all.readers.pause(place, wall),
                };
                ahead = all.reservations.reserve(place, claim, wall.now());
                ahead > 0 || claim.is_blocked
            }
        };
        match waits {
            true => Err(MutationAnswer {
                version: Version(ahead as u64 + 1),
                ..MutationAnswer::refused(Status::RetryLater)
            }),
            false => Ok(()),
        }
    }

    /// The dates of what a watch has just found.
    pub(in crate::store) fn dates(&self, found: &WatchedKey<'_>, hash: KeyHash) -> ReadDates {
        let absences = &self.transactions.absences;
        let now = self.log.appended_position();
        let (changed, is_counter) = match found {
            WatchedKey::Object(found, attributes) => {
                // The place of a relocated entry tells nothing, but it was written before the head.
                let is_in_head = found.reference.slot() == self.log.head_slot();
                let end = if is_in_head { found.end() } else { 0 };
                (LogPosition::new(now.segment(), end), Some(attributes.counter))
            }
            WatchedKey::Absent(_) if mutants::DATE_IGNORES_REMOVAL.is_planted() => {
                (LogPosition::ZERO, None)
            }
            WatchedKey::Absent(_) => (absences.removals[hash.0 as usize % STRIPES].1, None),
        };
        let time = |position: LogPosition| position.0 + u64::from(absences.takeovers);
        let since = match mutants::DATE_IGNORES_TAKEOVER.is_planted() {
            true => changed.0,
            false => time(changed.max(absences.taken_at)),
        };
        ReadDates { master: self.log.config().master, since, now: time(now), is_counter }
    }

    fn token(&self, hash: KeyHash) -> [u8; 16] {
        let absences = &self.transactions.absences;
        let (removals, _) = absences.removals[hash.0 as usize % STRIPES];
        let counts = u64::from(absences.takeovers) << 32 | u64::from(removals);
        (u128::from(self.log.config().master.0) << 64 | u128::from(counts)).to_le_bytes()
    }
}
