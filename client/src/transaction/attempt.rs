//! One try of a transaction: what it has read, and what it will change.
//!
//! # Invariants
//! 1. A key is read from its master once in a try. Later reads give that, or the try's own change.
//! 2. A try counts only if all that it has read was there at one moment: its prepares check that,
//!    or else a second read of each key finds it unchanged (SAFETY 69).
//! 3. A try that breaks a limit sends no prepare.
//! 4. Every key that it may have reserved is noted, until that reservation has ended or is given back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::data::{Attributes, Op, RejectRules};
use ramkeep_wire::limits::{
    MAX_KEY, MAX_RESERVATION, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS, MAX_VALUE,
};
use ramkeep_wire::transaction::{Change, Priority, Watch, WatchPurpose};
use ramkeep_wire::{Micros, ProtocolVersion, TableId, Version, WallTime};

use super::plan::{PlannedKey, Prepares, StoredSize};
use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::mutants;
use crate::session::{ClientSession, LATE};
use crate::types::{NewObject, NewValue, Object, Outcome};

/// After so many conflicts, a try first reserves the keys of the try before it. It does so at once if
/// that try took [`LEAST_HOLD`], because few such tries fit into a deadline.
const RESERVE_AFTER: u32 = 2;
/// It expects to need twice as long as that try ran, and at least this time.
const LEAST_HOLD: Duration = Duration::from_millis(20);
/// Its reservations last that long, or twice as long as that try took with its wait in line, up to this
/// time. So a client whose requests are slow keeps its place from one request to the next.
const MAX_HOLD_FOR_WAIT: Duration = Duration::from_millis(500);
/// A try leaves the line for a key when it has only the time left that it expects to need. It keeps at
/// most one in so many parts of its time for that.
const KEPT_PART: u32 = 4;
/// After so many conflicts, a try that only reads takes locks if it has missed a key. Removals of
/// other keys can fail the validation of a miss, and no reservation prevents that.
const LOCK_MISSES_AFTER: u32 = 8;
/// It does so one conflict sooner for each so many keys, but never in its first try.
const KEYS_PER_CONFLICT: usize = 256;

type OpResult = Result<Outcome, Error>;

/// What a try will make of a key.
#[derive(Clone, Debug)]
pub struct PendingChange {
    /// A write or a removal.
    pub change: Change,
    /// The new value.
    pub value: Bytes,
    /// Those of the new object.
    pub attributes: Attributes,
}

/// A key with its table.
type TableKey = (TableId, Bytes);

#[derive(Clone, Debug, Default)]
struct KeyUse {
    /// The master's answer. With version 0 the value is the token of a miss.
    seen: Option<Object>,
    /// Whether the caller has got that answer.
    is_read: bool,
    pending: Option<PendingChange>,
}

/// How a try ends.
#[derive(Clone, Debug)]
pub enum Ending {
    /// These operations run, and [`Attempt::validate`] judges their results.
    Validate(Vec<EncodedOperation>),
    /// A commit runs.
    Commit(Prepares),
}

/// The reads, changes and reservations of a transaction's current try.
#[derive(Debug)]
pub struct Attempt {
    keys: BTreeMap<TableKey, KeyUse>,
    /// When the first try began.
    began: Micros,
    /// When this try began, and when it began to run after its wait in line.
    waiting_since: Micros,
    running_since: Micros,
    deadline: Micros,
    conflicts: u32,
    ticket: u64,
    /// The time that this try expects to need once it runs, and the length of its reservations.
    need: Duration,
    hold: Duration,
    reserved: BTreeSet<TableKey>,
    /// Why a change was not taken.
    refused: Option<Error>,
    /// The error of the last read that failed.
    failed: Option<Error>,
    checks_every_read: bool,
    is_declared_shrinking: bool,
}

/// The state of a key. A later one is equal only if the key has not changed, and has not come and gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamp(TableId, Version, Vec<u8>);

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
        other => Err(Error::Protocol(format!("a watch got {other:?}"))),
    }
}

impl KeyUse {
    fn is_used(&self) -> bool {
        self.is_read || self.pending.is_some()
    }

    fn read(&self) -> Option<&Object> {
        self.seen.as_ref().filter(|_| self.is_read)
    }

