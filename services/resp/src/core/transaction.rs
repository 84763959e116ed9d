//! Runs jobs as transactions of the cluster.
//!
//! Jobs of different clients share a commit, but one job's fault must not fail the others. The error does not
//! name the job, so the front bisects the group. If the third of 4 jobs lacks a right:
//!
//! ```text
//!  [1 2 3 4] fails -> [1 2] commits -> [3 4] fails -> [3] gets the error -> [4] commits
//! ```
//!
//! # Invariants
//! 1. A reply is sent only after its transaction has committed, or has validated all its reads. This includes
//!    error replies, because a concurrent change can make a collection look damaged. Only the error for a
//!    lack of work memory is sent without validation.
//! 2. One deadline covers all attempts of a job, including those in a shared transaction.
//! 3. If a full cluster refuses a job, the job is retried in a form that writes as little as possible. The
//!    retry counts the parts of replaced values as freed, so a short `SET` over a large collection succeeds.
//! 4. A job that grows a database gets `OOM` only after the reclaimer has had the chance to remove garbage.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::Error;
use ramkeep_wire::Micros;
use ramkeep_wire::redis_keys::id_of_parts;

use super::attempt::GROUP_REPLIES;
use super::eviction::evicting_growth;
use super::jobs::SubmittedJob;
use super::key_cache::CacheUpdates;
use super::purger::{MAX_PURGED_FIELDS, purge_job};
use super::refusals::Refusals;
use super::throttle::RefusedWrite;
use super::{
    AtomicJob, CommandFault, FrontCore, FrontHost, HostTransaction, JobAttempt, JobOutcome, User,
    Watched,
};
use crate::commands::KeyEffect;
use crate::data::{
    CollectionRoot, DbKey, Exceeded, KeyEvent, Keyspace, ObjectChange, REGISTRY, Stop, object_key,
};
use crate::protocol::Reply;

/// A transaction that begins before its deadline gets at least the front's deadline divided by this. If a job
/// has waited long in a queue, its commit could otherwise time out, and leave the outcome unknown.
const MIN_TIME_DIVISOR: u32 = 10;

/// The results of the jobs that have run. These are the first jobs of the group, and at least one.
pub(super) type JobResults = Vec<Result<JobOutcome, CommandFault>>;

/// Whether each database grows by less than the parts of the values that the changes replace. Those
/// parts are garbage afterwards, so a short `SET` over a long string frees memory.
fn replaces_more_than_it_adds(keyspace: &Keyspace) -> bool {
    let new_id = |(_, change)| match change {
        ObjectChange::Put(new) | ObjectChange::PutKeepingTtl(new) => id_of_parts(&new.value),
        ObjectChange::Remove => None,
    };
    // A renamed collection keeps its parts.
    let kept = BTreeSet::from_iter(keyspace.changes().filter_map(new_id));
    let freed = |db: u8| -> u64 {
        let old = keyspace.changed_keys(db).filter_map(|db_key| keyspace.fetched(db_key));
        let roots = old.filter_map(|old| CollectionRoot::read_large(&old.value));
        let replaced = roots.filter(|root| !kept.contains(&root.id()));
        replaced.map(|root| root.min_part_bytes(keyspace.node_bytes)).fold(0, u64::saturating_add)
    };
    keyspace.growth().next().is_some() && keyspace.growth().all(|(db, bytes)| bytes <= freed(db))
}

fn is_too_large(fault: &CommandFault) -> bool {
    matches!(
        fault,
        CommandFault::Cluster(Error::TransactionTooLarge { .. })
            | CommandFault::Exceeded(Exceeded::Changes | Exceeded::Command(_))
    )
}

impl<H: FrontHost> FrontCore<H> {
    /// Runs all jobs in order, bypassing the queues. Each transaction has its own deadline.
    pub async fn run(
        &self,
        user: &User,
        jobs: &[AtomicJob],
    ) -> Vec<Result<JobOutcome, CommandFault>> {
        let caller = Rc::default();
        let jobs = Vec::from_iter(jobs.iter().map(|job| SubmittedJob {
            job: job.clone(),
            caller: Rc::clone(&caller),
            began: self.host.now(),
            deadline: None,
        }));
        let mut all = Vec::new();
        while all.len() < jobs.len() {
            all.extend(self.run_first(user, &jobs[all.len()..]).await);
        }
        all
    }

    /// Runs the first jobs in order, and returns their results. The jobs share a transaction, unless one job
    /// makes it fail. Once the jobs have taken long or their replies are large, the remaining jobs are left
    /// to the caller.
    pub(super) async fn run_first(&self, user: &User, jobs: &[SubmittedJob]) -> JobResults {
        self.run_or_bisect(user, jobs, true, &Refusals::default()).await
    }

