//! One connection's data operations: envelopes of items in, envelopes of results out, and the
//! replies that wait in between.
//!
//! # Invariants
//! 1. The writer is locked from the first mutation of a window to its last one. Checksums, parsing,
//!    key hashes and prefetching need no lock.
//! 2. Tablets and rights are looked up in a state loaded after the operation came in; for
//!    mutations, in the state that the writer's lock keeps from changing.
//! 3. An operation that appended nothing is answered only if the master lease was held after its
//!    lookup (SAFETY 1). An append needs its backups instead of the lease.
//! 4. A client's calls run only if its client lease has a valid seal.
//! 5. A miss counts only if the tablet is still owned after the lookup (SAFETY 37).
//! 6. A batch stops after the item that spends its budget of work, also within an envelope. Its caller
//!    goes on from there in a later batch, so the items keep their order.

mod adopted;
mod commit;
mod counts;
mod decided;
mod locked;
mod peer;
mod replies;
mod samples;
mod scan;
mod syncing;
mod usage;
mod waits;

use std::sync::Arc;

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::data::{Attributes, DataError, Item, Items, Op, ResponseItem, Status};
use ramkeep_wire::envelope::{Header, Kind, checksum_of_tail};
use ramkeep_wire::limits::{LARGE_VALUE, MAX_IN_FLIGHT_ITEMS, MAX_UNSENT, MAX_WORK};
use ramkeep_wire::{ClientLease, KeyHash, Micros, TableId};

use super::answer::{MutationAnswer, RefusedOp};
use super::calls::CallingClient;
use super::cleaner::MAX_ASSIST_BYTES;
use super::expiry::WallClock;
use super::ops::{self, MutationRequest, rights_of};
use super::tablets::{Owned, Tablets};
use super::waits::WaitInbox;
use super::{Store, Writer, eviction, expiry};
use crate::lease::MasterLease;
use crate::mutants;
use counts::BatchCounts;
use decided::DecidedChanges;
use peer::DataPeer;
use replies::{HeldReplies, ReplySink, response};
use samples::{Sample, Sampler};
use scan::Scans;

pub(super) use counts::OperationCounts;
pub use replies::DirectReplies;
pub(super) use samples::Samples;
pub use scan::MAX_SCANS;

/// Number of items that are prefetched together: first their buckets, then their objects.
const WINDOW: usize = 32;
/// Prefetch distance, in items, for the remaining cache lines of an object.
const PREFETCH_DISTANCE: usize = 3;

#[inline]
fn exceeds_budget(work: u64) -> bool {
    work >= MAX_WORK && !mutants::WORK_WITHOUT_BUDGET.is_planted()
}

/// The data operations of one connection.
#[derive(Debug)]
pub struct DataSession {
    peer: DataPeer,
    /// The last client lease that was verified.
    lease: ClientLease,
    held: HeldReplies,
    /// The replies to transactions that wait for the backups' disks. They block no other replies.
    syncing: HeldReplies,
    decided: DecidedChanges,
    scans: Scans,
    waits: Arc<WaitInbox>,
    sampler: Sampler,
    /// Operations are refused while the output has more bytes than this.
    room: usize,
    begun: Micros,
}

/// The operations that were read from a connection together.
#[derive(Debug)]
pub struct OperationBatch<'s> {
    store: &'s Store,
    wall: WallClock<'s>,
    peer: &'s mut DataPeer,
    guard: Guard,
    tablets: arc_swap::Guard<Arc<Tablets>>,
    writer: Option<MutexGuard<'s, Writer>>,
    /// Bytes that the batch should clean. `None` if it has not held the writer's lock.
    debt: Option<u64>,
    /// The work of its finished holds of the writer's lock.
    work: u64,
    /// [`OperationBatch::work_meter`] when the current hold began.
    locked_at: u64,
    scans: &'s mut Scans,
    waits: &'s Arc<WaitInbox>,
    sampler: &'s mut Sampler,
    tally: BatchCounts,
    lease: &'s mut ClientLease,
    output: ReplySink<'s>,
    syncing: &'s mut HeldReplies,
    decided: &'s mut DecidedChanges,
    direct: Option<DirectReplies<'s>>,
    /// Buffer for the replies to dated reads.
    dated: Vec<u8>,
    /// The sender of the current envelope.
    caller: CallingClient,
    /// The bytes of a verified envelope, from which the checksum of its last value follows.
    verified: &'s [u8],
    /// Where the answers begin for which the master lease was not checked yet.
    start: usize,
    /// Whether the master lease was checked for the answers.
    ended: bool,
    begun: Micros,
}

