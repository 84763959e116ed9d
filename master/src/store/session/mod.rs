//! What one connection keeps between its batches: the replies that wait, its scans and its waits.
//! `batch.rs` runs the operations, and [`DataSession::release`] sends what has become ready since.

mod adopted;
mod batch;
mod commit;
mod decided;
mod deferred;
mod feeds;
mod locked;
mod peer;
mod plain;
mod replies;
mod scan;
mod syncing;
mod usage;
mod waits;

use std::sync::Arc;
use std::time::Duration;

use ramkeep_wire::limits::MAX_UNSENT;
use ramkeep_wire::{ClientLease, Micros};

use crate::lease::MasterLease;
use crate::state::{Sampler, WaitInbox, WallClock};
use crate::store::engine::Store;
use decided::DecidedChanges;
use deferred::{DeferredReplies, is_worth_deferring};
use peer::DataPeer;
use replies::{HeldReplies, ReplySink};
use scan::Scans;

pub use batch::OperationBatch;
pub use deferred::MAX_DEFERRAL;
pub use replies::DirectReplies;
pub use scan::MAX_SCANS;

/// What a connection has done in one turn of its worker.
#[derive(Clone, Copy, Debug, Default)]
pub struct TurnReport {
    /// The work under the writer's lock, in the unit of `MAX_WORK`.
    pub work: u64,
    pub has_scanned: bool,
    /// Whether scans have appended tombstones or copies that are not passed to replication yet.
    pub needs_replication: bool,
    /// The time that its writes must take, because writers have outrun the cleaner.
    pub throttled: Duration,
    /// Whether the connection has evicted keys to make room.
    pub has_evicted: bool,
    /// Whether the worker has slept for a lock.
    pub has_parked: bool,
    /// By how much it has changed the bytes of entries and sort keys while a table spreads from this master.
    pub inflow: i64,
}

/// The data operations of one connection.
#[derive(Debug)]
pub struct DataSession {
    /// The current turn. The caller adds its own part, and resets it.
    pub turn: TurnReport,
    peer: DataPeer,
    /// The last client lease that was verified.
    lease: ClientLease,
    held: HeldReplies,
    /// The replies to transactions that wait for the backups' disks. They block no other replies.
    syncing: HeldReplies,
    deferred: DeferredReplies,
    decided: DecidedChanges,
    scans: Scans,
    waits: Arc<WaitInbox>,
    sampler: Sampler,
    /// Operations are refused while the output has more bytes than this.
    max_output_bytes: usize,
    begun: Micros,
}

impl DataSession {
    /// A session for the client whose certificate names `user`. Without a name it has all rights.
    #[must_use]
    pub fn new(user: Option<&str>) -> Self {
        Self {
            turn: TurnReport::default(),
            peer: DataPeer::new(user),
            lease: ClientLease::NONE,
            held: HeldReplies::default(),
            syncing: HeldReplies::for_disks(),
            deferred: DeferredReplies::default(),
            decided: DecidedChanges::default(),
            scans: Scans::default(),
            waits: WaitInbox::new(|| {}),
            sampler: Sampler::NEW,
            max_output_bytes: MAX_UNSENT,
            begun: Micros::NEVER,
        }
    }

    /// Sets the time at which the connection was accepted.
    #[must_use]
    pub fn begun_at(self, begun: Micros) -> Self {
        Self { begun, ..self }
    }

    /// Whether the master has regained a range since the session began. If so, the session runs no
    /// more mutations, and its connection must be closed (rule `regain-closes-old-connections`).
    #[must_use]
    pub fn is_outdated(&self, store: &Store) -> bool {
        store.is_outdated(self.begun)
    }

    /// Sets the output limit. Operations are refused while the output exceeds `max_output_bytes`.
    pub fn set_max_output_bytes(&mut self, max_output_bytes: usize) {
        self.max_output_bytes = max_output_bytes;
    }

