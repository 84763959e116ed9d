//! The prepare: locks a key for a transaction, and logs its vote. The only key of a transaction needs
//! no lock, and can change at once.
//!
//! # Invariants
//! 1. A prepare that takes a lock never waits for one, so transactions cannot deadlock.
//! 2. Everything that can refuse the change is checked here. The lock holds the new value, and with
//!    it the memory that the commit needs (rule `commit-cannot-be-refused`).
//! 3. An add is computed when no other transaction has the key locked, and its lock holds the sum
//!    (rule `add-to-committed-value`).

use ramkeep_wire::data::{Addition, Item, Op, Status};
use ramkeep_wire::transaction::{Change, Intent, Lock, Prepare, RecordKind, Shrinks};
use ramkeep_wire::{Version, WallTime};

use super::commit::adds_wait;
use super::decide::new_record;
use super::overdraft::admit_lock;
use super::{Mutation, MutationResult, ObjectContent};
use crate::state::{MutationAnswer, Owned, RefusedOp, WallClock, mode_of};

/// The operation whose rights an item needs.
#[inline]
pub(crate) fn rights_of(item: &Item<'_>) -> Op {
    match item.op {
        Op::Prepare => match Prepare::read(item.value) {
            Some(prepare) if prepare.intent.change == Change::Read => Op::Read,
            Some(prepare) if prepare.is_add => Op::Increment,
            _ => Op::Write,
        },
        op => op,
    }
}

impl Mutation<'_> {
    #[inline(never)]
    pub(super) fn prepare(&mut self, item: &Item<'_>, wall: WallClock<'_>) -> MutationResult {
        const INVALID: RefusedOp = RefusedOp(Status::Invalid);
        let prepare = Prepare::read(item.value).ok_or(INVALID)?;
        let mut intent = prepare.intent;
        let call = self.call.filter(|_| item.attributes.fit(intent.value));
        let call = call.ok_or(INVALID)?;
        let participant = call.participant(self.owned, intent.index).ok_or(INVALID)?;
        if !self.has_turn(&prepare, wall)? || self.is_rejected() {
            return Err(RefusedOp(Status::Rejected));
        }
        let sum_bytes;
        if prepare.is_add {
            sum_bytes = match self.sum(Addition::read(intent.value).ok_or(INVALID)?) {
                Ok(sum) => sum.to_le_bytes(),
                Err(failure) => return Ok(failure),
            };
            intent.value = &sum_bytes;
        }
        let counter = item.attributes.counter || prepare.is_add;
        let given = item.attributes.ttl.map(|ttl| wall.now() + ttl);
        if prepare.commits {
            return self.commit_at_once(&intent, counter, given);
        }
        let growth =
            if intent.change.writes() { self.admit(intent.value, prepare.shrinks)? } else { 0 };
        let lock = Lock {
            seen: self.current.map_or(Version(0), |old| old.version),
            expiry: self.deadline(intent.change, given)?,
            growth: growth as u32,
            counter,
            key: self.owned.key(),
            intent,
        };
        planted::hook!(READS_TAKE_NO_LOCK if intent.change == Change::Read => return Ok(self.vote_without_lock()));
        let writer = &mut *self.writer;
        let key = participant.key(RecordKind::Lock);
        let mut value = Vec::with_capacity(item.key.len() + item.value.len() + 32);
        lock.write(&mut value);
        let is_reserved = admit_lock(writer, &participant, &lock, value.len(), prepare.shrinks)?;
        let owned = Owned::of_record(&participant, &key);
        let version = writer.log().safe_version();
        let record = new_record(writer.log(), owned, &value, is_reserved);
        let completion = Some(call.completion(self.owned, version, None));
        let end = writer.append_object(self.guard, owned, record, None, completion)?;
        Ok(MutationAnswer::appended(version, writer.ack_visibility(end)))
    }

    /// Whether no other transaction goes first on this key. Refuses an add that waits for its turn instead.
    fn has_turn(&mut self, prepare: &Prepare<'_>, wall: WallClock<'_>) -> Result<bool, RefusedOp> {
        let location = self.owned.location();
        let transactions = &mut self.writer.transactions;
        if prepare.is_add && prepare.commits && adds_wait(prepare.priority) {
            planted::hook!(ADD_IGNORES_LOCK => return Ok(true));
            return transactions.admit_plain(location, wall.now()).map(|()| true);
        }
        let mode = mode_of(prepare.intent.change, self.rules, !prepare.commits);
        Ok(transactions.takes_turn(location, mode, prepare.priority, wall))
    }

    /// The mistake of a planted fault.
    fn vote_without_lock(&self) -> MutationAnswer {
        MutationAnswer::new(Status::Ok, Version(1), self.unchanged(Status::Ok).visibility)
    }

    /// Applies the change of a transaction's only key. `given` is the deadline of the request.
    fn commit_at_once(
        &mut self,
        intent: &Intent<'_>,
        counter: bool,
        given: Option<WallTime>,
    ) -> MutationResult {
        if intent.change == Change::Remove {
            let removed = self.remove()?;
            // An absent key has version 0, which would be a vote of no.
            return Ok(MutationAnswer { version: removed.version.max(Version(1)), ..removed });
        }
        let growth = self.admit(intent.value, Shrinks::default())?;
        let expiry = self.deadline(intent.change, given)?;
        let content =
            ObjectContent { value: intent.value, counter, expiry, ..ObjectContent::default() };
        // As with a lock, a full master takes a value that is no longer, even with a new deadline.
        self.append(content, None, growth == 0)
    }

    /// The deadline of the object that a change writes. `given` is that of the request.
    fn deadline(
        &mut self,
        change: Change,
        given: Option<WallTime>,
    ) -> Result<Option<WallTime>, RefusedOp> {
        match self.current {
            Some(old) if change == Change::WriteKeepingTtl && old.expiry.is_some() => {
                self.writer.verify(self.guard, old.reference)?;
                Ok(old.expiry)
            }
            _ => Ok(given),
        }
    }
}
