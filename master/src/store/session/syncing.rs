//! The replies to transactions that wait for the backups' disks.
//!
//! A power failure truncates each log at a different position. A multi-key transaction stays atomic
//! because no process acts on a step that a power failure can undo (rule `sync-each-commit-step`).
//!
//! # Invariants
//! 1. A participant with peers sends its yes vote only when its lock is synced. In a fast commit it
//!    sends an unsynced vote, which counts only when it is confirmed (rule `fast-commit-syncs-locks`).
//! 2. It acknowledges its commit only when that is synced, because the peers then drop their commit
//!    records.
//!
//! # Absent backups
//! A commit does not wait for a slow, failed or missing disk, so its locks may be synced on one
//! backup only. The coordinators do not learn of that, because commits must go on without them. So
//! a power loss may tear a transaction if any backup that crashed during the master's lifetime is
//! still absent.

use ramkeep_wire::data::{Item, Op, ResponseItem, Status};
use ramkeep_wire::envelope::Header;
use ramkeep_wire::transaction::{
    Change, Lock, Participant, Prepare, RecordKind, TransactionId, UNSYNCED_VOTE,
};
use ramkeep_wire::{KeyHash, RpcId, Version};

use super::batch::OperationBatch;
use super::replies::response;
use crate::state::RefusedOp;

impl OperationBatch<'_> {
    /// Runs a prepare, and answers with its vote.
    #[inline(never)]
    pub(super) fn prepare(&mut self, reply: &Header, item: &Item<'_>, hash: KeyHash) {
        let answer = self.mutate(item, hash);
        let is_yes = answer.status == Status::Ok && answer.version > Version(0);
        let locked =
            Prepare::read(item.value).filter(|prepare| is_yes && !prepare.intent.peers.is_empty());
        if locked.is_some_and(|prepare| prepare.intent.change == Change::Read) {
            // A front that has the key in its cache sends no read, from which eviction would learn of the use.
            self.store.uses.record(item.table, hash);
        }
        if let Some(prepare) = locked.filter(|prepare| !prepare.grace_period.is_zero()) {
            self.grant_grace_period(item, &prepare);
        }
        let waits = locked.is_some();
        planted::hook!(VOTE_BEFORE_SYNC => let waits = false);
        if !waits || !self.has_backups() {
            return self.answer_mutation(reply, item.id, &answer);
        }
        let yes = ResponseItem { version: answer.version, ..response(item.id, Status::Ok, &[]) };
        if locked.is_some_and(|prepare| prepare.is_fast) && self.store.durability().has_disks() {
            // A snapshot waits for the locks whose sync is requested.
            let end = self.writer.as_ref().expect("it is locked").log().appended_position();
            self.store.durability().await_sync(end);
            let unsynced = ResponseItem { value: UNSYNCED_VOTE, ..yes };
            return self.output.put(answer.visibility, answer.appended, reply, &unsynced);
        }
        self.answer_when_synced(reply, &yes, answer.appended);
    }

    /// Confirms an unsynced vote once it is synced. A power failure may have taken its lock away.
    pub(super) fn confirm(
        &mut self,
        reply: &Header,
        id: u32,
        participant: &Participant,
    ) -> Result<(), RefusedOp> {
        self.tablets.served(participant.table, &[], participant.hash)?;
        let records = &self.writer.as_ref().expect("it is locked").transactions.records;
        let is_locked = records.has(participant, RecordKind::Lock);
        planted::hook!(CONFIRM_LOST_LOCK => let is_locked = true);
        if !is_locked {
            return Err(RefusedOp(Status::Rejected));
        }
        self.answer_when_synced(reply, &response(id, Status::Ok, &[]), false);
        Ok(())
    }

    /// Grants the requested grace period. Read-only clients get none, as it blocks writers.
    fn grant_grace_period(&mut self, item: &Item<'_>, prepare: &Prepare<'_>) {
        planted::hook!(NO_GRACE_PERIOD => return);
        if self.peer.may(Op::Write, item.table) {
            let first = RpcId(item.rpc.0.saturating_sub(prepare.intent.index.into()));
            let transaction = TransactionId { client: self.caller.client, first };
            let writer = self.writer.as_mut().expect("it is locked");
            writer.transactions.records.grant_grace_period(transaction, prepare.grace_period);
        }
    }

    /// Whether the acknowledgement of this participant's commit must wait for the disks. A
    /// participant without a lock may have been committed by this master a moment ago.
    pub(super) fn commit_needs_sync(&self, participant: &Participant) -> bool {
        planted::hook!(RECEIPT_BEFORE_SYNC => return false);
        let is_alone = || {
            let found = self.store.record(&self.guard, participant, RecordKind::Lock);
            let lock = found.and_then(|found| Lock::read(found.object.value));
            lock.is_some_and(|lock| lock.intent.peers.is_empty())
        };
        self.has_backups() && !(participant.index == 0 && is_alone())
    }

    /// Holds a reply until all that was appended so far is synced.
    pub(super) fn answer_when_synced(
        &mut self,
        reply: &Header,
        item: &ResponseItem<'_>,
        appended: bool,
    ) {
        let writer = self.writer.as_ref().expect("it is locked");
        let position = writer.log().appended_position();
        self.store.durability().await_sync(position);
        self.output.status = item.status;
        self.syncing.push(position, appended, reply, item);
    }

    pub(super) fn has_backups(&self) -> bool {
        let writer = self.writer.as_ref().expect("it is locked");
        writer.log().is_replicated()
    }
}
