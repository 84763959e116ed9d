//! One attempt of a transaction: runs the commands on a keyspace, and passes their changes to the commit.
//!
//! Commands are plain functions that cannot wait, but they learn only while they run which objects they need.
//! So a command stops at a missing object, and runs again from its start after a fetch. An `HSET` on a hash
//! with two levels of parts, none of them cached, goes like this:
//!
//! ```text
//!  fetch the root -> run: misses part 9 -> fetch -> run: misses part 4 -> fetch -> run -> commit
//! ```

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use ramkeep_client::internal::{Attempt, CommitKind, Stamp};
use ramkeep_client::{NewObject, NewValue};
use ramkeep_wire::Micros;
use ramkeep_wire::access::Rights;
use ramkeep_wire::limits::MAX_TRANSACTION_KEYS;

use super::batching::CommandBatch;
use super::jobs::SubmittedJob;
use super::key_cache::CacheUpdates;
use super::master_clocks::SteadyClock;
use super::objects::pending;
use super::pacing::{AttemptTiming, GROUP_TIME};
use super::read_ahead::ReadAhead;
use super::refusals::{Refusals, pushes_as_much};
use super::transaction::JobResults;
use super::{
    AtomicJob, BlockingStage, CommandFault, FrontCore, FrontHost, HostTable, HostTransaction,
    JobOutcome, Step, User, collector,
};
use crate::commands::{Command, DatabaseUse, KeyEffect, Keys, Runner, SessionCommand};
use crate::data::{
    CHANNELS, DbKey, Keyspace, ObjectChange, REGISTRY, SavepointOf, Stop, object_key, part_of,
};
use crate::limits::{DATABASES, MAX_READ, POP_COMMIT_TIMEOUT};
use crate::protocol::Reply;

/// Size of the replies, in bytes, at which a transaction accepts no more jobs.
pub(super) const GROUP_REPLIES: usize = 4 << 20;
/// Number of changes that an attempt passes to its commit before it yields to other connections.
const CHANGES_PER_SLICE: usize = 4_096;

/// One run of some jobs in a transaction. After a conflict they are retried in a new attempt.
pub struct JobAttempt<'a, H: FrontHost> {
    pub front: &'a FrontCore<H>,
    /// The user whose rights apply.
    pub user: &'a User,
    pub(super) transaction: &'a mut H::Transaction,
    /// The read set and the pending writes.
    pub keyspace: Keyspace,
    /// The clock to which the expiry times in the keyspace refer.
    pub(super) clock: SteadyClock,
    pub(super) timing: AttemptTiming<'a>,
    /// The number of keys read.
    pub(super) keys: usize,
    /// How many further free lists to prefetch when a command next misses one. A *free list* holds a
    /// collection's unused part numbers.
    pub(super) free_lists: usize,
    /// The bytes of its replies.
    replied: usize,
    /// Whether the attempt may take keys from the key cache, and adds the keys that it reads to that cache.
    pub(super) uses_cache: bool,
    pub(super) cache_updates: CacheUpdates,
    /// The jobs that follow the running job.
    pub(super) later_jobs: &'a [SubmittedJob],
    pub(super) read_ahead: ReadAhead,
    /// The keys that were read because a script may need them.
    pub(super) prefetched: Vec<DbKey>,
}

pub(super) fn read_limit_error() -> CommandFault {
    CommandFault::Refused(format!(
        "ERR a command or a MULTI reads and answers at most {MAX_READ} bytes; nothing was changed, so take it in pieces"
    ))
}

