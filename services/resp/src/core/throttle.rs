//! Backpressure on writes: lets them wait for the [reclaimer](super::reclaimer). So garbage is removed before
//! a write gets `OOM`, or a live key is evicted. Writes wait in two cases:
//!
//! - The cluster has refused a write for lack of space. The write waits for a round of the reclaimer, and is
//!   then retried.
//! - The database is *paced*: between two rounds it may grow only by an *allowance*, plus the bytes that the
//!   reclaimer frees. A database with parts and an eviction policy is paced, because its masters would refuse
//!   nothing, and evict live keys instead. A database whose garbage piles up is paced too.
//!
//! For example, a database of 640 MiB has an allowance of 10 MiB:
//!
//! ```text
//!  written bytes:  ... covered |<--- 10 MiB pass --->| these wait for the reclaimer
//! ```
//!
//! If the reclaimer frees 3 MiB, `covered` advances by 3 MiB, and writes of that size pass.
//!
//! # Invariants
//! 1. No write waits for a reclaimer that is not running, or has stalled. The reclaimer stalls while a tablet
//!    is down.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::future::{Either, select};
use ramkeep_wire::Micros;

use super::{FrontHost, TaskSignal};
use crate::limits::DATABASES;

/// The reclaimer has stalled if it makes no progress for this time while a write waits.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Pacing delays a write by at most the front's deadline divided by this.
const PACING_DIVISOR: u32 = 5;
/// A paced database may grow by its size divided by this between two rounds.
const ALLOWANCE_DIVISOR: u64 = 64;
/// Minimum growth allowance, in bytes.
const MIN_ALLOWANCE: u64 = 64 << 10;
/// How often a refused write is retried during a long round.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum rounds that a refused write waits for. Other writes can take the space that one frees.
const MAX_ROUNDS: u32 = 8;

/// How far a database may grow before its writes wait.
#[derive(Debug, Default)]
struct GrowthBudget {
    /// The allowed growth in bytes, or `None` if the database is not paced.
    allowance: Cell<Option<u64>>,
    /// The bytes of all writes that have asked for admission.
    written: Cell<u64>,
    /// The part of `written` that no longer counts against the allowance. Either the garbage of those writes
    /// is gone, or the reclaimer has freed as many bytes.
    covered: Cell<u64>,
}

/// The state that the writes of a front share with its reclaimer.
#[derive(Debug, Default)]
pub(super) struct WriteThrottle {
    budgets: [GrowthBudget; DATABASES as usize],
    pacing_timeout: Duration,
    begun_rounds: Cell<u64>,
    ended_rounds: Cell<u64>,
    /// Incremented whenever parts are removed.
    removals: Cell<u64>,
    /// Whether a write waits for the next round.
    is_requested: Cell<bool>,
    /// Since when writes have waited without any progress.
    waiting_since: Cell<Option<Micros>>,
    reclaimer: TaskSignal,
    writes: RefCell<Vec<oneshot::Sender<()>>>,
}

impl WriteThrottle {
    /// The state for a front whose commands have this deadline.
    pub(super) fn new(deadline: Duration) -> Self {
        Self { pacing_timeout: deadline / PACING_DIVISOR, ..Self::default() }
    }

    /// Whether writes to a database must call [`WriteThrottle::admit`].
    pub(super) fn is_paced(&self, db: u8) -> bool {
        self.budget(db).allowance.get().is_some()
    }

    /// Paces a database that may be getting its first parts.
    pub(super) fn begin_pacing(&self, db: u8) {
        self.budget(db).allowance.update(|allowance| allowance.or(Some(MIN_ALLOWANCE)));
    }

    /// Sets the allowance of a database from its size in `bytes`. `None` ends its pacing.
    pub(super) fn pace(&self, db: u8, bytes: Option<u64>) {
        let allowance = bytes.map(|bytes| (bytes / ALLOWANCE_DIVISOR).max(MIN_ALLOWANCE));
        self.budget(db).allowance.set(allowance);
    }

    /// Waits until a paced database may grow by `bytes`.
    pub(super) async fn admit(&self, host: &impl FrontHost, db: u8, bytes: u64) {
        let GrowthBudget { allowance, written, covered } = self.budget(db);
        let end = written.get() + bytes;
        written.set(end);
        let is_over = || allowance.get().is_some_and(|allowance| end > covered.get() + allowance);
        if bytes == 0 || !is_over() {
            return;
        }
        let deadline = host.now() + self.pacing_timeout;
        let round = self.request_round();
        while is_over() && self.ended_rounds.get() < round {
            if !self.await_progress(host, deadline).await {
                break;
            }
        }
    }

