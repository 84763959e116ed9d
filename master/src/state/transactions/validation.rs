//! Admits the reads of transactions, and lets them validate later that a key is unchanged.
//!
//! # Invariants
//! 1. Two misses of a key have the same token only if the key had no object in between (rule `validate-reads`).
//! 2. The clock of dated reads is the log's position plus the number of takeovers. So each change
//!    and each takeover is later than every time reported before it (rule `settle-reads-by-timestamp`).

use std::sync::Arc;

use ramkeep_wire::data::{Attributes, ReadDates, Status};
use ramkeep_wire::transaction::{Watch, WatchPurpose};
use ramkeep_wire::{KeyHash, LogPosition};

use super::Transactions;
use super::readers::ReaderKind;
use super::reservations::KeyClaim;
use crate::log::Log;
use crate::state::answer::{MutationAnswer, RefusedOp};
use crate::state::clock::WallClock;
use crate::state::entries::LocatedObject;
use crate::state::tablets::Owned;
use crate::state::waits::WaitInbox;

/// Number of removal counters. A removal fails the validation of all misses that share its counter.
const STRIPES: usize = 4_096;

/// Counts removals and takeovers, either of which can hide that a key existed between two misses.
#[derive(Debug)]
pub(crate) struct Absences {
    /// For each stripe, the number of its removals and the end of the last.
    removals: Box<[(u32, LogPosition)]>,
    takeovers: u32,
    /// The log's end at the last takeover.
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
    pub(crate) fn removed(&mut self, hash: KeyHash, end: LogPosition) {
        let (count, last) = &mut self.removals[hash.0 as usize % STRIPES];
        *last = end;
        planted::hook!(MISS_FORGETS_REMOVALS => return);
        *count = count.wrapping_add(1);
    }

    pub(crate) fn tablets_taken(&mut self, at: LogPosition) {
        self.taken_at = at;
        self.takeovers = self.takeovers.wrapping_add(1);
    }

    /// The logical timestamps for the result of a watch that has just run.
    pub(crate) fn dates(&self, log: &Log, found: &WatchedKey<'_>, hash: KeyHash) -> ReadDates {
        let now = log.appended_position();
        let (mut changed, is_counter) = match found {
            WatchedKey::Object(found, attributes) => {
                // A relocated entry's position is meaningless, but it was written before the head.
                let is_in_head = found.reference.slot() == log.head_slot();
                let end = if is_in_head { found.end() } else { 0 };
                (LogPosition::new(now.segment(), end), Some(attributes.counter))
            }
            WatchedKey::Absent(_) => (self.removals[hash.0 as usize % STRIPES].1, None),
        };
        planted::hook!(DATE_IGNORES_REMOVAL if is_counter.is_none() => changed = LogPosition::ZERO);
        let time = |position: LogPosition| position.0 + u64::from(self.takeovers);
        let mut since = time(changed.max(self.taken_at));
        planted::hook!(DATE_IGNORES_TAKEOVER => since = changed.0);
        ReadDates { master: log.config().master, since, now: time(now), is_counter }
    }

    pub(crate) fn token(&self, log: &Log, hash: KeyHash) -> [u8; 16] {
        let (removals, _) = self.removals[hash.0 as usize % STRIPES];
        let counts = u64::from(self.takeovers) << 32 | u64::from(removals);
        (u128::from(log.config().master.0) << 64 | u128::from(counts)).to_le_bytes()
    }
}

/// The result of a watch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WatchedKey<'g> {
    Object(LocatedObject<'g>, Attributes),
    /// The token of the miss.
    Absent([u8; 16]),
}

/// The client that has sent a watch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watcher<'c> {
    /// Whether it has the right to change the key.
    pub(crate) may_write: bool,
    /// The inbox of its connection.
    pub(crate) connection: &'c Arc<WaitInbox>,
}

impl Transactions {
    pub(crate) fn admit_watch(
        &mut self,
        owned: Owned<'_>,
        watch: Watch,
        watcher: Watcher<'_>,
        wall: WallClock<'_>,
    ) -> Result<(), MutationAnswer> {
        let location = owned.location();
        let ticket = watch.priority.ticket;
        let waits = match watch.purpose {
            // No result depends on these.
            WatchPurpose::Measure | WatchPurpose::Peek | WatchPurpose::Clock => false,
            WatchPurpose::Date => self.blocks_read(location, ReaderKind::Watch, wall),
            WatchPurpose::Validate => {
                if ticket != 0 {
                    self.reservations.end(location, ticket, wall.now());
                }
                let is_changing = self.records.is_changing(location);
                planted::hook!(READ_IGNORES_LOCK => let is_changing = false);
                if is_changing {
                    return Err(RefusedOp(Status::Rejected).into());
                }
                false
            }
            WatchPurpose::Read if ticket == 0 => {
                self.blocks_read(location, ReaderKind::Watch, wall)
            }
            WatchPurpose::Read => {
                let claim = KeyClaim {
                    priority: watch.priority,
                    mode: watch.mode,
                    hold: watch.hold,
                    may_write: watcher.may_write,
                    connection: Some(Arc::downgrade(watcher.connection)),
                    is_blocked: self.is_blocked(location, watch.mode, wall),
                };
                let turn = self.reservations.reserve(location, claim, wall.now());
                return turn.map_err(MutationAnswer::queued_behind);
            }
        };
        if waits { Err(MutationAnswer::queued_behind(0)) } else { Ok(()) }
    }
}
