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

/// Interval at which a write past its deadline checks whether it blocks other writes.
const GRACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The caller's table, and the keeper's shard for one lock.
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
    /// The first shard that has a client lease. Only the coordinators can give the keeper its own, so it
    /// writes through its client until then.
    fn leased_shard(&self) -> Option<&Arc<Shard>> {
        let mut shards = self.own.all.iter().chain(&self.client.all);
        shards.find(|shard| shard.lock().session.has_lease())
    }

    fn writing_shard(&self) -> &Arc<Shard> {
        self.leased_shard().unwrap_or(&self.own.all[0])
    }

    /// Runs a write to a lock's key. If that has no answer at `deadline`, `report` gets the error, and the
    /// write goes on for as long as it holds up no others.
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
        // An unanswered write keeps the window of rpc ids from advancing, which would in the end
        // stop the renewals of other locks.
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
        // Boxed, so that the many locks that never edit do not pay for the size of this future.
        Box::pin(edited).await
    }
}