    /// The bytes that were ever admitted to a database.
    pub(super) fn written(&self, db: u8) -> u64 {
        self.budget(db).written.get()
    }

    /// Records that the reclaimer has removed all garbage that the first `written` bytes of writes have left.
    pub(super) fn record_clean(&self, db: u8, written: u64) {
        self.budget(db).covered.update(|covered| covered.max(written));
    }

    /// Begins a round. Returns whether a write waits for it.
    pub(super) fn begin_round(&self) -> bool {
        self.begun_rounds.update(|rounds| rounds + 1);
        self.is_requested.take()
    }

    pub(super) fn end_round(&self) {
        self.ended_rounds.set(self.begun_rounds.get());
        self.wake_writes();
    }

    /// Records that parts of about this size were removed.
    pub(super) fn record_freed(&self, db: u8, bytes: u64) {
        self.budget(db).covered.update(|covered| self.written(db).min(covered + bytes));
        self.removals.update(|removals| removals + 1);
        self.wake_writes();
    }

    /// Lets the reclaimer sleep for this time, or until a write asks for a round.
    pub(super) async fn idle(&self, host: &impl FrontHost, time: Duration) {
        select(self.reclaimer.until(|| self.is_requested.get()), pin!(host.sleep(time))).await;
    }

    fn budget(&self, db: u8) -> &GrowthBudget {
        &self.budgets[usize::from(db)]
    }

    /// Asks for a round that begins after this call, and returns its number.
    fn request_round(&self) -> u64 {
        self.is_requested.set(true);
        self.reclaimer.raise();
        self.begun_rounds.get() + 1
    }

    fn wake_writes(&self) {
        self.waiting_since.set(None);
        self.writes.take().into_iter().for_each(|write| _ = write.send(()));
    }

    /// Waits until parts are removed, or a round ends. Returns false at the deadline, or after a stall.
    async fn await_progress(&self, host: &impl FrontHost, deadline: Micros) -> bool {
        let now = host.now();
        // All writes measure a stall from the same start. So a stall delays writes for 2 s in all, and not
        // each new write for another 2 s.
        let since = self.waiting_since.get().unwrap_or(now);
        self.waiting_since.set(Some(since));
        let deadline = deadline.min(since + STALL_TIMEOUT);
        if self.begun_rounds.get() == 0 || deadline <= now {
            return false;
        }
        let (sender, progress) = oneshot::channel();
        self.writes.borrow_mut().push(sender);
        matches!(select(progress, pin!(host.sleep(deadline.since(now)))).await, Either::Left(_))
    }
}

/// The retry state of a write that was refused for lack of space.
#[derive(Debug)]
pub(super) struct RefusedWrite {
    deadline: Micros,
    rounds: u32,
    /// The round that the write waits for. `None` once that round has ended.
    round: Option<u64>,
    /// The reclaimer's count of removals when the write asked for its last round.
    removals: Option<u64>,
}

impl RefusedWrite {
    /// A write that may wait until `deadline`.
    pub(super) fn new(deadline: Micros) -> Self {
        Self { deadline, rounds: 0, round: None, removals: None }
    }

    /// Waits for the reclaimer to remove garbage. Returns whether a retry may succeed. The first round is
    /// worth a retry even if it finds nothing, because the garbage may have been removed just after the
    /// refusal.
    pub(super) async fn await_space(
        &mut self,
        host: &impl FrontHost,
        throttle: &WriteThrottle,
    ) -> bool {
        if self.round.is_none() {
            let removals = throttle.removals.get();
            // If the last round has freed nothing, the cluster is full of live data.
            if self.removals.replace(removals) == Some(removals) || self.rounds == MAX_ROUNDS {
                return false;
            }
            self.rounds += 1;
        }
        let round = *self.round.get_or_insert_with(|| throttle.request_round());
        let retry = host.now() + RETRY_INTERVAL;
        while throttle.ended_rounds.get() < round {
            if host.now() >= retry {
                return true;
            }
            if !throttle.await_progress(host, self.deadline).await {
                return false;
            }
        }
        self.round = None;
        true
    }
}