    /// Runs some jobs of a group in one transaction, and bisects them if a single job may have caused a
    /// failure.
    ///
    /// With `probes`, a lack of space splits off only the first job. That job usually lacks space alone too,
    /// and its refusal then answers most other jobs without further commits (`refusals.rs`).
    async fn run_or_bisect(
        &self,
        user: &User,
        jobs: &[SubmittedJob],
        probes: bool,
        refusals: &Refusals,
    ) -> JobResults {
        let fault = match self.transact(user, jobs, refusals).await {
            Ok(all) => return all,
            Err(fault) => fault,
        };
        if let [SubmittedJob { job, .. }] = jobs
            && let Some(databases) =
                job.only_flushes().filter(|_| is_too_large(&fault) || fault.is_full())
        {
            refusals.forget();
            let flushed = self.databases.flush(user, databases).await;
            return vec![flushed.map(|()| Some((vec![Reply::OK], job.db)))];
        }
        if jobs.len() == 1 || !fault.may_be_job_specific() {
            let failed = self.count_failed(jobs, &fault);
            return vec![Err(fault); failed];
        }
        let (first, second) =
            jobs.split_at(if probes && fault.is_full() { 1 } else { jobs.len() / 2 });
        let mut all = Box::pin(self.run_or_bisect(user, first, false, refusals)).await;
        let replies = all.iter().flatten().flatten().flat_map(|(replies, _)| replies);
        // The second half runs only if the whole first half has, because the jobs must keep their order. It
        // also waits for a later call if a job was slow or the replies are large, so that the finished
        // replies are sent first.
        let goes_on = all.len() == first.len()
            && fault != CommandFault::Slow
            && replies.map(Reply::size).sum::<usize>() <= GROUP_REPLIES;
        if goes_on {
            all.extend(Box::pin(self.run_or_bisect(user, second, false, refusals)).await);
        }
        all
    }

    /// The number of jobs, counted from the oldest, that get the error of their transaction. If the
    /// transaction has changed nothing and some jobs are past their deadlines, only those jobs fail. The
    /// younger jobs are retried.
    fn count_failed(&self, jobs: &[SubmittedJob], fault: &CommandFault) -> usize {
        let has_not_run = match fault {
            CommandFault::Cluster(error) => error.is_safe_to_repeat(),
            _ => true,
        };
        let now = self.host.now();
        let is_late = |job: &&SubmittedJob| job.deadline.is_some_and(|deadline| deadline <= now);
        match jobs.iter().take_while(is_late).count() {
            late @ 1.. if has_not_run => late,
            _ => jobs.len(),
        }
    }

    async fn transact(
        &self,
        user: &User,
        jobs: &[SubmittedJob],
        refusals: &Refusals,
    ) -> Result<JobResults, CommandFault> {
        // The oldest job comes first, and has the earliest deadline.
        let deadline = jobs[0].deadline;
        // The cluster client holds an attempt's reads and writes until the commit ends. Keeping the attempt's
        // meter keeps that memory charged.
        let meter = RefCell::new(None);
        let late = RefCell::new(None);
        let growth = Cell::new(0);
        let is_admitted = Cell::new(false);
        let is_cluster_full = &refusals.is_full;
        let lookups = Cell::default();
        let effects = Cell::default();
        let body = async |transaction: &mut H::Transaction| {
            // A meter is left only by an earlier attempt, so this attempt is a retry.
            if meter.take().is_some() && !is_cluster_full.get() {
                self.queues.overlaps.record_conflict(self.host.now(), jobs);
            }
            let mut attempt = JobAttempt::new(self, user, transaction, deadline)?;
            if is_cluster_full.get() {
                self.prepare_for_full_cluster(user, jobs, &mut attempt.keyspace);
            }
            let done = attempt.run(jobs, refusals).await;
            if is_cluster_full.get() && replaces_more_than_it_adds(&attempt.keyspace) {
                attempt.transaction.declare_shrinking();
            }
            refusals.record_attempt(&attempt.keyspace);
            lookups.set(attempt.keyspace.lookups);
            effects.set((attempt.cache_updates, attempt.keyspace.take_deleted()));
            if let Err(fault @ CommandFault::Late(_)) = &done {
                late.replace(Some(fault.clone()));
            }
            growth.set(evicting_growth(&self.databases, &attempt.keyspace)?);
            // Only the first successful attempt waits for the throttle. Keys can change during the wait, so
            // waiting in every attempt could cause one conflict after another.
            if done.is_ok() && !is_admitted.replace(true) {
                self.pace_growth(&attempt.keyspace).await;
            }
            meter.replace(Some(attempt.keyspace.meter));
            // The front is out of work memory. Drop the reads, because validating them would hold their
            // memory for another round trip. This error does not depend on the values that were read.
            if matches!(done, Err(CommandFault::Exceeded(Exceeded::Front(_)))) {
                *transaction = self.host.transaction();
            }
            done
        };
        let time = || deadline.map(|deadline| self.time_for_attempt(deadline));
        let transact = || self.host.transact(time(), body);
        let mut done = self.databases.with_fresh_tables(transact).await;
        if done.as_ref().is_err_and(CommandFault::is_full) {
            done = Box::pin(self.retry_for_space(jobs, refusals, done, &transact)).await;
        }
        if done.is_ok() {
            refusals.has_waited.set(false);
            let (updates, deleted) = effects.take();
            self.record_commit(updates, &deleted);
        }
        if growth.get() > 0 {
            Box::pin(self.eviction_lag.wait(&*self.host)).await;
        }
        self.count_lookups(lookups.get());
        // Validating a late attempt's reads times out too, and that error would hide the cause.
        done.map_err(|fault| late.take().unwrap_or(fault))
    }