    /// The object as the try sees it. `None`: its master must be asked first.
    fn view(&mut self) -> Option<Option<Object>> {
        let change = self.pending.as_ref().map(|pending| pending.change);
        let mut stored = None;
        if matches!(change, None | Some(Change::WriteKeepingTtl)) {
            stored = Some(self.seen.as_ref()?).filter(|seen| seen.version != Version(0));
            self.is_read = true;
        }
        Some(match &self.pending {
            None => stored.cloned(),
            Some(pending) => (pending.change != Change::Remove).then(|| Object {
                value: pending.value.clone(),
                version: Version(0),
                ttl: pending.attributes.ttl.or(stored.and_then(|old| old.ttl)),
                is_counter: pending.attributes.counter,
            }),
        })
    }
}

impl Attempt {
    /// Whether a session knows that its cluster has transactions and indexes.
    #[must_use]
    pub fn is_allowed<L: Clone>(session: &ClientSession<L>) -> bool {
        session.has_transactions()
    }

    /// The version of a session's cluster, as far as the session knows it.
    #[must_use]
    pub fn cluster_version<L: Clone>(session: &ClientSession<L>) -> ProtocolVersion {
        session.cluster_version()
    }

    /// The first try.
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
            need: LEAST_HOLD,
            hold: LEAST_HOLD,
            reserved: BTreeSet::new(),
            refused: None,
            failed: None,
            checks_every_read: false,
            is_declared_shrinking: false,
        }
    }

    /// The same, with a deadline for all tries.
    #[must_use]
    pub fn until(self, deadline: Micros) -> Self {
        Self { deadline, ..self }
    }

    /// Moves its deadline to a later time.
    pub fn extend_deadline(&mut self, deadline: Micros) {
        self.deadline = self.deadline.max(deadline);
    }

    /// The deadline of the operations that end a try.
    #[must_use]
    pub fn deadline(&self) -> Micros {
        self.deadline
    }

    /// The deadline of reads that begin now. One that waits in line ends early enough for its try to
    /// finish. Otherwise each turn of a long line would go to a transaction that has no time left.
    #[must_use]
    pub fn read_deadline(&self, now: Micros) -> Micros {
        if self.ticket == 0 {
            return self.deadline;
        }
        let kept = self.need.min(self.deadline.since(now) / KEPT_PART);
        Micros(self.deadline.0.saturating_sub(kept.as_micros() as u64))
    }

    fn priority(&self, now: Micros) -> Priority {
        Priority { ticket: self.ticket, age: now.since(self.began) }
    }

    fn watch(&self, now: Micros, of: &TableKey, purpose: WatchPurpose) -> EncodedOperation {
        let watch = Watch {
            priority: self.priority(now),
            hold: self.hold.min(self.deadline.since(now)),
            purpose,
        };
        let mut value = Vec::with_capacity(17);
        watch.write(&mut value);
        let op = Op::Watch;
        let (table, key) = of.clone();
        EncodedOperation { op, table, key, value }
    }

    /// The object of a key as this try sees it, or else the operation that fetches it. Its result
    /// goes to [`Attempt::fetched`], and then the key is known.
    ///
    /// # Errors
    /// If the key is invalid.
    pub fn read(
        &mut self,
        now: Micros,
        table: TableId,
        key: &[u8],
    ) -> Result<Result<Option<Object>, EncodedOperation>, Error> {
        let place = checked(table, key)?;
        let known = self.keys.get_mut(&place).and_then(KeyUse::view);
        Ok(known.ok_or_else(|| self.fetch(now, place)))
    }

    fn fetch(&mut self, now: Micros, place: TableKey) -> EncodedOperation {
        let fetch = self.watch(now, &place, WatchPurpose::Read);
        if self.ticket != 0 {
            self.reserved.insert(place);
        }
        fetch
    }

    /// Takes the result of an operation of [`Attempt::read`].
    ///
    /// # Errors
    /// The operation's own.
    pub fn fetched(&mut self, operation: &EncodedOperation, result: OpResult) -> Result<(), Error> {
        let seen = answer(result).inspect_err(|error| self.failed = Some(error.clone()))?;
        let place = (operation.table, operation.key.clone());
        self.keys.entry(place).or_default().seen.get_or_insert(seen);
        Ok(())
    }

    /// The stamp of a key that was read.
    #[must_use]
    pub fn stamp(&self, table: TableId, key: &[u8]) -> Option<Stamp> {
        let seen = self.keys.get(&checked(table, key).ok()?)?.read()?;
        let token = (seen.version == Version(0)).then(|| seen.value.to_vec());
        Some(Stamp(table, seen.version, token.unwrap_or_default()))
    }

    /// Lets the end check even a single read, because the caller has read more on the strength of it.
    pub fn check_every_read(&mut self) {
        self.checks_every_read = true;
    }

    /// Says that this try frees more than it adds, although the sizes of its objects may not show it.
    /// Masters then admit it with full memory and above a quota, up to their bounds.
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
            Ok(place) => self.keys.entry(place).or_default().pending = Some(pending),
            Err(error) => self.refuse(error),
        }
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

    /// Says that nothing depends on a key that was read. The end neither checks nor locks it.
    pub fn ignore_read(&mut self, table: TableId, key: Bytes) {
        self.keys.entry((table, key)).and_modify(|one| one.is_read = false);
    }

    /// Sets a key's value, and keeps its time to live.
    pub fn put_keeping_ttl(&mut self, table: TableId, key: &[u8], value: NewValue<'_>) {
        let place = (table, Bytes::copy_from_slice(key));
        let before = self.keys.get(&place).and_then(|one| one.pending.as_ref());
        let keeps = before.is_none_or(|before| before.change == Change::WriteKeepingTtl);
        let ttl = before.and_then(|before| before.attributes.ttl);
        self.put(table, key, Some(NewObject { value, ttl }));
        let pending = self.keys.get_mut(&place).and_then(|one| one.pending.as_mut());
        if let Some(pending) = pending.filter(|_| keeps) {
            pending.change = Change::WriteKeepingTtl;
        }
    }

    /// Lets the try fail at its end, unless it gives its changes up.
    pub fn refuse(&mut self, error: Error) {
        self.refused.get_or_insert(error);
    }

    /// Gives all changes up. The end then only checks what was read.
    pub fn discard_changes(&mut self) {
        self.refused = None;
        self.keys.values_mut().for_each(|one| one.pending = None);
    }

    /// What ends the try.
    ///
    /// # Errors
    /// If it has broken a limit.
    pub fn ending(&self, now: Micros) -> Result<Ending, Error> {
        self.refused.clone().map_or(Ok(()), Err)?;
        let used = self.keys.iter().filter(|(_, one)| one.is_used());
        let size = |((_, key), one): (&(_, Bytes), &KeyUse)| {
            key.len() + one.pending.as_ref().map_or(0, |one| one.value.len())
        };
        let keys = used.clone().count();
        let bytes = used.clone().map(size).sum();
        if keys > MAX_TRANSACTION_KEYS || bytes > MAX_TRANSACTION_BYTES {
            return Err(Error::TransactionTooLarge { keys, bytes });
        }
        let sooner = (keys / KEYS_PER_CONFLICT) as u32;
        let locks_misses = self.conflicts >= LOCK_MISSES_AFTER.saturating_sub(sooner).max(1);
        let needs_lock = |one: &KeyUse| {
            let is_miss = one.read().is_some_and(|seen| seen.version == Version(0));
            one.pending.is_some() || (is_miss && locks_misses)
        };
        if self.keys.values().any(needs_lock) {
            return Ok(Ending::Commit(Prepares {
                priority: self.priority(now),
                keys: used.map(|((table, key), one)| planned(*table, key, one)).collect(),
                is_declared_shrinking: self.is_declared_shrinking,
            }));
        }
        // One read is consistent by itself. A validation also ends a reservation.
        let are_many = keys > 1 || self.checks_every_read;
        let is_needed = self.ticket != 0 || (are_many && !mutants::SKIP_VALIDATION.is_planted());
        let checked = used.filter(|_| is_needed);
        let watches = checked.map(|(place, _)| self.watch(now, place, WatchPurpose::Validate));
        Ok(Ending::Validate(watches.collect()))
    }

    /// Judges the result of one operation of [`Ending::Validate`].
    ///
    /// # Errors
    /// [`Error::Conflict`] if the key has changed, or the operation's own.
    pub fn validate(&self, operation: &EncodedOperation, result: OpResult) -> Result<(), Error> {
        let now = match answer(result) {
            Err(Error::Rejected { .. }) => return Err(Error::Conflict),
            other => other?,
        };
        let seen = self.keys.get(&(operation.table, operation.key.clone()));
        let is_same = seen.and_then(KeyUse::read).is_some_and(|seen| {
            seen.version == now.version && (seen.version != Version(0) || seen.value == now.value)
        });
        is_same.then_some(()).ok_or(Error::Conflict)
    }

    /// Judges how a try has `ended`. `commits`: it has not given its changes up. Returns `None` if the
    /// try counts, and else the operations of [`Attempt::repeat`].
    ///
    /// # Errors
    /// The error that ends the transaction.
    pub fn settle(
        &mut self,
        now: Micros,
        commits: bool,
        ended: Result<(), Error>,
        draw: impl FnOnce() -> (WallTime, u64),
    ) -> Result<Option<Vec<EncodedOperation>>, Error> {
        match (ended, self.failed.take()) {
            (Ok(()), _) => {
                // Its prepares or validations have ended these reservations.
                let has_ended = |place: &_| self.keys.get(place).is_some_and(KeyUse::is_used);
                self.reserved.retain(|place| !has_ended(place));
                Ok(None)
            }
            (Err(Error::Conflict), _) if now < self.deadline => Ok(Some(self.repeat(now, draw))),
            (Err(Error::Conflict), _) => Err(LATE),
            // The read has waited for the cause, and names it.
            (Err(_), Some(cause)) if !commits => Err(cause),
            (Err(error), _) => Err(error),
        }
    }

    /// Begins the next try after a conflict. The returned operations come first, and their results go
    /// to [`Attempt::take_turn`]. `draw` gives the wall clock and a random number.
    pub fn repeat(
        &mut self,
        now: Micros,
        draw: impl FnOnce() -> (WallTime, u64),
    ) -> Vec<EncodedOperation> {
        let keys = std::mem::take(&mut self.keys);
        let took = now.since(std::mem::replace(&mut self.waiting_since, now));
        let ran = now.since(std::mem::replace(&mut self.running_since, now));
        self.conflicts += 1;
        self.refused = None;
        self.is_declared_shrinking = false;
        if self.conflicts < RESERVE_AFTER && ran < LEAST_HOLD {
            return Vec::new();
        }
        self.need = (2 * ran).clamp(LEAST_HOLD, MAX_RESERVATION);
        self.hold = self.need.max((2 * took).min(MAX_HOLD_FOR_WAIT));
        if self.ticket == 0 {
            let (wall, random) = draw();
            let age = now.since(self.began).as_micros() as u64;
            self.ticket = Priority::ticket(WallTime(wall.0.saturating_sub(age)), random);
        }
        let used = keys.into_iter().filter(|(_, one)| one.is_used());
        used.map(|(place, _)| self.fetch(now, place)).collect()
    }

    /// Takes the results of the operations of [`Attempt::repeat`]. The try runs next.
    ///
    /// # Errors
    /// [`Error::Timeout`] if its turn has not come in time.
    pub fn take_turn(
        &mut self,
        now: Micros,
        operations: &[EncodedOperation],
        results: Vec<OpResult>,
    ) -> Result<(), Error> {
        for (operation, result) in operations.iter().zip(results) {
            // After another error the try may not need the key. If it does, its own read reports it.
            if self.fetched(operation, result) == Err(LATE) {
                return Err(LATE);
            }
        }
        self.failed = None;
        self.running_since = now;
        Ok(())
    }

    /// Whether [`Attempt::give_back`] has anything to do.
    #[must_use]
    pub fn has_reservations(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Ends its reservations, however the transaction has ended. Nobody waits for the answers.
    pub fn give_back<L: Clone>(&mut self, session: &mut ClientSession<L>, now: Micros) {
        for place in std::mem::take(&mut self.reserved) {
            let release = self.watch(now, &place, WatchPurpose::Validate);
            session.send_unattended(now, &release.item());
        }
    }
}

fn planned(table: TableId, key: &Bytes, one: &KeyUse) -> PlannedKey {
    let version = one.read().map(|seen| seen.version);
    let pending = one.pending.as_ref();
    PlannedKey {
        table,
        key: key.clone(),
        rules: RejectRules {
            exists: version == Some(Version(0)),
            absent: false,
            unless_version: version.filter(|version| *version != Version(0)),
        },
        change: pending.map_or(Change::Read, |one| one.change),
        value: pending.map(|one| one.value.clone()).unwrap_or_default(),
        attributes: pending.map(|one| one.attributes).unwrap_or_default(),
        before: match &one.seen {
            None => StoredSize::Unknown,
            Some(seen) if seen.version == Version(0) => StoredSize::Absent,
            Some(seen) => StoredSize::Value(seen.value.len()),
        },
    }
}
