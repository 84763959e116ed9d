//! The keys that have expired or were evicted, kept for the keyspace notifications of fronts.
//!
//! # Invariants
//! 1. Keys are kept only while a front asks for those of their table, and each is handed out once.
//! 2. They move with their ranges, because fronts ask only the owners of a table. The target keeps new
//!    ones from the commit on, because keys can expire there before a front asks (rule `events-follow-their-range`).
//! 3. A recovery cannot tell whether fronts had asked, so it subscribes to its tables.
//! 4. A master that stops in order lets no further key depart, and waits until the fronts have the others.
//! 5. A key is handed out only when its removal is durable. So the answer need not wait for the backups or
//!    the lease, and is not lost if its connection closes or the lease ends meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ramkeep_wire::data::{Departure, DepartureCause, Status};
use ramkeep_wire::moves::MovedDepartures;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::redis_keys::HashDeadlines;
use ramkeep_wire::{LogPosition, TableId, WallTime};

use crate::state::answer::RefusedOp;
use crate::state::clock::WallTimer;
use crate::state::tablets::{Owned, Tablets};

/// The keys of a table are forgotten when no front has asked for this long. This is well above
/// the time for which a front waits for one answer.
const SUBSCRIPTION_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An answer counts as received if a front asks again this much later.
const ANSWER_TIME: Duration = Duration::from_millis(40);
/// Size in bytes at which an answer takes no further key.
const PAGE_BYTES: usize = 64 << 10;

/// The departures of the tables that fronts subscribe to.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    tables: BTreeMap<TableId, SubscribedTable>,
    bytes: usize,
    /// The most memory for the keys of all tables. Further ones are lost.
    max_bytes: usize,
    /// The keys that a front wanted and that did not fit, since the last warning.
    lost: u64,
    pub(crate) is_paused: bool,
    is_draining: bool,
    next_check: WallTimer,
}

#[derive(Debug, Default)]
struct SubscribedTable {
    /// `None` after a move or a recovery has brought the table, until the clock is read next.
    timer: Option<WallTimer>,
    queue: DepartureQueue,
    /// Whether a front has asked this master.
    is_asked: bool,
    /// Set while an answer with keys may be under way.
    answer: Option<WallTimer>,
}

/// Keys, each with the end of its tombstone.
type DepartureQueue = VecDeque<(LogPosition, Departure)>;

fn size(departure: &Departure) -> usize {
    2 * size_of::<Departure>() + departure.key.len()
}

/// Takes the oldest keys of a queue, whose tombstones end by `end`.
fn take_page(queue: &mut DepartureQueue, end: LogPosition) -> Vec<Departure> {
    let mut bytes = 0;
    let mut page = Vec::new();
    while bytes < PAGE_BYTES
        && let Some((_, departure)) = queue.pop_front_if(|(at, _)| *at <= end)
    {
        bytes += size(&departure);
        page.push(departure);
    }
    page
}

/// Why the object with this value has reached its deadline.
pub(crate) fn cause_of_expiry(value: &[u8]) -> DepartureCause {
    match HashDeadlines::of(value) {
        Some(hash) if hash.of_key != Some(hash.end()) => DepartureCause::FieldsExpired,
        _ => DepartureCause::Expired,
    }
}

