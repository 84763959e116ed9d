//! The pending operations. Each has a *slot* in a slab, which holds its state and its *item*: the operation
//! as it is encoded in a request. A slot's *generation* grows each time the slot is reused.
//!
//! An answer finds its operation without a search, because its id names the slot:
//!
//! ```text
//!   wire id:  generation (16 bits) | slot (16 bits)
//! ```
//!
//! Say that a read in slot 5, generation 2, times out. The caller takes the error, but the slot stays
//! `Abandoned` until the answer to `0x0002_0005` comes, or the connection closes. Otherwise the
//! generation could wrap around meanwhile, and the late answer would go to another operation.
//!
//! # Invariants
//! 1. A wire id is not reused on a connection while the server still owes an answer with that id. So a slot
//!    with `owed_by` set is not free, even if nobody waits for its result.
//! 2. An item is encoded once, when its operation begins, and stays unchanged until the result arrives. The
//!    exception is a scan, whose item is narrowed to the hashes of the server that gets it.
//! 3. Slots keep their buffers. So in the steady state an operation allocates only its result, and a scan
//!    also its position.

use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{ITEM_HEADER_LEN, Item, Op};
use ramkeep_wire::{ClientLease, KeyHash, KeyHasher, Micros, RpcId, ServerId, TableId};

use super::CallId;
use super::map::Routes;
use crate::error::Error;
use crate::limits::{MAX_PENDING, MAX_SLOT_BUFFER, MAX_SPARE_BUFFERS};
use crate::position::ScanPosition;
use crate::types::{Outcome, Page};

/// Identifies an operation from its start until its result is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OpId(u64);

impl OpId {
    const CONTROL: u64 = 1 << 63;

    pub(super) fn control(number: u64) -> Self {
        Self(Self::CONTROL | number)
    }

    fn data(index: u32, generation: u32) -> Self {
        Self(u64::from(generation & 0x7fff_ffff) << 32 | u64::from(index))
    }

    pub(super) fn is_control(self) -> bool {
        self.0 & Self::CONTROL != 0
    }

    /// The index of a data operation's slot. It is below [`MAX_PENDING`], and unique among the operations
    /// whose results are not taken yet. `None` for a request to the coordinators.
    #[must_use]
    #[inline]
    pub fn slot(self) -> Option<usize> {
        (!self.is_control()).then_some(self.0 as u32 as usize)
    }

    fn index(self) -> u32 {
        self.0 as u32
    }
}

/// The event that an operation waits for before it can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// Only the end of its backoff.
    Time,
    /// Whichever refresh of the map is answered next.
    AnyMap,
    /// The map refresh with this number, or a later one.
    Map(u64),
    /// The client lease.
    Lease,
}

/// The state of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OperationPhase {
    /// Not in use.
    Free,
    /// In this server's queue.
    Queued(ServerId),
    /// Waits for `awaited`, at most until `until`.
    Waiting { awaited: Awaited, until: Micros },
    /// Sent to the server in the slot's `owed_by`.
    Sent,
    /// The result is ready.
    Done,
    /// The result was taken or is not wanted.
    Abandoned,
}

/// The commit, and the key in it, to which a step belongs. A *step* is an operation that a commit runs, such
/// as a prepare. Its result goes to the commit, and not to a caller.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepOwner {
    /// The id of the commit's current round, or of its size queries (`measuring.rs`).
    pub(super) id: OpId,
    /// The key's index among the keys of the commit.
    pub(super) index: u16,
}

/// A finished operation of a commit.
#[derive(Debug)]
pub(super) struct EndedStep {
    /// The commit, and the key's index in it.
    pub(super) of: StepOwner,
    pub(super) result: Result<Outcome, Error>,
}

