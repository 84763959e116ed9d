//! Runs the operations that one connection has read together.
//!
//! A lookup misses the cache twice, for the bucket and for the object. So a batch works in *windows* of 32
//! items, whose misses overlap. A window also shares one hold of the writer's lock:
//!
//! ```text
//!  parse and hash 32 | prefetch buckets | prefetch objects | read  write  read  write  read
//!  the writer's lock                                               |-----------------|
//! ```
//!
//! # Invariants
//! 1. The writer is locked from the first mutation of a window to its last one. Checksums, parsing,
//!    key hashes and prefetching need no lock.
//! 2. Tablets and rights are looked up in a state loaded after the operation came in; for
//!    mutations, in the state that the writer's lock keeps from changing.
//! 3. An operation that appended nothing is answered only if the master lease was held after its
//!    lookup (rule `reads-need-lease`). An append needs its backups instead of the lease, and departures need neither.
//! 4. A client's calls run only if its client lease has a valid seal.
//! 5. A miss counts only if the tablet is still owned after the lookup (rule `check-owner-after-lookup`).
//! 6. A batch stops after the item that spends its budget of work, also within an envelope. Its caller
//!    goes on from there in a later batch, so the items keep their order.

use std::sync::Arc;

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::data::{DataError, Item, Items, Op, Status};
use ramkeep_wire::envelope::{Header, Kind};
use ramkeep_wire::limits::{MAX_IN_FLIGHT_ITEMS, MAX_WORK};
use ramkeep_wire::{ClientLease, KeyHash, Micros, TableId};

use super::decided::DecidedChanges;
use super::peer::DataPeer;
use super::replies::{DirectReplies, HeldReplies, ReplySink};
use super::scan::Scans;
use super::{DataSession, TurnReport};
use crate::lease::MasterLease;
use crate::state::{BatchCounts, CallingClient, Sample, Sampler, Tablets, WaitInbox, WallClock};
use crate::store::engine::{Store, Writer};
use crate::store::eviction;

/// Number of items that are prefetched together: first their buckets, then their objects.
const WINDOW: usize = 32;
/// Prefetch distance, in items, for the remaining cache lines of an object.
const PREFETCH_DISTANCE: usize = 3;

/// The operations that were read from a connection together.
#[derive(Debug)]
pub struct OperationBatch<'s> {
    pub(super) store: &'s Store,
    pub(super) wall: WallClock<'s>,
    pub(super) peer: &'s mut DataPeer,
    pub(super) guard: Guard,
    pub(super) tablets: arc_swap::Guard<Arc<Tablets>>,
    pub(super) writer: Option<MutexGuard<'s, Writer>>,
    has_locked: bool,
    /// The bytes that had been written to the log when the current hold began.
    written_at_lock: u64,
    /// The work of its finished holds of the writer's lock.
    work: u64,
    /// [`OperationBatch::work_meter`] when the current hold began.
    locked_at: u64,
    bytes_at_lock: u64,
    turn: &'s mut TurnReport,
    scans: &'s mut Scans,
    pub(super) waits: &'s Arc<WaitInbox>,
    sampler: &'s mut Sampler,
    tally: BatchCounts,
    lease: &'s mut ClientLease,
    pub(super) output: ReplySink<'s>,
    pub(super) syncing: &'s mut HeldReplies,
    pub(super) decided: &'s mut DecidedChanges,
    pub(super) direct: Option<DirectReplies<'s>>,
    /// Buffer for the replies to dated reads.
    pub(super) date_buffer: Vec<u8>,
    /// The sender of the current envelope.
    pub(super) caller: CallingClient,
    /// The bytes of a verified envelope, from which the checksum of its last value follows.
    pub(super) verified: &'s [u8],
    /// Where the answers begin for which the master lease was not checked yet.
    pub(super) start: usize,
    /// Whether the master lease was checked for the answers.
    ended: bool,
    pub(super) begun: Micros,
}

impl<'s> OperationBatch<'s> {
    /// Allows sending a large value before the batch ends, together with all earlier replies.
    pub fn send_directly(&mut self, direct: DirectReplies<'s>) {
        self.direct = Some(direct);
    }

    /// Whether a large value was sent. The rest of it must then stay at the front of the output.
    pub fn has_sent_directly(&self) -> bool {
        self.output.has_sent
    }

    /// Supplies all bytes of the next envelope, whose checksum was verified.
    #[inline]
    pub fn set_verified(&mut self, envelope: &'s [u8]) {
        self.verified = envelope;
    }

    /// Runs all items of an envelope, for a caller that has nothing else to do. Each hold of the
    /// writer's lock still has its budget.
    ///
    /// # Errors
    /// As [`Self::run_items`].
    pub fn run_envelope(&mut self, header: &Header, payload: &[u8]) -> Result<(), DataError> {
        let mut first = Some(0);
        while let Some(done) = first {
            self.work = 0;
            first = self.run_items(header, payload, done)?;
        }
        Ok(())
    }

