//! Runs commands as a transaction of the cluster.
//!
//! # Invariants
//! 1. A reply leaves only when its transaction has committed, or has found all that it read unchanged.
//!    That holds for errors too, because parts that do not fit each other cause some.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ramkeep_client::internal::{Stamp, check_every_read, scan_step, stamp};
use ramkeep_client::{Error, Table, Transaction};
use ramkeep_wire::access::Rights;
use ramkeep_wire::limits::MAX_TRANSACTION_KEYS;

use super::databases::{new_object, stored};
use super::fault::CommandFault;
use super::logins::User;
use super::{Front, collector, wall_micros};
use crate::commands::{Command, KeyEffect, Runner};
use crate::data::{
    KeyListing, Keyspace, ListedKeys, ObjectChange, Place, REGISTRY, Stop, client_key, has_stamp,
    object_key,
};
use crate::limits::{DATABASES, MAX_READ, WORD_BYTES};
use crate::protocol::{Reply, Request};

/// Objects that are read in one round trip. [`MAX_READ`] is checked after each.
const READ_AT_ONCE: usize = 256;

/// A transaction takes no further job once its replies have so many bytes.
const GROUP_REPLIES: usize = 4 << 20;

/// A request whose number of arguments fits its command.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) command: &'static Command,
    pub(super) request: Request,
}

/// A key, as `WATCH` has found it.
pub(super) type Watched = (Place, Stamp);

/// What must be atomic: a command, or all of a `MULTI`.
#[derive(Clone, Debug)]
pub(super) struct AtomicJob {
    pub(super) db: u8,
    pub(super) steps: Vec<Step>,
    pub(super) watched: Vec<Watched>,
}

/// The replies of a job, and the database that it has left selected. `None`: a watched key has changed.
pub(super) type Done = Option<(Vec<Reply>, u8)>;

impl Step {
    /// Its memory.
    pub(super) fn size(&self) -> usize {
        self.request
            .iter()
            .map(|word| word.len() + WORD_BYTES)
            .sum()
    }
}

impl AtomicJob {
    pub(super) fn of(db: u8, step: Step) -> Self {
        Self {
            db,
            steps: vec![step],
            watched: Vec::new(),
        }
    }

    /// The steps before its first `SELECT`.
    pub(super) fn steps_in_db(&self) -> impl Iterator<Item = &Step> {
        self.steps
            .iter()
            .take_while(|step| step.command.name != "select")
    }
}

/// One try.
pub(super) struct Try<'a> {
    pub(super) front: &'a Front,
    user: &'a User,
    transaction: &'a mut Transaction,
    pub(super) keyspace: Keyspace,
    /// How long it has waited for the cluster.
    pub(super) waited: Duration,
    /// The keys that it has read, and the bytes of its replies.
    keys: usize,
    replied: usize,
}

impl Front {
    /// Runs jobs in their order. They share a transaction unless one of them makes that fail.
    /// Once their replies are large, the rest does not run, and has no results.
    pub(super) async fn run(
        &self,
        user: &User,
        jobs: &[AtomicJob],
    ) -> Vec<Result<Done, CommandFault>> {
        let fault = match self.transact(user, jobs).await {
            Ok(all) => return all.into_iter().map(Ok).collect(),
            Err(fault) => fault,
        };
        if let ([job], CommandFault::Cluster(Error::TransactionTooLarge { .. })) = (jobs, &fault)
            && let ([step], []) = (&job.steps[..], &job.watched[..])
            && matches!(step.command.name, "flushdb" | "flushall")
        {
            let all = (0..DATABASES).filter(|db| *db == job.db || step.command.name == "flushall");
            return vec![
                self.flush(user, all)
                    .await
                    .map(|()| Some((vec![Reply::OK], job.db))),
            ];
        }
        if jobs.len() == 1 || !fault.may_be_of_one() {
            return vec![Err(fault); jobs.len()];
        }
        let (first, second) = jobs.split_at(jobs.len() / 2);
        let mut all = Box::pin(self.run(user, first)).await;
        let replies = all
            .iter()
            .flatten()
            .flatten()
            .flat_map(|(replies, _)| replies);
        if all.len() == first.len() && replies.map(Reply::size).sum::<usize>() <= GROUP_REPLIES {
            all.extend(Box::pin(self.run(user, second)).await);
        }
        all
    }

    async fn transact(&self, user: &User, jobs: &[AtomicJob]) -> Result<Vec<Done>, CommandFault> {
        let body = async |transaction: &mut Transaction| {
            Try::new(self, user, transaction)?.run(jobs).await
        };
        let done = self.client.transact(body).await;
        if done != Err(CommandFault::Cluster(Error::TableNotFound)) {
            return done;
        }
        self.databases.forget();
        self.client.transact(body).await
    }

