//! The readers that wait for locks. One that has waited long pauses the locks for a change, so
//! commits that follow each other without a gap starve no read, scan or range.
//!
//! # Invariants
//! 1. No result depends on a pause. It is in memory only, and ends within [`MAX_PAUSE`].
//! 2. A reader causes a pause only if the lock that it first met has ended. A pause would not help
//!    against a lock that is stuck.
//! 3. The filter counts each reader here, so its next try is seen even if no key is locked.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_wire::{KeyHash, TableId, WallTime};

use super::term::WallTerm;
use super::{KeyPlace, LockFilter, Transactions};
use crate::mutants;
use crate::store::WallClock;

/// A reader waits so long before it pauses the locks.
const PATIENCE: Duration = Duration::from_millis(50);
/// One that has not asked again for so long has given up.
const MAX_SILENCE: Duration = Duration::from_millis(100);
/// Once a reader is served, those that have waited with it have at most this time to ask again.
const TURN: Duration = Duration::from_millis(10);
/// The longest pause.
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Waiting readers of one master. Further ones are not kept.
const MAX_WAITING_READERS: usize = 1_024;

/// Readers of one kind that want the same thing wait together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) enum ReaderKind {
    /// A plain read.
    Plain,
    /// A read of a transaction that reserves nothing. It asks again at once, so it gets through gaps
    /// that a plain read misses.
    Watch,
    /// A page of a scan or a range. It can meet another key each time, so it pauses its whole table.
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
    term: WallTerm,
    /// The number of the lock that it first met.
    first_lock: u64,
    /// When its pause began.
    paused: Option<WallTime>,
}

/// The readers that a lock has refused, and the pauses that they have caused.
#[derive(Debug)]
pub(in crate::store) struct WaitingReaders {
    all: BTreeMap<ReaderId, WaitingReader>,
    filter: Arc<LockFilter>,
    /// Those that have ended are removed when it is over.
    pruned: WallTerm,
}

impl WaitingReaders {
    pub(super) fn new(filter: Arc<LockFilter>) -> Self {
        Self { all: BTreeMap::new(), filter, pruned: WallTerm::default() }
    }

    /// Whether a key gets no lock for a change now.
    #[inline]
    pub(in crate::store) fn pause(&mut self, place: KeyPlace, wall: WallClock<'_>) -> bool {
        let (table, hash) = place;
        if self.all.is_empty() {
            return false;
        }
        let now = wall.now();
        self.prune(now);
        let kinds = [ReaderKind::Plain, ReaderKind::Watch].into_iter();
        let of_key = kinds.filter_map(|kind| self.all.get(&(table, kind, hash)));
        let pages = self.all.range(pages_of(table)).map(|(_, one)| one);
        of_key.chain(pages).any(|one| one.paused.is_some() && one.term.lasts(now))
    }

    /// Notes a try of a reader, and the number of the lock that has refused it.
    fn note(&mut self, id: ReaderId, lock: Option<u64>, wall: WallClock<'_>) {
        if lock.is_none() && self.all.is_empty() {
            return;
        }
        let now = wall.now();
        self.prune(now);
        if self.all.get(&id).is_some_and(|one| !one.term.lasts(now)) {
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
        let is_due = now >= own.since + PATIENCE && lock != own.first_lock;
        let begins = is_due && own.paused.is_none() && !mutants::READERS_STARVE.is_planted();
        if begins {
            own.paused = Some(now);
        }
        own.term = WallTerm::new(now, MAX_SILENCE);
        if let Some(paused) = own.paused {
            own.term.end_by(paused + MAX_PAUSE);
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
                own.term.end_by(now + waited.min(TURN));
            }
            None => {}
        }
    }

    fn insert(&mut self, id: ReaderId, first_lock: u64, now: WallTime) {
        if self.all.len() < MAX_WAITING_READERS {
            let reader = WaitingReader {
                since: now,
                term: WallTerm::new(now, MAX_SILENCE),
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
        if !self.pruned.lasts(now) {
            self.pruned = WallTerm::new(now, MAX_SILENCE);
            let ended = self.all.extract_if(.., |_, one| !one.term.lasts(now));
            ended.for_each(|((.., hash), _)| self.filter.add(hash, -1));
        }
    }
}

impl Transactions {
    /// Whether a read of a key must wait for a lock.
    pub(in crate::store) fn holds_up(
        &mut self,
        place: KeyPlace,
        kind: ReaderKind,
        wall: WallClock<'_>,
    ) -> bool {
        let (table, hash) = place;
        let lock = self.records.changing_lock(place);
        self.readers.note((table, kind, hash), lock, wall);
        lock.is_some() && !mutants::READ_IGNORES_LOCK.is_planted()
    }

    /// Notes whether locks have refused a page. `request` is the same in each try of that page.
    pub(in crate::store) fn note_page(
        &mut self,
        table: TableId,
        request: KeyHash,
        is_refused: bool,
        wall: WallClock<'_>,
    ) {
        let lock = is_refused.then(|| self.records.oldest_changing_lock(table));
        self.readers.note((table, ReaderKind::Page, request), lock.flatten(), wall);
    }
}