    /// Retries a job that was refused for lack of space: first with the smallest possible writes, and then
    /// after each removal of garbage. Several jobs are not retried here, because the caller bisects them.
    async fn retry_for_space(
        &self,
        jobs: &[SubmittedJob],
        refusals: &Refusals,
        mut done: Result<JobResults, CommandFault>,
        transact: &impl AsyncFn() -> Result<JobResults, CommandFault>,
    ) -> Result<JobResults, CommandFault> {
        let was_full = refusals.is_full.replace(true);
        let [SubmittedJob { job, deadline, .. }] = jobs else { return done };
        if !was_full {
            done = transact().await;
        }
        let mut refused =
            self.refused_write(deadline.map(|deadline| self.time_for_attempt(deadline)));
        while let Some(fault) = done.as_ref().err().filter(|fault| fault.is_full()) {
            if !refusals.may_wait() || !refused.await_space(&*self.host, &self.throttle).await {
                refusals.record_refusal(job, fault);
                break;
            }
            done = transact().await;
        }
        done
    }

    /// Makes an attempt write as little as it can. If the user may read, the attempt also reads the keys that
    /// commands such as `SET` replace blindly. Their old values show how much memory the commands free.
    fn prepare_for_full_cluster(
        &self,
        user: &User,
        jobs: &[SubmittedJob],
        keyspace: &mut Keyspace,
    ) {
        keyspace.is_cluster_full = true;
        // Do not move parts to the master of their root, because a move writes a new object.
        keyspace.placement = None;
        for SubmittedJob { job, .. } in jobs {
            let steps = job.steps_in_db().filter(|step| step.command.effect == KeyEffect::Replaces);
            let keys = steps.flat_map(|step| step.command.keys_of(&step.request));
            if self.databases.may_read(user, job.db) {
                keys.flat_map(object_key).for_each(|key| keyspace.want((job.db, key)));
            }
        }
    }

    /// The retry state for a refused write. The write may wait for space during half of its remaining `time`.
    fn refused_write(&self, time: Option<Duration>) -> RefusedWrite {
        RefusedWrite::new(self.host.now() + time.unwrap_or(self.deadline) / 2)
    }

    fn time_for_attempt(&self, deadline: Micros) -> Duration {
        deadline.since(self.host.now()).max(self.deadline / MIN_TIME_DIVISOR)
    }

    /// Passes the changes of a commit to the cache, and its deleted keys to the notifications.
    fn record_commit(&self, updates: CacheUpdates, deleted: &[(DbKey, KeyEvent)]) {
        self.keys.record_commit(updates);
        deleted.iter().for_each(|((db, key), event)| self.notifications.record(*event, *db, key));
    }

    /// Waits until the databases may grow by the changes of an attempt.
    async fn pace_growth(&self, keyspace: &Keyspace) {
        for (db, bytes) in keyspace.growth() {
            if keyspace.changes_database(REGISTRY) && self.databases.evicts(db) {
                self.throttle.begin_pacing(db);
            }
            if self.throttle.is_paced(db) {
                Box::pin(self.throttle.admit(&*self.host, db, bytes)).await;
            }
        }
    }

    /// Reads the stamps of keys, for `WATCH`.
    ///
    /// A hash may have expired fields whose expiry it does not record yet. Recording the expiry later would
    /// change the hash, and fail the `EXEC`. So such fields are removed first, and the stamps are read again.
    pub async fn watch(
        &self,
        user: &User,
        db: u8,
        keys: &[Bytes],
    ) -> Result<Vec<Watched>, CommandFault> {
        let db_keys = keys.iter().map(|key| Ok((db, Bytes::copy_from_slice(&object_key(key)?))));
        let db_keys = db_keys.collect::<Result<Vec<DbKey>, Stop>>()?;
        let deadline = Some(self.host.now() + self.deadline);
        let read_stamps = async || {
            let mut transaction = self.host.transaction();
            let mut attempt = JobAttempt::new(self, user, &mut transaction, deadline)?;
            db_keys.iter().for_each(|db_key| attempt.keyspace.want(db_key.clone()));
            attempt.fetch().await?;
            let mut all = Vec::new();
            let mut purges = Vec::new();
            for db_key in &db_keys {
                all.push((db_key.clone(), attempt.watched_state(db_key).await?));
                if attempt.has_new_expiry(db_key).await? {
                    purges.extend(purge_job(db, &db_key.1, MAX_PURGED_FIELDS));
                }
            }
            Ok((all, purges))
        };
        let (all, purges) = self.databases.with_fresh_tables(read_stamps).await?;
        if purges.is_empty() {
            return Ok(all);
        }
        // A failure is harmless: at worst, `EXEC` answers that a watched key has changed.
        Box::pin(self.run(&User::Trusted, &purges)).await;
        Ok(self.databases.with_fresh_tables(read_stamps).await?.0)
    }
}
