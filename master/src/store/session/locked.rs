//! The operations that access locks or sorted indexes. They hold the writer's lock, although most
//! of them change no object.

use ramkeep_wire::data::{Attributes, Item, Op, ResponseItem, Status};
use ramkeep_wire::envelope::Header;
use ramkeep_wire::transaction::{Decision, Participant, Watch, WatchPurpose};
use ramkeep_wire::{KeyHash, Version};

use super::batch::OperationBatch;
use super::replies::{object_response, response};
use crate::log::Visibility;
use crate::state::{ParkedRead, ReaderKind, RefusedOp, WatchedKey, Watcher};
use crate::store::ops;
use crate::store::ranges::range_page;

impl OperationBatch<'_> {
    /// Whether a key that the filter does not rule out is locked for a change.
    #[cold]
    pub(super) fn is_changing(&mut self, item: &Item<'_>, hash: KeyHash) -> bool {
        self.lock();
        let writer = self.writer.as_mut().expect("just locked");
        writer.transactions.blocks_read((item.table, hash), ReaderKind::Plain, self.wall)
    }

    /// Runs an operation that needs the lock, and is no mutation of one key.
    #[inline(never)]
    pub(super) fn run_locked(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        self.lock();
        let ran = match item.op {
            _ if !self.peer.may(item.op, item.table) => Err(RefusedOp(Status::Denied)),
            Op::Watch => self.watch(reply, item, hash),
            Op::Decide => self.decide(reply, item),
            Op::Wait => self.wait(reply, item, hash),
            Op::Follow => self.follow(reply, item),
            Op::Changes => self.wait_for_changes(reply, item),
            Op::Usage => self.usage(reply, item),
            _ => self.range(reply, item),
        };
        if let Err(RefusedOp(status)) = ran {
            self.output.refuse(reply, item.id, status);
        }
    }

    fn watch(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) -> Result<(), RefusedOp> {
        let watch = Watch::read(item.value).ok_or(RefusedOp(Status::Invalid))?;
        if watch.purpose == WatchPurpose::Clock {
            self.tell_time(reply, item, hash);
            return Ok(());
        }
        let writer = self.writer.as_mut().expect("it is locked");
        let may_write = self.peer.may(Op::Write, item.table);
        let watcher = Watcher { may_write, connection: self.waits };
        let watched = match self.tablets.owned_at(item.table, item.key, hash) {
            Some(owned) => {
                ops::watch(writer, self.store, &self.guard, owned, watch, watcher, self.wall)
            }
            None => Err(self.tablets.refusal(item.table, hash)),
        };
        match &watched {
            Ok((found, visibility)) if watch.purpose == WatchPurpose::Date => {
                self.date_buffer.clear();
                let dates = writer.transactions.absences.dates(writer.log(), found, hash);
                dates.write(&mut self.date_buffer);
                if let WatchedKey::Object(found, _) = found {
                    self.date_buffer.extend_from_slice(found.object.value);
                }
                let dated = ResponseItem {
                    version: Version(1),
                    ..response(item.id, Status::Ok, &self.date_buffer)
                };
                self.output.put(self.decided.visibility(*visibility), false, reply, &dated);
            }
            Ok((WatchedKey::Object(found, attributes), visibility)) => {
                let object = found.object;
                let len = (object.value.len() as u32).to_le_bytes();
                let (value, attributes) = match watch.purpose {
                    WatchPurpose::Read | WatchPurpose::Date | WatchPurpose::Peek => {
                        (object.value, *attributes)
                    }
                    WatchPurpose::Validate | WatchPurpose::Clock => (&[][..], Attributes::NONE),
                    WatchPurpose::Measure => (&len[..], Attributes::NONE),
                };
                let found = ResponseItem { value, ..object_response(item.id, &object, attributes) };
                self.output.put(self.decided.visibility(*visibility), false, reply, &found);
            }
            Ok((WatchedKey::Absent(token), visibility)) => {
                let absent = response(item.id, Status::Absent, token);
                self.output.put(self.decided.visibility(*visibility), false, reply, &absent);
            }
            &Err(refusal) => {
                let reservations = &mut writer.transactions.reservations;
                let location = (item.table, hash);
                let read = || ParkedRead::new(reply, item.id, self.waits);
                let park = |ahead| {
                    reservations.park(location, watch.priority.ticket, ahead, read, self.wall.now())
                };
                if !refusal.ahead().is_some_and(park) {
                    self.answer_mutation(reply, item.id, &refusal);
                }
            }
        }
        Ok(())
    }

    /// Answers with the wall clock. That shows no object, so it waits for no lock and no backup.
    fn tell_time(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        if self.tablets.owned_at(item.table, item.key, hash).is_none() {
            return self.redirect(reply, item, hash);
        }
        let time = self.wall.now().0.to_le_bytes();
        let answer = ResponseItem { version: Version(1), ..response(item.id, Status::Ok, &time) };
        self.output.put(Visibility::UNCONDITIONAL, false, reply, &answer);
    }

    /// Applies a decision, which only the transaction's client may send. The reply confirms that
    /// the decision is durable, even if a master applied it first.
    fn decide(&mut self, reply: &Header, item: &Item<'_>) -> Result<(), RefusedOp> {
        let named = Participant::of_key(item.table, item.key).zip(Decision::read(item.value));
        let ((participant, _), decision) = named.ok_or(RefusedOp(Status::Invalid))?;
        if participant.transaction.client != self.caller.client {
            return Err(RefusedOp(Status::Denied));
        }
        if decision == Decision::Confirm {
            return self.confirm(reply, item.id, &participant);
        }
        let needs_sync = decision == Decision::Commit && self.commit_needs_sync(&participant);
        let writer = self.writer.as_mut().expect("it is locked");
        if let Some(change) = ops::decide(writer, self.store, &self.guard, &participant, decision)?
        {
            self.decided.record(change, self.store.durability());
        }
        if needs_sync {
            self.answer_when_synced(reply, &response(item.id, Status::Ok, &[]), false);
            return Ok(());
        }
        let visibility = match decision {
            Decision::Commit => writer.ack_visibility(writer.log().appended_position()),
            // Nothing depends on these replies, so they need not delay later ones.
            _ => Visibility::UNCONDITIONAL,
        };
        self.output.put(visibility, false, reply, &response(item.id, Status::Ok, &[]));
        Ok(())
    }

    fn range(&mut self, reply: &Header, item: &Item<'_>) -> Result<(), RefusedOp> {
        let writer = self.writer.as_mut().expect("it is locked");
        let page = range_page(writer, self.store, &self.guard, &self.tablets, item, self.wall)?;
        let end = writer.log().appended_position();
        let mut visibility = self.store.durability().visibility(end);
        planted::hook!(RANGE_BEFORE_DURABLE => visibility = Visibility::UNCONDITIONAL);
        self.output.put(visibility, false, reply, &response(item.id, Status::Ok, &page));
        Ok(())
    }
}