impl DataSession {
    /// A session for the client whose certificate names `user`. Without a name it has all rights.
    #[must_use]
    pub fn new(user: Option<&str>) -> Self {
        Self {
            peer: DataPeer::new(user),
            lease: ClientLease::NONE,
            held: HeldReplies::default(),
            syncing: HeldReplies::for_disks(),
            decided: DecidedChanges::default(),
            scans: Scans::default(),
            waits: WaitInbox::new(|| {}),
            sampler: Sampler::NEW,
            room: MAX_UNSENT,
            begun: Micros::NEVER,
        }
    }

    /// Sets the time at which the connection was accepted.
    #[must_use]
    pub fn begun_at(self, begun: Micros) -> Self {
        Self { begun, ..self }
    }

    /// Whether the master has regained a range since the session began. If so, the session runs no
    /// more mutations, and its connection must be closed (SAFETY 61).
    #[must_use]
    pub fn is_outdated(&self, store: &Store) -> bool {
        store.is_outdated(self.begun)
    }

    /// Sets the output limit. Operations are refused while the output exceeds `room` bytes.
    pub fn set_room(&mut self, room: usize) {
        self.room = room;
    }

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
            debt: None,
            work: 0,
            locked_at: 0,
            scans: &mut self.scans,
            waits: &self.waits,
            sampler: &mut self.sampler,
            tally: BatchCounts::default(),
            lease: &mut self.lease,
            start: out.len(),
            ended: false,
            begun: self.begun,
            direct: None,
            dated: Vec::new(),
            caller: CallingClient::default(),
            verified: &[],
            output: ReplySink::new(out, &mut self.held, self.room),
            syncing: &mut self.syncing,
            decided: &mut self.decided,
        }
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
        let mut output = ReplySink::new(out, &mut self.held, self.room);
        let lease_state = lease();
        output.held.release(durability, lease_state, &mut output.replies);
        if !self.syncing.is_empty() {
            self.syncing.release(durability, lease_state, &mut output.replies);
        }
        output.replies.seal();
        if !self.scans.is_empty() && !output.is_over() {
            let scanned = output.replies.len();
            if lease_state == MasterLease::Gone {
                self.scans.refuse(&mut output);
            } else if lease_state == MasterLease::Held {
                self.scans.step(store, &self.peer, &store.pin(), wall, &mut output);
                output.seal_or_hold(scanned, lease());
            }
        }
        output.replies.seal();
        out.len() > start
    }

    /// Whether scans have removed overdue objects since the last call. Their tombstones are to be
    /// replicated.
    pub fn take_scan_removals(&mut self) -> bool {
        self.scans.take_removals()
    }

    /// Pauses or resumes the scans. The caller calls [`release`](Self::release) after a pause.
    #[inline]
    pub fn pause_scans(&mut self, is_paused: bool) {
        self.scans.pause(is_paused);
    }

    /// Whether a scan has taken a step since the last call.
    #[inline]
    pub fn take_has_scanned(&mut self) -> bool {
        std::mem::take(&mut self.scans.has_stepped)
    }

    /// The work that scans have spent on removals since the last call.
    #[inline]
    pub fn take_scan_work(&mut self) -> u64 {
        std::mem::take(&mut self.scans.work)
    }

    /// Whether replies are pending, so that [`release`](Self::release) must be called again.
    #[must_use]
    pub fn holds(&self) -> bool {
        !self.held.is_empty()
            || !self.syncing.is_empty()
            || !self.scans.is_empty()
            || self.has_ended_waits()
    }

    /// Whether another [`release`](Self::release) would advance a scan, with `unsent` bytes in the
    /// output.
    #[must_use]
    pub fn can_scan(&self, unsent: usize) -> bool {
        !self.scans.is_empty() && !self.scans.is_paused() && unsent <= self.room && !self.is_full()
    }

    /// How many replies wait for backups or the lease. Some that were held together count as one.
    #[must_use]
    pub fn held_replies(&self) -> usize {
        self.held.count()
    }

    /// How many replies to transactions wait until the log is synced.
    #[must_use]
    pub fn syncing_replies(&self) -> usize {
        self.syncing.count()
    }

    /// Bytes of the replies that wait.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.len() + self.syncing.len()
    }

    /// Whether held replies have reached their limit, so that reading should pause.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.held.is_full(self.room) || self.syncing.is_full(self.room)
    }
}

