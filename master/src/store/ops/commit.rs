//! The commit in one phase: checks and changes all keys of a transaction under one hold of the writer's
//! lock.
//!
//! # Invariants
//! 1. Everything that can refuse a change is checked before the first entry is appended. The entries
//!    go to one head, and no certificate ends among them (rule `one-phase-commit-is-whole`).
//! 2. A commit that comes near any limit is declined. So two phases alone decide about full memory,
//!    quotas and eviction.
//! 3. An add is computed after the conditions of all keys have passed, and while no other transaction
//!    has its key locked. So its bounds are judged against a committed value (rule `add-to-committed-value`).

use ramkeep_memory::Guard;
use ramkeep_wire::commit::{Commit, CommitPart};
use ramkeep_wire::data::{RejectRules, Status};
use ramkeep_wire::entry::{OPTIONAL_LEN, completion_len, object_len, tombstone_len};
use ramkeep_wire::limits::MAX_WORK;
use ramkeep_wire::transaction::{Change, Priority};
use ramkeep_wire::{TableId, Version};

use super::{Mutation, MutationResult, ObjectContent};
use crate::log::FrameBudget;
use crate::state::{
    Fresh, MutationAnswer, Owned, RefusedOp, SortedIndexes, Tablets, WallClock, charged_len,
    mode_of, work,
};
use crate::store::engine::{CurrentObject, Store, Writer};

const DECLINED: RefusedOp = RefusedOp(Status::NeedsTwoPhases);
const CONFLICT: RefusedOp = RefusedOp(Status::Rejected);
/// The version in the result of a commit. The version 0 would be a conflict.
const COMMITTED: Version = Version(1);

/// A commit, with what it needs of the store.
pub(crate) struct OnePhase<'a> {
    pub(crate) commit: &'a Commit<'a>,
    pub(crate) store: &'a Store,
    pub(crate) tablets: &'a Tablets,
    pub(crate) guard: &'a Guard,
    /// A clock that stands still, so that no key expires between its check and its change.
    pub(crate) wall: WallClock<'a>,
}

/// A key of the commit, with its object.
struct FoundKey<'a> {
    part: &'a CommitPart<'a>,
    owned: Owned<'a>,
    current: Option<CurrentObject>,
    /// The new counter, if the part is an add. It is 0 until the sums are computed.
    sum: Option<[u8; 8]>,
}

impl FoundKey<'_> {
    /// The value that the key gets.
    fn value(&self) -> &[u8] {
        self.sum.as_ref().map_or(self.part.item.value, |sum| sum)
    }
}

/// Whether the adds of a commit without locks wait for their keys, as plain mutations do.
///
/// An add cannot be outdated, so running its transaction again would gain nothing. A transaction that has
/// a ticket has waited for the key already, and must not wait again while it holds other reservations.
pub(super) fn adds_wait(priority: Priority) -> bool {
    priority.ticket == 0
}

/// Upper bounds on what the changes of a commit take.
#[derive(Default)]
struct CommitNeeds {
    log_bytes: usize,
    /// The memory that the objects gain. What other objects lose is not subtracted.
    memory: u64,
    /// The bytes that sorted indexes parse.
    parsed: u64,
    /// The bytes that each table gains.
    growth: Vec<(TableId, i64)>,
}

