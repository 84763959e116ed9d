//! The read set and the pending writes of one attempt of a transaction.
//!
//! A command that asks for an object that is not here stops with [`Stop::Missing`]. The caller fetches
//! the [`Needs`], and runs the command again.
//!
//! # Invariants
//! 1. A command that stops or fails leaves no change, and draws the same random numbers next time.
//! 2. The [`Meter`] counts all that is here, and what a command makes, before it is made.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use fastrand::Rng;
use foldhash::HashMap;
use ramkeep_wire::data::DepartureCause;
use ramkeep_wire::limits::MAX_TRANSACTION_KEYS;

use super::batch::BatchState;
use super::field_deadlines;
use super::key_clocks::KeyClocks;
use super::part_cache::PartCache;
use super::placement::PartPlacement;
use super::root::CollectionRoot;
use super::{
    CommandResult, Exceeded, KeyListing, KeyType, ListedKeys, Meter, NODE_BYTES, Stop, StoredValue,
    WorkMemory, client_key, each, object_key,
};
use crate::limits::{DATABASES, MAX_PENDING_CHANGES, WORD_BYTES};

/// The bytes that changes add to each database, or take from it.
pub type DatabaseGrowth = [i64; DATABASES as usize];

/// The memory of an entry in one of the maps, beside the bytes of its key and value.
const MAP_ENTRY_BYTES: usize = 2 * size_of::<(DbKey, StoredValue)>();
/// Number of times that a change is charged, because the commit copies it.
const COPIES: usize = 2;
/// Cost of a lookup in the maps, in steps, excluding the bytes of the key.
const LOOKUP_STEPS: usize = 128;
/// Approximate overhead of an object in its master, in bytes.
pub(crate) const OBJECT_HEADER: usize = 40;

/// The table that lists large collections, beside the databases.
pub const REGISTRY: u8 = DATABASES;

/// A database, [`REGISTRY`] or [`CHANNELS`](super::CHANNELS), and an object's key.
pub type DbKey = (u8, Bytes);

/// A change that a commit applies to an object.
#[derive(Clone, Copy, Debug)]
pub enum ObjectChange<'a> {
    Remove,
    /// Sets value and deadline.
    Put(&'a StoredValue),
    /// Sets the value. The deadline is the one that was read.
    PutKeepingTtl(&'a StoredValue),
}

/// How a key has gone, for keyspace notifications.
#[derive(Clone, Copy, Debug)]
pub enum KeyEvent {
    /// A command has deleted it.
    Del,
    /// It has expired, or was evicted.
    Departed(DepartureCause),
}

/// The objects that must be fetched before a command can run.
#[derive(Debug, Default)]
pub struct Needs {
    /// Objects that the commit must validate.
    pub keys: BTreeSet<DbKey>,
    /// Parts of collections, with their stamps if they are nodes. They change only together with a key that
    /// was read.
    pub parts: BTreeMap<DbKey, Option<u64>>,
    /// Keys for which a command needs the time on their masters.
    pub clocks: BTreeSet<DbKey>,
    /// A scan, which runs outside the transaction.
    pub listing: Option<KeyListing>,
}

/// The keyspace hits and misses of reading commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyLookups {
    /// Lookups of existing keys.
    pub hits: u64,
    /// Lookups of absent keys.
    pub misses: u64,
}

impl KeyLookups {
    /// Counts each `true` as a hit, and each `false` as a miss.
    pub fn of(found: impl IntoIterator<Item = bool>) -> Self {
        let count = |is_hit: bool| Self { hits: is_hit.into(), misses: (!is_hit).into() };
        found.into_iter().map(count).fold(Self::default(), Self::and)
    }

    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { hits: self.hits + other.hits, misses: self.misses + other.misses }
    }
}

/// The result of reading a key or a part.
#[derive(Debug)]
struct FetchedObject {
    object: Option<StoredValue>,
    /// Whether a command has accessed it.
    is_used: bool,
}

/// The pending writes of a transaction.
#[derive(Debug, Default)]
struct Changes {
    objects: BTreeMap<DbKey, Option<StoredValue>>,
    bytes: usize,
    /// The bytes by which each database grows.
    growth: DatabaseGrowth,
    /// The keys that commands have deleted, for keyspace notifications.
    deleted: Vec<(DbKey, KeyEvent)>,
}