    /// Notes the state of keys, for `WATCH`.
    pub(super) async fn watch(
        &self,
        user: &User,
        db: u8,
        keys: &[Bytes],
    ) -> Result<Vec<Watched>, CommandFault> {
        let places = keys
            .iter()
            .map(|key| Ok((db, Bytes::copy_from_slice(&object_key(key)?))));
        let places = places.collect::<Result<Vec<Place>, Stop>>()?;
        let look = async || {
            let mut transaction = self.client.transaction();
            let mut one = Try::new(self, user, &mut transaction)?;
            places
                .iter()
                .for_each(|place| one.keyspace.want(place.clone()));
            one.fetch().await?;
            let mut all = Vec::new();
            for place in &places {
                all.push((place.clone(), one.stamp(place).await?));
            }
            Ok(all)
        };
        let watched = look().await;
        if watched != Err(CommandFault::Cluster(Error::TableNotFound)) {
            return watched;
        }
        self.databases.forget();
        look().await
    }

    /// Removes the keys of databases that are too large for a transaction.
    async fn flush(
        &self,
        user: &User,
        databases: impl Iterator<Item = u8>,
    ) -> Result<(), CommandFault> {
        let mut tables = Vec::new();
        for db in databases {
            if self.databases.existing(db).await?.is_some() {
                tables.push(
                    self.databases
                        .open(user, db, Rights::READ.with(Rights::WRITE))
                        .await?,
                );
            }
        }
        for table in tables {
            let mut next = Some(0);
            while let Some(cursor) = next {
                let objects;
                (objects, next) = scan_step(&table, cursor, KeyListing::CURSOR_BITS).await?;
                let keys = Vec::from_iter(
                    objects
                        .iter()
                        .map(|(key, _)| key)
                        .filter(|key| client_key(key).is_some()),
                );
                table
                    .multi_remove(&keys)
                    .await
                    .into_iter()
                    .try_for_each(|one| one.map(drop))?;
            }
        }
        Ok(())
    }
}

fn too_much() -> CommandFault {
    CommandFault::Refused(format!(
        "ERR a command or a MULTI reads and answers at most {MAX_READ} bytes; nothing was changed, so take it in pieces"
    ))
}

impl<'a> Try<'a> {
    fn new(
        front: &'a Front,
        user: &'a User,
        transaction: &'a mut Transaction,
    ) -> Result<Self, CommandFault> {
        let seed = getrandom::u64()
            .map_err(|error| CommandFault::Refused(format!("ERR no random numbers: {error}")))?;
        let keyspace = Keyspace::new(0, wall_micros() / 1_000, seed);
        Ok(Self {
            front,
            user,
            transaction,
            keyspace,
            waited: Duration::ZERO,
            keys: 0,
            replied: 0,
        })
    }

    async fn run(mut self, jobs: &[AtomicJob]) -> Result<Vec<Done>, CommandFault> {
        for job in jobs {
            let reading = job
                .steps_in_db()
                .filter(|step| step.command.effect != KeyEffect::Replaces);
            let keys = reading.flat_map(|step| step.command.keys_of(&step.request));
            let places = keys.filter_map(|key| Some((job.db, object_key(key).ok()?)));
            for place in places.chain(job.watched.iter().map(|(place, _)| place.clone())) {
                self.keyspace.want(place);
            }
        }
        self.fetch().await?;
        let mut all = Vec::with_capacity(jobs.len());
        for job in jobs {
            all.push(self.job(job).await?);
            if self.replied > GROUP_REPLIES {
                break;
            }
        }
        self.write().await.map(|()| all)
    }

    async fn job(&mut self, job: &AtomicJob) -> Result<Done, CommandFault> {
        for (place, stamp) in &job.watched {
            if self.keyspace.is_changed(place) || self.stamp(place).await? != *stamp {
                return Ok(None);
            }
        }
        self.keyspace.db = job.db;
        let mut replies = Vec::with_capacity(job.steps.len());
        for Step { command, request } in &job.steps {
            let reply = match command.runner {
                Runner::Data(_) => self.command(command, request).await?,
                Runner::Script => Box::pin(self.script(command, request)).await?,
                // The connection answers these after the commit.
                Runner::Session => Reply::Null,
            };
            self.replied += reply.size();
            if self.replied > MAX_READ {
                return Err(too_much());
            }
            replies.push(reply);
        }
        Ok(Some((replies, self.keyspace.db)))
    }

    /// Runs a command on data.
    pub(super) async fn command(
        &mut self,
        command: &Command,
        request: &[Bytes],
    ) -> Result<Reply, CommandFault> {
        loop {
            match command.run(&mut self.keyspace, request) {
                Err(Stop::Missing) => self.fetch().await?,
                ran => return Ok(ran.unwrap_or_else(Reply::from)),
            }
        }
    }

