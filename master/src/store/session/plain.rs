//! The plain operations on one key: reads, which take no lock, and mutations.

use std::sync::Arc;

use ramkeep_wire::KeyHash;
use ramkeep_wire::data::{Attributes, Item, Op, ResponseItem, Status};
use ramkeep_wire::envelope::{Header, checksum_of_tail};
use ramkeep_wire::limits::LARGE_VALUE;

use super::batch::OperationBatch;
use super::replies::{object_response, response};
use crate::log::Visibility;
use crate::state::{MutationAnswer, Owned, RefusedOp, WallClock};
use crate::store::expiry;
use crate::store::ops::{self, rights_of};

impl OperationBatch<'_> {
    #[inline]
    pub(super) fn read(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        // The locks come before the lookup. In the other order, a commit could apply and unlock in
        // between, and the read would return the old value.
        let is_changing = self.store.locks.may_have(hash) && self.is_changing(item, hash);
        if self.tablets.is_adopting && !is_changing && self.read_adopted(reply, item, hash) {
            return;
        }
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return self.redirect(reply, item, hash);
        };
        if is_changing {
            return self.output.refuse(reply, item.id, Status::RetryLater);
        }
        self.store.uses.record(item.table, hash);
        if !self.answer_read(reply, item.id, owned, self.wall) {
            self.read_overdue(reply, item.id, owned);
        }
    }

    #[cold]
    pub(super) fn redirect(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        self.answer_mutation(reply, item.id, &self.tablets.refusal(item.table, hash));
    }

    /// Renews an object and answers with it. A completion holds no value, so a repeated touch is
    /// answered by a read. It renews nothing: a late duplicate must not change the object.
    #[inline(never)]
    pub(super) fn touch(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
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
        let attributes = Attributes { ttl: item.attributes.ttl, counter: object.counter };
        let touched = object_response(item.id, &object, attributes);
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
        let mut found = read.object.map(|object| (object, wall.attributes(&object)));
        planted::hook!(EXPIRE_UNLOGGED => found.take_if(|(_, attributes)| attributes.is_none()));
        let item = match found {
            Some((object, Some(attributes))) => object_response(id, &object, attributes),
            Some((_, None)) => return false,
            None if self.has_lost(owned) => {
                self.output.refuse(reply, id, Status::WrongServer);
                return true;
            }
            None => response(id, Status::Absent, &[]),
        };
        // Other workers must not wait for the writer while this one sends.
        if item.value.len() >= LARGE_VALUE
            && self.writer.is_none()
            && let (Some(direct), Visibility::Now(durable)) = (self.direct, read.visibility)
            && self.output.send(durable, direct, reply, item)
        {
            // The earlier replies have left with this one, under a lease that was checked for them.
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
        planted::hook!(MISS_IGNORES_DROP => return false);
        let now = self.store.tablets();
        let table = owned.table();
        let hash = owned.hash();
        !Arc::ptr_eq(&now, &self.tablets)
            && now.tablet_of(table, hash) != self.tablets.tablet_of(table, hash)
    }

    /// Removes an overdue object and reads again. The miss waits for the tombstone (rule `expire-by-tombstone`).
    #[cold]
    pub(super) fn read_overdue(&mut self, reply: &Header, id: u32, owned: Owned<'_>) {
        self.lock();
        let writer = self.writer.as_mut().expect("just locked");
        // One reading of the clock serves both steps, so a new object cannot expire between them.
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

    #[inline(never)]
    pub(super) fn mutate(&mut self, item: &Item<'_>, hash: KeyHash) -> MutationAnswer {
        // The checksum of a large value follows from that of its envelope, which saves a pass over
        // it under the lock.
        let fills_envelope = item.value.len() >= LARGE_VALUE.max(self.verified.len() / 2);
        let value_sum =
            fills_envelope.then(|| checksum_of_tail(self.verified, item.value)).flatten();
        self.lock();
        let writer = self.writer.as_mut().expect("just locked");
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return self.tablets.refusal(item.table, hash);
        };
        if self.store.is_outdated(self.begun) {
            return MutationAnswer::refused(Status::RetryLater);
        }
        // A call that has already run gets its result, even if the client has lost the right since.
        let gate = if self.peer.may(rights_of(item), item.table) {
            self.store.write_refusal()
        } else {
            Some(Status::Denied)
        };

        writer.call(owned, self.caller, item, gate, self.wall, |writer, call| {
            ops::mutate(writer, call, &self.guard, owned, item, value_sum, self.wall)
        })
    }

    #[inline]
    pub(super) fn answer_mutation(&mut self, reply: &Header, id: u32, answer: &MutationAnswer) {
        let counter = answer.counter.map(i64::to_le_bytes);
        let value = counter.as_ref().map_or(&[][..], |bytes| &bytes[..]);
        let item = ResponseItem { version: answer.version, ..response(id, answer.status, value) };
        self.output.put(answer.visibility, answer.appended, reply, &item);
    }
}
