//! The thread that takes, renews and releases the locks of a client. It has a shard of its own, so a lock
//! is renewed although the program blocks its runtime or fills its connections.
//!
//! # Invariants
//! 1. Only waiting is cancelled. A write that may take or renew a lock runs to its end, so that the lock
//!    can be released.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, join, select};
use ramkeep_rpc::clock;
use ramkeep_wire::Version;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::task::LocalSet;

use super::Table;
use super::driver::drive_on_runtime;
use super::shards::{Shards, no_thread};
use super::table::WaitingTable;
use crate::error::Error;
use crate::waiting::{Contender, Tenure};

/// The pause of a waiter after an operation has failed in an outage.
const OUTAGE_PAUSE: Duration = Duration::from_millis(200);

/// How far a lock is. Its channel closes when the keeper has cleaned up.
#[derive(Clone, Debug)]
pub(super) enum LockState {
    Wanted,
    Held(Tenure),
    Over {
        /// `None` if the lock was never taken.
        token: Option<Version>,
        /// With `Ok(true)`, it was held until its release.
        end: Result<bool, Error>,
    },
}

/// The caller's end of a lock. Dropping it gives the lock up.
#[derive(Debug)]
pub(super) struct LockHandle {
    pub(super) state: watch::Receiver<LockState>,
    pub(super) wish: watch::Receiver<()>,
}

struct LockOrder {
    host: WaitingTable,
    contender: Contender,
    waits: bool,
    state: watch::Sender<LockState>,
    /// Closes when the caller no longer wants the lock.
    wish: watch::Sender<()>,
}

/// The thread. It ends when this is dropped and all its locks are over.
pub(super) struct LockKeeper {
    shards: Arc<Shards>,
    orders: mpsc::UnboundedSender<LockOrder>,
    /// Closes when the thread ends.
    pub(super) running: watch::Sender<()>,
}

impl LockKeeper {
    fn start(of: &Shards) -> Result<Self, Error> {
        let shards = of.sibling()?;
        let shard = shards.all[0].clone();
        let (orders, mut received) = mpsc::unbounded_channel::<LockOrder>();
        let (running, alive) = watch::channel(());
        // If the runtime cannot be made, the orders are dropped, and their callers get an error.
        let work = move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            drive_on_runtime(&shard, runtime.handle());
            let tasks = LocalSet::new();
            tasks.spawn_local(async move {
                while let Some(order) = received.recv().await {
                    tokio::task::spawn_local(order.run());
                }
            });
            runtime.block_on(tasks);
            drop(alive);
            std::io::Result::Ok(())
        };
        let thread = std::thread::Builder::new().name("ramkeep-locks".to_owned());
        thread.spawn(work).map_err(|error| no_thread(&error))?;
        Ok(Self { shards, orders, running })
    }

    /// Lets the keeper of a table's client take a lock. Unless it `waits`, it tries only once.
    pub(super) fn order(
        table: &Table,
        contender: Contender,
        waits: bool,
    ) -> Result<LockHandle, Error> {
        table.shard.check_process()?;
        let mut known = table.shards.keeper.lock();
        let running = known.take().filter(|keeper| !keeper.orders.is_closed());
        let keeper = known.insert(running.map_or_else(|| Self::start(&table.shards), Ok)?);
        let host = WaitingTable::new(table, keeper.shards.clone());
        let state = watch::Sender::new(LockState::Wanted);
        let wish = watch::Sender::new(());
        let handle = LockHandle { state: state.subscribe(), wish: wish.subscribe() };
        let _ = keeper.orders.send(LockOrder { host, contender, waits, state, wish });
        Ok(handle)
    }
}

/// Waits for `work`, unless the caller gives up first.
async fn while_wanted<T>(wish: &watch::Sender<()>, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(wish.closed()), pin!(work)).await {
        Either::Left(_) => None,
        Either::Right((done, _)) => Some(done),
    }
}

impl LockOrder {
    async fn run(mut self) {
        let taken = self.acquire().await;
        let token = taken.iter().flatten().next().map(|tenure| tenure.token);
        let holding = async {
            let end = match taken {
                Ok(Some(tenure)) => self.hold(tenure).await,
                failed => failed.map(|_| false),
            };
            self.state.send_replace(LockState::Over { token, end });
        };
        join(holding, self.contender.leave(&self.host)).await;
    }

    async fn acquire(&mut self) -> Result<Option<Tenure>, Error> {
        let Self { host, contender, waits, wish, .. } = self;
        let taken =
            if contender.is_first(host).await? { contender.take(host).await? } else { None };
        if taken.is_some() || !*waits {
            return Ok(taken);
        }
        while let Some(waited) = while_wanted(wish, contender.wait_for_turn(host)).await {
            let taken = match waited {
                Ok(()) => contender.take(host).await,
                Err(error) => Err(error),
            };
            match taken {
                Ok(None) => {}
                Err(
                    error @ (Error::Timeout { .. }
                    | Error::Unavailable { .. }
                    | Error::NotEnoughBackups),
                ) => {
                    tracing::warn!(%error, "the wait for a lock goes on");
                    tokio::time::sleep(OUTAGE_PAUSE).await;
                }
                taken => return taken,
            }
        }
        Ok(None)
    }

    async fn hold(&self, mut tenure: Tenure) -> Result<bool, Error> {
        let Self { host, contender, state, wish, .. } = self;
        state.send_replace(LockState::Held(tenure));
        while while_wanted(wish, contender.rest(host, tenure)).await.is_some() {
            let renewed = contender.renew(host, tenure).await;
            // The clock is read under the channel's lock, so a guard that has seen the end never holds again.
            let goes_on = state.send_if_modified(|state| {
                let in_time = renewed.filter(|_| clock::now() < tenure.ends);
                in_time.inspect(|renewed| *state = LockState::Held(*renewed)).is_some()
            });
            tenure = renewed.unwrap_or(tenure);
            if !goes_on {
                return Ok(false);
            }
        }
        contender.release(host, tenure).await
    }
}
