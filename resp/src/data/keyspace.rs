//! What one try of a transaction has read, and what it will write.
//!
//! A command that asks for an object that is not here stops with [`Stop::Missing`]. The caller fetches
//! the [`Needs`], and runs the command again.
//!
//! # Invariants
//! 1. A command that stops or fails leaves no change, and draws the same random numbers next time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;

use super::{KeyType, Ran, Stop, StoredValue, client_key, each, matches, object_key};
use crate::limits::{DATABASES, WORD_BYTES};

/// The table that lists large collections, beside the databases.
pub const REGISTRY: u8 = DATABASES;

/// A database or [`REGISTRY`], and an object's key.
pub type Place = (u8, Bytes);

/// What a commit does to an object.
#[derive(Clone, Copy, Debug)]
pub enum ObjectChange<'a> {
    /// Removes it.
    Remove,
    /// Sets value and deadline.
    Put(&'a StoredValue),
    /// Sets the value. The deadline is the one that was read.
    PutKeepingTtl(&'a StoredValue),
}

/// A walk through the keys of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyListing {
    /// The database.
    pub db: u8,
    /// Where it begins; 0 is the front.
    pub cursor: u64,
    /// It ends soon after it has found so many keys. 0: after one step.
    pub enough: u64,
    /// Whether the keys are only counted.
    pub counts: bool,
    /// The keys that it wants.
    pub pattern: Option<Bytes>,
    /// The name of the type that it wants.
    pub kind: Option<Bytes>,
}

/// What a [`KeyListing`] has found.
#[derive(Clone, Debug, Default)]
pub struct ListedKeys {
    /// The keys, unless they were only counted.
    pub keys: Vec<Bytes>,
    /// Their number.
    pub count: u64,
    /// The bytes of `keys`.
    pub bytes: usize,
    /// Where to go on; 0 at the end.
    pub cursor: u64,
}

/// What a command has missed.
#[derive(Debug, Default)]
pub struct Needs {
    /// Objects that the commit must check.
    pub keys: BTreeSet<Place>,
    /// Parts of collections, with their stamps if they are nodes. They change only together with a key that
    /// was read.
    pub parts: BTreeMap<Place, Option<u64>>,
    /// A walk, which is no part of the transaction.
    pub listing: Option<KeyListing>,
}

/// What a transaction will write.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    objects: BTreeMap<Place, Option<StoredValue>>,
    bytes: usize,
}

fn size(place: &Place, object: Option<&StoredValue>) -> usize {
    size_of::<(Place, StoredValue)>() + place.1.len() + object.map_or(0, |one| one.value.len())
}

impl Changes {
    /// Sets or takes back the change of an object. Returns the one that it had.
    fn replace(
        &mut self,
        place: &Place,
        change: Option<Option<StoredValue>>,
    ) -> Option<Option<StoredValue>> {
        self.bytes += change.as_ref().map_or(0, |new| size(place, new.as_ref()));
        let before = match change {
            Some(change) => self.objects.insert(place.clone(), change),
            None => self.objects.remove(place),
        };
        self.bytes -= before.as_ref().map_or(0, |old| size(place, old.as_ref()));
        before
    }
}

/// See the module.
#[derive(Debug)]
pub struct Keyspace {
    /// The time of the transaction, in milliseconds since 1970.
    pub now: i64,
    /// The selected database.
    pub db: u8,
    /// For ids, and for commands that choose.
    pub random: Rng,
    /// What was missed since this was last taken.
    pub needs: Needs,
    read: BTreeMap<Place, Option<StoredValue>>,
    read_bytes: usize,
    changes: Changes,
    /// The changes that the running command has replaced, oldest first.
    undo: Vec<(Place, Option<Option<StoredValue>>)>,
    listed: Vec<(KeyListing, ListedKeys)>,
}

impl Keyspace {
    /// One that knows no object.
    #[must_use]
    pub fn new(db: u8, now: i64, seed: u64) -> Self {
        Self {
            now,
            db,
            random: Rng::with_seed(seed),
            needs: Needs::default(),
            read: BTreeMap::new(),
            read_bytes: 0,
            changes: Changes::default(),
            undo: Vec::new(),
            listed: Vec::new(),
        }
    }

    /// Runs a command wholly or not at all.
    ///
    /// # Errors
    /// Those of the command.
    pub fn atomically<T>(&mut self, command: impl FnOnce(&mut Self) -> Ran<T>) -> Ran<T> {
        let (db, random) = (self.db, self.random.clone());
        let ran = command(self);
        for (place, before) in self.undo.drain(..).rev().filter(|_| ran.is_err()) {
            self.changes.replace(&place, before);
        }
        if ran.is_err() {
            (self.db, self.random) = (db, random);
        }
        if !matches!(ran, Err(Stop::Missing)) {
            (self.needs, self.listed) = Default::default();
        }
        ran
    }

    /// The changes so far, for [`Keyspace::restore`].
    #[must_use]
    pub fn save(&self) -> Changes {
        self.changes.clone()
    }

    /// Takes back all changes since these were saved.
    pub fn restore(&mut self, saved: Changes) {
        self.changes = saved;
    }

    /// The memory of what was read, and of the changes.
    #[must_use]
    pub fn bytes(&self) -> (usize, usize) {
        (self.read_bytes, self.changes.bytes)
    }

    /// Whether the transaction changes an object.
    #[must_use]
    pub fn is_changed(&self, place: &Place) -> bool {
        self.changes.objects.contains_key(place)
    }