impl<'a, H: FrontHost> JobAttempt<'a, H> {
    pub(super) fn new(
        front: &'a FrontCore<H>,
        user: &'a User,
        transaction: &'a mut H::Transaction,
        deadline: Option<Micros>,
    ) -> Result<Self, CommandFault> {
        let seed = front
            .host
            .random()
            .map_err(|error| CommandFault::Refused(format!("ERR no random numbers: {error}")))?;
        let clock = SteadyClock::new(&*front.host);
        let mut keyspace = Keyspace::charged_to(&front.memory, 0, clock.start_millis(), seed);
        keyspace.clocks.are_supplied = true;
        keyspace.stream_time = front.master_clocks.corrected(clock) / 1_000;
        keyspace.part_cache = Some(front.parts.clone());
        keyspace.node_bytes = front.host.node_bytes();
        keyspace.keeps_strings_whole = front.host.keeps_strings_whole();
        keyspace.stores_long_keys = front.host.stores_long_keys();
        keyspace.placement = Some(front.databases.clone());
        Ok(Self {
            front,
            user,
            transaction,
            keyspace,
            clock,
            timing: AttemptTiming {
                deadline,
                slice_began: front.host.now(),
                running: None,
                walks: 0,
                holds_up_since: None,
            },
            keys: 0,
            free_lists: 0,
            replied: 0,
            uses_cache: false,
            cache_updates: CacheUpdates { clock, ..CacheUpdates::default() },
            later_jobs: &[],
            read_ahead: ReadAhead::default(),
            prefetched: Vec::new(),
        })
    }

    pub(super) async fn run(
        &mut self,
        jobs: &'a [SubmittedJob],
        refusals: &Refusals,
    ) -> Result<JobResults, CommandFault> {
        // Only jobs that write gain from the key cache. Their commit verifies the cached keys on the way, but
        // a read-only attempt would need a round trip for that, just as for a read.
        self.uses_cache = jobs.iter().any(|submitted| submitted.job.may_write())
            && jobs.iter().all(|submitted| submitted.job.watched.is_empty());
        let mut predicted = Vec::new();
        for SubmittedJob { job, .. } in jobs {
            let predictions =
                job.script().into_iter().flat_map(|script| self.front.predictor.predict(script));
            predicted.extend(predictions.filter_map(|key| Some((job.db, object_key(&key).ok()?))));
            let reading =
                job.steps_in_db().filter(|step| step.command.effect != KeyEffect::Replaces);
            let keys = reading.flat_map(|step| step.command.keys_of(&step.request));
            let db_keys = keys.filter_map(|key| Some((job.db, object_key(key).ok()?)));
            for db_key in db_keys.chain(job.watched.iter().map(|(db_key, _)| db_key.clone())) {
                self.keyspace.want(db_key);
            }
            job.steps
                .iter()
                .filter(|step| step.publishes())
                .for_each(|step| self.keyspace.expect_message(&step.request[1]));
        }
        // Predicted keys count towards the transaction's limit on keys, so a large transaction prefetches
        // none.
        if self.keyspace.needs.keys.len() < MAX_TRANSACTION_KEYS / 2 {
            predicted.iter().for_each(|db_key| self.keyspace.want(db_key.clone()));
            self.prefetched = predicted;
        }
        self.fetch().await?;
        let all = self.run_jobs(jobs, refusals).await?;
        let only_expired = self.keyspace.record_expiries();
        self.keyspace.meter.check()?;
        self.ignore_unused(jobs).await?;
        self.write(&only_expired).await?;
        let is_like_plain_writes = !self.keyspace.changes_large_collection
            && jobs.iter().all(|submitted| submitted.job.has_one_key());
        let is_fast = is_like_plain_writes || self.front.host.has_fast_commits();
        self.transaction.set_kind(if is_fast { CommitKind::Fast } else { CommitKind::Synced });
        let may_have_element = jobs.iter().any(|job| job.caller.is_blocking())
            && self.keyspace.changes().next().is_some();
        // A timeout could lose an element that the commit has popped, so the front waits longer for
        // the outcome.
        planted::hook!(POP_ENDS_AT_DEADLINE => let may_have_element = false);
        if may_have_element {
            self.transaction.extend_deadline(self.front.host.now() + POP_COMMIT_TIMEOUT);
        }
        Ok(all)
    }