    /// Appends the replies that are ready to `out`, and works on scans. Returns whether it appended
    /// any. `lease` must read the clock when it is called.
    pub fn release(
        &mut self,
        store: &Store,
        wall: WallClock<'_>,
        lease: impl Fn() -> MasterLease,
        out: &mut Vec<u8>,
    ) -> bool {
        let durability = store.durability();
        let must_wait =
            self.held.has_none_ready(durability) && self.syncing.has_none_ready(durability);
        if must_wait && self.scans.is_empty() {
            return false;
        }
        self.peer.refresh(store);
        let start = out.len();
        let mut output = ReplySink::new(out, &mut self.held, self.max_output_bytes);
        let lease_state = lease();
        output.held.release(durability, lease_state, &mut output.replies);
        if !self.syncing.is_empty() {
            self.syncing.release(durability, lease_state, &mut output.replies);
        }
        output.replies.finish();
        if !self.scans.is_empty() && !output.is_full() {
            let scanned = output.replies.len();
            if lease_state == MasterLease::Gone {
                self.scans.refuse(&mut output);
            } else if lease_state == MasterLease::Held {
                self.scans.step(store, &self.peer, &store.pin(), wall, &mut output, &mut self.turn);
                output.finish_or_hold(scanned, lease());
            }
        }
        output.replies.finish();
        out.len() > start
    }

    /// Takes the replies of a batch back from `out`, if they should leave with those of its writes.
    /// `out` must have nothing else, and backups must be answering within [`MAX_DEFERRAL`].
    #[inline]
    pub fn defer_replies(&mut self, now: Micros, reads: u32, mutations: u32, out: &mut Vec<u8>) {
        if !self.held.is_empty() && is_worth_deferring(reads, mutations) {
            self.deferred.defer(now, out);
        }
    }

    /// Appends the deferred replies to `out`, if that has others or their time is over.
    #[inline]
    pub fn release_deferred(&mut self, clock: impl Fn() -> Micros, out: &mut Vec<u8>) {
        self.deferred.release(clock, out);
    }

    /// When [`release_deferred`](Self::release_deferred) must be called at the latest.
    #[inline]
    pub fn deferred_until(&self) -> Option<Micros> {
        self.deferred.until()
    }

    /// Pauses or resumes the scans. The caller calls [`release`](Self::release) after a pause.
    #[inline]
    pub fn pause_scans(&mut self, is_paused: bool) {
        self.scans.pause(is_paused);
    }

    /// Whether replies are pending, so that [`release`](Self::release) must be called again.
    pub fn has_pending_replies(&self) -> bool {
        !self.held.is_empty()
            || !self.syncing.is_empty()
            || !self.scans.is_empty()
            || self.deferred_until().is_some()
            || self.has_ended_waits()
    }

    /// Whether another [`release`](Self::release) would advance a scan, with `unsent` bytes in the
    /// output.
    #[must_use]
    pub fn can_scan(&self, unsent: usize) -> bool {
        !self.scans.is_empty()
            && !self.scans.is_paused()
            && unsent <= self.max_output_bytes
            && !self.is_full()
    }

    /// How many replies wait for backups or the lease. Some that were held together count as one.
    pub fn held_replies(&self) -> usize {
        self.held.count()
    }

    /// How many replies to transactions wait until the log is synced.
    pub fn syncing_replies(&self) -> usize {
        self.syncing.count()
    }

    /// Bytes of the replies that wait.
    pub fn pending_bytes(&self) -> usize {
        self.held.len() + self.syncing.len() + self.deferred.len()
    }

    /// Whether held replies have reached their limit, so that reading should pause.
    pub fn is_full(&self) -> bool {
        self.held.is_full(self.max_output_bytes) || self.syncing.is_full(self.max_output_bytes)
    }

    /// Sets the callback that runs, on any thread, when one of the session's waits ends.
    #[must_use]
    pub fn woken_by(self, wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self { waits: WaitInbox::new(wake), ..self }
    }

    /// Whether [`OperationBatch::answer_waits`] has something to do.
    #[inline]
    pub fn has_ended_waits(&self) -> bool {
        self.waits.has_ended()
    }
}
