//! What masters need to end transactions without their clients: the old records, and the votes.
//!
//! # Invariants
//! 1. A participant is called gone only when its prepare can never run: the log has a result for
//!    it, its client has finished the call, or the client's lease has ended (SAFETY 67).

use std::time::Duration;

use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::transaction::{Lock, Participant, RecordKind, Vote, Votes};
use ramkeep_wire::{LogPosition, TableId};

use crate::mutants;
use crate::store::{Store, Writer};

impl Store {
    /// The number of the next record. `None` if there is no lock and no commit record.
    #[must_use]
    pub fn next_record(&self) -> Option<u64> {
        let records = &self.writer().transactions.records;
        (!records.is_empty()).then_some(records.next)
    }

    /// Takes `time` from the patience that large commits have asked for.
    pub fn spend_patience(&self, time: Duration) {
        self.writer().transactions.records.spend_patience(time);
    }

    /// The records of served keys whose numbers are below `number`, unless their clients have time left.
    #[must_use]
    pub fn records_before(&self, number: u64) -> Vec<(Participant, RecordKind)> {
        let writer = self.writer();
        let tablets = self.tablets();
        let records = &writer.transactions.records;
        let old = records.older_than(number).copied();
        let old = old.filter(|(one, _)| !records.has_patience(one.transaction));
        old.filter(|(one, _)| tablets.owned_at(one.table, &[], one.hash).is_some()).collect()
    }

    /// The [peers](Participant::peers) that tell what becomes of a record, unless it has ended or
    /// waits for a repair.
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

    /// Asks the backups to sync all that the log has. Returns where that ends.
    #[must_use]
    pub fn await_sync(&self) -> LogPosition {
        let writer = self.writer();
        let end = writer.log.appended_position();
        self.durability().await_sync(end);
        end
    }

    /// The votes of participants. They count only if the master lease is held afterwards, and once
    /// they are synced (SAFETY 75).
    #[must_use]
    pub fn votes(&self, participants: &[Participant]) -> Votes {
        let mut writer = self.writer();
        let tablets = self.tablets();
        let may_append = self.write_refusal().is_none();
        let vote = |one: &Participant| match tablets.owned_at(one.table, &[], one.hash) {
            Some(_) => writer.vote(one, may_append),
            None => Some(Vote::Elsewhere),
        };
        let votes = participants.iter().map(vote).collect();
        let at = writer.log.appended_position();
        self.durability().await_sync(at);
        let durable = match mutants::CONFIRM_BEFORE_SYNC.is_planted() {
            true => self.durability().position(),
            false => self.durability().synced_position(),
        };
        Votes { votes, at, durable }
    }

    /// Lets these tables take no new locks. Returns whether none of their records is left, so that
    /// a drop tears no transaction (SAFETY 71).
    pub fn close_tables(&self, tables: &[TableId]) -> bool {
        let mut writer = self.writer();
        let tablets = self.tablets();
        let records = &mut writer.transactions.records;
        let is_open = |(one, _): &(Participant, RecordKind)| {
            tables.contains(&one.table) && tablets.tablet_of(one.table, one.hash).is_some()
        };
        let are_left = records.older_than(u64::MAX).any(is_open);
        if are_left {
            records.closing.extend(tables);
        }
        !are_left || mutants::DROP_IGNORES_LOCKS.is_planted()
    }
}

impl Writer {
    fn vote(&mut self, participant: &Participant, may_append: bool) -> Option<Vote> {
        let records = &self.transactions.records;
        if records.has(participant, RecordKind::Commit) {
            return Some(Vote::Committed);
        }
        if records.has(participant, RecordKind::Lock) {
            return Some(Vote::Locked);
        }
        if let Some(veto) = self.completions.veto(participant)
            && !mutants::GONE_WITHOUT_VETO.is_planted()
        {
            let entry = may_append.then_some(NewEntry::Completion(veto))?;
            let end = self.append(&[entry], 0, 0).ok()?.end;
            let slot = Some(self.log.head_slot());
            self.completions.replayed(&veto, end, slot);
        }
        Some(Vote::Gone)
    }
}
