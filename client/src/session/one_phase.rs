//! A commit in one phase. If all keys share a master, the commit is one operation, which takes no lock. The
//! master may *decline* it, for example because a key has moved. The client then commits in two phases.
//!
//! # Invariants
//! 1. The client falls back to two phases only after the master has declined. After an unknown outcome it
//!    does not, because the transaction could commit twice (rule `resent-commit-gets-result`).

use ramkeep_wire::commit::{Commit, CommitPart};
use ramkeep_wire::data::{Item, Op};
use ramkeep_wire::limits::{MAX_ONE_PHASE_BYTES, MAX_ONE_PHASE_KEYS};
use ramkeep_wire::{Micros, Version};

use super::cluster::KnownCluster;
use super::dispatcher::{Dispatcher, NewStep};
use super::measuring::RetryableCommit;
use super::slots::{EndedStep, StepOwner};
use super::{DEADLINE_EXCEEDED, MAYBE_APPLIED, NotStarted};
use crate::encoded::bare_item;
use crate::error::Error;
use crate::transaction::{CommitKind, PlannedKey, Prepares};
use crate::types::Outcome;

/// Whether the map has all keys of a commit on one master, and one message can hold them.
pub(super) fn is_possible(prepares: &Prepares, cluster: &KnownCluster) -> bool {
    let routes = cluster.routes();
    let owner = |key: &PlannedKey| routes.owner_of(key.table, &key.key);
    prepares.kind != CommitKind::Locking
        && (2..=MAX_ONE_PHASE_KEYS).contains(&prepares.keys.len())
        && prepares.size() <= MAX_ONE_PHASE_BYTES
        && owner(&prepares.keys[0])
            .is_some_and(|first| prepares.keys[1..].iter().all(|key| owner(key) == Some(first)))
}

/// Begins the commit as a single step, whose owner is the id of the caller's request.
pub(super) fn begin(
    now: Micros,
    commit: &RetryableCommit,
    dispatcher: &mut Dispatcher,
    cluster: &mut KnownCluster,
) -> Result<(), NotStarted> {
    let RetryableCommit { request, ref prepares, deadline } = *commit;
    let free = dispatcher.free_capacity();
    if now >= deadline {
        return Err(DEADLINE_EXCEEDED.into());
    } else if free.slots == 0 || free.rpc_ids == 0 || free.bytes < prepares.bytes() {
        return Err(NotStarted::Full);
    }
    let parts = prepares.keys.iter().map(part_of).collect();
    let mut value = Vec::with_capacity(prepares.bytes());
    Commit { priority: prepares.priority, is_fast: prepares.kind == CommitKind::Fast, parts }
        .write(&mut value);
    let first = &prepares.keys[0];
    let item = Item {
        rpc: dispatcher.allocate_rpc(now, cluster),
        ..bare_item(Op::Commit, first.table, &first.key, &value)
    };
    let hash = item.hash(cluster.routes().hasher());
    let step =
        NewStep { of: StepOwner { id: request, index: 0 }, hash, lease: cluster.lease(), deadline };
    dispatcher.begin_step(now, step, &item, cluster);
    dispatcher.sweep_if_fatal(cluster);
    Ok(())
}

fn part_of(planned: &PlannedKey) -> CommitPart<'_> {
    let op = if planned.is_add { Op::Increment } else { Op::Write };
    let bare = bare_item(op, planned.table, &planned.key, &planned.value);
    CommitPart {
        change: planned.change,
        item: Item { rules: planned.rules, attributes: planned.attributes, ..bare },
    }
}

/// The result of the commit, or `None` if the master has declined it.
pub(super) fn result_of(prepares: &Prepares, step: EndedStep) -> Option<Result<Outcome, Error>> {
    match step.result {
        Ok(Outcome::Read(Some(answer))) => {
            let (versions, _) = answer.value.as_chunks();
            prepares
                .report_versions(versions.iter().map(|bytes| Version(u64::from_le_bytes(*bytes))));
            Some(Ok(Outcome::Removed(None)))
        }
        Ok(_) => None,
        Err(Error::Protocol(_)) => Some(Err(MAYBE_APPLIED)),
        Err(error) => Some(Err(error)),
    }
}