/// Why the commands of a job may be undone. Each reason has its own savepoint at the start of the job.
#[derive(Clone, Copy, Debug)]
pub enum SavepointOf {
    /// A full cluster would refuse the job.
    Job,
    /// A script of the job exceeds a limit.
    Script,
}

/// What a rollback of several commands restores.
#[derive(Debug)]
struct Savepoint {
    /// The changes that objects had at that point, for those that were changed since.
    objects: HashMap<DbKey, Option<Option<StoredValue>>>,
    growth: DatabaseGrowth,
    deleted: usize,
}

/// The bytes of an object in its master.
fn stored_size(db_key: &DbKey, object: Option<&StoredValue>) -> i64 {
    object.map_or(0, |object| OBJECT_HEADER + db_key.1.len() + object.value.len()) as i64
}

fn size(db_key: &DbKey, object: Option<&StoredValue>) -> usize {
    MAP_ENTRY_BYTES + db_key.1.len() + object.map_or(0, |object| object.value.len())
}

impl Changes {
    /// Sets or reverts the change of an object. Returns the previous change.
    fn replace(
        &mut self,
        db_key: &DbKey,
        change: Option<Option<StoredValue>>,
    ) -> Option<Option<StoredValue>> {
        self.bytes += change.as_ref().map_or(0, |new| size(db_key, new.as_ref()));
        let before = match change {
            Some(change) => self.objects.insert(db_key.clone(), change),
            None => self.objects.remove(db_key),
        };
        self.bytes -= before.as_ref().map_or(0, |old| size(db_key, old.as_ref()));
        before
    }
}

/// The objects as the commands of one attempt see them: the reads, overlaid with the changes.
#[derive(Debug)]
pub struct Keyspace {
    /// The time of the transaction on the front's clock, in milliseconds since 1970.
    pub now: i64,
    /// The same moment on the clock of `TIME`. It dates the entries of streams and their deliveries,
    /// because applications compare those with `TIME`.
    pub stream_time: i64,
    /// The time that `TIME` answers, in microseconds since 1970.
    pub clock_micros: i64,
    /// The selected database.
    pub db: u8,
    /// The size above which a node of a collection is split.
    pub node_bytes: usize,
    /// Whether a string that fits one object stays one, even if it is changed in part.
    pub keeps_strings_whole: bool,
    /// Whether the cluster version allows [long keys](super::long_keys) in collections.
    pub(crate) stores_long_keys: bool,
    /// Puts changed parts beside their roots.
    pub placement: Option<Rc<dyn PartPlacement>>,
    /// Whether a collection with parts is changed. By default, such a change survives a power failure.
    pub changes_large_collection: bool,
    /// Whether the running command has blocked before. A key of another type then leaves it waiting.
    pub has_blocked: bool,
    /// The keys that were read only as hints, and that the commit need not check.
    pub hints: BTreeSet<DbKey>,
    /// The keys that reading commands have found and missed.
    pub lookups: KeyLookups,
    /// The random source for ids, and for commands that sample.
    pub random: Rng,
    /// The objects that were missed since the last fetch.
    pub needs: Needs,
    /// Whether changes write as little as they can, because the cluster is full. Removals then change more
    /// parts, but make no new ones, and a string keeps its form.
    pub is_cluster_full: bool,
    /// Counts the memory and the work that the commands spend.
    pub meter: Meter,
    /// The parts that need no fetch.
    pub(crate) part_cache: Option<Rc<PartCache>>,
    /// The last root with parts that was saved, and its decoded nodes. The next command often needs them.
    pub(super) last_saved: Option<(Bytes, CollectionRoot)>,
    pub(super) batch: BatchState,
    pub(crate) clocks: KeyClocks,
    read: HashMap<DbKey, FetchedObject>,
    read_bytes: usize,
    changes: Changes,
    savepoints: [Option<Savepoint>; 2],
    /// The changes that objects had before the running command changed them.
    undo: Vec<(DbKey, Option<Option<StoredValue>>)>,
    /// The bytes by which that command grows the databases that it changes.
    growth: [Option<i64>; DATABASES as usize],
    listed: Vec<(KeyListing, ListedKeys)>,
    /// The memory of the needs and listings of the running command.
    requested_bytes: usize,
}

