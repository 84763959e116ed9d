//! One attempt of a transaction: its read set and its pending changes.
//!
//! Transactions are optimistic: they read without locks, and check the versions at the end. On a hot
//! key, a slow transaction would lose every time. So after some conflicts it draws a *ticket*, and
//! queues for its keys before it runs:
//!
//! ```text
//!  attempt 1   reads k at version 7     commit finds 8: conflict
//!  attempt 2   reads k at version 8     commit finds 9: conflict
//!  attempt 3   waits for its turn, reserves and reads k, and commits
//! ```
//!
//! A reservation only orders the rivals. The commit checks the versions in any case. Each reservation has the
//! [mode](UseMode) in which the attempts have used its key, so that readers do not wait for readers.
//!
//! # Invariants
//! 1. An attempt reads a key from its master once. Later reads return that, or its own change.
//! 2. An attempt succeeds only if all its reads were valid at one moment: its prepares check that,
//!    or else a second read of each key finds it unchanged (rule `validate-reads`).
//! 3. An attempt that breaks a limit sends no prepare.
//! 4. Every key that may be reserved is tracked until that reservation ends or is released.
//! 5. An add fails a transaction only if all its reads were valid at that moment (rule `add-to-committed-value`).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::data::{Addition, Attributes, Op};
use ramkeep_wire::limits::{
    MAX_KEY, MAX_RESERVATION, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS, MAX_VALUE,
};
use ramkeep_wire::transaction::{Change, Priority, UseMode, Watch, WatchPurpose};
use ramkeep_wire::{Micros, ProtocolVersion, TableId, Version, WallTime};

use super::key_use::{KeyUse, PendingChange};
use super::plan::{CommitKind, Prepares, WrittenVersions};
use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::session::{ClientSession, DEADLINE_EXCEEDED};
use crate::types::{NewObject, NewValue, Object, Outcome};

/// Number of conflicts after which an attempt first reserves the keys of the previous one. One
/// conflict is enough if that attempt took [`MIN_HOLD`], because few such attempts fit into a
/// deadline.
const RESERVE_AFTER: u32 = 2;
/// Number of conflicts after which all changed keys are reserved exclusively. A master that keeps declining the
/// commit in one phase makes blind changes take locks, and they then exclude each other.
const EXCLUSIVE_AFTER: u32 = 5;
/// Lower bound on an attempt's expected run time, which is twice that of the previous attempt.
const MIN_HOLD: Duration = Duration::from_millis(20);
/// Reservations last for the expected run time, or for twice the previous attempt's duration with
/// queueing, up to this limit. So a slow client keeps its position from one request to the next.
const MAX_HOLD_FOR_WAIT: Duration = Duration::from_millis(500);
/// An attempt leaves a key's queue when only its expected run time is left. It sets aside at most
/// its remaining time divided by this.
const RUN_TIME_DIVISOR: u32 = 4;
/// Number of conflicts after which a read-only attempt takes locks if it has missed a key. Removals
/// of other keys can fail the validation of a miss, and no reservation prevents that.
const LOCK_MISSES_AFTER: u32 = 8;
/// Number of keys that lower [`LOCK_MISSES_AFTER`] by one, down to a single conflict.
const KEYS_PER_CONFLICT: usize = 256;

type OpResult = Result<Outcome, Error>;

/// A key with its table.
type TableKey = (TableId, Bytes);

/// The operations that end an attempt.
#[derive(Clone, Debug)]
pub enum Ending {
    /// Run these operations, and pass their results to [`Attempt::validate`].
    Validate(Vec<EncodedOperation>),
    /// Run this commit.
    Commit(Prepares),
}

