//! One try of a transaction: what it has read, and what it will change.
//!
//! # Invariants
//! 1. A key is read from its master once in a try. Later reads give that, or the try's own change.
//! 2. A try counts only if all that it has read was there at one moment: its prepares check that
//!    under locks, or else a second read of each key finds it unchanged (SAFETY 69).
//! 3. A try that breaks a limit sends no prepare.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::data::{Attributes, Op, RejectRules};
use ramkeep_wire::limits::{
    MAX_KEY, MAX_RESERVATION, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS, MAX_VALUE,
};
use ramkeep_wire::transaction::{Change, Priority, Watch};
use ramkeep_wire::{Micros, TableId, Version, WallTime};

use super::EncodedOperation;
use crate::error::Error;
use crate::mutants;
use crate::session::{CallId, ClientSession, NotStarted, OpId};
use crate::types::{NewObject, NewValue, Object, Outcome};

/// After so many conflicts, a try first reserves the keys of the try before it.
const RESERVE_AFTER: u32 = 2;
/// It reserves them for twice as long as that try took, and at least for this time.
const LEAST_HOLD: Duration = Duration::from_millis(20);
/// After so many conflicts, a try that only reads takes locks if it has missed a key. Removals of
/// other keys can fail the validation of a miss, and no reservation prevents that.
const LOCK_MISSES_AFTER: u32 = 8;

type OpResult = Result<Outcome, Error>;

/// What a try will make of a key.
#[derive(Clone, Debug)]
struct PendingChange {
    change: Change,
    value: Bytes,
    attributes: Attributes,
}

#[derive(Clone, Debug, Default)]
struct KeyUse {
    /// The master's answer. With version 0 the value is the token of a miss.
    seen: Option<Object>,
    /// Whether the caller has got that answer.
    is_read: bool,
    pending: Option<PendingChange>,
}

/// One key of a commit.
#[derive(Clone, Debug)]
pub(crate) struct PlannedKey {
    pub(crate) table: TableId,
    pub(crate) key: Bytes,
    pub(crate) rules: RejectRules,
    pub(crate) change: Change,
    pub(crate) value: Bytes,
    pub(crate) attributes: Attributes,
}

/// All that a session needs for a commit.
#[derive(Clone, Debug)]
pub struct Prepares {
    pub(crate) priority: Priority,
    pub(crate) keys: Vec<PlannedKey>,
}

/// How a try ends.
#[derive(Clone, Debug)]
pub enum Ending {
    /// These operations run, and [`Attempt::validate`] judges their results.
    Validate(Vec<EncodedOperation>),
    /// A commit runs.
    Commit(Prepares),
}

/// See the module.
#[derive(Debug)]
pub struct Attempt {
    keys: BTreeMap<(TableId, Bytes), KeyUse>,
    /// When the first try began, and this one.
    began: (Micros, Micros),
    conflicts: u32,
    ticket: u64,
    hold: Duration,
    /// Why a change was not taken.
    refused: Option<Error>,
    checks_every_read: bool,
}

/// The state of a key. A later one is equal only if the key has not changed, and has not come and gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamp(TableId, Version, Vec<u8>);

impl Prepares {
    /// Begins the commit as an operation of `call`. It fails with [`Error::Conflict`] if a key has
    /// changed.
    ///
    /// # Errors
    /// When there is no room for it now, or it can't succeed.
    pub fn begin<L: Clone>(
        &self,
        session: &mut ClientSession<L>,
        (now, deadline): (Micros, Micros),
        call: CallId,
    ) -> Result<OpId, NotStarted> {
        session.commit(now, call, self, deadline)
    }
}