impl Keyspace {
    #[must_use]
    pub fn new(db: u8, now: i64, seed: u64) -> Self {
        Self::charged_to(&WorkMemory::default(), db, now, seed)
    }

    /// Creates an empty keyspace that is charged to a front's memory.
    #[must_use]
    pub fn charged_to(memory: &WorkMemory, db: u8, now: i64, seed: u64) -> Self {
        Self {
            now,
            stream_time: now,
            clock_micros: now.saturating_mul(1_000),
            db,
            node_bytes: NODE_BYTES,
            keeps_strings_whole: false,
            stores_long_keys: true,
            placement: None,
            changes_large_collection: false,
            has_blocked: false,
            hints: BTreeSet::new(),
            lookups: KeyLookups::default(),
            random: Rng::with_seed(seed),
            needs: Needs::default(),
            is_cluster_full: false,
            meter: Meter::new(memory),
            part_cache: None,
            last_saved: None,
            batch: BatchState::Idle,
            clocks: KeyClocks::default(),
            read: HashMap::default(),
            read_bytes: 0,
            changes: Changes::default(),
            savepoints: [None, None],
            undo: Vec::new(),
            growth: Default::default(),
            listed: Vec::new(),
            requested_bytes: 0,
        }
    }

    /// Runs a command wholly or not at all. If the command grows a database by at most `margin` bytes, it
    /// counts as shrinking that database, so a full cluster accepts it.
    pub(crate) fn atomically<T>(
        &mut self,
        margin: Option<usize>,
        command: impl FnOnce(&mut Self) -> CommandResult<T>,
    ) -> CommandResult<T> {
        let db = self.db;
        let random = self.random.clone();
        let deleted = self.changes.deleted.len();
        let ran = command(self);
        let ran = self.meter.check().map_err(Stop::from).and(ran);
        if ran.is_err() {
            for (db_key, before) in std::mem::take(&mut self.undo).into_iter().rev() {
                self.replace(&db_key, before);
            }
            self.db = db;
            // With other numbers, the next run could need other parts than those that are fetched
            // for it.
            self.random = random;
            self.changes.deleted.truncate(deleted);
            self.growth = Default::default();
        } else if !self.undo.is_empty() {
            self.count_growth(margin);
            for (db_key, before) in self.undo.drain(..) {
                for savepoint in self.savepoints.iter_mut().flatten() {
                    // Only the first change after the savepoint knows the state to restore.
                    savepoint.objects.entry(db_key.clone()).or_insert_with(|| before.clone());
                }
            }
            // A command that empties a key and fills it again has not deleted it.
            let Changes { objects, deleted: keys, .. } = &mut self.changes;
            keys.extract_if(deleted.., |(db_key, _)| objects[db_key].is_some()).for_each(drop);
        }
        // A command that runs again needs its listings. The next command must not see them.
        if !matches!(ran, Err(Stop::Missing)) {
            self.needs = Needs::default();
            self.listed.clear();
            self.meter.release(std::mem::take(&mut self.requested_bytes));
        }
        self.meter.end_command();
        ran
    }

    /// Adds the running command's growth to the totals.
    fn count_growth(&mut self, margin: Option<usize>) {
        let growth = std::mem::take(&mut self.growth);
        for (sum, growth) in self.changes.growth.iter_mut().zip(growth) {
            *sum += match growth {
                Some(bytes @ 0..) if margin.is_some_and(|margin| bytes as usize <= margin) => -1,
                bytes => bytes.unwrap_or(0),
            };
        }
    }

    /// Whether the changes shrink a database, and grow none. A full cluster takes such a transaction.
    #[must_use]
    pub fn shrinks(&self) -> bool {
        let growth = &self.changes.growth;
        growth.iter().any(|bytes| *bytes < 0) && growth.iter().all(|bytes| *bytes <= 0)
    }