/// The reads, changes and reservations of a transaction's current attempt.
#[derive(Debug)]
pub struct Attempt {
    keys: BTreeMap<TableKey, KeyUse>,
    /// When the first attempt began.
    began: Micros,
    /// When this attempt began, and when it began to run after queueing.
    waiting_since: Micros,
    running_since: Micros,
    deadline: Micros,
    conflicts: u32,
    ticket: u64,
    /// The expected run time of this attempt, and the duration of its reservations.
    expected_run_time: Duration,
    hold: Duration,
    reserved: BTreeMap<TableKey, UseMode>,
    /// The mode of a key that the transaction has not changed.
    read_mode: UseMode,
    /// The error of the first invalid change.
    refused: Option<Error>,
    /// The error of the last read that failed.
    failed: Option<Error>,
    checks_every_read: bool,
    is_declared_shrinking: bool,
    kind: CommitKind,
    written: Option<WrittenVersions>,
}

/// Identifies the state of a key. A later stamp is equal only if the key has not changed, and was
/// not created and removed in between.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamp(TableId, Version, Vec<u8>);

impl Stamp {
    /// The stamp of an object that was written. With the version 0 the key was removed; a commit can
    /// verify that, but a validation cannot.
    #[must_use]
    pub fn of_change(table: TableId, version: Version) -> Self {
        Self(table, version, Vec::new())
    }

    /// The object's version, or 0 if the key is absent.
    #[must_use]
    pub fn version(&self) -> Version {
        self.1
    }
}

fn checked(table: TableId, key: &[u8]) -> Result<TableKey, Error> {
    match key.len() {
        0 => Err(Error::EmptyKey),
        1..=MAX_KEY => Ok((table, Bytes::copy_from_slice(key))),
        _ => Err(Error::TooLarge),
    }
}

fn answer(result: OpResult) -> Result<Object, Error> {
    match result? {
        Outcome::Read(Some(answer)) => Ok(answer),
        _ => Err(Error::unexpected("the result of a transaction's read")),
    }
}

impl Attempt {
    /// Begins the first attempt.
    #[must_use]
    pub fn new(now: Micros) -> Self {
        Self {
            keys: BTreeMap::new(),
            began: now,
            waiting_since: now,
            running_since: now,
            deadline: Micros::NEVER,
            conflicts: 0,
            ticket: 0,
            expected_run_time: MIN_HOLD,
            hold: MIN_HOLD,
            reserved: BTreeMap::new(),
            read_mode: UseMode::Exclusive,
            refused: None,
            failed: None,
            checks_every_read: false,
            is_declared_shrinking: false,
            kind: CommitKind::Synced,
            written: None,
        }
    }

    /// Sets the deadline for all attempts.
    #[must_use]
    pub fn until(self, deadline: Micros) -> Self {
        Self { deadline, ..self }
    }

    /// Moves its deadline to a later time.
    pub fn extend_deadline(&mut self, deadline: Micros) {
        self.deadline = self.deadline.max(deadline);
    }

    /// The deadline of the operations that end an attempt.
    #[must_use]
    pub fn deadline(&self) -> Micros {
        self.deadline
    }

    /// The deadline of reads that begin at `now`. A queued read ends early enough for its attempt
    /// to finish. Otherwise each turn of a long queue would go to a transaction that has no time
    /// left.
    #[must_use]
    pub fn read_deadline(&self, now: Micros) -> Micros {
        if self.ticket == 0 {
            return self.deadline;
        }
        let kept = self.expected_run_time.min(self.deadline.since(now) / RUN_TIME_DIVISOR);
        Micros(self.deadline.0.saturating_sub(kept.as_micros() as u64))
    }

    fn priority(&self, now: Micros) -> Priority {
        Priority { ticket: self.ticket, age: now.since(self.began) }
    }

    fn watch(&self, now: Micros, table_key: &TableKey, purpose: WatchPurpose) -> EncodedOperation {
        let watch = Watch {
            priority: self.priority(now),
            hold: self.hold.min(self.deadline.since(now)),
            mode: self.reserved.get(table_key).copied().unwrap_or_default(),
            purpose,
        };
        let mut value = Vec::with_capacity(17);
        watch.write(&mut value);
        let op = Op::Watch;
        let (table, key) = table_key.clone();
        EncodedOperation { op, table, key, value }
    }