    /// Runs jobs in order, and returns their results. Stops early once the jobs have taken [`GROUP_TIME`], or
    /// their replies exceed [`GROUP_REPLIES`].
    async fn run_jobs(
        &mut self,
        jobs: &'a [SubmittedJob],
        refusals: &Refusals,
    ) -> Result<JobResults, CommandFault> {
        let mut all = JobResults::with_capacity(jobs.len());
        let began = self.timing.slice_began;
        // The jobs below this index belong to a batch that has failed, so they run one by one.
        let mut unbatched = 0;
        while let rest @ [submitted, ..] = &jobs[all.len()..] {
            // The first job always runs, so that each transaction makes progress.
            if !all.is_empty() {
                // The start of the time slice is recent enough, and saves reading the clock for each job.
                let now = self.timing.slice_began;
                if self.replied > GROUP_REPLIES || now.since(began) > GROUP_TIME {
                    break;
                }
                self.timing.holds_up_since = Some(now);
            }
            self.timing.running = Some(submitted);
            self.timing.walks = 0;
            self.later_jobs = &rest[1..];
            let SubmittedJob { job, caller, .. } = submitted;
            self.keyspace.has_blocked = caller.blocking.get() == BlockingStage::Blocked;
            if caller.has_cancelled_blocking() {
                all.push(Ok(Some((vec![Reply::NullArray], job.db))));
            } else if let Some(Err(fault)) = all.last()
                && pushes_as_much(job, &jobs[all.len() - 1].job)
            {
                all.push(Err(fault.clone()));
            } else if refusals.are_known() {
                self.keyspace.set_savepoint(SavepointOf::Job);
                let outcome = Box::pin(self.job_or_undo(job)).await?;
                let refusal = refusals.judge(&self.front.databases, job, &self.keyspace);
                if refusal.is_some() {
                    self.keyspace.roll_back(SavepointOf::Job);
                }
                all.push(refusal.map_or(outcome, Err));
                if !refusals.are_known() {
                    break;
                }
            } else if all.len() >= unbatched
                && let Some(batch) = CommandBatch::of(rest)
            {
                let Some(replies) = batch.run(self).await? else {
                    unbatched = all.len() + batch.len();
                    continue;
                };
                for reply in replies {
                    self.charge_reply(&reply)?;
                    all.push(Ok(Some((vec![reply], job.db))));
                }
            } else {
                all.push(self.job_or_undo(job).await?);
            }
        }
        Ok(all)
    }

    fn charge_reply(&mut self, reply: &Reply) -> Result<(), CommandFault> {
        self.replied += reply.size();
        if self.replied > MAX_READ {
            return Err(read_limit_error());
        }
        Ok(self.keyspace.meter.hold(reply.memory())?)
    }

    /// Removes keys from the read set, so that a change of them causes no conflict. These are the *hints*,
    /// such as the subscriber counts for `PUBLISH`, and the keys that were prefetched for scripts but never
    /// used.
    async fn ignore_unused(&mut self, jobs: &[SubmittedJob]) -> Result<(), CommandFault> {
        for (db, key) in std::mem::take(&mut self.keyspace.hints) {
            let table = self.table(&User::Trusted, db, Rights::READ).await?;
            self.transaction.ignore_read(&table.handle, key);
        }
        // A watched key must stay in the read set although no command has used it.
        if jobs.iter().any(|submitted| !submitted.job.watched.is_empty()) {
            return Ok(());
        }
        let mut prefetched = std::mem::take(&mut self.prefetched);
        for SubmittedJob { job, .. } in jobs {
            let scripts = job.steps_in_db().filter(|step| step.is_script());
            let keys = scripts.flat_map(|step| step.command.keys_of(&step.request));
            prefetched.extend(keys.filter_map(|key| Some((job.db, object_key(key).ok()?))));
        }
        for (db, key) in prefetched.into_iter().filter(|db_key| !self.keyspace.is_used(db_key)) {
            let table = self.table(self.user, db, Rights::READ).await?;
            self.transaction.ignore_read(&table.handle, key);
        }
        Ok(())
    }

