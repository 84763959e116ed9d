//! Does the IO of a transaction: the reads that its [`Attempt`] asks for, and the commit. An *attempt* is one
//! run of the transaction's closure, which is called its *body*. After conflicts, an attempt *reserves* its
//! keys, so that competing transactions wait for it (`docs/design/transactions.md`).
//!
//! # Invariants
//! 1. At most one attempt of a transaction commits, because a new attempt begins only after a conflict.
//! 2. All attempts share one deadline.
//! 3. However a transaction ends, its reservations are released at once.
//! 4. An attempt that has used a table which a restore has replaced ends in a conflict
//!    (rule `follow-only-restored-tables`).

use std::sync::Arc;
use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::TableId;

use super::call::{await_hash_seed, run_batch, run_commit, run_single};
use super::required_lock::{LockView, end_under};
use super::shard::Shard;
use super::shards::Shards;
use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::transaction::{Attempt, Ending};
use crate::types::{Object, Outcome};

/// Runs the attempts of one transaction on one shard.
pub(crate) struct TransactionRunner {
    pub(crate) shards: Arc<Shards>,
    pub(crate) shard: Arc<Shard>,
    pub(crate) attempt: Attempt,
    /// The locks that the current attempt requires.
    pub(crate) locks: Vec<Arc<LockView>>,
}

impl Drop for TransactionRunner {
    fn drop(&mut self) {
        if !self.attempt.has_reservations() {
            return;
        }
        let Ok(mut state) = self.shard.lock_own() else {
            return;
        };
        let now = clock::now();
        self.attempt.release_reservations(&mut state.session, now);
        // Flush here instead of leaving it to the driver. This may be the client's last handle, and dropping
        // that stops the driver.
        self.shard.flush(&mut state, now);
        state.wake_driver();
        Shard::release(state);
    }
}

impl TransactionRunner {
    pub(crate) fn new(shards: Arc<Shards>, shard: Arc<Shard>, time: Duration) -> Self {
        let now = clock::now();
        Self { shards, shard, attempt: Attempt::new(now).until(now + time), locks: Vec::new() }
    }