    /// The object of a key as this attempt sees it, or else the operation that fetches it. Its
    /// result goes to [`Attempt::fetched`], and then the key is known.
    ///
    /// # Errors
    /// If the key is invalid, or an add to it has no sum.
    pub fn read(
        &mut self,
        now: Micros,
        table: TableId,
        key: &[u8],
    ) -> Result<Result<Option<Object>, EncodedOperation>, Error> {
        let table_key = checked(table, key)?;
        let known = self.keys.get_mut(&table_key).and_then(KeyUse::view);
        let known = known.transpose().map_err(|status| Error::of_addition(status, table, key))?;
        Ok(known.ok_or_else(|| self.fetch(now, &table_key)))
    }

    fn fetch(&mut self, now: Micros, table_key: &TableKey) -> EncodedOperation {
        // The key is noted before the answer, because a read that fails or is dropped may have
        // reserved it.
        if self.ticket != 0 {
            self.reserved.entry(table_key.clone()).or_insert(self.read_mode);
        }
        self.watch(now, table_key, WatchPurpose::Read)
    }

    /// Takes the result of an operation of [`Attempt::read`].
    pub fn fetched(&mut self, operation: &EncodedOperation, result: OpResult) -> Result<(), Error> {
        let seen = answer(result).inspect_err(|error| self.failed = Some(error.clone()))?;
        let table_key = (operation.table, operation.key.clone());
        // A batch can fetch one key twice, and the attempt must see one state.
        self.keys.entry(table_key).or_default().seen.get_or_insert(seen);
        Ok(())
    }

    /// Notes that the caller has read a key through a typed view.
    #[cfg(feature = "serde")]
    pub(crate) fn mark_decoded(&mut self, table: TableId, key: &[u8]) {
        if let Some(usage) = self.keys.get_mut(&(table, Bytes::copy_from_slice(key))) {
            usage.is_decoded = true;
        }
    }

    /// The object of a key as this attempt sees it, if the caller has read the key through a typed view.
    #[cfg(feature = "serde")]
    pub(crate) fn decoded_object(&mut self, table: TableId, key: &[u8]) -> Option<Object> {
        let usage = self.keys.get_mut(&(table, Bytes::copy_from_slice(key)))?;
        usage.is_decoded.then(|| usage.view()?.ok()?)?
    }

    /// The stamp of a key that was read.
    #[must_use]
    pub fn stamp(&self, table: TableId, key: &[u8]) -> Option<Stamp> {
        let seen = self.keys.get(&checked(table, key).ok()?)?.read()?;
        let token = (seen.version == Version(0)).then(|| seen.value.to_vec());
        Some(Stamp(table, seen.version, token.unwrap_or_default()))
    }

    /// Takes an earlier state of a key for its read, with the `value` that it had. The end of the attempt
    /// verifies that state (rule `verify-cached-keys`).
    pub fn assume(&mut self, key: Bytes, stamp: &Stamp, value: Bytes) {
        let Stamp(table, version, ref token) = *stamp;
        let value = if version == Version(0) { Bytes::copy_from_slice(token) } else { value };
        let usage = self.keys.entry((table, key)).or_default();
        assert!(usage.seen.is_none(), "an attempt has one state of each key");
        usage.seen = Some(Object { value, version, ttl: None, is_counter: false });
        usage.is_read = true;
        planted::hook!(ASSUMPTION_UNCHECKED => return);
        self.checks_every_read = true;
    }

    /// The tables of its keys.
    #[cfg(feature = "shell")]
    pub(crate) fn tables(&self) -> std::collections::BTreeSet<TableId> {
        self.keys.keys().map(|(table, _)| *table).collect()
    }