    /// Runs a job, and undoes it if one of its scripts exceeds a limit. Any other fault fails the attempt, and
    /// the group is then bisected. That would run an endless script several times.
    async fn job_or_undo(
        &mut self,
        job: &AtomicJob,
    ) -> Result<Result<JobOutcome, CommandFault>, CommandFault> {
        match self.job(job).await {
            Err(fault @ CommandFault::ScriptLimit(_)) => {
                self.keyspace.roll_back(SavepointOf::Script);
                Ok(Err(fault))
            }
            outcome => outcome.map(Ok),
        }
    }

    async fn job(&mut self, job: &AtomicJob) -> Result<JobOutcome, CommandFault> {
        for (db_key, watched) in &job.watched {
            if self.has_changed_only_groups(db_key, watched).await? {
                continue;
            }
            // An earlier job of this transaction may have changed the key. That change is not committed yet,
            // so the key's stamp does not show it.
            if self.keyspace.is_changed(db_key) {
                return Ok(None);
            }
            let has_new_stamp = self.stamp(db_key).await? != watched.stamp;
            planted::hook!(WATCH_UNCHECKED => let has_new_stamp = false);
            planted::hook!(WATCH_IGNORES_FIELDS if !has_new_stamp => continue);
            if has_new_stamp || self.has_new_expiry(db_key).await? {
                return Ok(None);
            }
        }
        self.keyspace.db = job.db;
        let mut replies = Vec::with_capacity(job.steps.len());
        let has_scripts = job.steps.iter().any(Step::is_script);
        if has_scripts {
            self.keyspace.set_savepoint(SavepointOf::Script);
        }
        for step @ Step { command, request } in &job.steps {
            if command.in_session().is_some() {
                self.front.host.check_limits(step)?;
            }
            let reply = match command.runner {
                Runner::Data(_) => self.command(command, request).await?,
                Runner::Script(_) => {
                    if !replies.is_empty() {
                        self.check_rights().await?;
                    }
                    Box::pin(H::script(self, command, request)).await?
                }
                Runner::Session(SessionCommand::Scripts) if has_scripts => {
                    self.front.host.load_ahead(step);
                    self.pause().await?;
                    Reply::Null
                }
                // The connection itself runs commands such as `CLIENT` and `INFO`, after the commit.
                Runner::Session(_) => Reply::Null,
            };
            self.charge_reply(&reply)?;
            replies.push(reply);
        }
        Ok(Some((replies, self.keyspace.db)))
    }

    /// Whether a fetched key is a hash with an expired field whose expiry the hash does not record yet. For
    /// `WATCH`, that counts as a change.
    pub(super) async fn has_new_expiry(&mut self, db_key: &DbKey) -> Result<bool, CommandFault> {
        loop {
            let found = self.keyspace.atomically(None, |keyspace| keyspace.has_new_expiry(db_key));
            self.keyspace.meter.check()?;
            match found {
                Err(Stop::Missing) => Box::pin(self.fetch()).await?,
                // Ignore an error here. If the hash is damaged, the commands that use it report the damage.
                found => return Ok(found.unwrap_or(false)),
            }
        }
    }

    /// Checks that the user has the rights for the changes so far. That avoids running a script in a
    /// transaction whose commit must fail.
    async fn check_rights(&self) -> Result<(), CommandFault> {
        for db in (0..DATABASES).filter(|db| self.keyspace.changes_database(*db)) {
            self.table(self.user, db, Rights::WRITE).await?;
        }
        Ok(())
    }

