//! The waits for changes of keys (`docs/design/waiting.md`). They are never logged: after a crash or a
//! move, their clients send them again.
//!
//! # Invariants
//! 1. A wait is parked under the hold of the writer's lock in which its version was compared, and each
//!    change of its key ends it (SAFETY 106).
//! 2. Ending a wait only hands it to its connection, which reads the key as for any other request.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_wire::data::KeyWait;
use ramkeep_wire::envelope::Header;
use ramkeep_wire::limits::{LONGEST_WAIT, MAX_WAIT_BYTES, MAX_WAITS, WAIT_HEARTBEAT};
use ramkeep_wire::{KeyHash, Micros, TableId};

use super::{Store, Tablets};
use crate::mutants;

/// The least time between two looks at all waits.
const TICK: Duration = Duration::from_millis(WAIT_HEARTBEAT.as_millis() as u64 * 9 / 20);
/// The times of other waits that a queued wait is told.
const MAX_RIVALS: usize = 8;

/// A wait that has no answer yet.
#[derive(Debug)]
pub(super) struct OpenWait {
    pub(super) reply: Header,
    pub(super) id: u32,
    pub(super) table: TableId,
    pub(super) hash: KeyHash,
    pub(super) key: Box<[u8]>,
    pub(super) wait: KeyWait,
    /// The value of its answer, if it is queued.
    pub(super) rivals: Vec<u8>,
}

/// Where the ended waits of one connection gather.
pub(super) struct WaitInbox {
    ended: Mutex<VecDeque<OpenWait>>,
    has_ended: AtomicBool,
    /// Its waits that are parked or here.
    open: AtomicUsize,
    /// The last tick that has ended one of them.
    beat: AtomicU64,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for WaitInbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitInbox").field("open", &self.open).finish_non_exhaustive()
    }
}

impl WaitInbox {
    pub(super) fn new(wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            ended: Mutex::default(),
            has_ended: AtomicBool::new(false),
            open: AtomicUsize::new(0),
            beat: AtomicU64::new(0),
            wake: Box::new(wake),
        })
    }

    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    fn push(&self, wait: OpenWait) {
        let mut ended = self.ended.lock();
        ended.push_back(wait);
        self.has_ended.store(true, Relaxed);
        (self.wake)();
    }

    pub(super) fn pop(&self) -> Option<OpenWait> {
        let mut ended = self.ended.lock();
        let first = ended.pop_front()?;
        self.has_ended.store(!ended.is_empty(), Relaxed);
        self.open.fetch_sub(1, Relaxed);
        Some(first)
    }
}

#[derive(Debug)]
struct ParkedWait {
    wait: OpenWait,
    inbox: Weak<WaitInbox>,
    /// The first tick that has found it.
    since: Option<Micros>,
}

impl ParkedWait {
    fn bytes(&self) -> usize {
        size_of::<Self>() * 3 / 2 + self.wait.key.len()
    }
}

/// The parked waits of a master, by their keys and in the order in which they came.
#[derive(Debug, Default)]
pub(super) struct ParkedWaits {
    all: BTreeMap<(TableId, KeyHash, u64), ParkedWait>,
    next: u64,
    bytes: usize,
    ticked: Micros,
}

impl ParkedWaits {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Keeps a wait. Returns false if a limit forbids that.
    pub(super) fn park(&mut self, wait: OpenWait, inbox: &Arc<WaitInbox>) -> bool {
        let parked = ParkedWait { wait, inbox: Arc::downgrade(inbox), since: None };
        let fits =
            inbox.open.load(Relaxed) < MAX_WAITS && self.bytes + parked.bytes() <= MAX_WAIT_BYTES;
        if fits {
            inbox.open.fetch_add(1, Relaxed);
            self.bytes += parked.bytes();
            self.next += 1;
            self.all.insert((parked.wait.table, parked.wait.hash, self.next), parked);
        }
        fits
    }

    fn hand_over(&mut self, parked: ParkedWait) {
        self.bytes -= parked.bytes();
        if let Some(inbox) = parked.inbox.upgrade() {
            inbox.push(parked.wait);
        }
    }

    /// Ends the waits for a key that has changed.
    #[inline(never)]
    pub(super) fn changed(&mut self, table: TableId, hash: KeyHash) {
        let ended = self.all.extract_if((table, hash, 0)..=(table, hash, u64::MAX), |_, _| true);
        let ended = Vec::from_iter(ended.map(|(_, parked)| parked));
        let queued = ended.iter().enumerate().filter(|(_, one)| one.inbox.strong_count() > 0);
        let mut times =
            Vec::from_iter(queued.filter_map(|(at, one)| Some((one.wait.wait.queued_since?, at))));
        times.sort_unstable();
        for (own, mut parked) in ended.into_iter().enumerate() {
            let others = times.iter().filter(|(_, at)| *at != own).take(MAX_RIVALS);
            parked.wait.rivals.extend(others.flat_map(|(time, _)| time.0.to_le_bytes()));
            self.hand_over(parked);
        }
    }

    fn end_where(&mut self, mut is_over: impl FnMut(&mut ParkedWait) -> bool) {
        for (_, parked) in Vec::from_iter(self.all.extract_if(.., |_, parked| is_over(parked))) {
            self.hand_over(parked);
        }
    }

    /// Ends the waits for keys that this master does not serve with these tablets.
    pub(super) fn follow_tablets(&mut self, tablets: &Tablets) {
        if !mutants::WAIT_SURVIVES_TABLET.is_planted() {
            self.end_where(|one| tablets.owned_at(one.wait.table, &[], one.wait.hash).is_none());
        }
    }

    /// Ends all waits, because their rights must be checked again.
    pub(super) fn end_all(&mut self) {
        self.end_where(|_| true);
    }
}

impl Store {
    /// Ends the waits that are old, and one of each connection. The server calls it at least twice in each
    /// [`WAIT_HEARTBEAT`].
    pub fn tick_waits(&self, now: Micros) {
        let waits = &mut self.writer().waits;
        if now.since(waits.ticked) < TICK {
            return;
        }
        waits.ticked = now;
        waits.end_where(|parked| {
            let age = now.since(*parked.since.get_or_insert(now));
            let is_first = |inbox: Arc<WaitInbox>| inbox.beat.swap(now.0, Relaxed) != now.0;
            !age.is_zero()
                && (parked.inbox.upgrade().is_none_or(is_first)
                    || age + 2 * WAIT_HEARTBEAT >= LONGEST_WAIT)
        });
    }
}
