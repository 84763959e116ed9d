//! The prepare: locks a key for a transaction, and logs its vote. The only key of a transaction needs
//! no lock, and can change at once.
//!
//! # Invariants
//! 1. A prepare never waits for a lock, so transactions cannot deadlock.
//! 2. Everything that can refuse the change is checked here. The lock holds the new value, and with
//!    it the memory that the commit needs (SAFETY 70).

use ramkeep_wire::data::{Item, Op, Status};
use ramkeep_wire::transaction::{Change, Intent, Lock, Prepare, RecordKind, Shrinks};
use ramkeep_wire::{Version, WallTime};

use super::decide::new_record;
use super::overdraft::admit_lock;
use super::{Mutation, MutationResult, ObjectContent};
use crate::state::{MutationAnswer, Owned, RefusedOp, WallClock};

/// The operation whose rights an item needs.
#[inline]
pub(crate) fn rights_of(item: &Item<'_>) -> Op {
    match item.op {
        Op::Prepare => match Prepare::read(item.value) {
            Some(prepare) if prepare.intent.change == Change::Read => Op::Read,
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
        let intent = prepare.intent;
        let call = self.call.filter(|_| item.attributes.fit(intent.value));
        let call = call.ok_or(INVALID)?;
        let participant = call.participant(self.owned, intent.index).ok_or(INVALID)?;
        let location = self.owned.location();
        if !self.writer.transactions.takes_turn(location, intent.change, prepare.priority, wall)
            || self.is_rejected()
        {
            return Err(RefusedOp(Status::Rejected));
        }
        let given = item.attributes.ttl.map(|ttl| wall.now() + ttl);
        if prepare.commits {
            return self.commit_at_once(&intent, item.attributes.counter, given);
        }
        let growth =
            if intent.change.writes() { self.admit(intent.value, prepare.shrinks)? } else { 0 };
        let lock = Lock {
            seen: self.current.map_or(Version(0), |old| old.version),
            expiry: self.deadline(intent.change, given)?,
            growth: growth as u32,
            counter: item.attributes.counter,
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