    /// The stamp of a key that was fetched.
    async fn stamp(&mut self, (db, key): &Place) -> Result<Stamp, CommandFault> {
        let table = self
            .front
            .databases
            .open(self.user, *db, Rights::READ)
            .await?;
        Ok(stamp(self.transaction, &table, key).await?)
    }

    /// Gives the keyspace what it has missed.
    async fn fetch(&mut self) -> Result<(), CommandFault> {
        let (needs, began) = (std::mem::take(&mut self.keyspace.needs), Instant::now());
        self.keys += needs.keys.len();
        if self.keys > MAX_TRANSACTION_KEYS {
            let (keys, bytes) = (self.keys, self.keyspace.bytes().1);
            return Err(Error::TransactionTooLarge { keys, bytes }.into());
        }
        let mut parts = Vec::new();
        for (place, stamp) in needs.parts {
            match stamp.and_then(|stamp| self.front.parts.get(&place, stamp)) {
                Some(part) => self.keyspace.supply(place, Some(part)),
                None => parts.push((place, stamp)),
            }
        }
        self.read(
            needs.keys.into_iter().map(|place| (place, None)).collect(),
            true,
        )
        .await?;
        self.read(parts, false).await?;
        if let Some(listing) = needs.listing {
            let found = match self.front.databases.existing(listing.db).await? {
                Some(_) => {
                    let table = self
                        .front
                        .databases
                        .open(self.user, listing.db, Rights::READ)
                        .await?;
                    self.list(&table, &listing).await?
                }
                None => ListedKeys::default(),
            };
            self.keyspace.supply_listing(listing, found);
        }
        self.waited += began.elapsed();
        Ok(())
    }

    /// Reads keys in the transaction, or else parts beside it.
    async fn read(
        &mut self,
        places: Vec<(Place, Option<u64>)>,
        are_keys: bool,
    ) -> Result<(), CommandFault> {
        let of_each_db = places.chunk_by(|((one, _), _), ((other, _), _)| one == other);
        for some in of_each_db.flat_map(|of_db| of_db.chunks(READ_AT_ONCE)) {
            let ((db, _), _) = some[0];
            let table = self
                .front
                .databases
                .open(self.user, db, Rights::READ)
                .await?;
            let (keys, asked) = (
                Vec::from_iter(some.iter().map(|((_, key), _)| key)),
                wall_micros(),
            );
            let objects = match are_keys {
                true => self.transaction.multi_read(&table, &keys).await?,
                false => table.multi_read(&keys).await?,
            };
            for ((place, stamp), object) in some.iter().zip(objects) {
                match (&object, stamp) {
                    (Some(part), Some(stamp)) if has_stamp(&part.value, *stamp) => {
                        self.front.parts.keep(place, &part.value);
                    }
                    // It may be of a later time than its key.
                    _ if !are_keys => check_every_read(self.transaction),
                    _ => {}
                }
                self.keyspace
                    .supply(place.clone(), object.map(|object| stored(object, asked)));
            }
            if self.keyspace.bytes().0 > MAX_READ {
                return Err(too_much());
            }
        }
        Ok(())
    }

    async fn list(&self, table: &Table, listing: &KeyListing) -> Result<ListedKeys, CommandFault> {
        let mut found = ListedKeys {
            cursor: listing.cursor,
            ..ListedKeys::default()
        };
        loop {
            let (objects, next) = scan_step(table, found.cursor, KeyListing::CURSOR_BITS).await?;
            for (key, object) in objects {
                self.keyspace
                    .list(listing, &key, &stored(object, 0), &mut found);
            }
            found.cursor = next.unwrap_or(0);
            if found.bytes > MAX_READ {
                return Err(too_much());
            } else if next.is_none() || found.count >= listing.enough {
                return Ok(found);
            }
        }
    }

    /// Gives the changes to the transaction.
    async fn write(&mut self) -> Result<(), CommandFault> {
        let databases = &self.front.databases;
        for (place @ (db, key), change) in self.keyspace.changes() {
            if let (ObjectChange::Put(part), None) = (change, client_key(key)) {
                self.front.parts.keep(place, &part.value);
            }
            let user = if *db == REGISTRY {
                &User::Trusted
            } else {
                self.user
            };
            let table = databases.open(user, *db, Rights::WRITE).await?;
            match change {
                _ if *db == REGISTRY => {
                    let listed = databases.open(user, key[0], Rights::WRITE).await?;
                    self.transaction
                        .write(&table, key, collector::mark(self.front, &listed));
                }
                ObjectChange::Remove => self.transaction.remove(&table, key),
                ObjectChange::Put(object) => self.transaction.put(&table, key, new_object(object)),
                ObjectChange::PutKeepingTtl(object) => {
                    self.transaction
                        .put_keeping_ttl(&table, key, new_object(object).value);
                }
            }
        }
        Ok(())
    }
}