impl<'s> OperationBatch<'s> {
    /// Allows sending a large value before the batch ends, together with all earlier replies.
    pub fn send_directly(&mut self, direct: DirectReplies<'s>) {
        self.direct = Some(direct);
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
        if items.lease != *self.lease {
            self.store.verify_lease(items.lease, self.peer.user())?;
            *self.lease = items.lease;
        }
        self.caller = CallingClient { client: items.lease.client, ack: items.ack };
        for _ in 0..done {
            items.next_into(&mut None)?;
        }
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

    /// The work that this batch has done under the writer's lock.
    #[must_use]
    pub fn work(&self) -> u64 {
        self.work
    }

    /// Whether the batch has spent its work budget, so that the worker should yield.
    #[must_use]
    #[inline]
    pub fn is_spent(&self) -> bool {
        exceeds_budget(self.work)
    }

    /// Ends the batch: sends or holds the answers. `lease` is called after all lookups and must
    /// read the clock then.
    pub fn end(mut self, lease: impl FnOnce() -> MasterLease) {
        let (early, late) = if mutants::LEASE_BEFORE_LOOKING.is_planted() {
            (Some(lease()), None)
        } else {
            (None, Some(lease))
        };
        if !self.scans.is_empty() && !self.output.is_over() {
            self.scans.step(self.store, self.peer, &self.guard, self.wall, &mut self.output);
        }
        let lease = late.map_or(early, |check_lease| Some(check_lease()));
        self.ended = true;
        self.output.seal_or_hold(self.start, lease.unwrap_or(MasterLease::Gone));
    }

    /// Whether pending replies have reached their limit, so that reading should pause.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.output.is_over() || self.syncing.count() >= MAX_IN_FLIGHT_ITEMS
    }

    /// The bytes that this batch should clean (see [`Writer::cleaning_debt`]). `None` unless it had a
    /// mutation or read an overdue object.
    #[must_use]
    pub fn cleaning_debt(&self) -> Option<u64> {
        self.debt
    }

    /// The reads and the mutations so far, and the table of the last operation.
    #[must_use]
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
                if !matches!(item.op, Op::Read | Op::Scan | Op::Range) {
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
            _ if self.output.is_over() => self.output.refuse(reply, item.id, Status::RetryLater),
            Op::Read if !self.peer.may(Op::Read, item.table) => {
                self.output.refuse(reply, item.id, Status::Denied);
            }
            Op::Read => self.read(reply, item, hash),
            Op::Touch => self.touch(reply, item, hash),
            Op::Prepare => self.prepare(reply, item, hash),
            Op::Commit => self.commit(reply, item, hash),
            Op::Watch | Op::Decide | Op::Range | Op::Usage | Op::Wait => {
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
        self.tally.add(item.op, self.output.status, self.store.counts());
    }

    #[inline]
    fn read(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        let is_changing = self.store.locks().may_have(hash) && self.is_changing(item, hash);
        if self.tablets.is_adopting && !is_changing && self.read_adopted(reply, item, hash) {
            return;
        }
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return self.redirect(reply, item, hash);
        };
        if is_changing {
            return self.output.refuse(reply, item.id, Status::RetryLater);
        }
        self.store.uses().record(item.table, hash);
        if !self.answer_read(reply, item.id, owned, self.wall) {
            self.read_overdue(reply, item.id, owned);
        }
    }

    #[cold]
    fn redirect(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        self.answer_mutation(reply, item.id, &self.tablets.refusal(item.table, hash));
    }

    #[cold]
    fn sample(&mut self, item: &Item<'_>) {
        let hash = item.hash(self.store.hasher());
        let sample = Sample::new(item.op, item.table, hash, item.key);
        *self.sampler = self.store.samples().lock().take(sample);
    }

    /// Renews an object and answers with it. A completion holds no value, so a repeated touch is
    /// answered by a read. It renews nothing: a late duplicate must not change the object.
    #[inline(never)]
    fn touch(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        let answer = self.mutate(item, hash);
        if answer.status != Status::Ok {
            return self.answer_mutation(reply, item.id, &answer);
        }
        // The saved result may belong to any call, so it implies no permission.
        if !self.peer.may(Op::Read, item.table) {
            return self.output.refuse(reply, item.id, Status::Denied);
        }
        if !answer.appended {
            return self.read(reply, item, hash);
        }
        let owned = self.tablets.owned_at(item.table, item.key, hash);
        let object = owned.and_then(|owned| self.store.read(&self.guard, owned).object);
        let object = object.expect("it was written under this hold of the lock");
        let touched = ResponseItem {
            id: item.id,
            status: Status::Ok,
            version: object.version,
            value: object.value,
            attributes: Attributes { ttl: item.attributes.ttl, counter: object.counter },
        };
        self.output.put(answer.visibility, true, reply, &touched);
    }