impl Departures {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, ..Self::default() }
    }

    pub(crate) fn has_subscriber(&self, table: TableId) -> bool {
        self.tables.contains_key(&table)
    }

    /// Refuses the departure of a key that no front would learn of.
    pub(crate) fn admit(&self, table: TableId) -> Result<(), RefusedOp> {
        let is_refused =
            self.is_draining && self.tables.get(&table).is_some_and(|table| table.is_asked);
        if is_refused { Err(RefusedOp(Status::RetryLater)) } else { Ok(()) }
    }

    /// Admits no further departure. Returns whether the fronts have all earlier ones.
    pub(crate) fn drain(&mut self) -> bool {
        self.is_draining = true;
        let mut asked = self.tables.values().filter(|table| table.is_asked);
        asked.all(|table| table.queue.is_empty() && table.answer.is_none())
    }

    pub(crate) fn record(&mut self, owned: Owned<'_>, cause: DepartureCause, end: LogPosition) {
        if self.has_subscriber(owned.table()) {
            self.keep(owned.table(), end, [Departure { cause, key: owned.key().to_vec() }]);
        }
    }

    /// Subscribes to a table, and keeps those of the keys that fit.
    pub(crate) fn keep(
        &mut self,
        table: TableId,
        end: LogPosition,
        departures: impl IntoIterator<Item = Departure>,
    ) {
        let subscribed = self.tables.entry(table).or_default();
        for departure in departures {
            if self.bytes < self.max_bytes {
                self.bytes += size(&departure);
                subscribed.queue.push_back((end, departure));
            } else if subscribed.is_asked {
                self.lost += 1;
            }
        }
    }

    /// Forgets the tables that no front subscribes to any more, and warns of lost keys.
    pub(crate) fn forget_unsubscribed(&mut self, now: WallTime) {
        if self.next_check.is_active(now) {
            return;
        }
        self.next_check = WallTimer::new(now, TIMEOUT_CHECK_INTERVAL);
        if self.lost > 0 {
            let keys = std::mem::take(&mut self.lost);
            tracing::warn!(keys, "keyspace notifications are lost: fronts take them too slowly");
        }
        let is_unsubscribed = |_: &TableId, subscribed: &mut SubscribedTable| {
            !subscribed
                .timer
                .get_or_insert(WallTimer::new(now, SUBSCRIPTION_TIMEOUT))
                .keeps_running(now)
        };
        for (_, subscribed) in self.tables.extract_if(.., is_unsubscribed) {
            self.bytes -= subscribed.queue.iter().map(|(_, key)| size(key)).sum::<usize>();
        }
    }

    /// Takes the oldest keys of a table, and subscribes to it from here on.
    pub(crate) fn take(
        &mut self,
        table: TableId,
        durable: LogPosition,
        now: WallTime,
    ) -> Vec<Departure> {
        self.forget_unsubscribed(now);
        let subscribed = self.tables.entry(table).or_default();
        subscribed.timer = Some(WallTimer::new(now, SUBSCRIPTION_TIMEOUT));
        subscribed.is_asked = true;
        subscribed.answer.take_if(|answer| !answer.is_active(now));
        if self.is_paused {
            return Vec::new();
        }
        let page = take_page(&mut subscribed.queue, durable);
        if !page.is_empty() {
            subscribed.answer = Some(WallTimer::new(now, ANSWER_TIME));
        }
        self.bytes -= page.iter().map(size).sum::<usize>();
        page
    }

    /// Takes the departures of `frozen` ranges. Each subscribed table gets a page, even an empty one.
    pub(crate) fn take_frozen(
        &mut self,
        frozen: &[TabletGrant],
        tablets: &Tablets,
    ) -> Vec<MovedDepartures> {
        const ALL: LogPosition = LogPosition(u64::MAX);
        let mut pages = Vec::new();
        for table in BTreeSet::from_iter(frozen.iter().map(|range| range.table)) {
            let Some(subscribed) = self.tables.get_mut(&table) else { continue };
            let stays =
                |(_, departure): &(_, Departure)| tablets.owned(table, &departure.key).is_some();
            let mut leaving;
            (subscribed.queue, leaving) =
                std::mem::take(&mut subscribed.queue).into_iter().partition(stays);
            self.bytes -= leaving.iter().map(|(_, key)| size(key)).sum::<usize>();
            pages.push(MovedDepartures { table, keys: take_page(&mut leaving, ALL) });
            while !leaving.is_empty() {
                pages.push(MovedDepartures { table, keys: take_page(&mut leaving, ALL) });
            }
        }
        pages
    }
}