    /// The databases that the changes grow, with the bytes.
    pub fn growth(&self) -> impl Iterator<Item = (u8, u64)> {
        let each = (0..).zip(self.changes.growth);
        each.filter_map(|(db, bytes)| (bytes > 0).then_some((db, bytes as u64)))
    }

    /// Marks the point to which [`Keyspace::roll_back`] returns. It replaces an earlier mark.
    pub fn set_savepoint(&mut self, of: SavepointOf) {
        let mut objects =
            self.savepoints[of as usize].take().map(|old| old.objects).unwrap_or_default();
        objects.clear();
        let Changes { growth, ref deleted, .. } = self.changes;
        self.savepoints[of as usize] = Some(Savepoint { objects, growth, deleted: deleted.len() });
    }

    fn savepoint(&self, of: SavepointOf) -> &Savepoint {
        self.savepoints[of as usize].as_ref().expect("the savepoint is set")
    }

    pub fn growth_since(&self, of: SavepointOf) -> DatabaseGrowth {
        std::array::from_fn(|db| self.changes.growth[db] - self.savepoint(of).growth[db])
    }

    /// The objects that have changed since a savepoint, in any order, with their new states.
    pub fn changed_since(
        &self,
        of: SavepointOf,
    ) -> impl Iterator<Item = (&DbKey, Option<&StoredValue>)> {
        self.savepoint(of)
            .objects
            .keys()
            .filter_map(|db_key| Some((db_key, self.changes.objects.get(db_key)?.as_ref())))
    }

    /// Whether the stored state of an object is known, be it absent.
    pub fn is_fetched(&self, db_key: &DbKey) -> bool {
        self.read.contains_key(db_key)
    }

    /// Undoes the commands since the savepoint.
    pub fn roll_back(&mut self, of: SavepointOf) {
        let savepoint =
            self.savepoints[of as usize].take().expect("a rollback follows a savepoint");
        self.meter.release(COPIES * self.changes.bytes);
        for (db_key, before) in savepoint.objects {
            self.changes.replace(&db_key, before);
        }
        let _ = self.meter.hold(COPIES * self.changes.bytes);
        self.changes.growth = savepoint.growth;
        self.changes.deleted.truncate(savepoint.deleted);
    }

    /// The memory of what was read, and of the changes.
    #[must_use]
    pub fn bytes(&self) -> (usize, usize) {
        (self.read_bytes, self.changes.bytes)
    }

    /// Whether the transaction changes an object.
    #[must_use]
    pub fn is_changed(&self, db_key: &DbKey) -> bool {
        self.changes.objects.contains_key(db_key)
    }

    /// Whether it changes an object of a database.
    #[must_use]
    pub fn changes_database(&self, db: u8) -> bool {
        let first = self.changes.objects.range((db, Bytes::new())..).next();
        first.is_some_and(|((of, _), _)| *of == db)
    }

    /// Requests an object, unless it was already read.
    pub fn want(&mut self, db_key: DbKey) {
        if !self.read.contains_key(&db_key) {
            self.need_key(db_key);
        }
    }

    /// Requests a key. Requests stop at one key over the limit, which fails the transaction.
    fn need_key(&mut self, db_key: DbKey) {
        let bytes = size(&db_key, None);
        if self.needs.keys.len() <= MAX_TRANSACTION_KEYS && self.needs.keys.insert(db_key) {
            let _ = self.hold_requested(bytes);
        }
    }

    fn hold_requested(&mut self, bytes: usize) -> Result<(), Exceeded> {
        self.requested_bytes += bytes;
        self.meter.hold(bytes)
    }

    /// Stores a fetched object. The meter records whether it fits.
    pub fn supply(&mut self, db_key: DbKey, object: Option<StoredValue>) {
        // A command on many such keys would otherwise run again for each.
        if object.as_ref().is_some_and(|object| object.kind() == KeyType::ExpiringHash) {
            self.needs.clocks.insert(db_key.clone());
        }
        self.record_read(db_key, object, false);
    }

    fn record_read(&mut self, db_key: DbKey, object: Option<StoredValue>, is_used: bool) {
        let bytes = size(&db_key, object.as_ref());
        self.read_bytes += bytes;
        self.read.insert(db_key, FetchedObject { object, is_used });
        let _ = self.meter.hold(bytes);
    }

