//! Applies the decision of a transaction to one key.
//!
//! # Invariants
//! 1. A commit appends its record, its change and its lock's tombstone in this order, and can
//!    resume after each. The change applies only to the locked version, so it applies once.
//! 2. A commit is never refused for memory or quota. The lock has held both (rule `commit-cannot-be-refused`).

use ramkeep_memory::Guard;
use ramkeep_wire::data::{RejectRules, Status};
use ramkeep_wire::entry::{NewEntry, Object};
use ramkeep_wire::transaction::{Change, Decision, Lock, Participant, RecordKind};
use ramkeep_wire::{LogPosition, Version};

use super::{Mutation, ObjectContent};
use crate::log::{Log, Visibility};
use crate::state::{ChangeSource, Owned, RefusedOp};
use crate::store::engine::{CurrentObject, PendingObject, Store, Writer, copy_if_adopted};

/// A committed change that is not durable yet. After a crash, its lock makes the same change again
/// (rule `show-only-repeatable-commits`).
#[derive(Clone, Copy, Debug)]
pub(crate) struct CertainChange {
    /// The end of the change in the log.
    pub(crate) end: LogPosition,
    /// The durability of the other entries that a read reveals: the lock, and earlier removals.
    pub(crate) basis: Visibility,
}

/// Applies a decision. Idempotent.
pub(crate) fn decide(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    participant: &Participant,
    decision: Decision,
) -> Result<Option<CertainChange>, RefusedOp> {
    let location = store.tablets().served(participant.table, &[], participant.hash)?;
    if store.write_refusal().is_some() {
        return Err(RefusedOp(Status::RetryLater));
    }
    let records = &writer.transactions.records;
    let is_recorded = records.has(participant, RecordKind::Commit);
    let mut certain = None;
    if records.has(participant, RecordKind::Lock) {
        // Corrupt memory can hide a record until its repair.
        let found = store.record(guard, participant, RecordKind::Lock);
        let found = found.ok_or(RefusedOp(Status::RetryLater))?;
        writer.verify(guard, found.reference)?;
        match (decision, is_recorded) {
            (Decision::Forget, false) | (Decision::Confirm, _) => return Ok(None),
            (Decision::Abort, false) => {}
            _ => {
                let lock = Lock::read(found.object.value).ok_or(RefusedOp(Status::Invalid))?;
                if !is_recorded {
                    record_commit(writer, guard, participant, lock.intent.peers)?;
                }
                let locked = store.durability().entry(found.reference.slot(), found.end());
                certain = apply(writer, guard, location.with_key(lock.key), &lock, locked)?;
            }
        }
        end_record(writer, participant, RecordKind::Lock, &CurrentObject::of(&found))?;
    }
    if decision == Decision::Forget
        && let Some(found) = store.record(guard, participant, RecordKind::Commit)
    {
        end_record(writer, participant, RecordKind::Commit, &CurrentObject::of(&found))?;
    }
    Ok(certain)
}

/// Logs a commit record, for the peers that are still locked (rule `keep-commit-record`).
fn record_commit(
    writer: &mut Writer,
    guard: &Guard,
    participant: &Participant,
    peers: &[u8],
) -> Result<(), RefusedOp> {
    planted::hook!(COMMIT_LEAVES_NO_RECORD => return Ok(()));
    if peers.is_empty() {
        return Ok(());
    }
    let key = participant.key(RecordKind::Commit);
    let owned = Owned::of_record(participant, &key);
    let record = new_record(writer.log(), owned, peers, true);
    writer.append_object(guard, owned, record, None, None)?;
    Ok(())
}

/// Applies the change in a lock. `locked` is the durability of that lock.
fn apply(
    writer: &mut Writer,
    guard: &Guard,
    owned: Owned<'_>,
    lock: &Lock<'_>,
    locked: Visibility,
) -> Result<Option<CertainChange>, RefusedOp> {
    if writer.adoptions.is_active() {
        copy_if_adopted(writer, guard, owned, true)?;
    }
    let current = writer.current(guard, owned);
    // Nothing else changes a locked key. So another version means that an earlier attempt has
    // applied the change.
    if current.map_or(Version(0), |old| old.version) != lock.seen {
        return Ok(None);
    }
    match (lock.intent.change, current) {
        (Change::Read, _) | (Change::Remove, None) => Ok(None),
        (Change::Remove, Some(old)) => {
            // A miss also reveals the earlier removals of other clients, so those must be durable too.
            let checks_others = locked.is_now();
            planted::hook!(OWN_REMOVAL_SHOWS_OTHERS => let checks_others = false);
            let basis = if checks_others { writer.log().durability().miss() } else { locked };
            let removed = writer.remove_object(None, owned, &old)?;
            Ok(removed.awaited().map(|end| CertainChange { end, basis }))
        }
        (Change::Write | Change::WriteKeepingTtl, _) => {
            let content = ObjectContent {
                value: lock.intent.value,
                counter: lock.counter,
                expiry: lock.expiry,
                ..ObjectContent::default()
            };
            // The prepare has already admitted the value.
            let is_reserved = true;
            planted::hook!(COMMIT_NEEDS_ROOM => let is_reserved = false);
            let mut mutation = Mutation::untracked(writer, guard, owned, RejectRules::default());
            let written = mutation.append(content, None, is_reserved)?;
            // Any other version depends on the master, and a successor may assign a lower one.
            let is_certain = current.is_some_and(|old| written.version == old.version.next());
            planted::hook!(SHOW_UNCERTAIN_VERSION => let is_certain = true);
            let end = written.visibility.awaited().filter(|_| is_certain);
            Ok(end.map(|end| CertainChange { end, basis: locked }))
        }
    }
}

fn end_record(
    writer: &mut Writer,
    participant: &Participant,
    kind: RecordKind,
    record: &CurrentObject,
) -> Result<(), RefusedOp> {
    let key = participant.key(kind);
    let owned = Owned::of_record(participant, &key);
    writer.tombstone_and_unlink(None, owned, record).map(drop)
}

pub(crate) fn new_record<'a>(
    log: &Log,
    owned: Owned<'a>,
    value: &'a [u8],
    is_reserved: bool,
) -> PendingObject<'a> {
    PendingObject {
        entry: NewEntry::Object(Object {
            table: owned.table(),
            version: log.safe_version(),
            expiry: None,
            counter: false,
            replaces: None,
            key: owned.key(),
            value,
        }),
        value_len: value.len(),
        expiry: None,
        is_reserved,
        source: ChangeSource::Operation,
    }
}

impl Store {
    /// Applies a decision. Returns false if that is not possible now.
    pub fn decide(&self, participant: &Participant, decision: Decision) -> bool {
        let guard = self.pin();
        decide(&mut self.writer(), self, &guard, participant, decision).is_ok()
    }
}
