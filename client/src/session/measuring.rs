//! Gives a second chance to a commit that was refused for memory or quota. It may shrink as a whole,
//! which the client can tell only from the sizes of the objects that it changes without a read.
//!
//! # Invariants
//! 1. The first commit has aborted for certain, so at most one of the two changes anything.
//! 2. A commit is measured once.

use std::sync::Arc;

use ramkeep_wire::data::Op;
use ramkeep_wire::transaction::{Watch, WatchPurpose};
use ramkeep_wire::{ClientLease, Micros, Version};

use super::slots::{EndedStep, StepOwner};
use super::{ClientSession, NotStarted, OpId};
use crate::encoded::bare_item;
use crate::error::Error;
use crate::transaction::{Prepares, StoredSize};
use crate::types::Outcome;

/// A commit that can be tried again.
#[derive(Debug)]
pub(super) struct SecondChance {
    /// What its caller waits for.
    pub(super) request: OpId,
    pub(super) prepares: Prepares,
    pub(super) deadline: Micros,
}

/// A commit whose objects are being measured.
#[derive(Debug)]
pub(super) struct Measuring {
    commit: SecondChance,
    /// Why it was refused.
    refusal: Error,
    /// The operations that are not over.
    left: usize,
}

/// An object that cannot be measured, as by a client that may not read, counts as absent.
fn size_of_answer(result: Result<Outcome, Error>) -> StoredSize {
    match result {
        Ok(Outcome::Read(Some(answer))) if answer.version != Version(0) => answer.value[..]
            .try_into()
            .map_or(StoredSize::Absent, |len| StoredSize::Value(u32::from_le_bytes(len) as usize)),
        _ => StoredSize::Absent,
    }
}

impl<L: Clone> ClientSession<L> {
    /// Asks for the sizes that a refused commit lacks.
    pub(super) fn measure(&mut self, now: Micros, commit: SecondChance, refusal: Error) {
        let id = self.next_request();
        let watch = Watch { purpose: WatchPurpose::Measure, ..Watch::default() };
        let mut value = Vec::new();
        watch.write(&mut value);
        let mut left = 0;
        for (index, one) in (0..=u16::MAX).zip(commit.prepares.keys.iter()) {
            let item = bare_item(Op::Watch, one.table, &one.key, &value);
            if one.is_unmeasured() && self.has_room(&item) {
                let hash = self.routing_hash(&item, None);
                let owner = StepOwner { id, index };
                self.begin_step(now, owner, &item, hash, ClientLease::NONE, commit.deadline);
                left += 1;
            }
        }
        if left == 0 {
            return self.complete_request(commit.request, Err(refusal));
        }
        let measuring = Measuring { commit, refusal, left };
        self.measurings.insert(id, measuring);
    }

    /// Takes one size. After the last, the commit begins again or fails.
    pub(super) fn take_measure(&mut self, now: Micros, step: EndedStep) {
        let StepOwner { id, index } = step.of;
        let Some(mut measuring) = self.measurings.remove(&id) else {
            return;
        };
        let keys = Arc::make_mut(&mut measuring.commit.prepares.keys);
        keys[usize::from(index)].before = size_of_answer(step.result);
        measuring.left -= 1;
        if measuring.left > 0 {
            self.measurings.insert(id, measuring);
        } else if self.requests.contains_key(&measuring.commit.request)
            && let Err(error) = self.commit_again(now, &measuring.commit, measuring.refusal)
        {
            self.complete_request(measuring.commit.request, Err(error));
        }
    }

    fn commit_again(
        &mut self,
        now: Micros,
        commit: &SecondChance,
        refusal: Error,
    ) -> Result<(), Error> {
        let may_pass = commit.prepares.shrinks().any(|shrinks| match refusal {
            Error::OutOfMemory => shrinks.memory,
            _ => shrinks.table,
        });
        if !may_pass {
            return Err(refusal);
        }
        match self.send_prepares(now, Some(commit.request), &commit.prepares, commit.deadline) {
            Ok(_) => Ok(()),
            Err(NotStarted::Refused(error)) => Err(error),
            Err(NotStarted::Full) => Err(Error::Conflict),
        }
    }
}