    /// Adds a scanned object to a listing, unless this transaction has changed it.
    ///
    /// # Errors
    /// If the listing exceeds a limit.
    pub fn list(
        &mut self,
        listing: &KeyListing,
        key: &Bytes,
        object: &StoredValue,
        found: &mut ListedKeys,
    ) -> CommandResult<()> {
        if !self.is_changed(&(listing.db, key.clone())) {
            self.hold_requested(listing.add(key, object, found)?)?;
        }
        Ok(())
    }

    /// Takes the result of a listing. Its last step has the keys that this transaction has written.
    ///
    /// # Errors
    /// If the listing exceeds a limit.
    pub fn supply_listing(
        &mut self,
        listing: KeyListing,
        mut found: ListedKeys,
    ) -> CommandResult<()> {
        let mut bytes = listing.pattern.as_deref().map_or(0, super::Pattern::bytes);
        for ((db, key), object) in &self.changes.objects {
            if let Some(object) = object
                && *db == listing.db
                && found.cursor == 0
            {
                bytes += listing.add(key, object, &mut found)?;
            }
        }
        self.listed.push((listing, found));
        Ok(self.hold_requested(bytes)?)
    }

    /// The changes to commit.
    pub fn changes(&self) -> impl Iterator<Item = (&DbKey, ObjectChange<'_>)> {
        self.changes.objects.iter().map(|(db_key, new)| {
            let had = self.fetched(db_key).and_then(|old| old.expires);
            let change = match new {
                // Converting the deadline back to a time to live would shift it a little with each
                // write.
                Some(new) if had.is_some() && had == new.expires => {
                    ObjectChange::PutKeepingTtl(new)
                }
                Some(new) => ObjectChange::Put(new),
                None => ObjectChange::Remove,
            };
            (db_key, change)
        })
    }

    /// The object that was read for a key, if there was one.
    #[must_use]
    pub fn fetched(&self, db_key: &DbKey) -> Option<&StoredValue> {
        self.read.get(db_key)?.object.as_ref()
    }

    /// Whether a command has accessed or changed an object.
    #[must_use]
    pub fn is_used(&self, db_key: &DbKey) -> bool {
        self.is_changed(db_key) || self.read.get(db_key).is_some_and(|fetched| fetched.is_used)
    }

    /// Whether an object was read or changed.
    pub(crate) fn is_known(&self, db_key: &DbKey) -> bool {
        self.read.contains_key(db_key) || self.is_changed(db_key)
    }

    /// The keys of a database that the transaction changes.
    pub fn changed_keys(&self, db: u8) -> impl Iterator<Item = &DbKey> {
        self.changes.objects.keys().filter(move |(of, key)| *of == db && client_key(key).is_some())
    }

    pub(super) fn known(&mut self, db_key: &DbKey) -> Option<Option<StoredValue>> {
        self.changes.objects.get(db_key).cloned().or_else(|| {
            let fetched = self.read.get_mut(db_key)?;
            fetched.is_used = true;
            Some(fetched.object.clone())
        })
    }

    /// The object of a key in the selected database.
    pub(crate) fn get(&mut self, key: &Bytes) -> CommandResult<Option<StoredValue>> {
        let db_key = (self.db, object_key(key)?);
        self.meter.work(LOOKUP_STEPS + key.len())?;
        let known = self.known(&db_key).ok_or_else(|| {
            self.need_key(db_key);
            Stop::Missing
        })?;
        known.map_or(Ok(None), |object| field_deadlines::as_seen(self, key, object))
    }

    /// The objects of these keys.
    ///
    /// # Errors
    /// If one is missing, or a key is too long.
    pub fn get_all<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> CommandResult<Vec<Option<StoredValue>>> {
        each(keys, |key| self.get(key))
    }