/// One operation.
#[derive(Debug)]
pub(super) struct OperationSlot {
    generation: u32,
    pub(super) call: CallId,
    pub(super) phase: OperationPhase,
    /// The server that owes an answer under this slot's wire id.
    pub(super) owed_by: Option<ServerId>,
    pub(super) op: Op,
    pub(super) table: TableId,
    pub(super) hash: KeyHash,
    /// The position of a scan.
    pub(super) scan: Option<Box<ScanPosition>>,
    /// The commit and key index, if the operation belongs to a commit instead of a call.
    pub(super) step: Option<StepOwner>,
    pub(super) rpc: RpcId,
    /// The lease of the first send, which retries reuse. `NONE` before the first send.
    pub(super) lease: ClientLease,
    /// An answer was lost, so the operation may have been applied.
    pub(super) uncertain: bool,
    /// Whether the operation is a wait that fails early if its master is lost, silent or not ready. That lets
    /// a watch notice an outage before the wait's long deadline.
    pub(super) is_interruptible: bool,
    /// Whether the operation counts towards the limit of `pacing.rs`.
    pub(super) is_paced: bool,
    pub(super) deadline: Micros,
    /// The number of retries, for the backoff.
    pub(super) attempts: u32,
    /// The last server that answered `WrongServer`.
    pub(super) refused_by: Option<ServerId>,
    /// The item, encoded.
    pub(super) item: Vec<u8>,
    result: Option<Result<Outcome, Error>>,
}

/// The slab.
#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: Vec<OperationSlot>,
    free: Vec<u32>,
    bytes: usize,
    /// Large buffers of finished operations.
    spare: Vec<Vec<u8>>,
}

impl Slots {
    /// The number of slots in use.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// The bytes of all encoded items.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Begins an operation. There must be capacity: [`Slots::len`] below [`MAX_PENDING`].
    #[inline]
    pub(super) fn begin(
        &mut self,
        call: CallId,
        item: &Item<'_>,
        hash: KeyHash,
        deadline: Micros,
        scan: Option<&ScanPosition>,
    ) -> OpId {
        let index = self.free.pop().unwrap_or_else(|| self.grow());
        let slot = &mut self.slots[index as usize];
        assert!(slot.phase == OperationPhase::Free, "a slot has one operation");
        assert!(slot.owed_by.is_none(), "a wire id is not reused while its answer is owed");
        slot.call = call;
        slot.op = item.op;
        slot.table = item.table;
        slot.hash = hash;
        slot.scan = scan.cloned().map(Box::new);
        slot.step = None;
        slot.rpc = item.rpc;
        slot.lease = ClientLease::NONE;
        slot.uncertain = false;
        slot.is_interruptible = false;
        slot.deadline = deadline;
        slot.attempts = 0;
        slot.refused_by = None;
        // Any phase but `Free` lets the dispatcher find the slot. It sets the real one next.
        slot.phase = OperationPhase::Abandoned;
        let len = item.value.len();
        if len >= MAX_SLOT_BUFFER {
            let fits = |spare: &Vec<u8>| (len..2 * len).contains(&spare.capacity());
            slot.item = self.spare.pop().filter(fits).unwrap_or_default();
        }
        slot.item.clear();
        let id = wire_id(index, slot.generation);
        Item { id, ..*item }.write(&mut slot.item);
        self.bytes += slot.item.len();
        OpId::data(index, slot.generation)
    }

    #[cold]
    fn grow(&mut self) -> u32 {
        let index = self.slots.len();
        assert!(index < MAX_PENDING, "the caller has checked for a free slot");
        self.slots.push(OperationSlot {
            generation: 0,
            call: CallId::default(),
            phase: OperationPhase::Free,
            owed_by: None,
            op: Op::Read,
            table: TableId(0),
            hash: KeyHash(0),
            scan: None,
            step: None,
            rpc: RpcId(0),
            lease: ClientLease::NONE,
            uncertain: false,
            is_interruptible: false,
            is_paced: false,
            deadline: Micros(0),
            attempts: 0,
            refused_by: None,
            item: Vec::new(),
            result: None,
        });
        index as u32
    }

