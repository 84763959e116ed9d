//! Reservations: the oldest transaction that waits for a key goes first, so none starves. Transactions
//! that cannot outdate each other go together (`queues.rs`).
//!
//! # Invariants
//! 1. No result depends on a reservation. They are in memory only, and end by the wall clock, or with
//!    the connection that has last asked for them.
//! 2. No renewal lets a reservation last longer than [`MAX_RESERVATION`] from the start of its turn.
//! 3. Clients that may only read delay a write by at most [`MAX_READER_AGE`] and
//!    [`MAX_READER_RESERVATION`], however many tickets they use.
//! 4. A request reads only the front of its key's queue, so its cost does not grow with the queue.
//! 5. A read stays parked until it reaches that front, or until it can join a read that has got its turn.
//!    Its next heartbeat wakes it at the latest.
//!
//! # Age
//! The age of a transaction comes from its client's clock, because all masters must find the same
//! order. An attempt stops waiting when it has just enough time left to run. Otherwise, in a long
//! queue, each turn would go to a transaction that is about to time out. An overdue key takes no
//! new locks, so transactions cannot delay its expiry forever.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use ramkeep_wire::data::Status;
use ramkeep_wire::limits::MAX_RESERVATION;
use ramkeep_wire::transaction::{Priority, UseMode};
use ramkeep_wire::{Micros, WallTime};

use super::parked::{PARKED_HEARTBEAT, ParkedRead, ParkedReads};
use super::queues::{KeyQueues, POLLING_POSITIONS, Place, QueueFront};
use super::{KeyLocation, Transactions};
use crate::state::answer::RefusedOp;
use crate::state::clock::WallTimer;
use crate::state::waits::WaitInbox;

/// Maximum number of reservations that a master keeps.
const MAX_RESERVATIONS: usize = 1 << 16;
/// Number of reservations beyond which read-only clients get no new ones.
const MAX_READER_RESERVATIONS: usize = MAX_RESERVATIONS / 4;
/// Maximum age credited to a transaction at its first request for a key. A client that lies about
/// its age overtakes only transactions that have waited less than this.
const MAX_AGE: Duration = Duration::from_secs(5);
/// Maximum credited age for a read-only client, and for a shared lock.
const MAX_READER_AGE: Duration = Duration::from_millis(500);
/// Maximum lifetime of a read-only client's reservation, from its first request.
const MAX_READER_RESERVATION: Duration = Duration::from_millis(1_500);
/// Maximum hold of a waiting reservation. A client that does not retry by then counts as dead.
const MAX_WAITING_HOLD: Duration = Duration::from_millis(500);
const PRUNE_INTERVAL: Duration = Duration::from_millis(500);
/// Granularity of the correction for a client's clock skew, in microseconds.
const SKEW_STEP: i128 = 100_000;
/// The ticket that all mutations outside of transactions share.
const PLAIN: u64 = 0;
/// The hold of plain mutations. They carry no age, so it must outlast their retry delay.
const PLAIN_HOLD: Duration = Duration::from_millis(200);
/// Maximum turn of plain mutations after the first has run. It never exceeds that one's wait.
const PLAIN_TURN: Duration = Duration::from_millis(10);
/// The queue position reported for a read behind the front that cannot be parked. It makes clients
/// use their maximum backoff.
const MANY_AHEAD: usize = 100;

/// A request for a reservation.
#[derive(Debug)]
pub(super) struct KeyClaim {
    pub(super) priority: Priority,
    pub(super) mode: UseMode,
    pub(super) hold: Duration,
    /// Whether its client has the right to change the key.
    pub(super) may_write: bool,
    /// Whether the request must wait even if it is first in the queue.
    pub(super) is_blocked: bool,
    /// The inbox of its connection, which is dropped when that closes. Plain mutations have none,
    /// because those of all connections share one reservation.
    pub(super) connection: Option<Weak<WaitInbox>>,
}

#[derive(Clone, Debug)]
struct Reservation {
    place: Place,
    mode: UseMode,
    timer: WallTimer,
    /// The hard deadline. After it, the reservation blocks nothing, and stays only to prevent
    /// renewal.
    limit: Option<WallTime>,
    /// As in [`KeyClaim`]. After it has closed, the reservation blocks nothing. A client that connects
    /// again and repeats its read regains its place, with the same `limit`.
    connection: Option<Weak<WaitInbox>>,
}