    /// Sets or removes the object of a key. One whose deadline is over is removed.
    pub(crate) fn set(&mut self, key: &Bytes, object: Option<StoredValue>) -> CommandResult<()> {
        let object = object.filter(|object| object.expires.is_none_or(|at| at > self.now));
        let object =
            object.map(|object| field_deadlines::as_stored(self, key, object)).transpose()?;
        let db_key = (self.db, object_key(key)?);
        if object.is_none() && self.known(&db_key).flatten().is_some() {
            self.note_deleted(db_key.clone());
        }
        self.change(db_key, object);
        Ok(self.meter.check()?)
    }

    /// Removes a key that is set with a deadline that has passed. As in Redis 7.0, it counts as set and
    /// expired, whether or not it has existed. So the key is not read, and its user needs no such right.
    pub(super) fn expire_at_once(&mut self, key: &Bytes) -> CommandResult<()> {
        let event = KeyEvent::Departed(DepartureCause::Expired);
        self.changes.deleted.push(((self.db, object_key(key)?), event));
        self.remove_silently(key)
    }

    /// Removes a key that is renamed, moved or flushed. Redis reports none of these as a deletion.
    pub(crate) fn remove_silently(&mut self, key: &Bytes) -> CommandResult<()> {
        self.change((self.db, object_key(key)?), None);
        Ok(self.meter.check()?)
    }

    /// Reports a key as deleted, although the transaction gives it a new object.
    pub(super) fn note_deleted(&mut self, db_key: DbKey) {
        self.changes.deleted.push((db_key, KeyEvent::Del));
    }

    /// Takes the keys that commands have deleted, in that order.
    pub fn take_deleted(&mut self) -> Vec<(DbKey, KeyEvent)> {
        std::mem::take(&mut self.changes.deleted)
    }

    pub(super) fn part(
        &mut self,
        db_key: DbKey,
        stamp: Option<u64>,
    ) -> CommandResult<Option<Bytes>> {
        let known = self.known(&db_key).or_else(|| {
            let cached = self.part_cache.as_ref()?.get(&db_key, stamp?)?;
            self.record_read(db_key.clone(), Some(cached.clone()), true);
            Some(Some(cached))
        });
        let known = known.map(|object| Some(object?.value));
        self.meter.work(LOOKUP_STEPS)?;
        known.ok_or_else(|| {
            if self.needs.parts.insert(db_key, stamp).is_none() {
                let _ = self.hold_requested(MAP_ENTRY_BYTES);
            }
            Stop::Missing
        })
    }

    /// Sets or removes an object that no client names.
    pub(super) fn set_part(&mut self, db_key: DbKey, value: Option<Vec<u8>>) {
        let object =
            value.map(|value| StoredValue { value: value.into(), ..StoredValue::default() });
        self.change(db_key, object);
    }

    fn change(&mut self, db_key: DbKey, object: Option<StoredValue>) {
        if self.meter.check().is_ok() {
            let new = stored_size(&db_key, object.as_ref());
            let before = self.replace(&db_key, Some(object));
            // An object that was not read counts as new.
            let old = stored_size(
                &db_key,
                before.as_ref().map_or_else(|| self.fetched(&db_key), Option::as_ref),
            );
            if let Some(of_db) = self.growth.get_mut(usize::from(db_key.0)) {
                *of_db.get_or_insert(0) += new - old;
            }
            self.undo.push((db_key, before));
        }
    }

    /// As [`Changes::replace`], and counts the memory.
    pub(super) fn replace(
        &mut self,
        db_key: &DbKey,
        change: Option<Option<StoredValue>>,
    ) -> Option<Option<StoredValue>> {
        let had = self.changes.bytes;
        let before = self.changes.replace(db_key, change);
        if self.changes.bytes > MAX_PENDING_CHANGES {
            self.meter.refuse(Exceeded::Changes);
        }
        match self.changes.bytes.checked_sub(had) {
            Some(more) => _ = self.meter.hold(COPIES * more),
            None => self.meter.release(COPIES * (had - self.changes.bytes)),
        }
        before
    }

    pub(crate) fn listing(&mut self, listing: KeyListing) -> CommandResult<ListedKeys> {
        match self.listed.iter().find(|(known, _)| *known == listing) {
            Some((_, found)) => {
                self.meter.take(found.keys.len(), 2 * WORD_BYTES)?;
                Ok(found.clone())
            }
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
