//! Reservations: the oldest of those who want a key goes first, so nobody starves.
//!
//! # Invariants
//! 1. No result depends on a reservation. They are in memory only, and end by the wall clock.
//! 2. No renewal lets a reservation last longer than [`MAX_RESERVATION`] from the start of its turn.
//! 3. Clients that may only read delay a write by at most [`MAX_READER_AGE`] and
//!    [`MAX_READER_RESERVATION`], however many tickets they use.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;
use ramkeep_wire::limits::MAX_RESERVATION;
use ramkeep_wire::transaction::{Change, Priority};

use super::term::WallTerm;
use super::{KeyPlace, Transactions};
use crate::mutants;
use crate::store::answer::RefusedOp;

/// Reservations of one master. Further ones are not kept.
const MAX_RESERVATIONS: usize = 1 << 16;
/// Beyond so many, those of clients that may only read are not kept.
const MAX_READER_RESERVATIONS: usize = MAX_RESERVATIONS / 4;
/// A transaction counts as at most this old when it first asks for a key. So a client that lies
/// passes only those that have waited for less.
const MAX_AGE: Duration = Duration::from_secs(5);
/// The same for a client that may only read, and for a shared lock.
const MAX_READER_AGE: Duration = Duration::from_millis(500);
/// The reservation of a client that may only read ends so long after it was first asked for.
const MAX_READER_RESERVATION: Duration = Duration::from_millis(1_500);
/// One that waits asks again soon, or is dead.
const MAX_WAITING_HOLD: Duration = Duration::from_millis(500);
/// The time between two removals of those that have ended.
const PRUNE_EVERY: Duration = Duration::from_millis(500);
/// A client's clock is corrected by multiples of so many microseconds.
const SKEW_STEP: i128 = 100_000;
/// The ticket that all mutations outside of transactions share.
const PLAIN: u64 = 0;
/// They don't tell their age, so their reservation must outlast the time until one is sent again.
const PLAIN_HOLD: Duration = Duration::from_millis(200);
/// Once the first of them has run, the others have as long as it has waited, and at most this time.
const PLAIN_TURN: Duration = Duration::from_millis(10);

/// A request for a reservation.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyClaim {
    pub(super) priority: Priority,
    pub(super) hold: Duration,
    /// Whether its client has the right to change the key.
    pub(super) may_write: bool,
    /// Whether it has to wait, even if it is the first.
    pub(super) is_blocked: bool,
}

#[derive(Clone, Copy, Debug)]
struct Reservation {
    /// When its holder began.
    since: WallTime,
    term: WallTerm,
    /// From then on it is spent: it keeps nobody waiting, and is only kept so that it is not renewed.
    limit: Option<WallTime>,
}

impl Reservation {
    fn counts(&self, now: WallTime) -> bool {
        self.term.lasts(now) && self.limit.is_none_or(|limit| now < limit)
    }
}

/// When a transaction began, by this master's clock. All masters should find the same order, or two
/// transactions wait for each other until a reservation ends. So the client's time counts, unless it
/// is far off.
fn began(of: Priority, writes: bool, now: WallTime) -> WallTime {
    let age = of.age.min(if writes { MAX_AGE } else { MAX_READER_AGE });
    let by_age = now.0.saturating_sub(age.as_micros() as u64);
    let skew = of.began().map_or(0, |claimed| i128::from(claimed.0) - i128::from(by_age));
    WallTime(by_age.saturating_add_signed((skew % SKEW_STEP) as i64))
}

/// Those who wait for each key, of whom the oldest goes first.
#[derive(Debug, Default)]
pub(in crate::store) struct Reservations {
    by_ticket: BTreeMap<(KeyPlace, u64), Reservation>,
    /// Those that have ended are removed when it is over.
    pruned: WallTerm,
}

impl Reservations {
    #[inline]
    pub(in crate::store) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    /// The reservation of a ticket, even if it is spent.
    fn find(&mut self, place: KeyPlace, ticket: u64, now: WallTime) -> Option<Reservation> {
        if !self.pruned.lasts(now) {
            self.by_ticket.retain(|_, one| one.term.lasts(now));
            self.pruned = WallTerm::new(now, PRUNE_EVERY);
        }
        let own = self.by_ticket.get(&(place, ticket)).copied();
        own.filter(|own| own.term.lasts(now))
    }

