//! Reservations: the oldest of those who want a key goes first, so nobody starves.
//!
//! # Invariants
//! 1. No result depends on a reservation. They are in memory only, and end by the wall clock.
//! 2. A reservation ends within [`MAX_RESERVATION`], unless its holder asks again.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;
use ramkeep_wire::limits::MAX_RESERVATION;
use ramkeep_wire::transaction::Priority;

use super::{KeyPlace, Transactions};
use crate::mutants;
use crate::store::answer::RefusedOp;

/// Reservations of one master. Further ones are not kept.
const MAX_RESERVATIONS: usize = 1 << 16;
/// A transaction counts as at most this old when it first asks for a key. So a client that lies
/// delays others by no more.
const MAX_AGE: Duration = Duration::from_secs(5);
/// A client's clock is corrected by multiples of so many microseconds.
const SKEW_STEP: i128 = 100_000;
/// The ticket that all mutations outside of transactions share.
const PLAIN: u64 = 0;
/// They don't tell their age, so their reservation must outlast the time until one is sent again.
const PLAIN_HOLD: Duration = Duration::from_millis(200);
/// Once the first of them has run, the others have as long as it has waited, and at most this time.
const PLAIN_TURN: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug)]
struct Reservation {
    /// When its holder began.
    since: WallTime,
    until: WallTime,
}

/// Whether a time lies ahead, and the clock has not jumped back since it was set.
fn is_ahead(until: WallTime, now: WallTime) -> bool {
    now < until && until <= now + MAX_RESERVATION
}

/// When a transaction began, by this master's clock. All masters should find the same order, or two
/// transactions wait for each other until a reservation ends. So the client's time counts, unless it
/// is far off.
fn began(of: Priority, now: WallTime) -> WallTime {
    let by_age = now.0.saturating_sub(of.age.min(MAX_AGE).as_micros() as u64);
    let skew = of
        .began()
        .map_or(0, |claimed| i128::from(claimed.0) - i128::from(by_age));
    WallTime(by_age.saturating_add_signed((skew % SKEW_STEP) as i64))
}

/// See the module.
#[derive(Debug, Default)]
pub(in crate::store) struct Reservations {
    by_ticket: BTreeMap<(KeyPlace, u64), Reservation>,
    /// When those that have ended are next removed.
    pruned_until: WallTime,
}

impl Reservations {
    #[inline]
    pub(in crate::store) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    /// When the holder of `ticket` began, and how many that began earlier want the key.
    fn rank(&mut self, place: KeyPlace, of: Priority, now: WallTime) -> (WallTime, usize) {
        if !is_ahead(self.pruned_until, now) {
            self.by_ticket.retain(|_, one| is_ahead(one.until, now));
            self.pruned_until = now + MAX_RESERVATION;
        }
        let all = self.by_ticket.range((place, 0)..=(place, u64::MAX));
        let all = all.filter(|(_, one)| is_ahead(one.until, now));
        let all = all.map(|((_, ticket), one)| (one.since, *ticket));
        let own = all.clone().find(|(_, ticket)| *ticket == of.ticket);
        let own = own.unwrap_or((began(of, now), of.ticket));
        (own.0, all.filter(|other| *other < own).count())
    }

    /// Reserves a key for the time `hold`. Returns how many go first.
    pub(super) fn reserve(
        &mut self,
        place: KeyPlace,
        (priority, hold): (Priority, Duration),
        now: WallTime,
    ) -> usize {
        let (since, ahead) = self.rank(place, priority, now);
        if self.by_ticket.len() < MAX_RESERVATIONS && !mutants::RESERVE_NOTHING.is_planted() {
            let until = now + hold.min(MAX_RESERVATION);
            (self.by_ticket).insert((place, priority.ticket), Reservation { since, until });
        }
        ahead
    }

    /// Ends a transaction's reservation, unless others go first. Returns whether it is its turn.
    pub(in crate::store) fn take_turn(
        &mut self,
        place: KeyPlace,
        mut priority: Priority,
        now: WallTime,
    ) -> bool {
        // One that has reserved nothing is not a plain mutation either.
        if priority.ticket == PLAIN {
            priority.ticket = Priority::ticket(began(priority, now), u64::MAX);
        }
        let is_first = self.rank(place, priority, now).1 == 0;
        if is_first {
            self.end(place, priority.ticket);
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
        let (reservations, plain) = (&mut self.reservations, Priority::default());
        let is_locked = self.records.is_locked(place) && !mutants::WRITE_IGNORES_LOCK.is_planted();
        if is_locked || reservations.rank(place, plain, now).1 > 0 {
            reservations.reserve(place, (plain, PLAIN_HOLD), now);
            return Err(RefusedOp(Status::RetryLater));
        }
        if let Some(own) = reservations.by_ticket.get_mut(&(place, PLAIN)) {
            let waited = own.since.until(now).unwrap_or_default();
            own.until = own.until.min(now + waited.min(PLAIN_TURN));
        }
        Ok(())
    }
}
