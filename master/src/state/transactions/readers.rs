//! Prevents reader starvation. A reader that has waited too long pauses new write locks, so that
//! back-to-back commits cannot block a read, scan or range for ever.
//!
//! # Invariants
//! 1. No result depends on a pause. It is in memory only, and ends within [`MAX_PAUSE`].
//! 2. A reader causes a pause only if the lock that it first met has ended. A pause would not help
//!    against a lock that is stuck.
//! 3. The filter counts each waiting reader, so its retry is seen even if no key is locked.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_wire::{KeyHash, TableId, WallTime};

use super::records::LockFilter;
use super::{KeyLocation, Transactions};
use crate::state::clock::{WallClock, WallTimer};

/// Time that a reader waits before it pauses new write locks.
const STARVATION_TIMEOUT: Duration = Duration::from_millis(50);
/// Time without a retry after which a reader is forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum time for the other waiting readers to retry once one reader is served.
const RETRY_WINDOW: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of waiting readers that a master tracks.
const MAX_WAITING_READERS: usize = 1_024;

/// The kind of a waiting reader. Readers with the same kind and target share an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReaderKind {
    Plain,
    /// A transaction's read without a reservation. It retries at once, so it succeeds in gaps
    /// between locks that a plain read misses.
    Watch,
    /// A page of a scan or range. Each attempt can hit another key, so it pauses its whole table.
    Page,
}

/// A table, and the hash of a key or of the request for a page.
type ReaderId = (TableId, ReaderKind, KeyHash);

fn pages_of(table: TableId) -> RangeInclusive<ReaderId> {
    (table, ReaderKind::Page, KeyHash(0))..=(table, ReaderKind::Page, KeyHash(u64::MAX))
}

#[derive(Clone, Copy, Debug)]
struct WaitingReader {
    since: WallTime,
    timer: WallTimer,
    /// The number of the lock that first blocked the reader.
    first_lock: u64,
    /// When its pause began.
    paused: Option<WallTime>,
}

/// The readers that a lock has refused, and the pauses that they have caused.
#[derive(Debug)]
pub(crate) struct WaitingReaders {
    all: BTreeMap<ReaderId, WaitingReader>,
    filter: Arc<LockFilter>,
    /// The timer for pruning expired readers.
    pruned: WallTimer,
}

impl WaitingReaders {
    pub(super) fn new(filter: Arc<LockFilter>) -> Self {
        Self { all: BTreeMap::new(), filter, pruned: WallTimer::default() }
    }

    /// Whether new write locks on a key are paused.
    #[inline]
    pub(super) fn pause(&mut self, location: KeyLocation, wall: WallClock<'_>) -> bool {
        let (table, hash) = location;
        if self.all.is_empty() {
            return false;
        }
        let now = wall.now();
        self.prune(now);
        let kinds = [ReaderKind::Plain, ReaderKind::Watch].into_iter();
        let of_key = kinds.filter_map(|kind| self.all.get(&(table, kind, hash)));
        let pages = self.all.range(pages_of(table)).map(|(_, reader)| reader);
        of_key.chain(pages).any(|reader| reader.paused.is_some() && reader.timer.is_active(now))
    }

    /// Records a reader's attempt, and the number of the lock that blocked it, if any.
    pub(crate) fn record(&mut self, id: ReaderId, lock: Option<u64>, wall: WallClock<'_>) {
        if lock.is_none() && self.all.is_empty() {
            return;
        }
        let now = wall.now();
        self.prune(now);
        if self.all.get(&id).is_some_and(|reader| !reader.timer.is_active(now)) {
            self.remove(id);
        }
        match lock {
            Some(lock) => self.refused(id, lock, now),
            None => self.served(id, now),
        }
    }

    fn refused(&mut self, id: ReaderId, lock: u64, now: WallTime) {
        let Some(own) = self.all.get_mut(&id) else {
            return self.insert(id, lock, now);
        };
        let is_due = now >= own.since + STARVATION_TIMEOUT && lock != own.first_lock;
        let begins = is_due && own.paused.is_none();
        planted::hook!(READERS_STARVE => let begins = false);
        if begins {
            own.paused = Some(now);
        }
        own.timer = WallTimer::new(now, IDLE_TIMEOUT);
        if let Some(paused) = own.paused {
            own.timer.end_by(paused + MAX_PAUSE);
        }
        // The other pages share this pause. Otherwise one pause could follow the other.
        if begins && id.1 == ReaderKind::Page {
            let others = self.all.extract_if(pages_of(id.0), |other, _| *other != id);
            others.for_each(|((.., hash), _)| self.filter.add(hash, -1));
        }
    }

    fn served(&mut self, id: ReaderId, now: WallTime) {
        match self.all.get_mut(&id) {
            Some(_) if id.1 == ReaderKind::Watch => self.remove(id),
            Some(own) => {
                let waited = own.since.until(now).unwrap_or_default();
                own.timer.end_by(now + waited.min(RETRY_WINDOW));
            }
            None => {}
        }
    }

    fn insert(&mut self, id: ReaderId, first_lock: u64, now: WallTime) {
        if self.all.len() < MAX_WAITING_READERS {
            let reader = WaitingReader {
                since: now,
                timer: WallTimer::new(now, IDLE_TIMEOUT),
                first_lock,
                paused: None,
            };
            self.all.insert(id, reader);
            self.filter.add(id.2, 1);
        }
    }

    fn remove(&mut self, id: ReaderId) {
        if self.all.remove(&id).is_some() {
            self.filter.add(id.2, -1);
        }
    }

    fn prune(&mut self, now: WallTime) {
        if !self.pruned.is_active(now) {
            self.pruned = WallTimer::new(now, IDLE_TIMEOUT);
            let ended = self.all.extract_if(.., |_, reader| !reader.timer.is_active(now));
            ended.for_each(|((.., hash), _)| self.filter.add(hash, -1));
        }
    }
}

impl Transactions {
    /// Whether a read of a key must wait for a lock.
    pub(crate) fn blocks_read(
        &mut self,
        location: KeyLocation,
        kind: ReaderKind,
        wall: WallClock<'_>,
    ) -> bool {
        let (table, hash) = location;
        let lock = self.records.changing_lock(location);
        self.readers.record((table, kind, hash), lock, wall);
        planted::hook!(READ_IGNORES_LOCK => return false);
        lock.is_some()
    }

    /// Records whether locks blocked a page. `request` identifies the page across attempts.
    pub(crate) fn record_page(
        &mut self,
        table: TableId,
        request: KeyHash,
        is_refused: bool,
        wall: WallClock<'_>,
    ) {
        let lock = is_refused.then(|| self.records.oldest_changing_lock(table));
        self.readers.record((table, ReaderKind::Page, request), lock.flatten(), wall);
    }
}
