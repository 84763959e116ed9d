//! Parks waits, and answers those that have ended. An answer needs the lease and the backups, as that of
//! any read (rule `park-waits-under-lock`).

use ramkeep_wire::data::{Attributes, Item, KeyWait, Op, Status};
use ramkeep_wire::envelope::Header;
use ramkeep_wire::transaction::{Watch, WatchPurpose};
use ramkeep_wire::{KeyHash, Version};

use super::batch::{OperationBatch, exceeds_budget};
use super::replies::{object_response, response};
use crate::state::{
    EndedWait, MutationAnswer, OpenWait, RefusedOp, WaitSubject, WatchedKey, Watcher,
};
use crate::store::ops;

/// Maximum number of ended waits that one batch answers.
const WAITS_PER_BATCH: usize = 512;

impl OperationBatch<'_> {
    pub(super) fn wait(
        &mut self,
        reply: &Header,
        item: &Item<'_>,
        hash: KeyHash,
    ) -> Result<(), RefusedOp> {
        let wait = KeyWait::read(item.value).ok_or(RefusedOp(Status::Invalid))?;
        self.answer_or_park(reply, item, hash, WaitSubject::Key { key: item.key.into(), wait })
    }

    pub(super) fn answer_or_park(
        &mut self,
        reply: &Header,
        item: &Item<'_>,
        hash: KeyHash,
        subject: WaitSubject,
    ) -> Result<(), RefusedOp> {
        let open = OpenWait {
            reply: *reply,
            id: item.id,
            table: item.table,
            hash,
            subject,
            competitors: Vec::new(),
        };
        let is_taken = self.answer_wait(&open, false)
            || self.writer.as_mut().expect("it is locked").waits.park(open, self.waits);
        is_taken.ok_or(RefusedOp(Status::RetryLater))
    }

    /// Answers some of the waits that have ended.
    pub fn answer_waits(&mut self) {
        self.lock();
        let inbox = self.waits;
        for ended in std::iter::from_fn(|| inbox.pop()).take(WAITS_PER_BATCH) {
            let open = match ended {
                EndedWait::Change(open) => open,
                EndedWait::Read { reply, id } => {
                    // A client that is first in the queue retries at once.
                    self.answer_mutation(&reply, id, &MutationAnswer::queued_behind(0));
                    continue;
                }
            };
            if self.output.is_full() {
                self.output.refuse(&open.reply, open.id, Status::RetryLater);
            } else if self.peer.may(Op::Wait, open.table) {
                self.answer_wait(&open, true);
            } else {
                self.output.refuse(&open.reply, open.id, Status::Denied);
            }
            if self
                .writer
                .as_ref()
                .is_some_and(|writer| exceeds_budget(self.work_with_hold(writer)))
            {
                break;
            }
        }
        self.unlock();
    }

    /// Answers a wait if it `has_ended` or its subject has changed. Returns whether it did.
    fn answer_wait(&mut self, open: &OpenWait, has_ended: bool) -> bool {
        match &open.subject {
            WaitSubject::Key { key, wait } => self.answer_key_wait(open, key, *wait, has_ended),
            WaitSubject::Feed(request) => self.answer_feed_wait(open, request, has_ended),
        }
    }

    fn answer_key_wait(
        &mut self,
        open: &OpenWait,
        key: &[u8],
        wait: KeyWait,
        has_ended: bool,
    ) -> bool {
        let writer = self.writer.as_mut().expect("it is locked");
        let peek = Watch { purpose: WatchPurpose::Peek, ..Watch::default() };
        let watcher = Watcher { may_write: false, connection: self.waits };
        let watched = match self.tablets.owned_at(open.table, key, open.hash) {
            Some(owned) => {
                ops::watch(writer, self.store, &self.guard, owned, peek, watcher, self.wall)
            }
            None => Err(self.tablets.refusal(open.table, open.hash)),
        };
        let (mut item, visibility) = match watched {
            Ok((WatchedKey::Object(found, attributes), visibility)) => {
                (object_response(open.id, &found.object, attributes), visibility)
            }
            Ok((WatchedKey::Absent(_), visibility)) => {
                (response(open.id, Status::Absent, &[]), visibility)
            }
            Err(refusal) => {
                self.answer_mutation(&open.reply, open.id, &refusal);
                return true;
            }
        };
        let is_unchanged = item.version == wait.seen;
        if is_unchanged && !has_ended {
            return false;
        }
        if is_unchanged || wait.queued_since.is_some() {
            item.value =
                if is_unchanged || item.version == Version(0) { &[] } else { &open.competitors };
            item.attributes = Attributes { counter: false, ..item.attributes };
        }
        self.output.put(visibility, false, &open.reply, &item);
        true
    }
}
