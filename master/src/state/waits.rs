//! The waits for changes of keys and feeds (`docs/design/waiting.md`). They are never logged: after a crash or a
//! move, their clients send them again.
//!
//! A silent master could be idle or dead. So it answers one wait of each connection every second,
//! and every wait within 10 s. The client then sends it again. This also removes the waits that a
//! client has cancelled.
//!
//! # Invariants
//! 1. A wait is parked under the hold of the writer's lock in which its version was compared, and each
//!    change of its key ends it (rule `park-waits-under-lock`).
//! 2. Ending a wait only hands it to its connection, which reads the key as for any other request.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_wire::data::{ChangesRequest, KeyWait};
use ramkeep_wire::envelope::Header;
use ramkeep_wire::limits::{MAX_IN_FLIGHT_ITEMS, MAX_WAIT_TIME, MAX_WAITS, WAIT_HEARTBEAT};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, Micros, TableId, WallTime};

use crate::state::changes::{ChangeObserver, KeyChange};
use crate::state::feeds::{ConnectionShare, FeedId, Feeds};
use crate::state::tablets::Tablets;

/// Minimum interval between two scans of all waits.
const TICK: Duration = Duration::from_millis(WAIT_HEARTBEAT.as_millis() as u64 * 9 / 20);
/// Maximum number of competing waits whose times the reply to a queued wait lists.
const MAX_COMPETITORS: usize = 8;
/// Maximum parked reads per connection. They count as in flight, and must leave room for other
/// items.
const MAX_PARKED_READS: usize = MAX_IN_FLIGHT_ITEMS / 4 * 3;

/// What a wait is for.
#[derive(Debug)]
pub(crate) enum WaitSubject {
    Key { key: Box<[u8]>, wait: KeyWait },
    Feed(ChangesRequest),
}

/// A wait that has no answer yet.
#[derive(Debug)]
pub(crate) struct OpenWait {
    pub(crate) reply: Header,
    pub(crate) id: u32,
    pub(crate) table: TableId,
    /// The hash by which the client has chosen this master.
    pub(crate) hash: KeyHash,
    pub(crate) subject: WaitSubject,
    /// The encoded queue times of competing waits. A queued wait returns them as its value.
    pub(crate) competitors: Vec<u8>,
}

/// A request that was parked, and that its connection must answer.
#[derive(Debug)]
pub(crate) enum EndedWait {
    /// A wait for a change.
    Change(OpenWait),
    /// A transaction's read, which its client must retry.
    Read { reply: Header, id: u32 },
}

/// The queue of one connection's ended waits.
pub(crate) struct WaitInbox {
    ended: Mutex<VecDeque<EndedWait>>,
    has_ended: AtomicBool,
    /// Number of waits that are parked or in this queue.
    open: AtomicUsize,
    /// Number of transaction reads that are parked or in this queue.
    reads: AtomicUsize,
    /// The memory of the connection's parked waits.
    wait_share: ConnectionShare,
    /// The memory of the feeds that the connection holds.
    pub(crate) feed_share: Arc<ConnectionShare>,
    /// The last tick that ended one of the connection's waits as a heartbeat.
    beat: AtomicU64,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for WaitInbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitInbox").field("open", &self.open).finish_non_exhaustive()
    }
}

impl WaitInbox {
    pub(crate) fn new(wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            ended: Mutex::default(),
            has_ended: AtomicBool::new(false),
            open: AtomicUsize::new(0),
            reads: AtomicUsize::new(0),
            wait_share: ConnectionShare::default(),
            feed_share: Arc::default(),
            beat: AtomicU64::new(0),
            wake: Box::new(wake),
        })
    }

    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    /// Counts a further parked read. Returns false if the limit forbids that.
    pub(crate) fn admit_read(&self) -> bool {
        let fits = self.reads.load(Relaxed) < MAX_PARKED_READS;
        self.reads.fetch_add(fits.into(), Relaxed);
        fits
    }

    pub(crate) fn push(&self, wait: EndedWait) {
        let mut ended = self.ended.lock();
        ended.push_back(wait);
        self.has_ended.store(true, Relaxed);
        (self.wake)();
    }

    pub(crate) fn pop(&self) -> Option<EndedWait> {
        let mut ended = self.ended.lock();
        let first = ended.pop_front()?;
        self.has_ended.store(!ended.is_empty(), Relaxed);
        match first {
            EndedWait::Change(_) => self.open.fetch_sub(1, Relaxed),
            EndedWait::Read { .. } => self.reads.fetch_sub(1, Relaxed),
        };
        Some(first)
    }
}

#[derive(Debug)]
struct ParkedWait {
    wait: OpenWait,
    inbox: Weak<WaitInbox>,
    /// The time of the first tick after the wait was parked.
    since: Option<Micros>,
}

impl ParkedWait {
    fn bytes(&self) -> usize {
        let name_len = match &self.wait.subject {
            WaitSubject::Key { key, .. } => key.len(),
            WaitSubject::Feed(request) => request.prefix.len(),
        };
        size_of::<Self>() * 3 / 2 + name_len
    }

    fn queued_since(&self) -> Option<WallTime> {
        match self.wait.subject {
            WaitSubject::Key { wait, .. } => wait.queued_since,
            WaitSubject::Feed(_) => None,
        }
    }
}

/// The place at which a wait is parked, and which a change names to end it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WaitPlace {
    Key(TableId, KeyHash),
    Feed(FeedId),
}

/// The parked waits of a master, by their keys or feeds and in the order in which they came.
#[derive(Debug)]
pub(crate) struct ParkedWaits {
    pub(crate) feeds: Feeds,
    all: BTreeMap<(WaitPlace, u64), ParkedWait>,
    next: u64,
    bytes: usize,
    max_bytes: usize,
    ticked: Micros,
}