    /// Opens the table of a database. Fails if `user` lacks these rights on it.
    pub(super) async fn table(
        &self,
        user: &User,
        db: u8,
        rights: Rights,
    ) -> Result<Rc<HostTable<H>>, CommandFault> {
        self.with_timeout(self.front.databases.open(user, db, rights)).await
    }

    /// Runs a command on data.
    pub async fn command(
        &mut self,
        command: &Command,
        request: &[Bytes],
    ) -> Result<Reply, CommandFault> {
        if command.database == Some(DatabaseUse::ListsChannels) {
            Box::pin(self.table(self.user, CHANNELS, Rights::READ)).await?;
        }
        // Only `TIME` needs this clock, and it has no keys. So commands with keys skip the reading.
        if command.keys == Keys::None {
            let time = self.front.master_clocks.cluster_time(&*self.front.host);
            self.keyspace.clock_micros = self.front.clock.read(time);
        }
        loop {
            if self.slice_left().is_zero() {
                self.pause().await?;
            }
            let ran = command.run(&mut self.keyspace, request);
            self.keyspace.meter.check()?;
            match ran {
                Err(Stop::Missing) => self.fetch().await?,
                Err(limit @ Stop::Limit(_)) => {
                    planted::hook!(LIMIT_KEEPS_CHANGES => return Ok(limit.into()));
                    return Err(limit.into());
                }
                ran => return Ok(ran.unwrap_or_else(Reply::from)),
            }
        }
    }

    /// The stamp of a key that was fetched.
    pub(super) async fn stamp(&mut self, db_key: &DbKey) -> Result<Stamp, CommandFault> {
        let (db, key) = db_key;
        let table = self.table(self.user, *db, Rights::READ).await?;
        Ok(self.transaction.stamp(&table.handle, key).await?)
    }

    /// Passes the changes of the keyspace to the transaction.
    ///
    /// `only_expired` has the hashes whose only change records that fields have expired. Even a read makes
    /// such a change, so it must work in a full cluster, and for a user who may not write.
    async fn write(&mut self, only_expired: &BTreeSet<DbKey>) -> Result<(), CommandFault> {
        let only_reads =
            !only_expired.is_empty() && self.keyspace.changes().count() == only_expired.len();
        if self.keyspace.shrinks() || only_reads {
            self.transaction.declare_shrinking();
        }
        let host = &*self.front.host;
        for (count, (db_key @ (db, key), change)) in (1..).zip(self.keyspace.changes()) {
            if count % CHANGES_PER_SLICE == 0 {
                host.pause().await;
            }
            let is_part = part_of(key).is_some();
            // Caching the part before the commit is safe. If the commit fails, no stored parent has the
            // part's new stamp, so no command uses the cached copy.
            if is_part && let ObjectChange::Put(part) = change {
                self.front.parts.keep(db_key, &part.value);
            }
            let is_internal = *db == REGISTRY || only_expired.contains(db_key);
            let user = if is_internal { &User::Trusted } else { self.user };
            let table = self.table(user, *db, Rights::WRITE).await?;
            if *db == REGISTRY {
                let listed = self.table(user, key[0], Rights::WRITE).await?;
                let mark = collector::mark(host, &listed);
                let entry = NewObject { value: NewValue::Bytes(&mark), ttl: None };
                self.transaction.put(&table.handle, key, Some(entry));
            } else {
                let change = pending(|| self.clock.at(host.now()), change);
                self.transaction.put_shared(&table.handle, key.clone(), change);
            }
            if !is_part && self.front.keys.outdate(table.id, key) {
                let object = match change {
                    ObjectChange::Remove => None,
                    ObjectChange::Put(object) | ObjectChange::PutKeepingTtl(object) => {
                        Some(object.clone())
                    }
                };
                self.cache_updates.changes.push(((table.id, key.clone()), object));
            }
        }
        if !self.cache_updates.changes.is_empty() {
            self.cache_updates.versions = self.transaction.attempt().map(Attempt::written_versions);
        }
        Ok(())
    }
}