    /// Answers a read. Returns false instead if the object is overdue.
    #[inline(always)]
    fn answer_read(
        &mut self,
        reply: &Header,
        id: u32,
        owned: Owned<'_>,
        wall: WallClock<'_>,
    ) -> bool {
        let read = self.store.read(&self.guard, owned);
        let item = match read.object.map(|object| (object, wall.attributes(&object))) {
            Some((object, Some(attributes))) => ResponseItem {
                id,
                status: Status::Ok,
                version: object.version,
                value: object.value,
                attributes,
            },
            Some((_, None)) if !mutants::EXPIRE_UNLOGGED.is_planted() => return false,
            None if self.has_lost(owned) => {
                self.output.refuse(reply, id, Status::WrongServer);
                return true;
            }
            _ => response(id, Status::Absent, &[]),
        };
        // Other workers must not wait for the writer while this one sends.
        if item.value.len() >= LARGE_VALUE
            && self.writer.is_none()
            && let (Some(direct), Ok(durable)) = (self.direct, read.visibility)
            && self.output.send(durable, direct, reply, item)
        {
            self.start = self.output.replies.len();
        } else {
            self.output.put(self.decided.visibility(read.visibility), false, reply, &item);
        }
        true
    }

    /// Whether a key's tablet has left since this batch loaded the tablets. The sweep starts only
    /// after the new tablets are stored, so a reader that missed a swept object sees them here.
    #[inline(never)]
    fn has_lost(&self, owned: Owned<'_>) -> bool {
        let now = self.store.tablets();
        let table = owned.table();
        let hash = owned.hash();
        !Arc::ptr_eq(&now, &self.tablets)
            && now.tablet_of(table, hash) != self.tablets.tablet_of(table, hash)
            && !mutants::MISS_IGNORES_DROP.is_planted()
    }

    /// Removes an overdue object and reads again. The miss waits for the tombstone (SAFETY 35).
    #[cold]
    fn read_overdue(&mut self, reply: &Header, id: u32, owned: Owned<'_>) {
        self.lock();
        let writer = self.writer.as_mut().expect("just locked");
        let now = self.wall.now();
        let wall = WallClock(&|| now);
        match expiry::expire_for_reader(writer, self.store, &self.guard, owned, wall) {
            Ok(()) => {
                let is_answered = self.answer_read(reply, id, owned, wall);
                assert!(is_answered, "neither the object nor the time has changed");
            }
            Err(RefusedOp(status)) => self.output.refuse(reply, id, status),
        }
    }

    /// Takes the writer's lock, unless this batch has it.
    #[inline]
    fn lock(&mut self) {
        if self.writer.is_none() {
            let writer = self.store.writer();
            self.locked_at = self.work_meter(&writer);
            self.writer = Some(writer);
            self.tablets = self.store.tablets();
            self.peer.refresh(self.store);
        }
    }

    #[inline]
    fn unlock(&mut self) {
        if let Some(mut writer) = self.writer.take() {
            if writer.evictor().is_due() {
                let budget = writer.budget();
                eviction::evict(&mut writer, self.store, &self.guard, budget, self.wall.now());
            }
            self.work = self.work_with_hold(&writer);
            self.debt = Some(MAX_ASSIST_BYTES.min(self.debt.unwrap_or(0) + writer.cleaning_debt()));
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
    fn work_with_hold(&self, writer: &Writer) -> u64 {
        self.work + self.work_meter(writer).saturating_sub(self.locked_at)
    }

    #[inline(never)]
    fn mutate(&mut self, item: &Item<'_>, hash: KeyHash) -> MutationAnswer {
        let is_most = item.value.len() >= LARGE_VALUE.max(self.verified.len() / 2);
        let value_sum = is_most.then(|| checksum_of_tail(self.verified, item.value)).flatten();
        self.lock();
        let writer = self.writer.as_mut().expect("just locked");
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return self.tablets.refusal(item.table, hash);
        };
        if self.store.is_outdated(self.begun) {
            return MutationAnswer::refused(Status::RetryLater);
        }
        // A call that has already run gets its result, even if the client has lost the right since.
        let gate = match self.peer.may(rights_of(item), item.table) {
            true => self.store.write_refusal(),
            false => Some(Status::Denied),
        };
        let request = MutationRequest { item, value_sum };
        writer.call(owned, self.caller, item, gate, self.wall, |writer, call| {
            ops::mutate(writer, call, &self.guard, owned, request, self.wall)
        })
    }

    #[inline]
    fn answer_mutation(&mut self, reply: &Header, id: u32, answer: &MutationAnswer) {
        let counter = answer.counter.map(i64::to_le_bytes);
        let value = counter.as_ref().map_or(&[][..], |bytes| &bytes[..]);
        let item = ResponseItem {
            id,
            status: answer.status,
            version: answer.version,
            value,
            attributes: Attributes::NONE,
        };
        self.output.put(answer.visibility, answer.appended, reply, &item);
    }
}

impl Drop for OperationBatch<'_> {
    /// Counts the operations, and holds back answers for which the lease was not checked.
    fn drop(&mut self) {
        self.tally.finish(self.store.counts());
        if !self.ended {
            self.output.seal_or_hold(self.start, MasterLease::Lost);
        }
    }
}
