//! Runs consecutive jobs that add to one collection as a *batch*. They share the fetches of their parts,
//! and the writes of their nodes.
//!
//! # Invariants
//! 1. A batch gives the replies that its commands would give one by one. If one of them fails, the batch
//!    changes nothing, and they do run one by one (rule `batch-whole-or-singly`).

use super::jobs::SubmittedJob;
use super::{CommandFault, FrontHost, JobAttempt, Step};
use crate::data::{CommandResult, KeyType, Keyspace, Stop, run_on_open_collection};
use crate::protocol::Reply;

/// Bytes of the requests of a batch. It runs without a pause, so this keeps it near one time slice.
const MAX_BATCH_BYTES: usize = 16 << 10;
/// Fetches after which a batch gives up, because all its commands run again after each.
const MAX_FETCHES: usize = 8;

/// Two or more jobs, each a single command that adds to the same collection.
pub(super) struct CommandBatch<'j> {
    jobs: &'j [SubmittedJob],
    kind: KeyType,
}

/// The command of a job that may join a batch.
fn batchable(submitted: &SubmittedJob) -> Option<&Step> {
    let [step] = &submitted.job.steps[..] else { return None };
    (step.command.adds_to.is_some() && submitted.job.watched.is_empty()).then_some(step)
}

impl<'j> CommandBatch<'j> {
    /// The batch with which these jobs begin, if there is one.
    pub(super) fn of(jobs: &'j [SubmittedJob]) -> Option<Self> {
        let first = batchable(jobs.first()?)?;
        let kind = first.command.adds_to?;
        let mut bytes = 0;
        let joins = |submitted: &&SubmittedJob| {
            batchable(submitted).is_some_and(|step| {
                bytes += step.size();
                bytes <= MAX_BATCH_BYTES
                    && submitted.job.db == jobs[0].job.db
                    && step.command.adds_to == Some(kind)
                    && step.request[1] == first.request[1]
            })
        };
        let len = jobs.iter().take_while(joins).count();
        (len > 1).then(|| Self { jobs: &jobs[..len], kind })
    }

    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Runs its first commands, and returns their replies. With `None` nothing has changed, and they must
    /// run one by one.
    pub(super) async fn run<H: FrontHost>(
        &self,
        attempt: &mut JobAttempt<'_, H>,
    ) -> Result<Option<Vec<Reply>>, CommandFault> {
        attempt.keyspace.db = self.jobs[0].job.db;
        for _ in 0..MAX_FETCHES {
            if attempt.slice_left().is_zero() {
                attempt.pause().await?;
            }
            let ran = attempt.keyspace.atomically(None, |keyspace| self.run_on(keyspace));
            attempt.keyspace.meter.check()?;
            match ran {
                Err(Stop::Missing) => attempt.fetch().await?,
                ran => return Ok(ran.ok()),
            }
        }
        Ok(None)
    }

    fn run_on(&self, keyspace: &mut Keyspace) -> CommandResult<Vec<Reply>> {
        let key = &self.jobs[0].job.steps[0].request[1];
        let steps = self.jobs.iter().map(|submitted| &submitted.job.steps[0]);
        run_on_open_collection(keyspace, key, self.kind, steps, |keyspace, step| {
            step.command.call_handler(keyspace, &step.request)
        })
    }
}
