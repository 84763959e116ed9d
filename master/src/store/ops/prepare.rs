//! The prepare: locks a key for a transaction, and logs its vote.
//!
//! # Invariants
//! 1. A prepare never waits for a lock, so transactions cannot deadlock.
//! 2. Everything that can refuse the change is checked here. The lock holds the new value, and with
//!    it the memory that the commit needs (SAFETY 70).

use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{Item, Op, Status};
use ramkeep_wire::transaction::{Change, Intent, Lock, Priority, RecordKind};
use ramkeep_wire::{Version, WallTime};

use super::{Mutation, MutationResult};
use crate::mutants;
use crate::store::answer::{MutationAnswer, RefusedOp};
use crate::store::{Owned, WallClock};

/// Locks that add no data may take one in so many bytes of the memory beyond the capacity. So a
/// transaction can remove and overwrite objects of a full master.
const BEYOND_PART: u64 = 256;

fn read(value: &[u8]) -> Option<(Priority, Intent<'_>)> {
    let mut reader = Reader(value);
    Some((Priority::read(&mut reader)?, Intent::read(reader)?))
}

/// The operation whose rights an item needs.
#[inline]
pub(in crate::store) fn rights_of(item: &Item<'_>) -> Op {
    match item.op {
        Op::Prepare => match read(item.value) {
            Some((_, intent)) if intent.change == Change::Read => Op::Read,
            _ => Op::Write,
        },
        op => op,
    }
}

/// Whether a prepare belongs to a commit of several keys.
pub(in crate::store) fn has_peers(prepare: &Item<'_>) -> bool {
    read(prepare.value).is_some_and(|(_, intent)| !intent.peers.is_empty())
}

impl Mutation<'_> {
    #[inline(never)]
    pub(super) fn prepare(&mut self, item: &Item<'_>, wall: WallClock<'_>) -> MutationResult {
        const INVALID: RefusedOp = RefusedOp(Status::Invalid);
        let (priority, intent) = read(item.value).ok_or(INVALID)?;
        let call = self.call.filter(|_| item.attributes.fit(intent.value));
        let call = call.ok_or(INVALID)?;
        let participant = call.participant(self.owned, intent.index).ok_or(INVALID)?;
        let (all, place) = (&mut self.writer.transactions, self.owned.place());
        let is_free = all.records.admits(place, intent.change)
            && (all.reservations.is_empty()
                || all.reservations.take_turn(place, priority, wall.now()));
        if !is_free || self.is_rejected() {
            return Err(RefusedOp(Status::Rejected));
        }
        let writes = matches!(intent.change, Change::Write | Change::WriteKeepingTtl);
        let growth = match writes {
            true => self.admit(intent.value)?,
            false => 0,
        };
        let lock = Lock {
            seen: self.current.map_or(Version(0), |old| old.version),
            expiry: self.deadline(
                intent.change,
                item.attributes.ttl.map(|ttl| wall.now() + ttl),
            )?,
            growth: growth as u32,
            counter: item.attributes.counter,
            key: self.owned.key(),
            intent,
        };
        let (writer, key) = (&mut *self.writer, participant.key(RecordKind::Lock));
        if intent.change == Change::Read && mutants::READS_TAKE_NO_LOCK.is_planted() {
            return Ok(MutationAnswer::new(
                Status::Ok,
                Version(1),
                self.unchanged(Status::Ok).shown,
            ));
        }
        let mut value = Vec::with_capacity(item.key.len() + item.value.len() + 32);
        lock.write(&mut value);
        let held = writer.transactions.records.bytes + value.len() as u64;
        let is_paid = growth == 0 && held <= writer.account.budget() / BEYOND_PART;
        let (owned, version) = (
            Owned::of_record(&participant, &key),
            writer.log.safe_version(),
        );
        let record = writer.new_record(owned, &value, is_paid);
        let completion = Some(call.completion(self.owned, version, None));
        let end = writer.append_object(self.guard, owned, record, None, completion)?;
        Ok(MutationAnswer::appended(version, writer.appended(end)))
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