impl<'a> OnePhase<'a> {
    /// Runs the commit. On success, appends the version of each key to `versions`.
    pub(crate) fn run(
        &self,
        writer: &mut Writer,
        call: Fresh,
        versions: &mut Vec<u8>,
    ) -> MutationResult {
        let mut keys = self.find_keys(writer)?;
        let log_bytes = admit(writer, &keys)?;
        planted::hook!(COMMIT_SPANS_HEADS => let log_bytes = 0);
        writer.reserve_in_head(log_bytes)?;
        self.check_conflicts(writer, &keys)?;
        if let Err(failure) = self.compute_sums(writer, &mut keys) {
            return Ok(failure);
        }

        // Without backups each entry is visible at once. The filter sends readers to the writer's lock.
        let hidden = if writer.log().is_replicated() { &[][..] } else { &keys[..] };
        planted::hook!(COMMIT_SHOWS_PART => let hidden = &[][..]);
        hidden.iter().for_each(|key| self.store.locks.add(key.owned.hash(), 1));
        let applied = writer.with_reserved_head(|writer| {
            writer.append(&[call.completion(keys[0].owned, COMMITTED, None)], 0, 0)?;
            for key in &keys {
                versions.extend_from_slice(&self.apply(writer, key)?.0.to_le_bytes());
            }
            Ok::<(), RefusedOp>(())
        });
        applied.expect("a commit that has passed its checks is applied whole");
        hidden.iter().for_each(|key| self.store.locks.add(key.owned.hash(), -1));
        Ok(MutationAnswer::appended(
            COMMITTED,
            writer.ack_visibility(writer.log().appended_position()),
        ))
    }

    /// Looks up all keys. That copies adopted objects, and removes overdue ones.
    fn find_keys(&self, writer: &mut Writer) -> Result<Vec<FoundKey<'a>>, RefusedOp> {
        let mut all = Vec::with_capacity(self.commit.parts.len());
        for CommitPart { item, .. } in &self.commit.parts {
            all.push(self.tablets.owned(item.table, item.key).ok_or(DECLINED)?);
        }
        self.store.prefetch(self.guard, &all);
        let mut locations = Vec::from_iter(all.iter().map(|owned| owned.location()));
        locations.sort_unstable();
        // All keys are looked up before any changes, so a second change of one key would use a
        // stale object.
        if locations.windows(2).any(|two| two[0] == two[1]) {
            return Err(DECLINED);
        }
        let budget = writer.budget();
        let mut keys = Vec::with_capacity(all.len());
        for (part, owned) in self.commit.parts.iter().zip(all) {
            let current = writer.live_object(self.guard, owned, self.wall)?;
            if let Some(old) =
                current.filter(|old| old.expiry.is_some() && part.change == Change::WriteKeepingTtl)
            {
                writer.verify(self.guard, old.reference)?;
            }
            writer.charge(work::of_lookup(owned.key()));
            if writer.has_spent(budget) {
                return Err(DECLINED);
            }
            keys.push(FoundKey { part, owned, current, sum: part.addition().map(|_| [0; 8]) });
        }
        Ok(keys)
    }

    /// Checks the locks, reservations and conditions of all keys, and ends the commit's own reservations.
    fn check_conflicts(&self, writer: &mut Writer, keys: &[FoundKey<'_>]) -> Result<(), RefusedOp> {
        let waits = |key: &FoundKey<'_>| key.sum.is_some() && adds_wait(self.commit.priority);
        for key in keys.iter().filter(|key| waits(key)) {
            planted::hook!(ADD_IGNORES_LOCK => continue);
            writer.transactions.admit_plain(key.owned.location(), self.wall.now())?;
        }
        let mut passes = true;
        for key @ FoundKey { part, owned, current, .. } in keys {
            // The loop goes on after a conflict, so that the reservations of the other keys end
            // too.
            let has_turn = waits(key)
                || writer.transactions.takes_turn(
                    owned.location(),
                    mode_of(part.change, part.item.rules, false),
                    self.commit.priority,
                    self.wall,
                );
            planted::hook!(COMMIT_IGNORES_LOCKS => let has_turn = true);
            passes &= has_turn && !part.item.rules.reject(current.map(|old| old.version));
        }
        if passes { Ok(()) } else { Err(CONFLICT) }
    }

    /// Computes the counters of the adds. A failure has the index of its key as the version.
    fn compute_sums(
        &self,
        writer: &mut Writer,
        keys: &mut [FoundKey<'_>],
    ) -> Result<(), MutationAnswer> {
        for (index, key) in (0..).zip(keys) {
            let Some(addition) = key.part.addition() else { continue };
            match self.mutation_of(writer, key).sum(addition) {
                Ok(sum) => key.sum = Some(sum.to_le_bytes()),
                Err(failure) => return Err(MutationAnswer { version: Version(index), ..failure }),
            }
        }
        Ok(())
    }

    fn mutation_of<'m>(&'m self, writer: &'m mut Writer, key: &FoundKey<'m>) -> Mutation<'m> {
        Mutation {
            writer,
            call: None,
            guard: self.guard,
            owned: key.owned,
            current: key.current,
            rules: RejectRules::default(),
        }
    }

    /// Applies the change of one key. Returns its version, or 0 if it is absent.
    fn apply(&self, writer: &mut Writer, key: &FoundKey<'_>) -> Result<Version, RefusedOp> {
        let FoundKey { part: CommitPart { change, item }, owned, current, sum } = *key;
        let mut mutation = self.mutation_of(writer, key);
        match change {
            Change::Read => {
                self.store.uses.record(owned.table(), owned.hash());
                Ok(current.map_or(Version(0), |old| old.version))
            }
            Change::Remove => mutation.remove().map(|_| Version(0)),
            Change::Write | Change::WriteKeepingTtl => {
                let kept = current
                    .filter(|_| *change == Change::WriteKeepingTtl)
                    .and_then(|old| old.expiry);
                let content = ObjectContent {
                    value: key.value(),
                    counter: item.attributes.counter || sum.is_some(),
                    expiry: kept.or(item.attributes.ttl.map(|ttl| self.wall.now() + ttl)),
                    ..ObjectContent::default()
                };
                Ok(mutation.append(content, None, true)?.version)
            }
        }
    }
}