    /// The slot of an operation that was not taken yet.
    #[inline]
    pub(super) fn get(&self, op: OpId) -> Option<&OperationSlot> {
        let slot = self.slots.get(op.index() as usize)?;
        (OpId::data(op.index(), slot.generation) == op && slot.phase != OperationPhase::Free)
            .then_some(slot)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, op: OpId) -> Option<&mut OperationSlot> {
        let slot = self.slots.get_mut(op.index() as usize)?;
        (OpId::data(op.index(), slot.generation) == op && slot.phase != OperationPhase::Free)
            .then_some(slot)
    }

    /// The operation for which `server` owes an answer under this wire id.
    #[inline]
    pub(super) fn owed(&self, server: ServerId, id: u32) -> Option<OpId> {
        let index = id & 0xffff;
        let slot = self.slots.get(index as usize)?;
        (wire_id(index, slot.generation) == id && slot.owed_by == Some(server))
            .then(|| OpId::data(index, slot.generation))
    }

    /// Rehashes the keys of operations that began before the hash seed was known.
    pub(super) fn rehash(&mut self, hasher: &KeyHasher) {
        for slot in self.slots.iter_mut().filter(|slot| slot.op != Op::Scan) {
            if let Ok(item) = Item::read(&mut Reader(&slot.item)) {
                slot.hash = item.hash(hasher);
            }
        }
    }

    /// Narrows a scan's request to the remaining hashes that its server owns.
    pub(super) fn fit_scan(&mut self, op: OpId, routes: &Routes) {
        let slot = &mut self.slots[op.index() as usize];
        let Some(position) = &mut slot.scan else {
            return;
        };
        position.divide(|hashes| routes.divide(slot.table, slot.hash, hashes));
        slot.hash = position.hash();
        let value = position.request();
        let before = std::mem::take(&mut slot.item);
        if let Ok(item) = Item::read(&mut Reader(&before)) {
            Item { value: &value, ..item }.write(&mut slot.item);
        }
        self.bytes = self.bytes + slot.item.len() - before.len();
    }

    /// The operation in slot `index`, whatever its phase.
    pub(super) fn at(&self, index: usize) -> (OpId, &OperationSlot) {
        let slot = &self.slots[index];
        (OpId::data(index as u32, slot.generation), slot)
    }

    /// Frees the large buffers that no operation uses.
    pub(super) fn trim(&mut self) {
        self.spare.clear();
    }

    /// The number of slots ever allocated.
    pub(super) fn high_water(&self) -> usize {
        self.slots.len()
    }

    /// Gives the operation its result.
    #[inline]
    pub(super) fn finish(&mut self, op: OpId, result: Result<Outcome, Error>) {
        if let Some(slot) = self.get_mut(op) {
            slot.phase = OperationPhase::Done;
            slot.result = Some(result);
            // Free the item early, because the caller may not take the result soon.
            self.free_item(op);
        }
    }

    /// Hands the result out, once.
    #[inline]
    pub(super) fn take(&mut self, op: OpId) -> Option<Result<Outcome, Error>> {
        let slot = self.get_mut(op)?;
        if slot.phase != OperationPhase::Done {
            return None;
        }
        slot.phase = OperationPhase::Abandoned;
        self.release(op);
        self.slots[op.index() as usize].result.take()
    }

    /// Discards the result, and frees the slot unless an answer is still owed.
    pub(super) fn abandon(&mut self, op: OpId) {
        if let Some(slot) = self.get_mut(op) {
            slot.phase = OperationPhase::Abandoned;
            slot.result = None;
            self.release(op);
        }
    }

    /// Records that no response is outstanding any more, and frees an abandoned slot.
    #[inline]
    pub(super) fn clear_owed(&mut self, op: OpId) {
        if let Some(slot) = self.get_mut(op) {
            slot.owed_by = None;
            if slot.phase == OperationPhase::Abandoned {
                self.release(op);
            }
        }
    }

