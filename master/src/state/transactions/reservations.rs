//! Reservations: the oldest transaction that waits for a key goes first, so none starves.
//!
//! # Invariants
//! 1. No result depends on a reservation. They are in memory only, and end by the wall clock, or with
//!    the connection that has last asked for them.
//! 2. No renewal lets a reservation last longer than [`MAX_RESERVATION`] from the start of its turn.
//! 3. Clients that may only read delay a write by at most [`MAX_READER_AGE`] and
//!    [`MAX_READER_RESERVATION`], however many tickets they use.
//! 4. A request reads only the front of its key's queue, so its cost does not grow with the queue.
//! 5. A read stays parked until it reaches that front, and at most until its next heartbeat.
//!
//! # Age
//! The age of a transaction comes from its client's clock, because all masters must find the same
//! order. An attempt stops waiting when it has just enough time left to run. Otherwise, in a long
//! queue, each turn would go to a transaction that is about to time out. An overdue key takes no
//! new locks, so transactions cannot delay its expiry forever.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::sync::Weak;
use std::time::Duration;

use ramkeep_wire::data::Status;
use ramkeep_wire::limits::MAX_RESERVATION;
use ramkeep_wire::transaction::{Change, Priority};
use ramkeep_wire::{Micros, WallTime};

use super::parked::{PARKED_HEARTBEAT, ParkedRead, ParkedReads};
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
/// Number of positions at a queue's front whose clients poll. All other reads are parked.
const POLLING_POSITIONS: usize = 3;
/// The queue position reported for a read behind the front that cannot be parked. It makes clients
/// use their maximum backoff.
const MANY_AHEAD: usize = 100;

/// A request for a reservation.
#[derive(Debug)]
pub(super) struct KeyClaim {
    pub(super) priority: Priority,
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
    /// The start time of the holder, which orders the queue.
    since: WallTime,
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
    /// The tickets of each key, oldest first. Expired tickets are dropped when they reach the
    /// front.
    lines: BTreeSet<(KeyLocation, WallTime, u64)>,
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
            self.lines.remove(&(location, removed.since, ticket));
            self.parked.remove(location, ticket);
        }
    }

    /// Wakes the reads at the front of a key's queue. Returns the times and tickets of that front.
    fn advance(
        &mut self,
        location: KeyLocation,
        now: WallTime,
    ) -> [Option<(WallTime, u64)>; POLLING_POSITIONS] {
        let mut first = [None; POLLING_POSITIONS];
        let mut filled = 0;
        let mut from = Included((location, WallTime(0), 0));
        let to = Included((location, WallTime(u64::MAX), u64::MAX));
        while filled < POLLING_POSITIONS
            && let Some(&entry) = self.lines.range((from, to)).next()
        {
            let (_, since, ticket) = entry;
            self.parked.remove(location, ticket);
            if self.by_ticket[&(location, ticket)].counts(now) {
                first[filled] = Some((since, ticket));
                filled += 1;
            } else {
                self.lines.remove(&entry);
            }
            from = Excluded(entry);
        }
        first
    }

    /// Number of reservations ahead of `ticket`, whose holder began at `since`. Returns
    /// [`MANY_AHEAD`] behind the front.
    fn ahead(
        &mut self,
        location: KeyLocation,
        ticket: u64,
        since: WallTime,
        now: WallTime,
    ) -> usize {
        let first = self.advance(location, now).into_iter().flatten();
        match first.filter(|other| *other < (since, ticket)).count() {
            POLLING_POSITIONS => MANY_AHEAD,
            ahead => ahead,
        }
    }

    /// Reserves a key. Returns the number of reservations ahead.
    pub(super) fn reserve(
        &mut self,
        location: KeyLocation,
        claim: KeyClaim,
        now: WallTime,
    ) -> usize {
        let ticket = claim.priority.ticket;
        let known = self.find(location, ticket, now).cloned();
        let is_known = known.is_some();
        let mut own = known.unwrap_or_else(|| Reservation {
            since: began(claim.priority, claim.may_write, now),
            timer: WallTimer::default(),
            limit: (!claim.may_write).then(|| now + MAX_READER_RESERVATION),
            connection: None,
        });
        own.connection = claim.connection;
        let ahead = self.ahead(location, ticket, own.since, now);
        let has_turn = ahead == 0 && !claim.is_blocked;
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
            let since = own.since;
            if let Some(replaced) = self.by_ticket.insert((location, ticket), own) {
                self.lines.remove(&(location, replaced.since, ticket));
            }
            self.lines.insert((location, since, ticket));
        }
        ahead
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
        change: Change,
        now: WallTime,
    ) -> bool {
        let by_age = began(priority, change != Change::Read, now);
        let ticket = match priority.ticket {
            // A transaction without a reservation must not share the plain mutations' ticket.
            PLAIN => Priority::ticket(by_age, u64::MAX),
            ticket => ticket,
        };
        let own = self.find(location, ticket, now).filter(|own| own.counts(now));
        let since = own.map(|own| own.since);
        let is_first = self.ahead(location, ticket, since.unwrap_or(by_age), now) == 0;
        if is_first || since.is_none() {
            self.end(location, ticket, now);
        }
        is_first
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
        for &(location, since, ticket) in &self.lines {
            let reserved = self.by_ticket.get(&(location, ticket)).map(|own| own.since);
            assert_eq!(reserved, Some(since), "ticket {ticket} is misplaced in its queue");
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
        let since = reservations.find(location, PLAIN, now).map_or(now, |own| own.since);
        if is_locked || reservations.ahead(location, PLAIN, since, now) > 0 {
            let claim = KeyClaim {
                priority: Priority::default(),
                hold: PLAIN_HOLD,
                may_write: true,
                is_blocked: true,
                connection: None,
            };
            reservations.reserve(location, claim, now);
            return Err(RefusedOp(Status::RetryLater));
        }
        if let Some(own) = reservations.by_ticket.get_mut(&(location, PLAIN)) {
            let waited = own.since.until(now).unwrap_or_default();
            own.timer.end_by(now + waited.min(PLAIN_TURN));
        }
        Ok(())
    }
}