    pub(crate) async fn read(
        &mut self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<Object>, Error> {
        loop {
            let table = self.shards.current_table(table);
            let fetch = match self.attempt.read(clock::now(), table, key)? {
                Ok(known) => return Ok(known),
                Err(fetch) => fetch,
            };
            let result = run_single(&self.shard, (&fetch).into(), self.time_to_read()).await;
            if !self.is_replaced(&fetch, &result).await? {
                self.attempt.fetched(&fetch, result)?;
            }
        }
    }

    /// Whether a read has failed because a restore has replaced its table. The caller then repeats the read
    /// on the restored table. If the attempt has also used the old table, it will end in a conflict.
    async fn is_replaced(
        &self,
        fetch: &EncodedOperation,
        result: &Result<Outcome, Error>,
    ) -> Result<bool, Error> {
        Ok(matches!(result, Err(Error::TableNotFound))
            && Box::pin(self.shards.find_successor(fetch.table, self.attempt.deadline())).await?)
    }

    pub(crate) async fn read_each<'k>(
        &mut self,
        count: usize,
        key_at: impl Fn(usize) -> (TableId, &'k [u8]),
    ) -> Result<Vec<Option<Object>>, Error> {
        loop {
            let now = clock::now();
            let mut known = Vec::new();
            let mut fetches = Vec::new();
            for (table, key) in (0..count).map(&key_at) {
                match self.attempt.read(now, self.shards.current_table(table), key)? {
                    Ok(object) => known.push(object),
                    Err(fetch) => fetches.push(fetch),
                }
            }
            if fetches.is_empty() {
                return Ok(known);
            }
            for (fetch, result) in fetches.iter().zip(self.run(&fetches, self.time_to_read()).await)
            {
                if !self.is_replaced(fetch, &result).await? {
                    self.attempt.fetched(fetch, result)?;
                }
            }
        }
    }

    /// Ends an attempt: commits its changes if `commits`, and else discards them. Returns true if the
    /// transaction is over. Returns false after a conflict, when the next attempt has begun and the body must
    /// run again.
    pub(crate) async fn settle(&mut self, commits: bool) -> Result<bool, Error> {
        // The body has failed, but its reads are still validated. The body's error may come from values that
        // never existed at the same time, and the body must then run again.
        if !commits {
            self.attempt.discard_changes();
            self.locks.clear();
        }
        let ended = self.end().await;
        let has_conflicted = ended == Err(Error::Conflict);
        let settled = self.attempt.settle(clock::now(), commits, ended);
        if has_conflicted && let Err(error) = &settled {
            self.shard.count_timeout(error);
        }
        if settled? {
            return Ok(true);
        }
        let draw = || (clock::wall(), getrandom::u64().unwrap_or(0));
        let fetches = self.attempt.repeat(&self.shard.lock_own()?.session, clock::now(), draw);
        let results = self.run(&fetches, self.time_to_read()).await;
        self.attempt.handle_reservations(clock::now(), &fetches, results)?;
        Ok(false)
    }

    pub(crate) async fn end(&mut self) -> Result<(), Error> {
        self.shard.check_process()?;
        // The body calls `require_lock` again in the next attempt.
        let locks = std::mem::take(&mut self.locks);
        let mut ended = self.commit_or_validate(&locks).await;
        if self.attempt.needs_validation_after(&ended) {
            ended = Box::pin(self.commit_or_validate(&locks)).await.and(ended);
        }
        if ended == Err(Error::TableNotFound) {
            ended = Box::pin(self.explain_missing_table()).await;
        }
        if ended == Err(Error::Conflict) {
            self.shard.lock_own()?.session.counters_mut().conflicts += 1;
        }
        ended
    }

    async fn commit_or_validate(&mut self, locks: &[Arc<LockView>]) -> Result<(), Error> {
        let fetches = self.attempt.read_overwritten_adds(clock::now());
        if !fetches.is_empty() {
            for (fetch, result) in fetches.iter().zip(self.run(&fetches, self.time_to_read()).await)
            {
                self.attempt.fetched(fetch, result)?;
            }
        }
        if locks.is_empty() {
            self.finish(self.attempt.ending(clock::now())?).await
        } else {
            Box::pin(end_under(self, locks)).await
        }
    }

    /// Chooses the error for an attempt that has not found a table. If a restore has replaced any of its
    /// tables, the error is a conflict, so that the body runs again on the restored table.
    async fn explain_missing_table(&self) -> Result<(), Error> {
        let mut is_replaced = false;
        for table in self.attempt.tables() {
            is_replaced |= self.shards.find_successor(table, self.attempt.deadline()).await?;
        }
        Err(if is_replaced { Error::Conflict } else { Error::TableNotFound })
    }

    pub(super) async fn finish(&self, ending: Ending) -> Result<(), Error> {
        match ending {
            Ending::Validate(checks) => {
                let mut results = checks.iter().zip(self.run(&checks, self.left()).await);
                results.try_for_each(|(check, result)| self.attempt.validate(check, result))
            }
            Ending::Commit(prepares) => {
                await_hash_seed(&self.shard, self.left()).await?;
                run_commit(&self.shard, &prepares, self.left()).await
            }
        }
    }

    async fn run(&self, all: &[EncodedOperation], time: Duration) -> Vec<Result<Outcome, Error>> {
        run_batch(&self.shard, all.len(), |at| &all[at], |result| result, time).await
    }

    pub(super) fn left(&self) -> Duration {
        self.attempt.deadline().since(clock::now())
    }

    fn time_to_read(&self) -> Duration {
        let now = clock::now();
        self.attempt.read_deadline(now).since(now)
    }
}