    /// Frees the slot unless an answer is owed under its wire id.
    #[inline]
    fn release(&mut self, op: OpId) {
        let slot = &mut self.slots[op.index() as usize];
        if slot.owed_by.is_some() {
            return;
        }
        slot.scan = None;
        slot.phase = OperationPhase::Free;
        // A server's queue may still contain the old `OpId`. With a new generation, that id matches no slot.
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(op.index());
        self.free_item(op);
    }

    #[inline]
    fn free_item(&mut self, op: OpId) {
        let item = &mut self.slots[op.index() as usize].item;
        self.bytes -= item.len();
        item.clear();
        if item.capacity() > MAX_SLOT_BUFFER {
            self.spare.truncate(MAX_SPARE_BUFFERS - 1);
            self.spare.push(std::mem::take(item));
        }
    }
}

impl Awaited {
    /// Whether the answer to the refresh of this number ends the wait.
    pub(super) fn has_map(self, number: u64) -> bool {
        match self {
            Self::AnyMap => true,
            Self::Map(awaited) => awaited <= number,
            Self::Time | Self::Lease => false,
        }
    }
}

impl OperationSlot {
    /// Reads the answer to a scan.
    pub(super) fn read_page(&self, hasher: &KeyHasher, page: &[u8]) -> Result<Page, &'static str> {
        let position = self.scan.as_ref().ok_or("a page that no scan asked for")?;
        position.read_page(hasher, self.table, page)
    }

    /// Changes the operation's rpc id. Only a planted fault does this.
    pub(super) fn replace_rpc(&mut self, rpc: RpcId) {
        self.rpc = rpc;
        self.item[ITEM_HEADER_LEN..ITEM_HEADER_LEN + 8].copy_from_slice(&rpc.0.to_le_bytes());
    }
}

#[inline]
fn wire_id(index: u32, generation: u32) -> u32 {
    generation << 16 | index
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::data::RejectRules;

    use super::*;

    fn begin(slots: &mut Slots) -> OpId {
        begin_with(slots, b"")
    }

    fn begin_with(slots: &mut Slots, value: &[u8]) -> OpId {
        let item = Item {
            op: Op::Read,
            id: 0,
            table: TableId(1),
            rpc: RpcId(0),
            rules: RejectRules::default(),
            key: b"k",
            value,
            attributes: ramkeep_wire::data::Attributes::NONE,
        };
        slots.begin(CallId::default(), &item, KeyHash(0), Micros(0), None)
    }

    fn wire_id_of(slots: &Slots, op: OpId) -> u32 {
        let item = &slots.get(op).unwrap().item;
        u32::from_le_bytes(item[4..8].try_into().unwrap())
    }

    #[test]
    fn a_slot_is_reused_under_another_id() {
        let mut slots = Slots::default();
        let first = begin(&mut slots);
        let first_id = wire_id_of(&slots, first);
        slots.abandon(first);
        let second = begin(&mut slots);
        assert_eq!(first.slot(), second.slot());
        assert_ne!(first, second);
        assert_ne!(first_id, wire_id_of(&slots, second));
        assert!(slots.get(first).is_none());
        assert_eq!(slots.len(), 1);
    }

    #[test]
    fn a_large_buffer_is_reused_only_for_a_value_of_similar_size() {
        let mut slots = Slots::default();
        let [first, similar, small] = [9_000, 8_000, 2_000].map(|len| {
            let op = begin_with(&mut slots, &vec![0; len]);
            let capacity = slots.get(op).unwrap().item.capacity();
            slots.abandon(op);
            capacity
        });
        assert!(similar == first && small < 4_000);
    }

    #[test]
    fn a_result_is_handed_out_once() {
        let mut slots = Slots::default();
        let op = begin(&mut slots);
        assert_eq!(slots.take(op), None);
        slots.finish(op, Err(Error::TableNotFound));
        assert_eq!(slots.take(op), Some(Err(Error::TableNotFound)));
        assert_eq!(slots.take(op), None);
        assert_eq!((slots.len(), slots.bytes()), (0, 0));
    }
}
