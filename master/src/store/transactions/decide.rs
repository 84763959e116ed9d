//! Applies the decision of a transaction to one key.
//!
//! # Invariants
//! 1. A commit appends its record, its change and the end of its lock in this order, and can go on
//!    after each. The change applies only to the version that was locked, so it applies once.
//! 2. A commit is never refused for memory or quota. The lock has held both (SAFETY 70).

use ramkeep_memory::Guard;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{NewEntry, Object};
use ramkeep_wire::transaction::{Change, Decision, Lock, Participant, RecordKind};
use ramkeep_wire::{LogPosition, Version};

use crate::mutants;
use crate::store::answer::{RefusedOp, Shown};
use crate::store::ops::ObjectContent;
use crate::store::writer::{Appending, CurrentObject};
use crate::store::{Owned, Store, Writer};

/// A committed change that is not durable yet. After a crash, its lock makes the same change again
/// (SAFETY 90).
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct CertainChange {
    /// Where it ends in the log.
    pub(in crate::store) end: LogPosition,
    /// Whether all else is durable that a read of it reveals: the lock, and earlier removals.
    pub(in crate::store) basis: Shown,
}

impl Store {
    /// Applies a decision. Returns false if that is not possible now.
    pub fn decide(&self, participant: &Participant, decision: Decision) -> bool {
        let guard = self.pin();
        let decided = self.writer().decide(self, &guard, participant, decision);
        decided.is_ok()
    }
}

impl Writer {
    /// Applies a decision. One that has been applied changes nothing.
    pub(in crate::store) fn decide(
        &mut self,
        store: &Store,
        guard: &Guard,
        participant: &Participant,
        decision: Decision,
    ) -> Result<Option<CertainChange>, RefusedOp> {
        let tablets = store.tablets();
        let Participant { table, hash, .. } = *participant;
        let Some(place) = tablets.owned_at(table, &[], hash) else {
            return Err(RefusedOp(tablets.refusal(table, hash).status));
        };
        if store.write_refusal().is_some() {
            return Err(RefusedOp(Status::RetryLater));
        }
        let records = &self.transactions.records;
        let is_recorded = records.has(participant, RecordKind::Commit);
        let mut certain = None;
        if records.has(participant, RecordKind::Lock) {
            // Corrupt memory can hide a record until its repair.
            let found = store.record(guard, participant, RecordKind::Lock);
            let found = found.ok_or(RefusedOp(Status::RetryLater))?;
            self.verify(guard, found.reference)?;
            match (decision, is_recorded) {
                (Decision::Forget, false) => return Ok(None),
                (Decision::Abort, false) => {}
                _ => {
                    let lock = Lock::read(found.object.value).ok_or(RefusedOp(Status::Invalid))?;
                    if !is_recorded {
                        self.record_commit(guard, participant, lock.intent.peers)?;
                    }
                    let locked = store.durability().entry(found.reference.slot(), found.end());
                    certain = self.apply(guard, place.with_key(lock.key), &lock, locked)?;
                }
            }
            self.end_record(participant, RecordKind::Lock, &CurrentObject::of(&found))?;
        }
        if decision == Decision::Forget
            && let Some(found) = store.record(guard, participant, RecordKind::Commit)
        {
            self.end_record(participant, RecordKind::Commit, &CurrentObject::of(&found))?;
        }
        Ok(certain)
    }

    /// Notes that a participant has committed, for the peers that are still locked (SAFETY 68).
    fn record_commit(
        &mut self,
        guard: &Guard,
        participant: &Participant,
        peers: &[u8],
    ) -> Result<(), RefusedOp> {
        if peers.is_empty() || mutants::COMMIT_LEAVES_NO_RECORD.is_planted() {
            return Ok(());
        }
        let key = participant.key(RecordKind::Commit);
        let owned = Owned::of_record(participant, &key);
        let record = self.new_record(owned, peers, true);
        self.append_object(guard, owned, record, None, None)?;
        Ok(())
    }

    /// The entry of a new record.
    pub(in crate::store) fn new_record<'a>(
        &self,
        owned: Owned<'a>,
        value: &'a [u8],
        is_paid: bool,
    ) -> Appending<'a> {
        Appending {
            entry: NewEntry::Object(Object {
                table: owned.table(),
                version: self.log.safe_version(),
                expiry: None,
                counter: false,
                replaces: None,
                key: owned.key(),
                value,
            }),
            value_len: value.len(),
            is_paid,
        }
    }

    /// Makes the change of a lock. `locked` tells whether that lock is durable.
    fn apply(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        lock: &Lock<'_>,
        locked: Shown,
    ) -> Result<Option<CertainChange>, RefusedOp> {
        if self.adoptions.active.is_some() {
            self.claim(guard, owned, true)?;
        }
        let current = self.current(guard, owned);
        if current.map_or(Version(0), |old| old.version) != lock.seen {
            return Ok(None);
        }
        match (lock.intent.change, current) {
            (Change::Read, _) | (Change::Remove, None) => Ok(None),
            (Change::Remove, Some(old)) => {
                let basis = match mutants::OWN_REMOVAL_SHOWS_OTHERS.is_planted() {
                    true => locked,
                    false => locked.and(self.log.durability().miss()),
                };
                let removed = self.remove_object(None, owned, &old)?;
                Ok(removed.err().map(|end| CertainChange { end, basis }))
            }
            (Change::Write | Change::WriteKeepingTtl, _) => {
                let content = ObjectContent {
                    value: lock.intent.value,
                    counter: lock.counter,
                    expiry: lock.expiry,
                    version: None,
                };
                let written = self.put_locked(guard, owned, content)?;
                // Any other version depends on the master, and the next one may give a lower.
                let is_certain = current.is_some_and(|old| written.version == old.version.next())
                    || mutants::SHOW_UNCERTAIN_VERSION.is_planted();
                let end = written.shown.err().filter(|_| is_certain);
                Ok(end.map(|end| CertainChange { end, basis: locked }))
            }
        }
    }

    fn end_record(
        &mut self,
        participant: &Participant,
        kind: RecordKind,
        record: &CurrentObject,
    ) -> Result<(), RefusedOp> {
        let key = participant.key(kind);
        let owned = Owned::of_record(participant, &key);
        self.bury(None, owned, record).map(drop)
    }
}
