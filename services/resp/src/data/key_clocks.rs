//! The clocks that decide about the fields of hashes, and about absolute times of keys.
//!
//! A key's deadline is a time on the front's clock, which only stands for a time to live. A field's deadline
//! is stored, so it is a time on the clock of the key's master.
//!
//! # Invariants
//! 1. No field expires by the front's clock (rule `expire-by-master-clock`).
//! 2. An attempt whose replies can show that fields have expired writes that into the hash, even if its commands only read
//!    (rule `record-field-expiry-first`).
//!
//! # Why reads move the horizon
//! A commit could carry the earliest deadline that it relies on, in place of a horizon. But then a
//! slow script would never commit on a hash whose fields keep expiring, and a recovery on a master
//! whose clock is behind would revive fields.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use foldhash::HashMap;
use ramkeep_wire::redis_keys::HashDeadlines;

use super::field_deadlines::{self, FieldDeadlines};
use super::{
    Collection, CommandResult, DbKey, KeyType, Keyspace, Stop, StoredValue, client_key, object_key,
};

/// The clock of a key's master, as one attempt sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyClock {
    /// A time that the clock has reached during the attempt, in milliseconds since 1970.
    pub(crate) now: i64,
    /// The milliseconds by which it is ahead of the front's clock.
    pub(crate) ahead: i64,
}

/// The clocks that an attempt has got, and the expiries that it has seen by them.
#[derive(Debug, Default)]
pub(crate) struct KeyClocks {
    /// Whether the caller supplies the masters' clocks. Otherwise all keys follow [`Keyspace::now`], which must
    /// make no expiry final.
    pub(crate) are_supplied: bool,
    known: HashMap<DbKey, KeyClock>,
    /// The hashes in which fields have expired that were not recorded as expired, with the time.
    expiries: BTreeMap<DbKey, i64>,
}

impl KeyClock {
    /// The front's own clock.
    pub(crate) fn of_front(now: i64) -> Self {
        Self { now, ahead: 0 }
    }
}

impl KeyClocks {
    /// Stores a clock that was missed. A key keeps its first one, so time stands still within an attempt.
    pub(crate) fn supply(&mut self, db_key: DbKey, clock: KeyClock) {
        self.known.entry(db_key).or_insert(clock);
    }
}

impl Keyspace {
    /// The clock of a key in the selected database.
    pub(crate) fn clock_of(&mut self, key: &Bytes) -> CommandResult<KeyClock> {
        if !self.clocks.are_supplied {
            return Ok(KeyClock::of_front(self.now));
        }
        let db_key = (self.db, object_key(key)?);
        self.clocks.known.get(&db_key).copied().ok_or_else(|| {
            self.needs.clocks.insert(db_key);
            Stop::Missing
        })
    }

    /// Notes that a command has found fields of this hash overdue, which the hash does not record as expired.
    pub(super) fn note_expiry(&mut self, key: &Bytes) -> CommandResult<()> {
        let clock = self.clock_of(key)?;
        if self.clocks.are_supplied {
            self.clocks.expiries.insert((self.db, object_key(key)?), clock.now);
        }
        Ok(())
    }

    /// Looks up fields of a hash. If all are found, the reply shows no expiry, and none is recorded for it.
    /// So it needs no write, and works while the master takes none.
    pub(crate) fn look_up_fields<T>(
        &mut self,
        look_up: impl FnOnce(&mut Self) -> CommandResult<Vec<Option<T>>>,
    ) -> CommandResult<Vec<Option<T>>> {
        let mut earlier = std::mem::take(&mut self.clocks.expiries);
        let found = look_up(self);
        let shows_expiry = match &found {
            Ok(fields) => fields.iter().any(Option::is_none),
            Err(stop) => !matches!(stop, Stop::Missing),
        };
        if shows_expiry {
            earlier.append(&mut self.clocks.expiries);
        }
        self.clocks.expiries = earlier;
        found
    }

    /// Whether a key that was read is a hash with an expiry that it does not record yet.
    pub(crate) fn has_new_expiry(&mut self, db_key: &DbKey) -> CommandResult<bool> {
        if self.fetched(db_key).is_some_and(|object| object.kind() == KeyType::ExpiringHash)
            && let Some(key) = client_key(&db_key.1)
        {
            self.within(db_key.0, |keyspace| Collection::open(keyspace, &key, KeyType::Hash))?;
        }
        Ok(self.clocks.expiries.contains_key(db_key))
    }

    /// Adds the expiries that were seen to the changes, after the last command. So no rollback takes them
    /// back. Returns the keys that no command has changed.
    pub(crate) fn record_expiries(&mut self) -> BTreeSet<DbKey> {
        let mut only_expired = BTreeSet::new();
        for (db_key, now) in std::mem::take(&mut self.clocks.expiries) {
            // A command has taken the key of a hash that had ended, so no master will report that end.
            let ended = self.fetched(&db_key).and_then(|old| HashDeadlines::of(&old.value));
            if ended.is_some_and(|hash| hash.end() <= now) && self.is_changed(&db_key) {
                self.note_deleted(db_key.clone());
            }
            let Some(object) = self.known(&db_key).flatten() else { continue };
            planted::hook!(FIELD_EXPIRY_UNRECORDED => continue);
            if !FieldDeadlines::of_root(&object.value).may_have_new_expiry(now) {
                continue;
            }
            if !self.is_changed(&db_key) {
                only_expired.insert(db_key.clone());
            }
            let value = field_deadlines::expired_until(&object.value, now);
            // The master removes a hash that has ended, so that it reports the removal like any other.
            let has_ended = field_deadlines::has_ended(&value);
            let expires = if has_ended { Some(0) } else { object.expires };
            self.replace(&db_key, Some(Some(StoredValue { value, is_counter: false, expires })));
        }
        only_expired
    }
}
