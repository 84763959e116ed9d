//! One connection's data operations: envelopes of items in, envelopes of results out, and the
//! replies that wait in between.
//!
//! # Invariants
//! 1. The writer's lock is taken at the first mutation of a batch and kept to the batch's end.
//! 2. Tablets and rights are looked up in a state loaded after the operation came in; for
//!    mutations, in the state that the writer's lock keeps from changing.
//! 3. An operation that appended nothing is answered only if the master lease was held after its
//!    lookup (SAFETY 1). An append needs its backups instead of the lease.
//! 4. A client's calls run only if its client lease has a valid seal.

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::data::{DataError, Item, Items, Op, ResponseItem, Status};
use ramkeep_wire::envelope::{Header, Kind};
use ramkeep_wire::limits::MAX_UNSENT;
use ramkeep_wire::{ClientLease, KeyHash, Version};

use super::Store;
use super::answer::MutationAnswer;
use super::calls::CallingClient;
use super::peer::DataPeer;
use super::replies::{HeldReplies, ReplySink};
use super::scan::Scans;
use super::tablets::Tablets;
use super::writer::Writer;
use crate::lease::MasterLease;
use crate::mutants;

/// Items whose memory is fetched together: their buckets, then their objects, then the work.
const WINDOW: usize = 16;

/// The data operations of one connection.
#[derive(Debug, Default)]
pub struct DataSession {
    peer: DataPeer,
    /// The last client lease that was verified.
    lease: ClientLease,
    held: HeldReplies,
    scans: Scans,
    /// See [`DataSession::limit`].
    room: OutputRoom,
}

/// Bytes that may be in a connection's output before nothing more is done.
#[derive(Clone, Copy, Debug)]
struct OutputRoom(usize);

impl Default for OutputRoom {
    fn default() -> Self {
        Self(MAX_UNSENT)
    }
}

/// The operations that were read from a connection in one go.
#[derive(Debug)]
pub struct OperationBatch<'s> {
    store: &'s Store,
    peer: &'s mut DataPeer,
    guard: Guard,
    tablets: arc_swap::Guard<std::sync::Arc<Tablets>>,
    writer: Option<MutexGuard<'s, Writer>>,
    scans: &'s mut Scans,
    lease: &'s mut ClientLease,
    output: ReplySink<'s>,
    /// The sender of the current envelope.
    caller: CallingClient,
    /// The output's length when the batch began.
    start: usize,
    /// Whether the master lease was checked for the answers.
    ended: bool,
}

impl DataSession {
    /// A session for a peer with all rights.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A session for the client whose certificate names `user`.
    #[must_use]
    pub fn of(user: Option<&str>) -> Self {
        Self {
            peer: DataPeer::new(user),
            ..Self::default()
        }
    }

    /// From now on operations are refused while more than `room` bytes are in the output.
    pub fn limit(&mut self, room: usize) {
        self.room = OutputRoom(room);
    }

    /// Begins a batch, whose answers are appended to `out`. It must be ended.
    #[must_use = "a batch that is not ended answers nothing"]
    pub fn begin<'s>(&'s mut self, store: &'s Store, out: &'s mut Vec<u8>) -> OperationBatch<'s> {
        self.peer.refresh(store);
        OperationBatch {
            store,
            peer: &mut self.peer,
            guard: store.pin(),
            tablets: store.tablets(),
            writer: None,
            scans: &mut self.scans,
            lease: &mut self.lease,
            start: out.len(),
            ended: false,
            caller: CallingClient::default(),
            output: ReplySink::new(out, &mut self.held, self.room.0),
        }
    }

    /// Appends the replies that are ready to `out`, and works on scans. Returns whether it appended
    /// any. `lease` must read the clock when it is called.
    pub fn release(
        &mut self,
        store: &Store,
        lease: impl Fn() -> MasterLease,
        out: &mut Vec<u8>,
    ) -> bool {
        if !self.holds() {
            return false;
        }
        self.peer.refresh(store);
        let start = out.len();
        let mut output = ReplySink::new(out, &mut self.held, self.room.0);
        let judged = lease();
        output
            .held
            .release(store.durability(), judged, &mut output.replies);
        output.replies.seal();
        if !self.scans.is_empty() && !output.is_over() {
            let scanned = output.replies.len();
            if judged == MasterLease::Gone {
                self.scans.refuse(&mut output);
            } else if judged == MasterLease::Held {
                self.scans
                    .step(store, &self.peer, &store.pin(), &mut output);
                output.seal_or_hold(scanned, lease());
            }
        }
        output.replies.seal();
        out.len() > start
    }

    /// Whether replies wait: [`release`](Self::release) is to be called again.
    #[must_use]
    pub fn holds(&self) -> bool {
        !self.held.is_empty() || !self.scans.is_empty()
    }

    /// Whether another [`release`](Self::release) would advance a scan, with `unsent` bytes in the
    /// output.
    #[must_use]
    pub fn works(&self, unsent: usize) -> bool {
        !self.scans.is_empty() && unsent <= self.room.0 && !self.full()
    }

    /// Bytes of the replies that wait.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// Whether so much waits that nothing more should be read from the connection.
    #[must_use]
    pub fn full(&self) -> bool {
        self.held.is_full(self.room.0)
    }
}

