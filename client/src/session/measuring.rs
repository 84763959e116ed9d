//! Retries a commit that was refused for lack of memory or quota, if the commit as a whole adds no data.
//!
//! A full master accepts a commit that *shrinks*, so that a program can still free space. Say that a
//! transaction removes `a`, which has 100 KiB, and writes 1 KiB to `b`. The transaction has not read `a`, so
//! the client does not know that the commit shrinks, and the master of `b` refuses it. The client then
//! *measures*: it asks for the sizes of the objects that the commit changes without having read them. It
//! finds that the commit frees 99 KiB, and sends the commit again, marked as shrinking.
//!
//! # Invariants
//! 1. The refused commit has certainly aborted, so the transaction takes effect at most once.
//! 2. A commit is measured at most once.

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

/// Decodes an object's size. After an error, such as a missing right to read, the object counts as absent.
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

    /// The commit to retry, or the original refusal if the commit does not shrink.
    pub(super) fn finish(self) -> Result<RetryableCommit, Error> {
        assert_eq!(self.left, 0, "all sizes are known");
        let may_pass = self.commit.prepares.shrinks().any(|shrinks| match self.refusal {
            Error::OutOfMemory => shrinks.memory,
            _ => shrinks.table,
        });
        if may_pass { Ok(self.commit) } else { Err(self.refusal) }
    }
}
