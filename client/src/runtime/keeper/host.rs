//! Runs the operations of a lock on the keeper's shards.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use ramkeep_rpc::clock;
use ramkeep_wire::{Micros, TableId};

use super::alarm::AlarmClock;
use super::listing::RosterEditors;
use crate::runtime::call::run_single;
use crate::runtime::shard::Shard;
use crate::runtime::shards::Shards;
use crate::runtime::transaction::TransactionRunner;
use crate::session::MAYBE_APPLIED;
use crate::waiting::{LockHost, WaitingHost};
use crate::{AnyOperation, Error, NewObject, NewValue, Outcome};

/// How often a write in its grace period checks whether it is about to block other writes.
const GRACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// What the operations of one lock run on: the caller's table, and a shard of the keeper (`own`).
#[derive(Clone)]
pub(super) struct KeeperHost {
    pub(super) client: Arc<Shards>,
    pub(super) table: TableId,
    pub(super) timeout: Duration,
    pub(super) own: Arc<Shards>,
    pub(super) alarm: Arc<AlarmClock>,
    pub(super) rosters: Arc<RosterEditors>,
}

/// Waits for `work`, unless `stop` ends first.
pub(crate) async fn unless<T>(stop: impl Future, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(stop), pin!(work)).await {
        Either::Left(_) => None,
        Either::Right((done, _)) => Some(done),
    }
}

impl KeeperHost {
    /// The keeper's shard if it has a client lease, or else a shard of the client that has one. A write needs
    /// a client lease, which only the coordinators grant. So the keeper uses the client's shard until its own
    /// has a lease.
    fn leased_shard(&self) -> Option<&Arc<Shard>> {
        let mut shards = self.own.all.iter().chain(&self.client.all);
        shards.find(|shard| shard.lock().session.has_lease())
    }

    fn writing_shard(&self) -> &Arc<Shard> {
        self.leased_shard().unwrap_or(&self.own.all[0])
    }

    /// Runs a write to a lock's key, and lets it continue after its deadline in a *grace period*.
    ///
    /// If the write has no answer at `deadline`, `report` gets the timeout. The write may still acquire or
    /// renew the lock, and the keeper can release such a lock only if it learns the result. So the keeper
    /// keeps waiting, unless the write is about to block other writes.
    pub(super) async fn with_grace_period<T>(
        &self,
        deadline: Micros,
        write: impl Future<Output = Result<T, Error>>,
        report: impl FnOnce(Error),
    ) -> Result<T, Error> {
        let shard = self.writing_shard();
        let mut write = pin!(write);
        if let Either::Left((result, _)) =
            select(&mut write, pin!(self.sleep_until(deadline))).await
        {
            return result;
        }
        if self.leased_shard().is_none() {
            let reason = shard.lock().session.last_error().map(str::to_owned);
            return Err(reason.map_or(MAYBE_APPLIED, |reason| Error::Unavailable { reason }));
        }
        report(MAYBE_APPLIED);
        // A session can use only a limited range of rpc ids above its oldest unanswered write. Give up before
        // they run out, because that would stop the renewals of other locks.
        let blocks_others = async {
            while !shard.lock().session.is_short_of_rpc_ids() {
                tokio::time::sleep(GRACE_CHECK_INTERVAL).await;
            }
        };
        unless(blocks_others, write).await.unwrap_or(Err(MAYBE_APPLIED))
    }
}

impl WaitingHost for KeeperHost {
    fn table(&self) -> TableId {
        self.table
    }

    fn now(&self) -> Micros {
        clock::now()
    }

    fn operation_timeout(&self) -> Duration {
        self.timeout
    }

    async fn run(&self, operation: AnyOperation<'_>, deadline: Micros) -> Result<Outcome, Error> {
        let mutates = operation.item(&mut [0; 8]).op.mutates();
        let shard = if mutates { self.writing_shard() } else { &self.own.all[0] };
        run_single(shard, operation, deadline.since(clock::now())).await
    }
}

impl LockHost for KeeperHost {
    const DEADLINE_GRACE: Duration = Duration::from_mins(10);

    async fn sleep_until(&self, time: Micros) {
        self.alarm.sleep_until(time).await;
    }

    async fn edit(
        &self,
        key: &[u8],
        ttl: Duration,
        change: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Result<(), Error> {
        let edited = async {
            let mut runner = TransactionRunner::new(
                self.client.clone(),
                self.writing_shard().clone(),
                self.timeout,
            );
            loop {
                let edit = runner.read(self.table, key).await.map(|old| {
                    let old = old.map(|old| old.value).unwrap_or_default();
                    let new = change(&old);
                    if new != old {
                        let object = NewObject { value: NewValue::Bytes(&new), ttl: Some(ttl) };
                        runner.attempt.put(self.table, key, (!new.is_empty()).then_some(object));
                    }
                });
                if runner.settle(edit.is_ok()).await? {
                    return edit;
                }
            }
        };
        // Boxed, because this future is large and most locks never call `edit`. Inline, it would enlarge the
        // task of every lock.
        Box::pin(edited).await
    }
}