fn checked(table: TableId, key: &[u8]) -> Result<(TableId, Bytes), Error> {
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

    /// The first try.
    #[must_use]
    pub fn new(now: Micros) -> Self {
        Self {
            keys: BTreeMap::new(),
            began: (now, now),
            conflicts: 0,
            ticket: 0,
            hold: LEAST_HOLD,
            refused: None,
            checks_every_read: false,
        }
    }

    fn priority(&self, now: Micros) -> Priority {
        let (ticket, age) = (self.ticket, now.since(self.began.0));
        Priority { ticket, age }
    }

    fn watch(&self, now: Micros, of: &(TableId, Bytes), validates: bool) -> EncodedOperation {
        let (priority, hold, mut value) = (self.priority(now), self.hold, Vec::with_capacity(17));
        let watch = Watch {
            priority,
            hold,
            validates,
        };
        watch.write(&mut value);
        let (op, (table, key)) = (Op::Watch, of.clone());
        EncodedOperation {
            op,
            table,
            key,
            value,
        }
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
        Ok(known.ok_or_else(|| self.watch(now, &place, false)))
    }

    /// Takes the result of an operation of [`Attempt::read`] or [`Attempt::repeat`].
    ///
    /// # Errors
    /// The operation's own.
    pub fn fetched(&mut self, operation: &EncodedOperation, result: OpResult) -> Result<(), Error> {
        let (seen, place) = (answer(result)?, (operation.table, operation.key.clone()));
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
            attributes: Attributes {
                ttl: object.and_then(|object| object.ttl),
                counter,
            },
        };
        match checked(table, key) {
            Ok(place) => self.keys.entry(place).or_default().pending = Some(pending),
            Err(error) => self.refuse(error),
        }
    }

    /// Sets a key's value, and keeps its time to live.
    pub fn put_keeping_ttl(&mut self, table: TableId, key: &[u8], value: NewValue<'_>) {
        let place = (table, Bytes::copy_from_slice(key));
        let before = self.keys.get(&place).and_then(|one| one.pending.as_ref());
        let keeps = before.is_none_or(|before| before.change == Change::WriteKeepingTtl);
        let ttl = before.and_then(|before| before.attributes.ttl);
        self.put(table, key, Some(NewObject { value, ttl }));
        let pending = self
            .keys
            .get_mut(&place)
            .and_then(|one| one.pending.as_mut());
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
        let (keys, bytes) = (used.clone().count(), used.clone().map(size).sum());
        if keys > MAX_TRANSACTION_KEYS || bytes > MAX_TRANSACTION_BYTES {
            return Err(Error::TransactionTooLarge { keys, bytes });
        }
        let needs_lock = |one: &KeyUse| {
            let is_miss = one.read().is_some_and(|seen| seen.version == Version(0));
            one.pending.is_some() || (is_miss && self.conflicts >= LOCK_MISSES_AFTER)
        };
        if self.keys.values().any(needs_lock) {
            let (priority, keys) = (self.priority(now), used.map(planned).collect());
            return Ok(Ending::Commit(Prepares { priority, keys }));
        }
        // One read is consistent by itself. A validation also ends a reservation.
        let are_many = keys > 1 || self.checks_every_read;
        let is_needed = self.ticket != 0 || (are_many && !mutants::SKIP_VALIDATION.is_planted());
        let checked = used.filter(|_| is_needed);
        let watches = checked.map(|(place, _)| self.watch(now, place, true));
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

    /// Begins the next try after a conflict. The returned operations come first, and their results go
    /// to [`Attempt::fetched`]. They may fail. `draw` gives the wall clock and a random number.
    pub fn repeat(
        &mut self,
        now: Micros,
        draw: impl FnOnce() -> (WallTime, u64),
    ) -> Vec<EncodedOperation> {
        let keys = std::mem::take(&mut self.keys);
        let took = now.since(std::mem::replace(&mut self.began.1, now));
        (self.conflicts, self.refused) = (self.conflicts + 1, None);
        if self.conflicts < RESERVE_AFTER {
            return Vec::new();
        }
        self.hold = (2 * took).clamp(LEAST_HOLD, MAX_RESERVATION);
        if self.ticket == 0 {
            let ((wall, random), age) = (draw(), now.since(self.began.0));
            let began = WallTime(wall.0.saturating_sub(age.as_micros() as u64));
            self.ticket = Priority::ticket(began, random);
        }
        let used = keys.iter().filter(|(_, one)| one.is_used());
        used.map(|(place, _)| self.watch(now, place, false))
            .collect()
    }
}

fn planned(((table, key), one): (&(TableId, Bytes), &KeyUse)) -> PlannedKey {
    let (version, pending) = (one.read().map(|seen| seen.version), one.pending.as_ref());
    PlannedKey {
        table: *table,
        key: key.clone(),
        rules: RejectRules {
            exists: version == Some(Version(0)),
            absent: false,
            unless_version: version.filter(|version| *version != Version(0)),
        },
        change: pending.map_or(Change::Read, |one| one.change),
        value: pending.map(|one| one.value.clone()).unwrap_or_default(),
        attributes: pending.map(|one| one.attributes).unwrap_or_default(),
    }
}