/// Declines a commit that comes near a limit. Returns an upper bound on the bytes of its entries.
fn admit(writer: &mut Writer, keys: &[FoundKey<'_>]) -> Result<usize, RefusedOp> {
    let mut needs = CommitNeeds { log_bytes: completion_len(false), ..CommitNeeds::default() };
    for key in keys.iter().filter(|key| key.part.change != Change::Read) {
        let may_fail = match key.current {
            None => writer.index().is_crowded(key.owned.spot()),
            // The tombstone of an adopted object can wait for a repair.
            Some(_) if key.part.change == Change::Remove => writer.adoptions.is_active(),
            Some(old) => old.version.next() == old.version,
        };
        if may_fail {
            return Err(DECLINED);
        }
        needs.add(&writer.indexes, key);
    }
    let has_frames = !matches!(writer.log().frames, FrameBudget::Full { .. });
    let has_memory =
        needs.memory == 0 || (has_frames && needs.memory <= writer.room(needs.log_bytes as u64));
    if !has_memory || needs.parsed > MAX_WORK {
        return Err(DECLINED);
    }
    for (table, bytes) in needs.growth.into_iter().filter(|(_, bytes)| *bytes > 0) {
        writer.admit_to_quota(table, bytes as usize, false).map_err(|_| DECLINED)?;
    }
    Ok(needs.log_bytes)
}

impl CommitNeeds {
    fn add(&mut self, sorted: &SortedIndexes, key: &FoundKey<'_>) {
        let CommitPart { change, item } = key.part;
        let key_len = item.key.len();
        let had = key.current.map_or(0, |old| key_len + old.value_len);
        let has = if change.writes() { key_len + key.value().len() } else { 0 };
        let indexes = sorted.of(item.table).len() as u64;
        self.parsed += indexes * (had + has) as u64;
        match self.growth.iter_mut().find(|(table, _)| *table == item.table) {
            Some((_, bytes)) => *bytes += has as i64 - had as i64,
            None => self.growth.push((item.table, has as i64 - had as i64)),
        }
        if !change.writes() {
            self.log_bytes += tombstone_len(key_len);
            return;
        }
        // The optional fields are the deadline and the segment of the replaced object.
        let len = object_len(key_len, key.value().len()) + 2 * OPTIONAL_LEN;
        self.log_bytes += len;
        if has > had {
            let frees = key.current.map_or(0, |old| charged_len(key_len, old.len));
            self.memory += charged_len(key_len, len).saturating_sub(frees);
        }
        if indexes > 0 {
            self.memory += SortedIndexes::max_cost(item.key);
        }
    }
}
