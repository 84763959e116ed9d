//! Runs commits in one phase, and answers them.
//!
//! # Invariants
//! 1. A resent commit gets its saved result before its other keys are looked at, because they may have
//!    moved since. A decline is saved too, so no late duplicate runs beside the two phases
//!    (rule `resent-commit-gets-result`).

use ramkeep_wire::KeyHash;
use ramkeep_wire::commit::{Commit, CommitPart};
use ramkeep_wire::data::{Item, Op, ResponseItem, Status};
use ramkeep_wire::envelope::Header;
use ramkeep_wire::transaction::Change;

use super::batch::OperationBatch;
use super::replies::response;
use crate::state::{MutationAnswer, RefusedOp, WallClock};
use crate::store::ops::OnePhase;

impl OperationBatch<'_> {
    #[inline(never)]
    pub(super) fn commit(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        let begins_with_key = |commit: &Commit<'_>| {
            let first = &commit.parts[0].item;
            (first.table, first.key) == (item.table, item.key)
        };
        let Some(commit) = Commit::read(item.value).filter(begins_with_key) else {
            return self.output.refuse(reply, item.id, Status::Invalid);
        };
        let mut versions = Vec::with_capacity(commit.parts.len() * size_of::<u64>());
        let answer = self.call_commit(item, hash, &commit, &mut versions);
        let result =
            ResponseItem { version: answer.version, ..response(item.id, answer.status, &versions) };
        let is_fast = commit.is_fast;
        planted::hook!(COMMIT_BEFORE_SYNC => let is_fast = true);
        if answer.status == Status::Ok && !is_fast && self.has_backups() {
            self.answer_when_synced(reply, &result, answer.appended);
        } else {
            self.output.put(answer.visibility, answer.appended, reply, &result);
        }
    }

    fn call_commit(
        &mut self,
        item: &Item<'_>,
        hash: KeyHash,
        commit: &Commit<'_>,
        versions: &mut Vec<u8>,
    ) -> MutationAnswer {
        self.lock();
        let writer = self.writer.as_mut().expect("just locked");
        let Some(owned) = self.tablets.owned_at(item.table, item.key, hash) else {
            return self.tablets.refusal(item.table, hash);
        };
        if self.store.is_outdated(self.begun) {
            return MutationAnswer::refused(Status::RetryLater);
        }
        let is_allowed = commit.parts.iter().all(|CommitPart { change, item }| {
            self.peer.may(if *change == Change::Read { Op::Read } else { item.op }, item.table)
        });
        let gate = if is_allowed { self.store.write_refusal() } else { Some(Status::Denied) };
        let now = self.wall.now();
        let wall = WallClock(&|| now);
        let one_phase = OnePhase {
            commit,
            store: self.store,
            tablets: &self.tablets,
            guard: &self.guard,
            wall,
        };
        planted::hook!(DECLINE_BEFORE_SAVED_RESULT if !owns_all(&one_phase) => return MutationAnswer::refused(Status::NeedsTwoPhases));
        writer.call(owned, self.caller, item, gate, wall, |writer, call| {
            one_phase.run(writer, call.ok_or(RefusedOp(Status::Invalid))?, versions)
        })
    }
}

fn owns_all(one_phase: &OnePhase<'_>) -> bool {
    let OnePhase { commit, tablets, .. } = one_phase;
    commit.parts.iter().all(|part| tablets.owned(part.item.table, part.item.key).is_some())
}
