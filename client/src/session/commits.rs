//! Commits: the prepares of a transaction, and the decisions that follow its result
//! (`docs/design/transactions.md`).
//!
//! A commit sends its prepares and decisions in *windows* of at most 4,096 keys or 4 MiB, so that the
//! client's other operations can run in between. A *large* commit needs several windows. Masters could
//! mistake its locks for those of a dead client, so its prepares ask them to wait up to 8 s longer
//! (rule `give-large-commits-time`). A large commit returns only after its decisions.
//!
//! # Invariants
//! 1. All prepares of a commit have consecutive rpc ids under one lease.
//! 2. The client decides only what is certain. It commits after all votes are yes. It aborts after a prepare
//!    that has not locked its key and never will. In every other case, the masters decide.
//! 3. Commit records are dropped only after the commit is durable on every key (rule `keep-commit-record`).
//! 4. A commit goes on without its caller, so a dropped future leaves no lock behind.
//! 5. A commit has at most one window under way, so other operations pass between its steps.
//! 6. A fast commit (`Client::with_fast_commits`) reports success before its locks are synced to disk. It
//!    sends its decision only after the masters have confirmed the sync, and never aborts after that report
//!    (rule `fast-commit-syncs-locks`).

use std::collections::BTreeMap;

use ramkeep_wire::limits::{
    COMMIT_WINDOW_BYTES, COMMIT_WINDOW_KEYS, MAX_RPC_WINDOW, MAX_TRANSACTION_KEYS,
};
use ramkeep_wire::{ClientLease, Micros};

use super::calls::OpenCalls;
use super::cluster::KnownCluster;
use super::commit_state::OpenCommit;
use super::dispatcher::Dispatcher;
use super::measuring::{Measuring, RetryableCommit};
use super::slots::EndedStep;
use super::{NotStarted, OpId, one_phase};
use crate::error::Error;
use crate::limits::MAX_PENDING;
use crate::transaction::Prepares;

/// Maximum size of a prepare without its key, its value and the primary's peers.
const PREPARE_BYTES: usize = 128;

const _: () = assert!(COMMIT_WINDOW_KEYS <= MAX_PENDING / 2);
const _: () = assert!(MAX_TRANSACTION_KEYS as u64 <= MAX_RPC_WINDOW + 1);

impl Prepares {
    /// Maximum number of operations that the commit has in flight.
    pub(crate) fn slots(&self) -> usize {
        self.keys.len().min(COMMIT_WINDOW_KEYS)
    }

    /// Maximum bytes of the items in flight.
    pub(crate) fn bytes(&self) -> usize {
        self.size().min(2 * COMMIT_WINDOW_BYTES) + self.slots() * PREPARE_BYTES
    }

    /// Number of rpc ids that must be free. The largest commit has one key more than the window of rpc ids.
    /// Its last prepare can run once the first has ended.
    pub(crate) fn rpc_ids(&self) -> usize {
        self.keys.len().min(MAX_RPC_WINDOW as usize)
    }
}

/// The commits under way, by the id that owns their steps.
#[derive(Debug, Default)]
pub(super) struct OpenCommits {
    commits: BTreeMap<OpId, Box<OpenCommit>>,
    measurings: BTreeMap<OpId, Measuring>,
    in_one_phase: BTreeMap<OpId, RetryableCommit>,
}

impl OpenCommits {
    /// Begins a commit, in one phase if that is possible.
    pub(super) fn begin(
        &mut self,
        now: Micros,
        commit: RetryableCommit,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
    ) -> Result<(), NotStarted> {
        if !one_phase::is_possible(&commit.prepares, cluster) {
            return self.begin_prepares(now, commit.request, commit, dispatcher, cluster);
        }
        one_phase::begin(now, &commit, dispatcher, cluster)?;
        self.in_one_phase.insert(commit.request, commit);
        Ok(())
    }

    /// Begins a commit in two phases, as [`OpenCommit::begin`] describes.
    fn begin_prepares(
        &mut self,
        now: Micros,
        id: OpId,
        commit: RetryableCommit,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
    ) -> Result<(), NotStarted> {
        let commit = OpenCommit::begin(now, id, commit, dispatcher, cluster)?;
        self.commits.insert(id, Box::new(commit));
        Ok(())
    }

    /// Gives the lease that was just granted to the commits that have none.
    pub(super) fn bind(&mut self, lease: ClientLease, dispatcher: &mut Dispatcher) {
        self.commits.values_mut().for_each(|commit| commit.bind(lease, dispatcher));
    }

    /// Passes a finished step to the commit that owns it, or to that commit's size queries.
    pub(super) fn handle_step(
        &mut self,
        now: Micros,
        step: EndedStep,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
        calls: &mut OpenCalls,
    ) {
        let id = step.of.id;
        if let Some(commit) = self.in_one_phase.remove(&id) {
            if let Some(result) = one_phase::result_of(&commit.prepares, step) {
                calls.finish_request(id, cluster.explain(result));
            } else if calls.awaits(id)
                && let Err(error) = self.retry(now, id, commit, dispatcher, cluster)
            {
                calls.finish_request(id, cluster.explain(Err(error)));
            }
        } else if let Some(mut commit) = self.commits.remove(&id) {
            commit.advance(now, step, dispatcher, cluster, calls);
            if let Some(measuring) = commit.report(now, cluster, calls) {
                let id = calls.next_request();
                let request = measuring.request();
                match measuring.begin(now, id, dispatcher, cluster) {
                    Ok(measuring) => _ = self.measurings.insert(id, measuring),
                    Err(refusal) => calls.finish_request(request, Err(refusal)),
                }
            }
            if commit.awaits_answers() {
                // Each round has a new id.
                self.commits.insert(commit.id(), commit);
            }
        } else if let Some(mut measuring) = self.measurings.remove(&id) {
            let request = measuring.request();
            if measuring.record(step) {
                self.measurings.insert(id, measuring);
            } else if calls.awaits(request)
                && let Err(error) = measuring.finish().and_then(|commit| {
                    self.retry(now, calls.next_request(), commit, dispatcher, cluster)
                })
            {
                calls.finish_request(request, cluster.explain(Err(error)));
            }
        }
    }

    fn retry(
        &mut self,
        now: Micros,
        id: OpId,
        commit: RetryableCommit,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
    ) -> Result<(), Error> {
        self.begin_prepares(now, id, commit, dispatcher, cluster).map_err(|error| match error {
            NotStarted::Refused(error) => error,
            // A retry cannot wait for capacity here. Nothing has changed, so the transaction may
            // run again.
            NotStarted::Full => Error::Conflict,
        })
    }
}