    /// How many go before the holder of `ticket`, which began at `since`.
    fn ahead(&self, place: KeyPlace, ticket: u64, since: WallTime, now: WallTime) -> usize {
        let all = self.by_ticket.range((place, 0)..=(place, u64::MAX));
        all.filter(|((_, other), one)| (one.since, *other) < (since, ticket) && one.counts(now))
            .count()
    }

    /// Reserves a key. Returns how many go first.
    pub(super) fn reserve(&mut self, place: KeyPlace, claim: KeyClaim, now: WallTime) -> usize {
        let ticket = claim.priority.ticket;
        let known = self.find(place, ticket, now);
        let mut own = known.unwrap_or_else(|| Reservation {
            since: began(claim.priority, claim.may_write, now),
            term: WallTerm::default(),
            limit: (!claim.may_write).then(|| now + MAX_READER_RESERVATION),
        });
        let ahead = self.ahead(place, ticket, own.since, now);
        let has_turn = ahead == 0 && !claim.is_blocked;
        let longest = if has_turn { MAX_RESERVATION } else { MAX_WAITING_HOLD };
        own.term = WallTerm::new(now, claim.hold.min(longest));
        if mutants::RESERVE_FOR_EVER.is_planted() {
            own.limit = None;
        } else if has_turn {
            own.limit.get_or_insert(now + MAX_RESERVATION);
        }
        let most = match claim.may_write {
            true => MAX_RESERVATIONS,
            false => MAX_READER_RESERVATIONS,
        };
        let is_kept = known.is_some() || self.by_ticket.len() < most;
        if is_kept && !mutants::RESERVE_NOTHING.is_planted() {
            self.by_ticket.insert((place, ticket), own);
        }
        ahead
    }

    /// Ends a transaction's reservation, unless others go first. Returns whether it is its turn.
    pub(in crate::store) fn take_turn(
        &mut self,
        place: KeyPlace,
        priority: Priority,
        change: Change,
        now: WallTime,
    ) -> bool {
        let by_age = began(priority, change != Change::Read, now);
        let ticket = match priority.ticket {
            // One that has reserved nothing is not a plain mutation either.
            PLAIN => Priority::ticket(by_age, u64::MAX),
            ticket => ticket,
        };
        let own = self.find(place, ticket, now).filter(|own| own.counts(now));
        let since = own.map_or(by_age, |own| own.since);
        let is_first = self.ahead(place, ticket, since, now) == 0;
        if is_first || own.is_none() {
            self.end(place, ticket);
        }
        is_first
    }

    pub(super) fn end(&mut self, place: KeyPlace, ticket: u64) {
        self.by_ticket.remove(&(place, ticket));
    }
}

impl Transactions {
    /// Makes a mutation outside of transactions wait for locks, and for its turn.
    #[cold]
    pub(in crate::store) fn admit_plain(
        &mut self,
        place: KeyPlace,
        now: WallTime,
    ) -> Result<(), RefusedOp> {
        let reservations = &mut self.reservations;
        let is_locked = self.records.is_locked(place) && !mutants::WRITE_IGNORES_LOCK.is_planted();
        let since = reservations.find(place, PLAIN, now).map_or(now, |own| own.since);
        if is_locked || reservations.ahead(place, PLAIN, since, now) > 0 {
            let claim = KeyClaim {
                priority: Priority::default(),
                hold: PLAIN_HOLD,
                may_write: true,
                is_blocked: true,
            };
            reservations.reserve(place, claim, now);
            return Err(RefusedOp(Status::RetryLater));
        }
        if let Some(own) = reservations.by_ticket.get_mut(&(place, PLAIN)) {
            let waited = own.since.until(now).unwrap_or_default();
            own.term.end_by(now + waited.min(PLAIN_TURN));
        }
        Ok(())
    }
}
