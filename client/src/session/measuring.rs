//! Retries a commit that was refused for memory or quota, if it shrinks as a whole. To find that
//! out, the client fetches the sizes of the objects that the commit changes without a read.
//!
//! # Invariants
//! 1. The first commit has aborted for certain, so at most one of the two changes anything.
//! 2. A commit is measured once.

use std::sync::Arc;

use ramkeep_wire::data::Op;
use ramkeep_wire::transaction::{Watch, WatchPurpose};
use ramkeep_wire::{Micros, Version};

use super::OpId;
use super::cluster::KnownCluster;
use super::dispatcher::Dispatcher;
use super::slots::{EndedStep, StepOwner};
use crate::encoded::bare_item;
use crate::error::Error;
use crate::transaction::{Prepares, StoredSize};
use crate::types::Outcome;

/// The data needed to begin or retry a commit.
#[derive(Debug)]
pub(super) struct RetryableCommit {
    /// The id under which the caller waits for the result.
    pub(super) request: OpId,
    pub(super) prepares: Prepares,
    pub(super) deadline: Micros,
}

/// A commit whose objects are being measured.
#[derive(Debug)]
pub(super) struct Measuring {
    commit: RetryableCommit,
    /// Why the commit was refused.
    refusal: Error,
    /// Number of outstanding size queries.
    left: usize,
}

/// Decodes an object's size. After an error, such as a missing right to read, it counts as absent.
fn size_of_answer(result: Result<Outcome, Error>) -> StoredSize {
    match result {
        Ok(Outcome::Read(Some(answer))) if answer.version != Version(0) => answer.value[..]
            .try_into()
            .map_or(StoredSize::Absent, |len| StoredSize::Value(u32::from_le_bytes(len) as usize)),
        _ => StoredSize::Absent,
    }
}

impl Measuring {
    pub(super) fn new(commit: RetryableCommit, refusal: Error) -> Self {
        Self { commit, refusal, left: 0 }
    }

    /// The id under which the caller waits for the result.
    pub(super) fn request(&self) -> OpId {
        self.commit.request
    }

    /// Asks for the sizes that the commit lacks. Fails with the refusal if no query can begin.
    pub(super) fn begin(
        mut self,
        now: Micros,
        id: OpId,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
    ) -> Result<Self, Error> {
        let watch = Watch { purpose: WatchPurpose::Measure, ..Watch::default() };
        let mut value = Vec::new();
        watch.write(&mut value);
        for (index, planned) in (0..=u16::MAX).zip(self.commit.prepares.keys.iter()) {
            let item = bare_item(Op::Watch, planned.table, &planned.key, &value);
            let owner = StepOwner { id, index };
            if planned.is_unmeasured()
                && dispatcher.begin_query(now, owner, &item, self.commit.deadline, cluster)
            {
                self.left += 1;
            }
        }
        if self.left == 0 { Err(self.refusal) } else { Ok(self) }
    }

    /// Records one size. Returns whether further sizes are outstanding.
    pub(super) fn record(&mut self, step: EndedStep) -> bool {
        let keys = Arc::make_mut(&mut self.commit.prepares.keys);
        keys[usize::from(step.of.index)].before = size_of_answer(step.result);
        self.left = self.left.checked_sub(1).expect("a query gets one result");
        self.left > 0
    }

    /// The commit to retry, or the refusal if a retry cannot pass.
    pub(super) fn finish(self) -> Result<RetryableCommit, Error> {
        assert_eq!(self.left, 0, "all sizes are known");
        let may_pass = self.commit.prepares.shrinks().any(|shrinks| match self.refusal {
            Error::OutOfMemory => shrinks.memory,
            _ => shrinks.table,
        });
        if may_pass { Ok(self.commit) } else { Err(self.refusal) }
    }
}
