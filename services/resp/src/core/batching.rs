//! Runs consecutive jobs that add to the same collection as a *batch*, such as 50 `RPUSH`es to one list. The
//! batch opens the collection once. So its commands share the fetches of parts, and the writes of nodes.
//!
//! # Invariants
//! 1. A batch gives the replies that its commands would give one by one. If one command fails, the batch
//!    changes nothing, and the caller runs the commands one by one (rule `batch-whole-or-singly`).

use super::jobs::SubmittedJob;
use super::{CommandFault, FrontHost, JobAttempt, Step};
use crate::data::{CommandResult, KeyType, Keyspace, Stop, run_on_open_collection};
use crate::protocol::Reply;

/// Maximum bytes of the requests in a batch. A batch never yields to other connections while it computes, so
/// this limit keeps its running time near one time slice.
const MAX_BATCH_BYTES: usize = 16 << 10;
/// Maximum number of fetches for a batch. All its commands run again after each fetch, so a batch that needs
/// more fetches gives up.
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
    /// The batch at the start of `jobs`, if at least two jobs there can form one.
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

    /// Runs the batch, or its first commands, and returns their replies. `None` means that nothing has
    /// changed, and the caller must run the commands one by one.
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