impl Reservation {
    fn counts(&self, now: WallTime) -> bool {
        self.timer.is_active(now)
            && self.limit.is_none_or(|limit| now < limit)
            && self.connection.as_ref().is_none_or(|inbox| inbox.strong_count() > 0)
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

/// The wait queue of each key, with the oldest transaction first.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    by_ticket: BTreeMap<(KeyLocation, u64), Reservation>,
    /// Expired tickets are dropped when they reach the front.
    queues: KeyQueues,
    parked: ParkedReads,
    /// The timer for pruning expired reservations.
    pruned: WallTimer,
}

impl Reservations {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    /// The reservation of a ticket, even if it is past its hard deadline.
    fn find(&mut self, location: KeyLocation, ticket: u64, now: WallTime) -> Option<&Reservation> {
        if !self.pruned.is_active(now) {
            let ended = self.by_ticket.iter().filter(|(_, other)| !other.timer.is_active(now));
            for (location, ticket) in Vec::from_iter(ended.map(|(id, _)| *id)) {
                self.remove(location, ticket);
            }
            self.pruned = WallTimer::new(now, PRUNE_INTERVAL);
        }
        self.by_ticket.get(&(location, ticket)).filter(|own| own.timer.is_active(now))
    }

    fn remove(&mut self, location: KeyLocation, ticket: u64) {
        if let Some(removed) = self.by_ticket.remove(&(location, ticket)) {
            self.queues.remove(location, removed.mode, removed.place);
            self.parked.remove(location, ticket);
        }
    }

    /// Wakes the reads at the front of a key's queue, and returns that front.
    fn advance(&mut self, location: KeyLocation, now: WallTime) -> QueueFront {
        let front = self.queues.front(location, |ticket| {
            let counts = self.by_ticket[&(location, ticket)].counts(now);
            if !counts {
                self.parked.remove(location, ticket);
            }
            counts
        });
        front.polling().for_each(|ticket| self.parked.remove(location, ticket));
        front
    }

    /// Reserves a key. Unless it is the transaction's turn, returns the number of reservations ahead,
    /// or [`MANY_AHEAD`] behind the front.
    pub(super) fn reserve(
        &mut self,
        location: KeyLocation,
        claim: KeyClaim,
        now: WallTime,
    ) -> Result<(), usize> {
        let KeyClaim { priority, mode, .. } = claim;
        let ticket = priority.ticket;
        let known = self.find(location, ticket, now).cloned();
        let is_known = known.is_some();
        let mut own = known.unwrap_or_else(|| Reservation {
            place: Place { since: began(priority, claim.may_write, now), ticket },
            mode,
            timer: WallTimer::default(),
            limit: (!claim.may_write).then(|| now + MAX_READER_RESERVATION),
            connection: None,
        });
        own.mode = mode;
        own.connection = claim.connection;
        let place = own.place;
        let front = self.advance(location, now);
        let has_turn = !claim.is_blocked && !front.has_rival_before(place, mode);
        let longest = if has_turn { MAX_RESERVATION } else { MAX_WAITING_HOLD };
        own.timer = WallTimer::new(now, claim.hold.min(longest));
        if has_turn {
            own.limit.get_or_insert(now + MAX_RESERVATION);
        }
        planted::hook!(RESERVE_FOR_EVER => own.limit = None);
        let limit = if claim.may_write { MAX_RESERVATIONS } else { MAX_READER_RESERVATIONS };
        let is_maintained = is_known || self.by_ticket.len() < limit;
        planted::hook!(RESERVE_NOTHING => let is_maintained = false);
        if is_maintained {
            if let Some(replaced) = self.by_ticket.insert((location, ticket), own) {
                self.queues.remove(location, replaced.mode, replaced.place);
            }
            self.queues.insert(location, mode, place);
        }
        if !has_turn {
            return Err(front.position(place).unwrap_or(MANY_AHEAD));
        }
        for companion in self.queues.take_due(location, mode, &front) {
            self.parked.remove(location, companion);
        }
        Ok(())
    }