impl OperationBatch<'_> {
    /// Does what an envelope asks for, item by item, in order.
    ///
    /// # Errors
    /// If the payload can't be read. Some items before were done; the connection should be closed.
    pub fn envelope(&mut self, header: &Header, payload: &[u8]) -> Result<(), DataError> {
        let reply = header.reply(Kind::DataResponse);
        let mut items = Items::read(payload)?;
        if items.lease != *self.lease {
            self.store.prove(items.lease, self.peer.user())?;
            *self.lease = items.lease;
        }
        self.caller = CallingClient {
            client: items.lease.client,
            ack: items.ack,
        };
        if items.remaining() > 1 {
            return self.many(&reply, &mut items);
        }
        while let Some(item) = items.next_item()? {
            let hash = self.store.hasher().hash(item.table, item.key);
            self.item(&reply, &item, hash);
        }
        Ok(())
    }

    /// Ends the batch: unlocks the writer, and sends or holds the answers. `lease` is called after
    /// all lookups and must read the clock then.
    pub fn end(mut self, lease: impl FnOnce() -> MasterLease) {
        self.writer = None;
        let (early, late) = if mutants::LEASE_BEFORE_LOOKING.is_planted() {
            (Some(lease()), None)
        } else {
            (None, Some(lease))
        };
        if !self.scans.is_empty() && !self.output.is_over() {
            self.scans
                .step(self.store, self.peer, &self.guard, &mut self.output);
        }
        let lease = late.map_or(early, |judge| Some(judge()));
        self.ended = true;
        self.output
            .seal_or_hold(self.start, lease.unwrap_or(MasterLease::Gone));
    }

    /// Whether so much waits that nothing more should be read from the connection.
    #[must_use]
    pub fn full(&self) -> bool {
        self.output.is_over()
    }

    /// The locked writer, if the batch had a mutation.
    pub fn writer(&mut self) -> Option<&mut Writer> {
        self.writer.as_deref_mut()
    }

    /// Does items in windows, so that the memory of all items in one is fetched at the same time.
    fn many<'a>(&mut self, reply: &Header, items: &mut Items<'a>) -> Result<(), DataError> {
        let mut window: [Option<(Item<'a>, KeyHash)>; WINDOW] = [None; WINDOW];
        loop {
            let mut filled = 0;
            while filled < WINDOW
                && let Some(item) = items.next_item()?
            {
                let hash = self.store.hasher().hash(item.table, item.key);
                self.store.index().prefetch(hash);
                window[filled] = Some((item, hash));
                filled += 1;
            }
            if filled == 0 {
                return Ok(());
            }
            let entries = self.store.entries(&self.guard);
            for (_, hash) in window[..filled].iter().flatten() {
                entries.prefetch_likely(self.store.index(), *hash);
            }
            for (item, hash) in window[..filled].iter().flatten() {
                self.item(reply, item, *hash);
            }
        }
    }

    #[inline]
    fn item(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        if self.output.is_over() {
            return self.output.refuse(reply, item.id, Status::RetryLater);
        }
        match item.op {
            Op::Read if !self.peer.may(Op::Read, item.table) => {
                self.output.refuse(reply, item.id, Status::Denied);
            }
            Op::Read => self.read(reply, item, hash),
            Op::Write | Op::Remove | Op::Increment => {
                let answer = self.mutate(item, hash);
                self.answer(reply, item.id, &answer);
            }
            Op::Scan => {
                if let Err(status) = self.scans.add(reply, item) {
                    self.output.refuse(reply, item.id, status);
                }
            }
        }
    }

    #[inline]
    fn read(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return self.output.refuse(reply, item.id, Status::WrongServer);
        };
        let read = self.store.read(&self.guard, owned);
        let (status, version, value) = match read.object {
            Some(object) => (Status::Ok, object.version, object.value),
            None => (Status::Absent, Version(0), &[][..]),
        };
        let item = ResponseItem {
            id: item.id,
            status,
            version,
            value,
        };
        self.output.put(read.shown, false, reply, &item);
    }

    #[inline]
    fn mutate(&mut self, item: &Item<'_>, hash: KeyHash) -> MutationAnswer {
        let writer = self.writer.get_or_insert_with(|| {
            let writer = self.store.writer();
            self.tablets = self.store.tablets();
            self.peer.refresh(self.store);
            writer
        });
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return MutationAnswer::refused(Status::WrongServer);
        };
        // A call that has already run gets its result, even if the client has lost the right since.
        let gate = match self.peer.may(item.op, item.table) {
            true => self.store.write_refusal(),
            false => Some(Status::Denied),
        };
        writer.call(&self.guard, owned, self.caller, item, gate)
    }

    #[inline]
    fn answer(&mut self, reply: &Header, id: u32, answer: &MutationAnswer) {
        let counter = answer.counter.map(i64::to_le_bytes);
        let value = counter.as_ref().map_or(&[][..], |bytes| &bytes[..]);
        let item = ResponseItem {
            id,
            status: answer.status,
            version: answer.version,
            value,
        };
        self.output.put(answer.shown, answer.appended, reply, &item);
    }
}

impl Drop for OperationBatch<'_> {
    /// Holds back answers for which the lease was not checked.
    fn drop(&mut self) {
        if !self.ended {
            self.output.seal_or_hold(self.start, MasterLease::Lost);
        }
    }
}