    /// Asks for an object, unless it is known.
    pub fn want(&mut self, place: Place) {
        if !self.read.contains_key(&place) {
            self.needs.keys.insert(place);
        }
    }

    /// Takes an object that was needed.
    pub fn supply(&mut self, place: Place, object: Option<StoredValue>) {
        self.read_bytes += size(&place, object.as_ref());
        self.read.insert(place, object);
    }

    /// Takes an object that a listing has met, unless this transaction has changed it.
    pub fn list(
        &self,
        listing: &KeyListing,
        key: &Bytes,
        object: &StoredValue,
        found: &mut ListedKeys,
    ) {
        if !self.is_changed(&(listing.db, key.clone())) {
            listing.add(key, object, found);
        }
    }

    /// Takes the result of a listing. Its last step has the keys that this transaction has written.
    pub fn supply_listing(&mut self, listing: KeyListing, mut found: ListedKeys) {
        let own = self
            .changes
            .objects
            .iter()
            .filter(|((db, _), _)| *db == listing.db && found.cursor == 0);
        for (key, object) in
            Vec::from_iter(own.filter_map(|((_, key), object)| Some((key, object.as_ref()?))))
        {
            listing.add(key, object, &mut found);
        }
        self.listed.push((listing, found));
    }

    /// What the commit must do.
    pub fn changes(&self) -> impl Iterator<Item = (&Place, ObjectChange<'_>)> {
        self.changes.objects.iter().map(|(place, new)| {
            let had = self.read.get(place).and_then(|old| old.as_ref()?.expires);
            let change = match new {
                Some(new) if had.is_some() && had == new.expires => {
                    ObjectChange::PutKeepingTtl(new)
                }
                Some(new) => ObjectChange::Put(new),
                None => ObjectChange::Remove,
            };
            (place, change)
        })
    }

    fn known(&self, place: &Place) -> Option<Option<StoredValue>> {
        self.changes
            .objects
            .get(place)
            .or_else(|| self.read.get(place))
            .cloned()
    }

    /// The object of a key in the selected database.
    pub(crate) fn get(&mut self, key: &Bytes) -> Ran<Option<StoredValue>> {
        let place = (self.db, object_key(key)?);
        self.known(&place).ok_or_else(|| {
            self.needs.keys.insert(place);
            Stop::Missing
        })
    }

    /// The objects of these keys.
    ///
    /// # Errors
    /// If one is missing, or a key is too long.
    pub fn get_all<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> Ran<Vec<Option<StoredValue>>> {
        each(keys, |key| self.get(key))
    }

    /// A string with its deadline.
    pub(crate) fn string(&mut self, key: &Bytes) -> Ran<(Option<Bytes>, Option<i64>)> {
        Ok(match self.get(key)? {
            Some(object) => (Some(object.contents(KeyType::String)?), object.expires),
            None => (None, None),
        })
    }

    /// Sets or removes the object of a key. One whose deadline is over is removed.
    pub(crate) fn set(&mut self, key: &Bytes, object: Option<StoredValue>) -> Ran<()> {
        let object = object.filter(|one| one.expires.is_none_or(|at| at > self.now));
        self.change((self.db, object_key(key)?), object);
        Ok(())
    }

    pub(crate) fn set_string(
        &mut self,
        key: &Bytes,
        text: &Bytes,
        expires: Option<i64>,
    ) -> Ran<()> {
        self.set(key, Some(StoredValue::string(text, expires)?))
    }

    pub(super) fn part(&mut self, place: Place, stamp: Option<u64>) -> Ran<Option<Bytes>> {
        let known = self.known(&place).map(|object| Some(object?.value));
        known.ok_or_else(|| {
            self.needs.parts.insert(place, stamp);
            Stop::Missing
        })
    }

    /// Sets or removes an object that no client names.
    pub(super) fn set_part(&mut self, place: Place, value: Option<Vec<u8>>) {
        let object = value.map(|value| StoredValue {
            value: value.into(),
            ..StoredValue::default()
        });
        self.change(place, object);
    }

    fn change(&mut self, place: Place, object: Option<StoredValue>) {
        let before = self.changes.replace(&place, Some(object));
        self.undo.push((place, before));
    }

    pub(crate) fn listing(&mut self, listing: KeyListing) -> Ran<ListedKeys> {
        match self.listed.iter().find(|(known, _)| *known == listing) {
            Some((_, found)) => Ok(found.clone()),
            None => {
                self.needs.listing = Some(listing);
                Err(Stop::Missing)
            }
        }
    }

    /// Runs a step in another database.
    pub(crate) fn within<T>(&mut self, db: u8, step: impl FnOnce(&mut Self) -> T) -> T {
        let selected = std::mem::replace(&mut self.db, db);
        let result = step(self);
        self.db = selected;
        result
    }
}

impl KeyListing {
    /// Bits of a cursor. It fits the numbers of JavaScript.
    pub const CURSOR_BITS: u32 = 48;

    fn add(&self, key: &Bytes, object: &StoredValue, found: &mut ListedKeys) {
        let is_of_kind = |name: &Bytes| name.eq_ignore_ascii_case(object.kind().name().as_bytes());
        if let Some(key) = client_key(key)
            && self
                .pattern
                .as_ref()
                .is_none_or(|pattern| matches(pattern, &key))
            && self.kind.as_ref().is_none_or(is_of_kind)
        {
            found.count += 1;
            found.bytes += if self.counts {
                0
            } else {
                key.len() + WORD_BYTES
            };
            // A copy, so that the page with all its values can go.
            found
                .keys
                .extend((!self.counts).then(|| Bytes::copy_from_slice(&key)));
        }
    }
}
