//! Runs each call exactly once, and gives the votes with which masters resolve transactions without
//! their clients.
//!
//! # Invariants
//! 1. A call is looked up, run and saved under one hold of the writer's lock.
//! 2. The answer to a call that has run is a read: it waits for what the first run appended, and
//!    for the master lease (rule `reads-need-lease`).
//! 3. A participant is called gone only when its prepare can never run: the log has a result for
//!    it, its client has finished the call, or the client's lease has ended (rule `log-no-vote-first`).

use std::time::Duration;

use ramkeep_memory::Guard;
use ramkeep_wire::data::{Item, Status};
use ramkeep_wire::entry::{Completion, NewEntry};
use ramkeep_wire::order::{RecoveredTablet, TabletGrant};
use ramkeep_wire::transaction::{Lock, Participant, RecordKind, Vote, Votes};
use ramkeep_wire::{LogPosition, TableId, Version, WallTime};

use super::{Store, Writer};
use crate::state::{
    CallAdmission, CallingClient, Fresh, LocatedObject, MutationAnswer, Owned, RefusedOp,
    WallClock, WriteId,
};

impl Writer {
    /// Runs a mutation. A repeated call gets its saved result instead, which counts as a read
    /// (rule `reads-need-lease`). If `gate` is set, new calls are refused with that status.
    #[inline]
    pub(crate) fn call(
        &mut self,
        owned: Owned<'_>,
        caller: CallingClient,
        item: &Item<'_>,
        gate: Option<Status>,
        wall: WallClock<'_>,
        run: impl FnOnce(&mut Self, Option<Fresh>) -> Result<MutationAnswer, RefusedOp>,
    ) -> MutationAnswer {
        let call = match self.completions.admit(caller.client, caller.ack, item.rpc) {
            CallAdmission::Fresh(call) => Some(call),
            CallAdmission::Untracked => None,
            CallAdmission::Known(saved) => {
                // The first run may not be durable yet, and a retry must not reveal it earlier.
                let visibility = self.log.durability().visibility(saved.until);
                let answer = MutationAnswer::new(saved.status, saved.version, visibility);
                return MutationAnswer { counter: saved.counter(), ..answer };
            }
            CallAdmission::Refused(status) => return MutationAnswer::refused(status),
        };
        let written = self.account.cleaning.written;
        // The gate comes after the lookup: a call that has run must not be told that it failed.
        let mut answer = match gate {
            Some(status) => MutationAnswer::refused(status),
            None => run(self, call).unwrap_or_else(MutationAnswer::from),
        };
        self.pace.record_mutation(self.account.cleaning.written - written);
        // Nothing expires while the gate is closed.
        let lacks_room =
            gate.is_none() && matches!(answer.status, Status::OutOfMemory | Status::QuotaExceeded);
        let write = (caller.client, item.rpc, owned.hash());
        if lacks_room && self.awaits_room(write, item, answer.status, wall.now()) {
            answer = MutationAnswer::refused(Status::RetryLater);
        } else {
            self.quotas.end_wait(item.table, write);
        }
        // The client repeats such a call under the same id, and would get a saved `RetryLater` for
        // ever.
        if let Some(call) = call
            && answer.status != Status::RetryLater
        {
            let head = self.log.head_slot();
            self.completions.save(call, owned, &answer, head);
        }
        answer
    }

    /// Tries to get room for a write that has failed with `refusal`. Returns whether it should retry.
    #[cold]
    fn awaits_room(
        &mut self,
        write: WriteId,
        item: &Item<'_>,
        refusal: Status,
        now: WallTime,
    ) -> bool {
        let table = item.table;
        let is_quota = refusal == Status::QuotaExceeded;
        // Overdue objects will soon free memory. A table over its quota does not wait for that,
        // because they may belong to other tables.
        let expires = self.deadlines.expedite(now) && !is_quota;
        if is_quota && self.quotas.awaits_survey(table, write) {
            return true;
        }
        let share = self.quota_share(table).filter(|_| is_quota);
        let Self { evictor, quotas, log, .. } = self;
        if evictor.demand_space(quotas, log, share, item, refusal, now) || expires {
            return true;
        }
        // If there are parts here, the fronts have had their time to evict on all masters.
        share >= Some((item.key.len() + item.value.len()) as u64)
            && quotas.counts(table).parts == 0
            && quotas.evict_elsewhere(table, write)
    }

    /// Prepares for an object that is restored at `version`: logs a safe version above it.
    pub(crate) fn begin_restore(
        &mut self,
        table: TableId,
        version: Version,
    ) -> Result<(), RefusedOp> {
        self.removals.remember_keys(table);
        if version >= self.log.safe_version() {
            self.append(&[NewEntry::SafeVersion(version.next())], 0, 0)?;
            self.log.raise_safe_version(version.next());
        }
        Ok(())
    }

    /// Logs and saves the result of a call that ran on another master, if it may still be retried.
    pub(crate) fn replay_completion(&mut self, completion: &Completion) -> Result<(), RefusedOp> {
        planted::hook!(COMPLETIONS_NOT_REPLAYED => return Ok(()));
        if self.completions.apply_ack(completion) {
            self.append_completion(completion)
        } else {
            Ok(())
        }
    }

