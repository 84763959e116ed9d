//! Fetches what the commands of an attempt have missed: keys, parts, listings of keys, and clocks.
//!
//! The commit validates only keys, and not parts. That is enough, because every change of a collection also
//! changes the root in its key. Each parent node stores the random *stamp* of its child, so a part with the
//! expected stamp belongs to the root that was read.
//!
//! # Invariants
//! 1. Keys are read in the transaction, and parts outside it.
//! 2. If a part lacks the expected stamp, another front may have changed the collection since the key was
//!    read. The attempt then validates its reads, even if it has read only one key. So the client sees a
//!    retry, and no false report of damage.

use ramkeep_client::Error;
use ramkeep_wire::access::Rights;
use ramkeep_wire::limits::MAX_TRANSACTION_KEYS;

use super::attempt::read_limit_error;
use super::objects::stored;
use super::{CommandFault, FrontHost, HostTransaction, JobAttempt, User};
use crate::data::{CHANNELS, DbKey, ListedKeys, has_stamp, next_free_list};
use crate::limits::{DATABASES, MAX_READ};

/// Maximum number of objects read in one round trip. Their memory is charged after each.
pub(super) const READ_BATCH: usize = 512;

impl<H: FrontHost> JobAttempt<'_, H> {
    /// Fetches the missing objects and clocks into the keyspace.
    pub(super) async fn fetch(&mut self) -> Result<(), CommandFault> {
        self.fetch_objects().await?;
        if !self.keyspace.needs.clocks.is_empty() {
            Box::pin(self.fetch_clocks()).await?;
        }
        Ok(())
    }

    async fn fetch_objects(&mut self) -> Result<(), CommandFault> {
        let needs = std::mem::take(&mut self.keyspace.needs);
        self.keyspace.needs.clocks = needs.clocks;
        self.check_deadline()?;
        self.keys += needs.keys.len();
        if self.keys > MAX_TRANSACTION_KEYS {
            let keys = self.keys;
            let bytes = self.keyspace.bytes().1;
            return Err(Error::TransactionTooLarge { keys, bytes }.into());
        }
        if !needs.keys.is_empty()
            && let Some(script) = self.timing.running.and_then(|running| running.job.script())
        {
            self.front.predictor.record_misses(script, needs.keys.iter().map(|(_, key)| key));
        }
        let uncached = needs.keys.into_iter().filter(|db_key| self.assume_cached(db_key).is_none());
        let mut keys = Vec::from_iter(uncached.map(|db_key| (db_key, None)));
        if let [(only, _)] = &keys[..] {
            keys.extend(self.keys_after(only).into_iter().map(|db_key| (db_key, None)));
        }
        let parts = Vec::from_iter(needs.parts);
        self.keyspace.meter.check()?;
        if keys.is_empty() && parts.is_empty() && needs.listing.is_none() {
            return Ok(());
        }
        self.read(keys, true).await?;
        let free_list = parts.iter().find(|(_, stamp)| stamp.is_none()).cloned();
        self.read(parts, false).await?;
        if let Some((db_key, _)) = free_list {
            Box::pin(self.read_free_lists(db_key)).await?;
        }
        if let Some(listing) = needs.listing {
            self.timing.walks += usize::from(listing.enough == u64::MAX);
            self.check_cancelled()?;
            let exists = self.front.databases.existing(listing.db);
            let found = match self.with_timeout(exists).await? {
                Some(_) => {
                    let table = self.table(self.user, listing.db, Rights::READ).await?;
                    Box::pin(self.list(&table, &listing)).await?
                }
                None => ListedKeys::default(),
            };
            let supplied = self.keyspace.supply_listing(listing, found);
            self.keyspace.meter.check()?;
            supplied?;
        }
        self.timing.slice_began = self.front.host.now();
        Ok(())
    }

    /// The further keys to prefetch when the running script has missed this key (`read_ahead.rs`).
    fn keys_after(&mut self, missed: &DbKey) -> Vec<DbKey> {
        let running = self.timing.running.and_then(|running| running.job.script());
        let has_few_keys = self.keys < MAX_TRANSACTION_KEYS / 2;
        let Some(script) = running.filter(|_| has_few_keys && missed.0 < DATABASES) else {
            return Vec::new();
        };
        let later = self.later_jobs.iter().filter_map(|later| later.job.script());
        let calls = later.filter(|other| other.request[1] == script.request[1]).count();
        let mut ahead = self.read_ahead.after(missed, calls);
        ahead.retain(|db_key| !self.keyspace.is_known(db_key));
        self.keys += ahead.len();
        self.prefetched.extend_from_slice(&ahead);
        ahead
    }

    /// Supplies a key from the key cache. Only the first attempt does so, because a stale entry may have
    /// caused the retry. Returns `None` if the key must be read.
    fn assume_cached(&mut self, db_key: &DbKey) -> Option<()> {
        let (db, key) = db_key;
        let databases = &self.front.databases;
        let attempt =
            self.transaction.attempt().filter(|attempt| self.uses_cache && attempt.is_first())?;
        let table = databases.known(*db).filter(|_| databases.may_read(self.user, *db))?;
        let (stamp, object) = self.front.keys.guess(&(table.id, key.clone()), self.clock)?;
        attempt.assume(
            key.clone(),
            &stamp,
            object.as_ref().map(|object| object.value.clone()).unwrap_or_default(),
        );
        self.keyspace.supply(db_key.clone(), object);
        Some(())
    }

    /// Reads keys in the transaction, or parts outside it.
    async fn read(
        &mut self,
        db_keys: Vec<(DbKey, Option<u64>)>,
        are_keys: bool,
    ) -> Result<(), CommandFault> {
        let checks_parts = !are_keys;
        planted::hook!(LATE_PART_UNCHECKED => let checks_parts = false);
        let mut rest = &db_keys[..];
        while let Some(((db, _), _)) = rest.first() {
            // A publisher needs no read right, because it never sees the log's contents.
            let user = if *db == CHANNELS { &User::Trusted } else { self.user };
            let table = self.table(user, *db, Rights::READ).await?;
            let of_db = rest.partition_point(|((other, _), _)| other == db);
            let window = self.front.memory.window(of_db.min(READ_BATCH));
            let some;
            (some, rest) = rest.split_at(window.objects());
            let keys = Vec::from_iter(some.iter().map(|((_, key), _)| key));
            let requested = self.clock.at(self.front.host.now());
            let objects = if are_keys {
                self.transaction.multi_read(&table.handle, &keys).await?
            } else {
                self.with_timeout(table.multi_read(&keys)).await?
            };
            for ((db_key, stamp), object) in some.iter().zip(objects) {
                match (&object, stamp) {
                    (Some(part), Some(stamp)) if has_stamp(&part.value, *stamp) => {
                        self.front.parts.keep_copy(db_key, &part.value);
                    }
                    // The part may be newer than the root that was read (invariant 2).
                    _ if checks_parts => self.transaction.check_every_read(),
                    _ => {}
                }
                let object = object.map(|object| stored(object, requested));
                if are_keys
                    && self.uses_cache
                    && *db < DATABASES
                    && let Some(attempt) = self.transaction.attempt()
                    && let Some(stamp) = attempt.stamp(table.id, &db_key.1)
                {
                    self.front.keys.record_read(
                        &(table.id, db_key.1.clone()),
                        stamp,
                        object.as_ref(),
                        self.clock,
                        !attempt.is_first(),
                    );
                }
                self.keyspace.supply(db_key.clone(), object);
            }
            self.keyspace.meter.check()?;
            if self.keyspace.bytes().0 > MAX_READ {
                return Err(read_limit_error());
            }
        }
        Ok(())
    }

    /// Follows the chain of free lists from `db_key`, and prefetches as many lists as the attempt has needed
    /// so far. Each miss reruns the whole command, so the doubling keeps the number of reruns small.
    async fn read_free_lists(&mut self, mut db_key: DbKey) -> Result<(), CommandFault> {
        for _ in 0..self.free_lists {
            let list = self.keyspace.fetched(&db_key);
            let Some(next) = list.and_then(|list| next_free_list(&db_key.1, list.value.clone()))
            else {
                break;
            };
            db_key.1 = next;
            if self.keyspace.is_used(&db_key) {
                break;
            }
            self.read(vec![(db_key.clone(), None)], false).await?;
        }
        self.free_lists = (2 * self.free_lists + 1).min(READ_BATCH);
        Ok(())
    }
}