    /// Runs the items of an envelope in order, except the first `done`. If the batch
    /// [is spent](Self::is_spent) before the last, returns how many are done then.
    ///
    /// # Errors
    /// If the payload is malformed. Earlier items may have run. Close the connection.
    pub fn run_items(
        &mut self,
        header: &Header,
        payload: &[u8],
        done: usize,
    ) -> Result<Option<usize>, DataError> {
        let reply = header.reply(Kind::DataResponse);
        let mut items = Items::read(payload)?;
        // A connection nearly always repeats its lease, so its keyed hash is verified once.
        if items.lease != *self.lease {
            self.store.verify_lease(items.lease, self.peer.user())?;
            *self.lease = items.lease;
        }
        self.caller = CallingClient { client: items.lease.client, ack: items.ack };
        // Items vary in length, so those of earlier turns are parsed to be skipped.
        for _ in 0..done {
            items.next_into(&mut None)?;
        }
        // A single item has no other whose cache misses could overlap with its own.
        if items.remaining() > 1 {
            return self.run_in_windows(&reply, &mut items, done);
        }
        while let Some(item) = items.next_into(&mut None)? {
            let hash = self.store.hasher().hash(item.table, item.key);
            self.run_item(&reply, item, hash);
            self.unlock();
        }
        Ok(None)
    }

    /// Whether the batch has spent its work budget, so that the worker should yield.
    #[inline]
    pub fn is_spent(&self) -> bool {
        exceeds_budget(self.work)
    }

    /// Ends the batch: sends or holds the answers. `lease` is called after all lookups and must
    /// read the clock then.
    pub fn end(mut self, mut lease: impl FnMut() -> MasterLease) {
        let too_early = None;
        planted::hook!(LEASE_BEFORE_LOOKING => let too_early = Some(lease()));
        if !self.scans.is_empty() && !self.output.is_full() {
            self.scans.step(
                self.store,
                self.peer,
                &self.guard,
                self.wall,
                &mut self.output,
                self.turn,
            );
        }
        self.turn.work += self.work;
        self.ended = true;
        // A thread can be paused at any point. Only a lease that is held after the lookups proves
        // that no other master served these keys during them.
        self.output.finish_or_hold(self.start, too_early.unwrap_or_else(lease));
    }

    /// Whether pending replies have reached their limit, so that reading should pause.
    pub fn is_full(&self) -> bool {
        self.output.is_full() || self.syncing.count() >= MAX_IN_FLIGHT_ITEMS
    }

    /// Whether the batch has had a mutation, or has read an overdue object.
    pub fn has_mutated(&self) -> bool {
        self.has_locked
    }

    /// The reads and the mutations so far, and the table of the last operation.
    pub fn counts(&self) -> (u32, u32, TableId) {
        (self.tally.reads, self.tally.mutations, self.tally.table)
    }