    /// Parks the read that has just been refused with `ahead` before it, if it is behind the front.
    /// Returns whether it did.
    pub(crate) fn park(
        &mut self,
        location: KeyLocation,
        ticket: u64,
        ahead: usize,
        read: impl FnOnce() -> Option<ParkedRead>,
        now: WallTime,
    ) -> bool {
        // Two reads of one ticket would wake each other without end.
        let is_parked = self.parked.contains(location, ticket);
        if ahead >= POLLING_POSITIONS
            && !is_parked
            && let Some(own) =
                self.by_ticket.get_mut(&(location, ticket)).filter(|own| own.counts(now))
            && let Some(read) = read()
        {
            own.timer = WallTimer::new(now, PARKED_HEARTBEAT + MAX_WAITING_HOLD);
            self.queues.mark_parked(location, own.mode, own.place);
            self.parked.insert(location, ticket, read);
            return true;
        }
        false
    }

    /// Wakes the parked reads whose heartbeat is due.
    pub(crate) fn handle_tick(&mut self, now: Micros) {
        self.parked.wake_due(now);
    }

    /// Lets the clients of all parked reads retry.
    pub(crate) fn wake_all(&mut self) {
        self.parked.clear();
    }

    /// Ends a transaction's reservation, unless others go first. Returns whether it is its turn.
    pub(super) fn take_turn(
        &mut self,
        location: KeyLocation,
        priority: Priority,
        mode: UseMode,
        now: WallTime,
    ) -> bool {
        let by_age = began(priority, mode != UseMode::Shared, now);
        let ticket = match priority.ticket {
            // A transaction without a reservation must not share the plain mutations' ticket.
            PLAIN => Priority::ticket(by_age, u64::MAX),
            ticket => ticket,
        };
        let own = self.find(location, ticket, now).filter(|own| own.counts(now));
        let since = own.map(|own| own.place.since);
        let place = Place { since: since.unwrap_or(by_age), ticket };
        let has_turn = !self.advance(location, now).has_rival_before(place, mode);
        if priority.ticket != PLAIN && (has_turn || since.is_none()) {
            self.end(location, ticket, now);
        }
        has_turn
    }

    pub(super) fn end(&mut self, location: KeyLocation, ticket: u64, now: WallTime) {
        self.remove(location, ticket);
        if !self.parked.is_empty() {
            self.advance(location, now);
        }
    }

    /// Panics unless each queued ticket and each parked read has its reservation.
    pub(super) fn check_invariants(&self) {
        assert!(self.by_ticket.len() <= MAX_RESERVATIONS, "there are too many reservations");
        for &(location, mode, place) in self.queues.iter() {
            let reserved =
                self.by_ticket.get(&(location, place.ticket)).map(|own| (own.mode, own.place));
            assert_eq!(reserved, Some((mode, place)), "a ticket is misplaced in its queue");
        }
        for id in self.parked.tickets() {
            assert!(self.by_ticket.contains_key(&id), "the parked read {id:?} has no reservation");
        }
    }
}

impl Transactions {
    /// Makes a mutation outside of transactions wait for locks, and for its turn.
    #[cold]
    pub(crate) fn admit_plain(
        &mut self,
        location: KeyLocation,
        now: WallTime,
    ) -> Result<(), RefusedOp> {
        let reservations = &mut self.reservations;
        let is_locked = self.records.is_locked(location);
        planted::hook!(WRITE_IGNORES_LOCK => let is_locked = false);
        let since = reservations.find(location, PLAIN, now).map_or(now, |own| own.place.since);
        let place = Place { since, ticket: PLAIN };
        if is_locked || reservations.advance(location, now).has_rival_before(place, UseMode::Blind)
        {
            let claim = KeyClaim {
                priority: Priority::default(),
                mode: UseMode::Blind,
                hold: PLAIN_HOLD,
                may_write: true,
                is_blocked: true,
                connection: None,
            };
            let _ = reservations.reserve(location, claim, now);
            return Err(RefusedOp(Status::RetryLater));
        }
        if let Some(own) = reservations.by_ticket.get_mut(&(location, PLAIN)) {
            let waited = own.place.since.until(now).unwrap_or_default();
            own.timer.end_by(now + waited.min(PLAIN_TURN));
        }
        Ok(())
    }
}
