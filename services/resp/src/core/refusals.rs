//! Fails jobs quickly in a full cluster. After one job of a group was refused for lack of space, this file
//! predicts which later jobs would be refused too. Bisection alone would need a failed commit for each job.
//!
//! Say that 250 pushes and a pop wait for a list in a full database. Their shared commit fails, and so does
//! the first push alone. The remaining jobs then share one attempt. That attempt rolls back each job that
//! adds at least as many bytes as the first push, and gives it the same error. The pop frees memory, so the
//! prediction no longer holds, and the attempt ends there.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use ramkeep_client::Error;
use ramkeep_wire::redis_keys::{id_of_parts, is_part};

use super::{AtomicJob, CommandFault, Databases, FrontHost};
use crate::data::{CHANNELS, KeyType, Keyspace, SavepointOf};
use crate::limits::DATABASES;

/// A job that was refused alone, and the bytes that it would have added.
#[derive(Debug)]
struct RefusedJob {
    db: u8,
    bytes: u64,
    first_key: Option<Bytes>,
    fault: CommandFault,
}

/// What the refusals in one group have shown.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// Whether attempts must write as little as they can.
    pub(super) is_full: Cell<bool>,
    /// Whether a job has waited in vain for the removal of garbage since the last commit. Later jobs then do
    /// not wait again.
    pub(super) has_waited: Cell<bool>,
    /// Set if the last attempt has grown exactly one database: that database, the added bytes, and whether
    /// the attempt has also published a message.
    last_growth: Cell<Option<(u8, u64, bool)>>,
    last_shrinks: Cell<bool>,
    jobs: RefCell<Vec<RefusedJob>>,
}

fn first_key(job: &AtomicJob) -> Option<&Bytes> {
    job.steps.iter().find_map(|step| step.command.keys_of(&step.request).next())
}

/// Whether `job` pushes at least as many bytes to the same list as `other`. If `other` was refused, `job`
/// gets the same error without running.
pub(super) fn pushes_as_much(job: &AtomicJob, other: &AtomicJob) -> bool {
    let ([step], [earlier]) = (&job.steps[..], &other.steps[..]) else { return false };
    step.command.adds_to == Some(KeyType::List)
        && job.watched.is_empty()
        && job.db == other.db
        && step.request.len() == earlier.request.len()
        && step.request[..2] == earlier.request[..2]
        && step.size() >= earlier.size()
}

impl Refusals {
    /// Whether a refusal is recorded, from which the refusals of later jobs can be predicted.
    pub(super) fn are_known(&self) -> bool {
        !self.jobs.borrow().is_empty()
    }

    /// Whether the job of the last attempt should wait for the removal of garbage.
    pub(super) fn may_wait(&self) -> bool {
        !self.has_waited.get() && !self.last_shrinks.get()
    }

    /// Forgets all refusals. Call this after a job that may have freed memory.
    pub(super) fn forget(&self) {
        self.jobs.borrow_mut().clear();
    }

    pub(super) fn record_attempt(&self, keyspace: &Keyspace) {
        self.last_shrinks.set(keyspace.shrinks());
        let mut all = keyspace.growth();
        let only = all.next().filter(|_| self.is_full.get() && all.next().is_none());
        self.last_growth
            .set(only.map(|(db, bytes)| (db, bytes, keyspace.changes_database(CHANNELS))));
    }

    /// Records that this job, alone in its transaction, was refused for lack of space.
    pub(super) fn record_refusal(&self, job: &AtomicJob, fault: &CommandFault) {
        self.has_waited.set(true);
        // A published message takes memory that `bytes` does not include. So if the job has published, the
        // message may have caused the refusal, and only a refusal by the quota predicts anything.
        if let Some((db, bytes, publishes)) = self.last_growth.take()
            && (!publishes || *fault == Error::QuotaExceeded.into())
        {
            let first_key = first_key(job).cloned();
            self.jobs.borrow_mut().push(RefusedJob { db, bytes, first_key, fault: fault.clone() });
        }
    }

    /// Predicts the refusal of the job that has just run since the savepoint. Returns the error of an earlier
    /// refused job if this job adds at least as many bytes. If this job may have freed memory, all refusals
    /// are forgotten.
    pub(super) fn judge<H: FrontHost>(
        &self,
        databases: &Databases<H>,
        job: &AtomicJob,
        keyspace: &Keyspace,
    ) -> Option<CommandFault> {
        let growth = keyspace.growth_since(SavepointOf::Job);
        let mut keys = keyspace
            .changed_since(SavepointOf::Job)
            .filter(|((db, key), _)| *db < DATABASES && !is_part(key));
        // A job can free memory that `growth` does not show: a value that it has replaced without a read, or
        // the parts of an old value.
        let may_free = keys.any(|(db_key, new)| {
            let parts = keyspace.fetched(db_key).and_then(|old| id_of_parts(&old.value));
            !keyspace.is_fetched(db_key)
                || (parts.is_some() && parts != new.and_then(|new| id_of_parts(&new.value)))
        });
        if may_free || growth.iter().any(|bytes| *bytes < 0) {
            self.forget();
        }
        let covers = |other: &&RefusedJob| {
            growth[usize::from(other.db)] as u64 >= other.bytes
                && other.shares_limit(databases, job)
        };
        Some(self.jobs.borrow().iter().find(covers)?.fault.clone())
    }
}

impl RefusedJob {
    /// Whether `job` meets the same limit as this refused job. With the same key, it does. With another key,
    /// it must share the quota or the master, because another master may have free memory. The database must
    /// then also have no eviction policy, because the other key could evict the refused key.
    fn shares_limit<H: FrontHost>(&self, databases: &Databases<H>, job: &AtomicJob) -> bool {
        let table = databases.known(self.db).filter(|_| !databases.evicts(self.db));
        let master = |key: Option<&Bytes>| databases.host.master_of(&table.as_ref()?.handle, key?);
        let own_key = self.first_key.as_ref();
        own_key == first_key(job)
            || (table.is_some() && self.fault == Error::QuotaExceeded.into())
            || master(own_key).is_some_and(|own| Some(own) == master(first_key(job)))
    }
}