impl ChangeObserver for ParkedWaits {
    #[inline(always)]
    fn key_changed(&mut self, change: &KeyChange<'_>) {
        self.feeds.key_changed(change);
        self.end_woken();
        planted::hook!(WAIT_MISSES_REMOVAL if change.new.is_none() => return);
        if change.served.is_some() && !self.all.is_empty() {
            self.changed(WaitPlace::Key(change.table, change.hash));
        }
    }
}

impl ParkedWaits {
    pub(crate) fn new(max_bytes: usize, feeds: Feeds) -> Self {
        Self { feeds, all: BTreeMap::new(), next: 0, bytes: 0, max_bytes, ticked: Micros(0) }
    }

    /// Parks a wait. Returns false if that would exceed a limit.
    pub(crate) fn park(&mut self, wait: OpenWait, inbox: &Arc<WaitInbox>) -> bool {
        let parked = ParkedWait { wait, inbox: Arc::downgrade(inbox), since: None };
        let fits = inbox.open.load(Relaxed) < MAX_WAITS
            && inbox.wait_share.admits(parked.bytes(), self.max_bytes - self.bytes);
        if fits {
            inbox.open.fetch_add(1, Relaxed);
            inbox.wait_share.add(parked.bytes());
            self.bytes += parked.bytes();
            self.next += 1;
            let OpenWait { table, hash, .. } = parked.wait;
            let place = match parked.wait.subject {
                WaitSubject::Key { .. } => WaitPlace::Key(table, hash),
                WaitSubject::Feed(ChangesRequest { cursor, .. }) => {
                    WaitPlace::Feed((table, cursor.feed))
                }
            };
            self.all.insert((place, self.next), parked);
        }
        fits
    }

    /// Ends a connection's hold of a feed, and its waits for that feed.
    pub(crate) fn release_feed(&mut self, table: TableId, prefix: &[u8], inbox: &Arc<WaitInbox>) {
        let Some(feed) = self.feeds.release(table, prefix, &inbox.feed_share) else { return };
        let place = WaitPlace::Feed(feed);
        let own = self.all.extract_if((place, 0)..=(place, u64::MAX), |_, parked| {
            parked.inbox.as_ptr() == Arc::as_ptr(inbox)
        });
        for (_, parked) in Vec::from_iter(own) {
            self.hand_over(parked);
        }
        self.end_woken();
    }

    fn hand_over(&mut self, parked: ParkedWait) {
        self.bytes -= parked.bytes();
        if let Some(inbox) = parked.inbox.upgrade() {
            inbox.wait_share.subtract(parked.bytes());
            inbox.push(EndedWait::Change(parked.wait));
        }
    }

    /// Ends the waits for the feeds that have grown or ended.
    #[inline(always)]
    fn end_woken(&mut self) {
        while let Some(feed) = self.feeds.pop_woken() {
            self.changed(WaitPlace::Feed(feed));
        }
    }

    /// Ends the waits for a key or a feed that has changed.
    #[inline(never)]
    fn changed(&mut self, place: WaitPlace) {
        let ended = self.all.extract_if((place, 0)..=(place, u64::MAX), |_, _| true);
        let ended = Vec::from_iter(ended.map(|(_, parked)| parked));
        let queued = ended.iter().enumerate().filter(|(_, parked)| parked.inbox.strong_count() > 0);
        let mut times =
            Vec::from_iter(queued.filter_map(|(at, parked)| Some((parked.queued_since()?, at))));
        times.sort_unstable();
        for (own, mut parked) in ended.into_iter().enumerate() {
            let others = times.iter().filter(|(_, at)| *at != own).take(MAX_COMPETITORS);
            parked.wait.competitors.extend(others.flat_map(|(time, _)| time.0.to_le_bytes()));
            self.hand_over(parked);
        }
    }

    fn end_where(&mut self, mut is_over: impl FnMut(&mut ParkedWait) -> bool) {
        for (_, parked) in Vec::from_iter(self.all.extract_if(.., |_, parked| is_over(parked))) {
            self.hand_over(parked);
        }
    }

    /// Ends the feeds of the tables of which the master has stopped serving the ranges `lost`, and the waits
    /// for keys that it does not serve with `tablets`.
    pub(crate) fn end_unserved(&mut self, lost: &[TabletGrant], tablets: &Tablets) {
        lost.iter().for_each(|range| self.feeds.end_table(range.table));
        self.end_woken();
        planted::hook!(WAIT_SURVIVES_TABLET => return);
        self.end_where(|parked| {
            tablets.owned_at(parked.wait.table, &[], parked.wait.hash).is_none()
        });
    }

    /// Ends all waits, because their rights must be checked again.
    pub(crate) fn end_all(&mut self) {
        self.end_where(|_| true);
    }

    /// Ends the waits that are old, and one wait of each connection as a heartbeat.
    pub(crate) fn handle_tick(&mut self, now: Micros) {
        if now.since(self.ticked) < TICK {
            return;
        }
        self.ticked = now;
        self.feeds.end_idle(now);
        self.end_woken();
        self.end_where(|parked| {
            let age = now.since(*parked.since.get_or_insert(now));
            let is_first = |inbox: Arc<WaitInbox>| inbox.beat.swap(now.0, Relaxed) != now.0;
            !age.is_zero()
                && (parked.inbox.upgrade().is_none_or(is_first)
                    || age + 2 * WAIT_HEARTBEAT >= MAX_WAIT_TIME)
        });
    }
}