    /// Runs items in windows, so that the memory of all items in one is fetched at the same time.
    fn run_in_windows<'a>(
        &mut self,
        reply: &Header,
        items: &mut Items<'a>,
        mut done: usize,
    ) -> Result<Option<usize>, DataError> {
        let count = done + items.remaining();
        let mut window: [Option<Item<'a>>; WINDOW] = [const { None }; WINDOW];
        let mut hashes = [KeyHash(0); WINDOW];
        let mut likely = [None; WINDOW];
        loop {
            let mut filled = 0;
            let mut last_mutation = 0;
            while filled < WINDOW
                && let Some(item) = items.next_into(&mut window[filled])?
            {
                hashes[filled] = self.store.hasher().hash(item.table, item.key);
                if !matches!(item.op, Op::Read | Op::Scan | Op::Range | Op::Count) {
                    last_mutation = filled;
                }
                filled += 1;
            }
            if filled == 0 {
                return Ok(None);
            }
            let entries = self.store.entries(&self.guard);
            entries.locate(self.store.index(), &hashes[..filled], &mut likely);
            for (at, item) in window[..filled].iter().flatten().enumerate() {
                if let Some(Some(next)) = likely[..filled].get(at + PREFETCH_DISTANCE) {
                    self.store.entries(&self.guard).prefetch(*next);
                }
                self.run_item(reply, item, hashes[at]);
                let Some(writer) = &self.writer else { continue };
                // The lock is kept across reads between mutations, which saves taking it again.
                if at >= last_mutation || exceeds_budget(self.work_with_hold(writer)) {
                    self.unlock();
                    if self.is_spent() && done + at + 1 < count {
                        return Ok(Some(done + at + 1));
                    }
                }
            }
            done += filled;
        }
    }

    #[inline]
    fn run_item(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        self.output.status = Status::Ok;
        self.tally.table = item.table;
        if self.sampler.is_due() {
            self.sample(item);
        }
        match item.op {
            _ if self.output.is_full() => self.output.refuse(reply, item.id, Status::RetryLater),
            Op::Read if !self.peer.may(Op::Read, item.table) => {
                self.output.refuse(reply, item.id, Status::Denied);
            }
            Op::Read => self.read(reply, item, hash),
            Op::Touch => self.touch(reply, item, hash),
            Op::Prepare => self.prepare(reply, item, hash),
            Op::Commit => self.commit(reply, item, hash),
            Op::Watch
            | Op::Decide
            | Op::Range
            | Op::Count
            | Op::Usage
            | Op::Wait
            | Op::Follow
            | Op::Changes => {
                self.run_locked(reply, item, hash);
            }
            Op::Scan => {
                if let Err(status) = self.scans.add(reply, item) {
                    self.output.refuse(reply, item.id, status);
                }
            }
            _ => {
                let answer = self.mutate(item, hash);
                self.answer_mutation(reply, item.id, &answer);
            }
        }
        self.tally.add(item.op, self.output.status, &self.store.counts);
    }

    #[cold]
    fn sample(&mut self, item: &Item<'_>) {
        let hash = item.hash(self.store.hasher());
        let sample = Sample::new(item.op, item.table, hash, item.key);
        *self.sampler = self.store.samples.lock().take(sample);
    }

    /// Takes the writer's lock, unless this batch has it.
    #[inline]
    pub(super) fn lock(&mut self) {
        if self.writer.is_none() {
            let writer = self.store.writer();
            self.locked_at = self.work_meter(&writer);
            self.bytes_at_lock = writer.entries_and_sort_keys();
            self.written_at_lock = writer.account().cleaning.written;
            self.writer = Some(writer);
            // Tablets and rights may have changed since the batch began (invariant 2).
            self.tablets = self.store.tablets();
            self.peer.refresh(self.store);
        }
    }

    #[inline]
    pub(super) fn unlock(&mut self) {
        if let Some(mut writer) = self.writer.take() {
            if writer.evictor.is_due() {
                let budget = writer.budget();
                let now = self.wall.now();
                let step = eviction::evict(&mut writer, self.store, &self.guard, budget, now);
                self.turn.has_evicted |= step.removed > 0;
            }
            if writer.moves_mut().inflow_mut().is_some() {
                self.turn.inflow +=
                    writer.entries_and_sort_keys() as i64 - self.bytes_at_lock as i64;
            }
            self.work = self.work_with_hold(&writer);
            self.has_locked = true;
            let written = writer.account().cleaning.written - self.written_at_lock;
            self.turn.throttled += writer.review_pace(written);
            // After a long hold, the lock goes straight to a waiting thread.
            if self.is_spent() {
                MutexGuard::unlock_fair(writer);
            }
        }
    }

    /// A counter of the work under the lock: the writer's own, and the bytes of copied replies.
    #[inline]
    fn work_meter(&self, writer: &Writer) -> u64 {
        writer.work() + (self.output.replies.len() + self.output.held.len()) as u64
    }

    /// The work of this batch, with that of the current hold.
    #[inline]
    pub(super) fn work_with_hold(&self, writer: &Writer) -> u64 {
        self.work + self.work_meter(writer).saturating_sub(self.locked_at)
    }
}

impl Drop for OperationBatch<'_> {
    /// Counts the operations, and holds back answers for which the lease was not checked.
    fn drop(&mut self) {
        self.tally.finish(&self.store.counts);
        if !self.ended {
            self.output.finish_or_hold(self.start, MasterLease::Lost);
        }
    }
}

#[inline]
pub(super) fn exceeds_budget(work: u64) -> bool {
    planted::hook!(WORK_WITHOUT_BUDGET => return false);
    work >= MAX_WORK
}

impl DataSession {
    /// Begins a batch, whose answers are appended to `out`. It must be ended.
    #[must_use = "a batch that is not ended answers nothing"]
    pub fn begin<'s>(
        &'s mut self,
        store: &'s Store,
        wall: WallClock<'s>,
        out: &'s mut Vec<u8>,
    ) -> OperationBatch<'s> {
        self.peer.refresh(store);
        self.syncing.end_run();
        OperationBatch {
            store,
            wall,
            peer: &mut self.peer,
            guard: store.pin(),
            tablets: store.tablets(),
            writer: None,
            has_locked: false,
            written_at_lock: 0,
            work: 0,
            locked_at: 0,
            bytes_at_lock: 0,
            turn: &mut self.turn,
            scans: &mut self.scans,
            waits: &self.waits,
            sampler: &mut self.sampler,
            tally: BatchCounts::default(),
            lease: &mut self.lease,
            start: out.len(),
            ended: false,
            begun: self.begun,
            direct: None,
            date_buffer: Vec::new(),
            caller: CallingClient::default(),
            verified: &[],
            output: ReplySink::new(out, &mut self.held, self.max_output_bytes),
            syncing: &mut self.syncing,
            decided: &mut self.decided,
        }
    }
}
