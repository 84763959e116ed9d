//! The watch: a read that a transaction can validate, and that can reserve its key.
//!
//! # Invariants
//! 1. Two misses of a key have the same token only if the key had no object in between (SAFETY 69).

use ramkeep_memory::Guard;
use ramkeep_wire::data::{Attributes, Status};
use ramkeep_wire::entry::Object;
use ramkeep_wire::transaction::{Watch, WatchPurpose};
use ramkeep_wire::{KeyHash, Version};

use super::ReaderKind;
use super::reservations::KeyClaim;
use crate::mutants;
use crate::store::answer::{MutationAnswer, RefusedOp, Shown};
use crate::store::{Owned, Store, WallClock, Writer};

/// Keys share so many counts of removals. A removal fails the validation of all misses of its count.
const STRIPES: usize = 4_096;

/// Counts what can hide from two misses that an object was there.
#[derive(Debug)]
pub(in crate::store) struct Absences {
    removals: Box<[u32; STRIPES]>,
    takeovers: u32,
}

impl Default for Absences {
    fn default() -> Self {
        Self { removals: Box::new([0; STRIPES]), takeovers: 0 }
    }
}

impl Absences {
    #[inline]
    pub(in crate::store) fn removed(&mut self, hash: KeyHash) {
        let count = &mut self.removals[hash.0 as usize % STRIPES];
        *count = count.wrapping_add((!mutants::MISS_FORGETS_REMOVALS.is_planted()).into());
    }

    pub(in crate::store) fn tablets_taken(&mut self) {
        self.takeovers = self.takeovers.wrapping_add(1);
    }
}

/// What a watch has found.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) enum WatchedKey<'g> {
    Object(Object<'g>, Attributes),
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
            let read = store.read(guard, owned);
            let Some(object) = read.object else {
                return Ok((WatchedKey::Absent(self.token(owned.hash())), read.shown));
            };
            match wall.attributes(&object) {
                Some(attributes) => {
                    return Ok((WatchedKey::Object(object, attributes), read.shown));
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
            // No result depends on a size.
            WatchPurpose::Measure => false,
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

    fn token(&self, hash: KeyHash) -> [u8; 16] {
        let absences = &self.transactions.absences;
        let removals = absences.removals[hash.0 as usize % STRIPES];
        let counts = u64::from(absences.takeovers) << 32 | u64::from(removals);
        (u128::from(self.log.config().master.0) << 64 | u128::from(counts)).to_le_bytes()
    }
}
