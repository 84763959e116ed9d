//! The data requests of one connection: runs them in batches, and holds the replies that must wait.
//!
//! Three layers serve a connection. This file has the middle one:
//!
//! ```text
//!  type             crate or part   job
//!  DataPort         shell           reads the clocks, and paces scans; the simulator replaces it
//!  DataConnection   server's core   starts replication, checks the lease, and arranges wakes
//!  DataSession      master          runs each `OperationBatch`, and keeps the replies that wait
//! ```
//!
//! # Invariants
//! 1. A batch holds the writer's lock only while it changes objects. Before the batch ends, it sends its
//!    changes to the backups, or raises [`DataPlane::unsent`] so that they are sent together with later
//!    writes.
//! 2. The lease is checked against a clock that is read after all lookups (rule `reads-need-lease`).
//! 3. A connection that holds replies is never forgotten: it is registered to be woken, or it wakes itself.
//!    The caller has two duties. After it has paused the connection's scans, it wakes the connection. And it
//!    calls `release` again no later than [`DataSession::deferred_until`].
//! 4. A connection's turn on its worker ends when its batch has spent its budget of work. The caller offers
//!    an unfinished envelope again in the next turn, and the batch skips the operations that have run.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_master::core::take_has_parked;
use ramkeep_master::store::{
    DataSession, DirectReplies, MasterLease, OperationBatch, TurnReport, WallClock,
};
use ramkeep_rpc::{Batch, PeerPrincipal, PrefetchStep, Wake};
use ramkeep_wire::data::DataError;
use ramkeep_wire::envelope::{HEADER_LEN, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::inspect::ClientName;
use ramkeep_wire::{KeyHash, Micros};

use super::clients::TimedBatch;
use super::links::LinkCarrier;
use super::plane::DataPlane;
use super::traffic::BatchTimer;

/// How often a paused connection checks whether the cleaner has caught up.
const THROTTLE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A client's connection to this server. Its [`DataSession`] runs the operations on the store. The
/// connection adds what the store does not know: replication, the master lease and wakes.
#[derive(Debug)]
pub struct DataConnection<C> {
    plane: Arc<DataPlane<C>>,
    session: DataSession,
    wake: Wake,
    timer: Wake,
    /// The plane's wake count when `wake` was registered. The registration holds until that count
    /// changes.
    registered: Option<u64>,
    /// The key whose bucket was prefetched.
    prefetched: Option<KeyHash>,
    batches: BatchTimer,
    /// Measures the replies that wait for disks, which the others overtake.
    syncing: BatchTimer,
    /// The items of the next envelope that have run in earlier turns.
    done: usize,
    /// Whether each write is synced before it is durable. Then no read waits for one.
    writes_await_disks: bool,
    /// Set after its writes have outrun the cleaner.
    paused_until: Option<Micros>,
}

impl<C> Drop for DataConnection<C> {
    fn drop(&mut self) {
        self.plane.meters.clients.close(&self.batches.client);
    }
}

impl<C: LinkCarrier> DataConnection<C> {
    /// A connection of `peer`. `wake` wakes the connection, and `timer` the server's timer.
    pub(super) fn new(
        plane: Arc<DataPlane<C>>,
        peer: &PeerPrincipal,
        address: &str,
        accepted: Micros,
        wake: Wake,
        timer: Wake,
        writes_await_disks: bool,
    ) -> Self {
        let name = ClientName {
            address: address.to_owned(),
            certified: match peer {
                PeerPrincipal::Trusted => None,
                PeerPrincipal::Certified { name, .. } => Some(name.clone()),
            },
        };
        let batches = BatchTimer::new(plane.meters.clients.open(name, accepted));
        let wait_wake = wake.clone();
        Self {
            plane,
            session: DataSession::new(peer.user())
                .begun_at(accepted)
                .woken_by(move || wait_wake.wake()),
            wake,
            timer,
            registered: None,
            prefetched: None,
            syncing: BatchTimer::new(Arc::clone(&batches.client)),
            batches,
            done: 0,
            writes_await_disks,
            paused_until: None,
        }
    }

    /// The session, which holds the replies that wait.
    #[must_use]
    pub fn session(&self) -> &DataSession {
        &self.session
    }

    /// Prefetches the bucket or the object of the next request. `received` is not validated yet.
    pub fn prefetch_key(&mut self, step: PrefetchStep, received: &[u8]) {
        let store = self.plane.master().store();
        if step == PrefetchStep::Index {
            let payload = received.get(HEADER_LEN..);
            self.prefetched = payload.and_then(|payload| store.prefetch_bucket(payload));
        } else if let Some(hash) = self.prefetched {
            store.prefetch_object(hash);
        }
    }

    /// While the connection is paused for the cleaner: when to ask again. The caller offers no request until then.
    #[inline]
    pub fn awaits_cleaner(&mut self, now: Micros) -> Option<Micros> {
        self.paused_until
            .take_if(|until| *until <= now || !self.plane.master().store().is_throttled());
        self.paused_until.map(|until| until.min(now + THROTTLE_POLL_INTERVAL))
    }

    /// Pauses or resumes the scans. The caller wakes the connection after a pause.
    #[inline]
    pub fn pause_scans(&mut self, is_paused: bool) {
        self.session.pause_scans(is_paused);
    }

    /// Runs `act`, which calls [`Self::handle`] or [`Self::release`], as one turn of the worker.
    #[inline]
    pub fn turn<R>(&mut self, act: impl FnOnce(&mut Self) -> R) -> (R, TurnReport) {
        // A wait for a lock in an earlier turn, such as a timer's, does not belong to this one.
        let _ = take_has_parked();
        let result = act(self);
        let report = std::mem::take(&mut self.session.turn);
        // Still set only if a malformed request has ended `handle` early. `release` then drives replication.
        self.session.turn.needs_replication = report.needs_replication;
        (result, TurnReport { has_parked: take_has_parked(), ..report })
    }

    /// Runs the data requests at the front of a batch while `out` has room and the budget of work
    /// lasts. Appends the replies that need not wait.
    ///
    /// # Errors
    /// If a request is malformed, or the master has regained a range since the connection opened.
    pub fn handle(
        &mut self,
        arrived: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
        clock: &impl Fn() -> Micros,
        wall: WallClock<'_>,
    ) -> Result<(), Refusal> {
        let was_idle = self.plane.master().is_lease_suspended();
        self.run_batches(arrived, batch, out, clock, wall)?;
        if self.session.has_pending_replies() {
            self.release(out, clock, wall);
        }
        if was_idle || self.plane.master().store().is_quota_survey_due() {
            self.timer.wake();
        }
        match self.session.is_outdated(self.plane.master().store()) {
            // Clients of every release connect again after this refusal.
            true => Err(Refusal::Busy),
            false => Ok(()),
        }
    }

    /// Runs the operations, and starts their replication.
    #[inline]
    fn run_batches(
        &mut self,
        arrived: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
        clock: &impl Fn() -> Micros,
        wall: WallClock<'_>,
    ) -> Result<(), Refusal> {
        let master = self.plane.master();
        let session = &mut self.session;
        let max_output_bytes = batch.max_output_bytes();
        let mut mutated = false;
        let mut ended = Micros(0);
        session.set_max_output_bytes(max_output_bytes);
        master.store().end_overdue_pause(clock);
        while !session.is_full() && out.len() <= max_output_bytes && is_data(batch) {
            let lease = &|| master.lease(clock());
            let send = batch.direct().map(|to| |out: &mut _, value: &_| to.send(out, value));
            let held = session.held_replies();
            let syncing = session.syncing_replies();
            let time = || self.plane.time().correct(clock(), wall.0());
            let was_empty = out.is_empty();
            let mut operations = session.begin(master.store(), WallClock(&time), out);
            if let Some(send) = &send {
                operations.send_directly(DirectReplies { lease, send });
            }
            let outcome = run_envelopes(&mut operations, batch, &mut self.done);
            mutated |= operations.has_mutated() && master.has_backups();
            let (reads, mutations, table) = operations.counts();
            let may_defer =
                !self.writes_await_disks && was_empty && !operations.has_sent_directly();
            operations.end(|| {
                ended = clock();
                master.lease(ended)
            });
            // The lease check has read the clock, so the statistics need not.
            let ran = ended;
            if reads + mutations > 0 {
                master.priority().record_requests(arrived, ran);
            }
            let held = session.held_replies() - held;
            let mut timed = TimedBatch { arrived, ran, reads, mutations, table, held };
            if let Some(apart) = timed.split_off(session.syncing_replies() - syncing) {
                self.syncing.add(&self.plane.meters, apart);
            }
            self.batches.add(&self.plane.meters, timed);
            outcome.map_err(|error| Refusal::Malformed(error.to_string()))?;
            if may_defer && held > 0 && self.batches.are_backups_prompt(&self.plane.meters, ran) {
                session.defer_replies(ran, reads, mutations, out);
            }
        }
        if std::mem::take(&mut session.turn.needs_replication) || mutated {
            self.plane.send_writes(ended);
        }
        self.charge_throttle(ended);
        Ok(())
    }

    /// Pays for what the last batches have appended, if writers have outrun the cleaner.
    #[inline]
    fn charge_throttle(&mut self, now: Micros) {
        let cost = std::mem::take(&mut self.session.turn.throttled);
        if !cost.is_zero() {
            let until = self.plane.master().store().charge_throttle(now, cost);
            // A wait may end during a pause, and its small cost must not shorten that pause.
            self.paused_until = self.paused_until.max(until);
        }
    }

    /// Appends the held replies that are ready, and returns whether there were any. If replies
    /// remain, registers the connection to be woken.
    pub fn release(
        &mut self,
        out: &mut Vec<u8>,
        clock: &impl Fn() -> Micros,
        wall: WallClock<'_>,
    ) -> bool {
        let before = out.len();
        if self.session.has_ended_waits() {
            self.answer_waits(out, clock, wall);
        }
        let held = self.session.held_replies();
        let now = Cell::new(Micros(0));
        let syncing = self.session.syncing_replies();
        let recording_clock = || {
            now.set(clock());
            now.get()
        };
        let released = self.release_ready(out, &recording_clock, wall);
        let left = held.saturating_sub(self.session.held_replies());
        self.batches.release(&self.plane.meters, now.get(), left);
        if syncing > 0 {
            let left = syncing - self.session.syncing_replies();
            self.syncing.release(&self.plane.meters, now.get(), left);
        }
        if std::mem::take(&mut self.session.turn.needs_replication) {
            self.plane.drive_replication(clock());
        }
        self.session.release_deferred(clock, out);
        released || out.len() > before
    }

    /// Answers the waits that have ended. The time spent waiting does not count as latency.
    #[inline(never)]
    fn answer_waits(
        &mut self,
        out: &mut Vec<u8>,
        clock: &impl Fn() -> Micros,
        wall: WallClock<'_>,
    ) {
        let master = self.plane.master();
        let held = self.session.held_replies();
        let time = || self.plane.time().correct(clock(), wall.0());
        let mut operations = self.session.begin(master.store(), WallClock(&time), out);
        operations.answer_waits();
        let (reads, mutations, table) = operations.counts();
        operations.end(|| {
            planted::hook!(WAIT_WITHOUT_LEASE => return MasterLease::Held);
            master.lease(clock())
        });
        let now = clock();
        if let held @ 1.. = self.session.held_replies() - held {
            let timed = TimedBatch { arrived: now, ran: now, reads, mutations, table, held };
            self.batches.add(&self.plane.meters, timed);
            // A wait may have found its object overdue.
            self.plane.send_writes(now);
        }
        if master.is_lease_suspended() {
            self.timer.wake();
        }
        if self.session.has_ended_waits() {
            self.wake.wake();
        }
        self.charge_throttle(now);
    }

    fn release_ready(
        &mut self,
        out: &mut Vec<u8>,
        clock: &impl Fn() -> Micros,
        wall: WallClock<'_>,
    ) -> bool {
        let plane = &self.plane;
        let session = &mut self.session;
        let master = plane.master();
        let store = plane.master().store();
        let time = || plane.time().correct(clock(), wall.0());
        let wall = WallClock(&time);
        // Another worker may renew the lease between two checks, and then wakes no connection.
        let lacked_lease = Cell::new(false);
        let lease = || {
            let state = master.lease(clock());
            lacked_lease.set(lacked_lease.get() || state != MasterLease::Held);
            state
        };
        let mut released = session.release(store, wall, lease, out);
        if !session.has_pending_replies() {
            return released;
        }
        if self.registered != Some(plane.wakes()) {
            self.registered = Some(plane.hold(&self.wake));
            // More may have become durable before the registration.
            released |= session.release(store, wall, lease, out);
        }
        if lease() != MasterLease::Held || lacked_lease.get() {
            plane.wait_for_lease();
            if master.is_lease_suspended() {
                master.resume(clock());
                plane.drive_replication(clock());
            }
            // The lease may have been renewed or given up before the wait was announced.
            released |= session.release(store, wall, lease, out);
        }
        // Nothing else wakes a connection that scans. The worker's other tasks run first.
        if session.can_scan(out.len()) && lease() == MasterLease::Held {
            self.wake.wake();
        }
        released
    }
}

#[inline]
fn is_data(batch: &mut Batch<'_>) -> bool {
    batch.peek() == Some(Kind::DataRequest)
}

/// Runs envelopes until the output is full or the budget is spent. `done` counts the items of the next
/// envelope that have run.
#[inline]
fn run_envelopes<'s, 'b: 's>(
    operations: &mut OperationBatch<'s>,
    batch: &mut Batch<'b>,
    done: &mut usize,
) -> Result<(), DataError> {
    while !operations.is_full() && is_data(batch) {
        let Some(envelope) = batch.next() else { break };
        let first = std::mem::take(done);
        operations.set_verified(batch.bytes_of(&envelope));
        if let Some(next) = operations.run_items(&envelope.header, envelope.payload, first)? {
            *done = next;
            batch.put_back(&envelope);
        }
        if operations.is_spent() {
            batch.end_turn();
        }
    }
    Ok(())
}
