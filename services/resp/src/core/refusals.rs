//! Tells from one refusal for lack of space which further jobs would get it too.
//!
//! Say that 250 pushes and a pop wait for a full list. Their shared attempt fails, but shows how much each adds.
//! The first push then fails alone. The others add as much, so they get its error without an attempt, up to the pop.

use bytes::Bytes;
use ramkeep_client::Error;

use super::jobs::SubmittedJob;
use super::transaction::JobResults;
use super::{AtomicJob, CommandFault, Databases, FrontHost, Step};
use crate::commands::KeyEffect;
use crate::data::{CollectionRoot, DatabaseGrowth, Keyspace, object_key};

/// Jobs that differ by so few bytes count as equally large. One of many equal pushes also adds a node.
const GROWTH_TOLERANCE: u64 = 256;

/// What a job does to the size of the databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum JobGrowth {
    /// It grows one database, and leaves the others.
    Adds {
        db: u8,
        bytes: u64,
    },
    Keeps,
    /// It may make room for later jobs.
    #[default]
    Unknown,
}

impl JobGrowth {
    /// The growth of a job that has just run. The keyspace had grown by `before` until then.
    pub(super) fn of(job: &AtomicJob, before: &DatabaseGrowth, keyspace: &Keyspace) -> Self {
        let replacing = job.steps_in_db().filter(|step| step.command.effect == KeyEffect::Replaces);
        let frees_parts = replacing
            .flat_map(|step| step.command.keys_of(&step.request))
            .filter_map(|key| keyspace.fetched(&(job.db, object_key(key).ok()?)))
            .any(|old| CollectionRoot::read_large(&old.value).is_some());
        let each = keyspace.signed_growth().iter().zip(before).map(|(now, before)| now - before);
        let mut changed = (0..).zip(each).filter(|(_, bytes)| *bytes != 0);
        match (changed.next(), changed.next()) {
            _ if frees_parts => Self::Unknown,
            (None, _) => Self::Keeps,
            (Some((db, bytes @ 1..)), None) => Self::Adds { db, bytes: bytes as u64 },
            _ => Self::Unknown,
        }
    }

    /// Records the growth of one job, or that of a batch by the sizes of its requests.
    pub(super) fn divide_among(self, jobs: &[SubmittedJob]) {
        let size = |submitted: &SubmittedJob| {
            submitted.job.steps.iter().map(Step::size).sum::<usize>() as u64
        };
        let total: u64 = jobs.iter().map(size).sum();
        for submitted in jobs {
            submitted.growth.set(match self {
                Self::Adds { db, bytes } => {
                    Self::Adds { db, bytes: bytes * size(submitted) / total }
                }
                other => other,
            });
        }
    }
}

fn first_key(submitted: &SubmittedJob) -> Option<&Bytes> {
    submitted.job.steps.iter().find_map(|step| step.command.keys_of(&step.request).next())
}

fn is_known(submitted: &SubmittedJob) -> bool {
    submitted.growth.get() != JobGrowth::Unknown
}

/// For each of the `later` jobs, the refusal that follows from the `results` of the `earlier` ones.
pub(super) fn infer_refusals<H: FrontHost>(
    databases: &Databases<H>,
    earlier: &[SubmittedJob],
    results: &JobResults,
    later: &[SubmittedJob],
) -> Vec<Option<CommandFault>> {
    let mut refusals = vec![None; later.len()];
    let recent = earlier.iter().zip(results).rev().take_while(|(job, _)| is_known(job));
    let refused = recent.filter_map(|(job, result)| match (job.growth.get(), result) {
        (JobGrowth::Adds { db, bytes }, Err(fault)) if fault.is_full() => {
            Some((bytes, db, job, fault))
        }
        _ => None,
    });
    let Some((too_many, full, refused, fault)) = refused.min_by_key(|(bytes, ..)| *bytes) else {
        return refusals;
    };
    // Another key may lie on a master with free memory, or may evict the refused one.
    let table = databases.known(full).filter(|_| !databases.evicts(full));
    let master = |job| databases.host.master_of(&table.as_ref()?.handle, first_key(job)?);
    let shares_limit = |job| {
        first_key(job) == first_key(refused)
            || (table.is_some() && *fault == Error::QuotaExceeded.into())
            || master(job).is_some_and(|own| Some(own) == master(refused))
    };
    for (job, refusal) in later.iter().take_while(|job| is_known(job)).zip(&mut refusals) {
        if let JobGrowth::Adds { db, bytes } = job.growth.get()
            && db == full
            && bytes + GROWTH_TOLERANCE >= too_many
            && shares_limit(job)
        {
            *refusal = Some(fault.clone());
        }
    }
    refusals
}