    /// Whether no attempt has had a conflict yet.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.conflicts == 0
    }

    /// Chooses what the commit waits for.
    pub fn set_kind(&mut self, kind: CommitKind) {
        self.kind = kind;
    }

    /// Asks for the versions that the commit writes.
    pub fn written_versions(&mut self) -> WrittenVersions {
        self.written.get_or_insert_default().clone()
    }

    /// Lets the attempt succeed only if a key has this version. No read may follow, but another version may.
    pub fn require_version(&mut self, table: TableId, key: Bytes, version: Version) {
        planted::hook!(COMMIT_TRUSTS_GUARD => return);
        self.checks_every_read = true;
        let usage = self.keys.entry((table, key)).or_default();
        match usage.read().filter(|_| !usage.is_only_required) {
            Some(seen) if seen.version == version => {}
            Some(_) => self.refuse(Error::Conflict),
            None => {
                usage.is_only_required = !usage.is_changed();
                usage.is_read = true;
                usage.seen =
                    Some(Object { value: Bytes::new(), version, ttl: None, is_counter: false });
            }
        }
    }

    /// Whether the attempt has neither read nor changed a key whose version it requires.
    #[cfg(feature = "shell")]
    pub(crate) fn only_requires(&self, table: TableId, key: Bytes) -> bool {
        self.keys.get(&(table, key)).is_some_and(|usage| usage.is_only_required)
    }

    /// Makes the attempt validate even a single read, because other reads depend on it.
    pub fn check_every_read(&mut self) {
        self.checks_every_read = true;
    }

    /// Declares that this attempt frees more than it adds, although its object sizes may not show
    /// it. Masters then admit it with full memory and above a quota, up to their bounds.
    pub fn declare_shrinking(&mut self) {
        self.is_declared_shrinking = true;
    }

    /// Sets a key's object; `None` removes it.
    pub fn put(&mut self, table: TableId, key: &[u8], object: Option<NewObject<'_>>) {
        let (value, counter) = match object.map(|object| object.value) {
            Some(NewValue::Bytes(bytes)) if bytes.len() > MAX_VALUE => {
                return self.refuse(Error::TooLarge);
            }
            Some(NewValue::Bytes(bytes)) => (Bytes::copy_from_slice(bytes), false),
            Some(NewValue::Counter(sum)) => (Bytes::copy_from_slice(&sum.to_le_bytes()), true),
            None => (Bytes::new(), false),
        };
        let pending = PendingChange {
            change: object.map_or(Change::Remove, |_| Change::Write),
            value,
            attributes: Attributes { ttl: object.and_then(|object| object.ttl), counter },
        };
        match checked(table, key) {
            Ok(table_key) => self.keys.entry(table_key).or_default().pending = Some(pending),
            Err(error) => self.refuse(error),
        }
    }

    /// Adds to a key's counter, without reading it.
    pub fn add(&mut self, table: TableId, key: &[u8], addition: Addition) {
        let added = checked(table, key).and_then(|table_key| {
            let usage = self.keys.entry(table_key).or_default();
            usage.add(addition).map_err(|status| Error::of_addition(status, table, key))
        });
        if let Err(error) = added {
            self.refuse(error);
        }
    }

    /// Makes the attempt depend on the keys whose adds it has overwritten, and returns the operations that
    /// fetch them. Their results go to [`Attempt::fetched`] before [`Attempt::ending`].
    pub fn read_overwritten_adds(&mut self, now: Micros) -> Vec<EncodedOperation> {
        let mut unseen = Vec::new();
        for (table_key, usage) in &mut self.keys {
            if usage.has_overwritten_add() {
                usage.is_read = true;
                unseen.extend(usage.seen.is_none().then(|| table_key.clone()));
            }
        }
        unseen.into_iter().map(|table_key| self.fetch(now, &table_key)).collect()
    }

    /// Whether the attempt has `ended` because of an add, and must end once more to validate its reads.
    ///
    /// Say that a request looks for its order, finds none, and takes the last ticket. Its duplicate does the
    /// same a moment later. The duplicate must run again and find the order, and not report "sold out".
    pub fn needs_validation_after(&mut self, ended: &Result<(), Error>) -> bool {
        let is_of_add = matches!(
            ended,
            Err(Error::OutOfBounds { .. } | Error::NotACounterAt { .. } | Error::OverflowAt { .. })
        );
        planted::hook!(FAILED_ADD_TRUSTS_READS => let is_of_add = false);
        if is_of_add {
            self.discard_changes();
            self.checks_every_read = true;
        }
        is_of_add
    }

    /// Changes a key without copying any bytes. It replaces an earlier change of that key.
    pub fn put_shared(&mut self, table: TableId, key: Bytes, change: PendingChange) {
        match (key.len(), change.value.len()) {
            (0, _) => self.refuse(Error::EmptyKey),
            (..=MAX_KEY, ..=MAX_VALUE) => {
                self.keys.entry((table, key)).or_default().pending = Some(change);
            }
            _ => self.refuse(Error::TooLarge),
        }
    }

    /// Removes a key from the read set, so that the read is neither validated nor locked.
    pub fn ignore_read(&mut self, table: TableId, key: Bytes) {
        self.keys.entry((table, key)).and_modify(|usage| usage.is_read = false);
    }

    /// Sets a key's value, and keeps its time to live.
    pub fn put_keeping_ttl(&mut self, table: TableId, key: &[u8], value: NewValue<'_>) {
        let table_key = (table, Bytes::copy_from_slice(key));
        let before = self.keys.get(&table_key).and_then(|usage| usage.pending.as_ref());
        // After a write or removal in this attempt, the time to keep is that change's, and not the
        // stored one.
        let keeps = before.is_none_or(|before| before.change == Change::WriteKeepingTtl);
        let ttl = before.and_then(|before| before.attributes.ttl);
        self.put(table, key, Some(NewObject { value, ttl }));
        let pending = self.keys.get_mut(&table_key).and_then(|usage| usage.pending.as_mut());
        if let Some(pending) = pending.filter(|_| keeps) {
            pending.change = Change::WriteKeepingTtl;
        }
    }

    /// Makes the attempt fail at its end, unless its changes are discarded.
    pub fn refuse(&mut self, error: Error) {
        self.refused.get_or_insert(error);
    }

    /// Discards all changes. The end then only validates the reads.
    pub fn discard_changes(&mut self) {
        self.refused = None;
        for usage in self.keys.values_mut() {
            usage.pending = None;
            usage.addition = None;
        }
    }

    /// Plans the validation or commit that ends the attempt.
    ///
    /// # Errors
    /// If the attempt has broken a limit, or an add does not apply to what it has read.
    pub fn ending(&self, now: Micros) -> Result<Ending, Error> {
        self.refused.clone().map_or(Ok(()), Err)?;
        let used = self.keys.iter().filter(|(_, usage)| usage.is_used());
        let size = |((_, key), usage): (&(_, Bytes), &KeyUse)| {
            key.len() + usage.pending.as_ref().map_or(0, |pending| pending.value.len())
        };
        let keys = used.clone().count();
        let bytes = used.clone().map(size).sum();
        if keys > MAX_TRANSACTION_KEYS || bytes > MAX_TRANSACTION_BYTES {
            return Err(Error::TransactionTooLarge { keys, bytes });
        }
        let sooner = (keys / KEYS_PER_CONFLICT) as u32;
        let locks_misses = self.conflicts >= LOCK_MISSES_AFTER.saturating_sub(sooner).max(1);
        let needs_lock = |usage: &KeyUse| {
            let is_miss = usage.read().is_some_and(|seen| seen.version == Version(0));
            usage.is_changed() || (is_miss && locks_misses)
        };
        if self.keys.values().any(needs_lock) {
            let planned = used.map(|((table, key), usage)| {
                usage.planned(*table, key).map_err(|status| Error::of_addition(status, *table, key))
            });
            return Ok(Ending::Commit(Prepares {
                priority: self.priority(now),
                keys: planned.collect::<Result<_, _>>()?,
                is_declared_shrinking: self.is_declared_shrinking,
                kind: self.kind,
                written: self.written.clone(),
                _held: None,
            }));
        }
        // One read is consistent by itself. A validation also ends a reservation.
        let are_many = keys > 1 || self.checks_every_read;
        planted::hook!(SKIP_VALIDATION => let are_many = false);
        let is_needed = self.ticket != 0 || are_many;
        let checked = used.filter(|_| is_needed);
        let watches =
            checked.map(|(table_key, _)| self.watch(now, table_key, WatchPurpose::Validate));
        Ok(Ending::Validate(watches.collect()))
    }

    /// Checks the result of one operation of [`Ending::Validate`].
    ///
    /// # Errors
    /// [`Error::Conflict`] if the key has changed, or the operation's error.
    pub fn validate(&self, operation: &EncodedOperation, result: OpResult) -> Result<(), Error> {
        let now = match answer(result) {
            Err(Error::Rejected { .. }) => return Err(Error::Conflict),
            other => other?,
        };
        let seen = self.keys.get(&(operation.table, operation.key.clone()));
        // The validation of a lone miss is a read by itself, whatever has happened in between.
        let is_alone = self.keys.len() == 1;
        let is_same = seen.and_then(KeyUse::read).is_some_and(|seen| {
            seen.version == now.version
                && (seen.version != Version(0) || seen.value == now.value || is_alone)
        });
        is_same.ok_or(Error::Conflict)
    }

    /// Evaluates how an attempt has `ended`. `commits` is false if its changes were discarded.
    /// Returns true on success, and false after a conflict, when [`Attempt::repeat`] must follow.
    ///
    /// # Errors
    /// The error that ends the transaction.
    pub fn settle(
        &mut self,
        now: Micros,
        commits: bool,
        ended: Result<(), Error>,
    ) -> Result<bool, Error> {
        match (ended, self.failed.take()) {
            (Ok(()), _) => {
                // Its prepares or validations have ended these reservations.
                let has_ended =
                    |table_key: &_| self.keys.get(table_key).is_some_and(KeyUse::is_used);
                self.reserved.retain(|table_key, _| !has_ended(table_key));
                Ok(true)
            }
            (Err(Error::Conflict), _) if now < self.deadline => Ok(false),
            (Err(Error::Conflict), _) => Err(DEADLINE_EXCEEDED),
            // Prefer the error of the failed read, which names the cause.
            (Err(_), Some(cause)) if !commits => Err(cause),
            (Err(error), _) => Err(error),
        }
    }

    /// Begins the next attempt after a conflict. The returned operations run first, and their
    /// results go to [`Attempt::handle_reservations`]. `draw` gives the wall clock and a random number.
    pub fn repeat<L: Clone>(
        &mut self,
        session: &ClientSession<L>,
        now: Micros,
        draw: impl FnOnce() -> (WallTime, u64),
    ) -> Vec<EncodedOperation> {
        let mut keys = std::mem::take(&mut self.keys);
        let took = now.since(std::mem::replace(&mut self.waiting_since, now));
        let ran = now.since(std::mem::replace(&mut self.running_since, now));
        self.conflicts += 1;
        self.refused = None;
        self.is_declared_shrinking = false;
        if self.conflicts < RESERVE_AFTER && ran < MIN_HOLD {
            return Vec::new();
        }
        self.expected_run_time = (2 * ran).clamp(MIN_HOLD, MAX_RESERVATION);
        self.hold = self.expected_run_time.max((2 * took).min(MAX_HOLD_FOR_WAIT));
        if self.ticket == 0 {
            let (wall, random) = draw();
            // The ticket is dated back to the first attempt, so that the oldest transaction goes
            // first.
            let age = now.since(self.began).as_micros() as u64;
            self.ticket = Priority::ticket(WallTime(wall.0.saturating_sub(age)), random);
        }
        if session.cluster_version() >= ProtocolVersion::V20 {
            self.choose_modes(session, &keys);
        }
        keys.retain(|_, usage| usage.is_used() && !usage.is_only_required);
        keys.into_keys().map(|table_key| self.fetch(now, &table_key)).collect()
    }

    /// Chooses the modes in which the next attempt reserves the `keys` of the last one. A key that has had
    /// two modes stays exclusive.
    fn choose_modes<L: Clone>(
        &mut self,
        session: &ClientSession<L>,
        keys: &BTreeMap<TableKey, KeyUse>,
    ) {
        self.read_mode = UseMode::Shared;
        let used = keys.iter().filter(|(_, usage)| usage.is_used());
        let mut masters = used.clone().map(|((table, key), _)| session.master_of(*table, key));
        let has_one_phase = self.conflicts < EXCLUSIVE_AFTER
            && self.kind != CommitKind::Locking
            && masters.next().is_some_and(|first| masters.all(|other| other == first));
        for (table_key, usage) in used.filter(|(_, usage)| !usage.is_only_required) {
            let mode = match (usage.is_changed(), usage.is_read) {
                (false, _) => UseMode::Shared,
                (true, false) if has_one_phase => UseMode::Blind,
                (true, _) => UseMode::Exclusive,
            };
            let known = self.reserved.entry(table_key.clone()).or_insert(mode);
            if *known != mode {
                *known = UseMode::Exclusive;
            }
        }
    }

    /// Handles the results of the operations of [`Attempt::repeat`]. The attempt runs next.
    ///
    /// # Errors
    /// [`Error::Timeout`] if the keys were not reserved in time.
    pub fn handle_reservations(
        &mut self,
        now: Micros,
        operations: &[EncodedOperation],
        results: Vec<OpResult>,
    ) -> Result<(), Error> {
        for (operation, result) in operations.iter().zip(results) {
            // Ignore other errors. If the attempt needs the key, its own read reports them.
            if self.fetched(operation, result) == Err(DEADLINE_EXCEEDED) {
                return Err(DEADLINE_EXCEEDED);
            }
        }
        self.failed = None;
        self.running_since = now;
        Ok(())
    }

    /// Whether [`Attempt::release_reservations`] has anything to do.
    #[must_use]
    pub fn has_reservations(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Releases all reservations, however the transaction has ended. Does not await the answers.
    pub fn release_reservations<L: Clone>(&mut self, session: &mut ClientSession<L>, now: Micros) {
        for table_key in std::mem::take(&mut self.reserved).into_keys() {
            let release = self.watch(now, &table_key, WatchPurpose::Validate);
            session.send_detached(now, &release.item());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_without_changes_validates_the_one_key_that_it_has_assumed() {
        let mut attempt = Attempt::new(Micros(0));
        attempt.assume("list".into(), &Stamp::of_change(TableId(1), Version(4)), "old".into());
        let Ok(Ending::Validate(checks)) = attempt.ending(Micros(0)) else {
            panic!("it has no change")
        };
        assert_eq!(checks.len(), 1);
        let validate = |version| {
            let found = Object { value: Bytes::new(), version, ttl: None, is_counter: false };
            attempt.validate(&checks[0], Ok(Outcome::Read(Some(found))))
        };
        assert_eq!([Version(4), Version(5)].map(validate), [Ok(()), Err(Error::Conflict)]);
    }

    planted::caught! {
        crate::mutants::ASSUMPTION_UNCHECKED => an_attempt_without_changes_validates_the_one_key_that_it_has_assumed,
    }
}
