//! One connection's data operations: envelopes of items in, envelopes of results out, and the
//! replies that wait in between.
//!
//! # Invariants
//! 1. The writer's lock is taken at the first mutation of a batch and kept to the batch's end.
//! 2. Tablets and rights are looked up in a state loaded after the operation came in; for mutations, in
//!    the state that the writer's lock keeps from changing.
//! 3. An answer to what appended nothing goes out only if the master lease was held after it was
//!    looked up (SAFETY 1). What was appended needs no lease: it needs its backups.
//! 4. Nothing runs in the name of a client that does not show the seal of its lease.

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::data::{DataError, Item, Items, Op, ResponseItem, Status};
use ramkeep_wire::envelope::{Header, Kind};
use ramkeep_wire::limits::MAX_UNSENT;
use ramkeep_wire::{ClientLease, KeyHash, Version};

use super::Store;
use super::answer::{MutationAnswer, Shown};
use super::asker::DataPeer;
use super::calls::CallingClient;
use super::durability::Durable;
use super::replies::{HeldReplies, ReplySink};
use super::scan::Scans;
use super::tablets::Tablets;
use super::writer::Writer;
use crate::mutants;

/// Items whose memory is fetched together: their buckets, then their objects, then the work.
const WINDOW: usize = 16;

/// Whether this master may answer reads (SAFETY 1). Judged after looking, before answering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterLease {
    /// From everybody it is needed from.
    Held,
    /// Not now: what was looked up waits.
    Lost,
    /// For too long: who asks is told to ask somebody else.
    Gone,
}

/// The data operations of one connection.
#[derive(Debug, Default)]
pub struct DataSession {
    asker: DataPeer,
    /// The last one that was proved.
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
    asker: &'s mut DataPeer,
    guard: Guard,
    tablets: arc_swap::Guard<std::sync::Arc<Tablets>>,
    writer: Option<MutexGuard<'s, Writer>>,
    scans: &'s mut Scans,
    lease: &'s mut ClientLease,
    output: ReplySink<'s>,
    /// Whose envelope is being read.
    caller: CallingClient,
    /// The output was this long before.
    start: usize,
    /// What it answers was judged.
    ended: bool,
}

impl DataSession {
    /// For a new connection of who may do everything.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// For a new connection of the client that has this name in its certificate.
    #[must_use]
    pub fn of(user: Option<&str>) -> Self {
        Self {
            asker: DataPeer::new(user),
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
        self.asker.look(store);
        OperationBatch {
            store,
            asker: &mut self.asker,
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

    /// Appends the replies that may be shown by now to `out`, and works on scans. True if something
    /// was appended. `lease` judges by a clock that it reads when it is called.
    pub fn release(
        &mut self,
        store: &Store,
        lease: impl Fn() -> MasterLease,
        out: &mut Vec<u8>,
    ) -> bool {
        if !self.holds() {
            return false;
        }
        self.asker.look(store);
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
                    .step(store, &self.asker, &store.pin(), &mut output);
                output.judge(scanned, lease());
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

    /// Whether there is work that waits for nothing but another [`release`](Self::release), with so many bytes in
    /// the output.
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
            self.store.prove(items.lease, self.asker.user())?;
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

    /// Ends the batch: the writer is free for others, and answers are shown or wait. `lease` judges
    /// by a clock that it reads when it is called, which is when all is looked up.
    pub fn end(mut self, lease: impl FnOnce() -> MasterLease) {
        self.writer = None;
        let (early, late) = if mutants::LEASE_BEFORE_LOOKING.is_planted() {
            (Some(lease()), None)
        } else {
            (None, Some(lease))
        };
        if !self.scans.is_empty() && !self.output.is_over() {
            self.scans
                .step(self.store, self.asker, &self.guard, &mut self.output);
        }
        let lease = late.map_or(early, |judge| Some(judge()));
        self.ended = true;
        self.output
            .judge(self.start, lease.unwrap_or(MasterLease::Gone));
    }

    /// Whether so much waits that nothing more should be read from the connection.
    #[must_use]
    pub fn full(&self) -> bool {
        self.output.is_over()
    }

    /// The right to change things that the batch holds, if it has changed something.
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
            return self.refuse(reply, item.id, Status::RetryLater);
        }
        match item.op {
            Op::Read if !self.asker.may(Op::Read, item.table) => {
                self.refuse(reply, item.id, Status::Denied);
            }
            Op::Read => self.read(reply, item, hash),
            Op::Write | Op::Remove | Op::Increment => {
                let answer = self.mutate(item, hash);
                self.answer(reply, item.id, &answer);
            }
            Op::Scan => {
                if let Err(status) = self.scans.add(reply, item) {
                    self.refuse(reply, item.id, status);
                }
            }
        }
    }

    #[inline]
    fn read(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return self.refuse(reply, item.id, Status::WrongServer);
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
            self.asker.look(self.store);
            writer
        });
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return MutationAnswer::refused(Status::WrongServer);
        };
        // What has run is answered, whatever its client may do now.
        let gate = match self.asker.may(item.op, item.table) {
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

    #[cold]
    fn refuse(&mut self, reply: &Header, id: u32, status: Status) {
        let shown: Shown = Ok(Durable::of_nothing());
        self.output.put(
            shown,
            false,
            reply,
            &ResponseItem {
                id,
                status,
                version: Version(0),
                value: &[],
            },
        );
    }
}

impl Drop for OperationBatch<'_> {
    /// What was not judged is not shown.
    fn drop(&mut self) {
        if !self.ended {
            self.output.judge(self.start, MasterLease::Lost);
        }
    }
}