    fn append_completion(&mut self, completion: &Completion) -> Result<(), RefusedOp> {
        let end = self.append(&[NewEntry::Completion(*completion)], 0, 0)?.end;
        self.completions.replayed(completion, end, Some(self.log.head_slot()));
        Ok(())
    }

    fn vote(&mut self, participant: &Participant, may_append: bool) -> Option<Vote> {
        let records = &self.transactions.records;
        // A commit that is half applied has both records, and is decided.
        if records.has(participant, RecordKind::Commit) {
            return Some(Vote::Committed);
        }
        if records.has(participant, RecordKind::Lock) {
            return Some(Vote::Locked);
        }
        // The prepare may still be on its way. A logged result makes it vote no, also after a
        // crash.
        let veto = self.completions.veto(participant);
        planted::hook!(GONE_WITHOUT_VETO => let veto = None);
        if let Some(veto) = veto {
            may_append.then(|| self.append_completion(&veto))?.ok()?;
        }
        Some(Vote::Gone)
    }
}

impl Store {
    /// The number of the next record. `None` if there is no lock and no commit record.
    pub fn next_record(&self) -> Option<u64> {
        let records = &self.writer().transactions.records;
        (!records.is_empty()).then_some(records.next_number())
    }

    /// Subtracts `time` from the grace periods of large commits.
    pub fn spend_grace_periods(&self, time: Duration) {
        self.writer().transactions.records.spend_grace_periods(time);
    }

    /// The records of served keys with numbers below `number`, except those in a grace period.
    #[must_use]
    pub fn records_before(&self, number: u64) -> Vec<(Participant, RecordKind)> {
        let writer = self.writer();
        let tablets = self.tablets();
        let old = writer.transactions.records.overdue(number);
        old.filter(|(key, _)| tablets.owned_at(key.table, &[], key.hash).is_some()).collect()
    }

    /// The [peers](Participant::peers) whose votes resolve a record. `None` if the record is
    /// removed or waits for a repair.
    #[must_use]
    pub fn peers_of(&self, participant: Participant, kind: RecordKind) -> Option<Vec<Participant>> {
        let guard = self.pin();
        let found = self.record(&guard, &participant, kind)?;
        self.writer().verify(&guard, found.reference).ok()?;
        let peers = match kind {
            RecordKind::Lock => Lock::read(found.object.value)?.intent.peers,
            RecordKind::Commit => found.object.value,
        };
        Some(participant.peers(peers).collect())
    }

    /// Requests a sync of the whole log on the backups. Returns the log's end.
    #[must_use]
    pub fn await_sync(&self) -> LogPosition {
        let writer = self.writer();
        let end = writer.log.appended_position();
        self.durability().await_sync(end);
        end
    }

    /// The votes of participants. They count only if the master lease is held afterwards, and once
    /// they are synced (rule `sync-each-commit-step`).
    #[must_use]
    pub fn votes(&self, participants: &[Participant]) -> Votes {
        let mut writer = self.writer();
        let tablets = self.tablets();
        let may_append = self.write_refusal().is_none();
        let vote = |key: &Participant| match tablets.owned_at(key.table, &[], key.hash) {
            Some(_) => writer.vote(key, may_append),
            None => Some(Vote::Elsewhere),
        };
        let votes = participants.iter().map(vote).collect();
        let at = writer.log.appended_position();
        self.durability().await_sync(at);
        let mut durable = self.durability().synced_position();
        planted::hook!(CONFIRM_BEFORE_SYNC => durable = self.durability().position());
        Votes { votes, at, durable }
    }

    /// Blocks new locks in these tables. Returns whether none of their records is left, so that a
    /// drop breaks no transaction's atomicity (rule `drop-waits-for-locks`).
    pub fn close_tables(&self, tables: &[TableId]) -> bool {
        let are_closed = self.writer().transactions.records.close_tables(tables, &self.tablets());
        planted::hook!(DROP_IGNORES_LOCKS => return true);
        are_closed
    }

    /// Blocks new locks in the tables of these tablets. Returns the tablets that have no record
    /// (rule `close-before-dropping`).
    ///
    /// A tablet that this master does not serve yet is left out, because a replay or a move may still bring its
    /// records. Only a new tablet has none to bring.
    pub fn close_tablets(&self, tablets: &[RecoveredTablet]) -> Vec<TabletGrant> {
        let records = &mut self.writer().transactions.records;
        let served = self.tablets();
        let mut closed = Vec::new();
        for &RecoveredTablet { range, takeover } in tablets {
            records.block_locks(range.table);
            let is_complete = takeover == LogPosition::ZERO
                || served.owns_range(range.table, range.first, range.last);
            if is_complete && !records.has_any_in(&range) {
                closed.push(range);
            }
        }
        closed
    }

    /// Looks up a participant's lock or commit record.
    pub(crate) fn record<'g>(
        &'g self,
        guard: &'g Guard,
        participant: &Participant,
        kind: RecordKind,
    ) -> Option<LocatedObject<'g>> {
        let key = participant.key(kind);
        self.entries(guard).find(self.index(), Owned::of_record(participant, &key))
    }
}
