//! Clients that wait for changes. They run in the processes of fronts, and die with them. For some time all
//! of them do the same kind of work, so that they meet.
//!
//! With `--waits`, further clients watch a key or a prefix, contend for a lock, add to a hot counter, block for
//! jobs and subscribe.
//! Tokens must rise, no job may be lost or taken twice, and all subscribers must see one order.
//! While a client waits, it also reads its key. If twelve reads in a row show a change and nothing
//! was retried, a wake-up was missed.

mod channel;
mod group;
mod keys;
mod prefix;
mod queues;
mod stock;

use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, select};
use ramkeep_resp::core::{Caller, FrontCore, FrontHost, Pipeline, Step, User, table_name};
use ramkeep_resp::protocol::{Reply, Request};
use ramkeep_wire::coordinator::Request as CoordinatorRequest;

pub use self::queues::audit;
use super::redis::RedisPlan;
use super::redis::intents::request;
use crate::check::redis::{RedisHistory, SharedRedisHistory};
use crate::check::waits::SendingFate;
use crate::node::SimHost;
use crate::rng::Rng;

/// The database of their keys.
const WAITS_DB: u8 = 3;
/// Forks the draw of whether that database is spread.
const SPREAD_PURPOSE: u64 = 1 << 63;
/// The microseconds for which they stay with one kind of work.
const PHASE: u64 = 500_000;
/// A wake-up is missed if this many probes in a row show a change, with this pause and without any retry.
const PROBES: u32 = 12;
const PROBE_PAUSE: Duration = Duration::from_millis(20);

struct WaitingClient {
    front: Rc<FrontCore<SimHost>>,
    history: SharedRedisHistory,
    rng: RefCell<Rng>,
}

/// A client that works until its plan is over.
pub async fn work(
    front: Rc<FrontCore<SimHost>>,
    history: SharedRedisHistory,
    plan: Rc<RedisPlan>,
    rng: Rng,
) {
    let client = WaitingClient { front, history, rng: rng.into() };
    let host = &client.front.host;
    // A new table is on one master. In half of the runs, transactions and prefixes span masters.
    if plan.beats.fork(SPREAD_PURPOSE).percent(50) {
        let name = table_name(WAITS_DB);
        drop(host.ask(CoordinatorRequest::SetTogether { name, is_together: false }).await);
    }
    while !plan.is_over.get() {
        client.sleep_up_to(30_000 * plan.max_idle_beats).await;
        let phase = host.true_time().0 / PHASE;
        let mut choice = plan.beats.fork(u64::MAX - phase);
        // Faults make operations fail. What they leave is checked by those who go on.
        match choice.below(0..10) {
            0 => drop(client.use_watch().await),
            1 => drop(client.use_lock().await),
            2 => client.use_channel().await,
            5 => drop(client.use_group().await),
            6 | 7 => drop(client.use_prefix().await),
            8 | 9 => drop(client.use_stock(phase).await),
            _ => client.use_queue(choice.choose(&queues::QUEUES)).await,
        }
    }
}

impl WaitingClient {
    fn history(&self) -> RefMut<'_, RedisHistory> {
        self.history.borrow_mut()
    }

    fn tick(&self) -> u64 {
        self.history().tick()
    }

    fn below(&self, end: u64) -> u64 {
        self.rng.borrow_mut().below(0..end)
    }

    /// Sleeps for up to this many microseconds.
    async fn sleep_up_to(&self, most: u64) {
        self.front.host.sleep(Duration::from_micros(self.below(most))).await;
    }

    /// Runs a command. `None` if its connection is closed without a reply.
    async fn command(&self, caller: &Rc<Caller>, request: Request) -> Option<Reply> {
        let number = self.tick();
        self.front.host.log(format_args!("waiting client's command {number}: {request:?}"));
        let mut reply = None;
        let mut db = WAITS_DB;
        let answer = |_, received| reply = Some(received);
        let mut pipeline = Pipeline {
            front: &self.front,
            user: &User::Trusted,
            caller,
            db: &mut db,
            is_unordered: false,
            answer,
        };
        let step = Step::of(request).expect("the workload has only valid commands");
        pipeline.run_group(step, &mut VecDeque::new()).await;
        self.front.host.log(format_args!("waiting client's reply {number}: {reply:?}"));
        if let Some(Reply::Error(text)) = &reply
            && text.contains("damaged")
        {
            self.history().violations.push(text.clone());
        }
        reply
    }

    async fn ask(&self, line: &str) -> Reply {
        self.command(&Rc::default(), request(line)).await.into()
    }

    fn fate(&self, reply: &Reply) -> SendingFate {
        match reply {
            Reply::Error(text) if text.contains("may or may not have been applied") => {
                SendingFate::Open
            }
            Reply::Error(_) => SendingFate::Refused,
            _ => SendingFate::Done(self.tick()),
        }
    }

    /// Awaits `wait`. Meanwhile `probe` looks for something that should have ended it.
    async fn woken<T>(
        &self,
        what: &str,
        wait: impl Future<Output = T>,
        probe: impl AsyncFn() -> Option<u64>,
    ) -> T {
        let host = &self.front.host;
        let counters = host.counters();
        let probing = async {
            let mut last = None;
            let mut repeats = 0;
            while repeats < PROBES && host.counters() == counters {
                host.sleep(PROBE_PAUSE).await;
                let found = probe().await;
                repeats = if found.is_some() && found == last { repeats + 1 } else { 0 };
                last = found;
            }
            if host.counters() == counters {
                self.history().violations.push(format!("{what} has missed its wake-up"));
            }
        };
        match select(pin!(wait), pin!(probing)).await {
            Either::Left((result, _)) => result,
            Either::Right(((), wait)) => wait.await,
        }
    }
}
