//! The client's watch and its lock.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use ramkeep_client::internal::{Contender, KeyFollower, LockHost, LockQueue, Tenure, WaitingHost};
use ramkeep_client::{
    AnyOperation, Error, NewObject, NewValue, Object, Operation, Outcome, Reject,
};
use ramkeep_resp::core::{FrontHost, HostTransaction, table_name};
use ramkeep_wire::{Micros, TableId};

use super::{WAITS_DB, WaitingClient};
use crate::check::waits::LockStep;
use crate::node::SimHost;

const WATCHED: &[u8] = b"watched";
const LOCK: &[u8] = b"lock";
const LOCK_TTL: Duration = Duration::from_millis(150);
/// After this time, a waiter checks whether the lock's key is served at all.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a client watches.
const WATCH_TIME: Duration = Duration::from_millis(700);

#[derive(Clone, Copy)]
pub(super) struct SimWaitingTable<'h> {
    host: &'h SimHost,
    id: TableId,
}

impl WaitingHost for SimWaitingTable<'_> {
    fn table(&self) -> TableId {
        self.id
    }

    fn now(&self) -> Micros {
        self.host.now()
    }

    fn operation_timeout(&self) -> Duration {
        Duration::from_secs(2)
    }

    async fn run(&self, operation: AnyOperation<'_>, deadline: Micros) -> Result<Outcome, Error> {
        self.host.run_until(deadline, 1, |_| operation).await.remove(0)
    }
}

impl LockHost for SimWaitingTable<'_> {
    const DEADLINE_GRACE: Duration = Duration::from_millis(500);

    async fn sleep_until(&self, time: Micros) {
        self.host.sleep(time.since(self.now())).await;
    }

    async fn edit(
        &self,
        key: &[u8],
        ttl: Duration,
        change: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Result<(), Error> {
        let edit = async |transaction: &mut <SimHost as FrontHost>::Transaction| {
            let old = transaction.read(&self.id, key).await?;
            let new = change(&old.map(|old| old.value).unwrap_or_default());
            let object = NewObject { value: NewValue::Bytes(&new), ttl: Some(ttl) };
            transaction.put(&self.id, key, (!new.is_empty()).then_some(object));
            Ok(())
        };
        self.host.transact(None, edit).await
    }
}

fn version_of(object: Option<Object>) -> u64 {
    object.map_or(0, |object| object.version.0)
}

impl SimWaitingTable<'_> {
    pub(super) async fn plain(&self, operation: Operation<'_>) -> Option<Outcome> {
        self.run(operation.into(), self.now() + self.operation_timeout()).await.ok()
    }

    /// `None` if the read fails.
    pub(super) async fn read(&self, key: &[u8]) -> Option<Option<Object>> {
        match self.plain(Operation::Read { table: self.id, key }).await? {
            Outcome::Read(object) => Some(object),
            _ => None,
        }
    }

    /// Fails once the lock's key is unavailable. A waiter outlasts any outage, but a tablet that fits on
    /// no master stays down until the run ends. A waiter for a key that is served must still get it.
    async fn until_lock_is_down(&self) -> Result<Tenure, Error> {
        loop {
            self.host.sleep(OUTAGE_CHECK_INTERVAL).await;
            let read = Operation::Read { table: self.id, key: LOCK };
            let result = self.run(read.into(), self.now() + self.operation_timeout()).await;
            if let Err(error @ Error::Unavailable { .. }) = result {
                self.host.log(format_args!("stops waiting for the lock: {error}"));
                return Err(error);
            }
        }
    }

    async fn remove(&self, key: &[u8]) {
        self.plain(Operation::Remove { table: self.id, key, reject: Reject::never() }).await;
    }
}

impl WaitingClient {
    pub(super) async fn table(&self) -> Option<SimWaitingTable<'_>> {
        let (id, _) = self.front.host.open_table(&table_name(WAITS_DB), true).await.ok()?;
        Some(SimWaitingTable { host: &self.front.host, id })
    }

    /// Changes the key, and watches what others do to it.
    pub(super) async fn use_watch(&self) -> Option<()> {
        let table = self.table().await?;
        let ttl = (self.below(3) == 0).then_some(Duration::from_millis(50));
        let object = NewObject { value: NewValue::Bytes(b"state"), ttl };
        let mut highest = 0;
        if self.below(3) == 0 {
            table.remove(WATCHED).await;
        } else if let Outcome::Written(version) = table
            .plain(Operation::Put {
                table: table.id,
                key: WATCHED,
                object,
                reject: Reject::never(),
            })
            .await?
        {
            highest = version.0;
        }
        let until = table.now() + WATCH_TIME;
        let mut follower = KeyFollower::new(WATCHED.into());
        let mut seen = version_of(follower.next(&table, until).await.ok()??);
        loop {
            if (1..highest).contains(&seen) {
                self.history()
                    .waits
                    .stale
                    .push(format!("a watch shows version {seen} after {highest}"));
            }
            highest = highest.max(seen + 1);
            let probe = async || {
                Some(version_of(table.read(WATCHED).await?)).filter(|version| *version != seen)
            };
            seen =
                version_of(self.woken("a watch", follower.next(&table, until), probe).await.ok()??);
            self.history().counts.waits.changes += 1;
        }
    }

    /// Takes the lock, renews it and releases it. Some holders stall, and some locks are broken.
    pub(super) async fn use_lock(&self) -> Option<()> {
        let table = self.table().await?;
        let contender = Contender::new(LOCK.into(), Bytes::new(), LOCK_TTL);
        let mut queue = LockQueue::new(LOCK.into(), LOCK_TTL, self.tick() << 32);
        let taken = {
            let acquired = pin!(self.acquire(&table, &contender, &mut queue));
            select(acquired, pin!(table.until_lock_is_down())).await.factor_first().0
        };
        queue.leave(&table).await;
        let mut tenure = taken.ok()?;
        self.history().counts.waits.tenures += 1;
        for _ in 0..self.below(3) {
            match self.below(8) {
                0 => self.sleep_up_to(300_000).await,
                1 | 2 => {
                    table.remove(LOCK).await;
                    self.sleep_up_to(30_000).await;
                }
                _ => contender.wait_for_renewal(&table, tenure).await,
            }
            let began = self.tick();
            tenure = match self.below(4) {
                0 => contender.set_value(&table, tenure, b"changed").await.ok()??,
                _ => contender.renew(&table, tenure).await?,
            };
            self.record_lock(tenure, false, began);
        }
        let began = self.tick();
        contender
            .release(&table, tenure)
            .await
            .ok()?
            .then(|| self.record_lock(tenure, false, began))
    }

    async fn acquire(
        &self,
        table: &SimWaitingTable<'_>,
        contender: &Contender,
        queue: &mut LockQueue,
    ) -> Result<Tenure, Error> {
        let mut has_turn = queue.is_vacant(table).await?;
        loop {
            let began = self.tick();
            if has_turn && let Some(tenure) = contender.take(table).await? {
                self.record_lock(tenure, true, began);
                return Ok(tenure);
            }
            queue.join(table).await?;
            has_turn = queue.wait_for_turn(table).await?;
        }
    }

    fn record_lock(&self, tenure: Tenure, takes: bool, began: u64) {
        let step = LockStep { token: tenure.token.0, takes, began, ended: self.tick() };
        self.front.host.log(format_args!("{step:?}"));
        self.history().waits.lock.push(step);
    }
}
