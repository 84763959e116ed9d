//! The front's logic: how commands become operations and transactions of the cluster, and the work in the
//! background. It is async, but has no runtime, clock or entropy of its own: a [`FrontHost`] gives them. So
//! the simulator runs it as it ships.
//!
//! A command takes the cheapest path that keeps the semantics of Redis:
//!
//! ```text
//!  pipeline --> planning --+--> native     one GET, SET, INCR or DEL: one operation
//!                          +--> settled    several reads: one round trip
//!                          +--> writing    several SETs, also among GETs: one commit
//!                          +--> queues --> transaction --> attempt    all else
//! ```
//!
//! The first three fall back to the last if they meet a case that they cannot handle.
//!
//! # Limits
//! - A user who may write a database can block a key's queue until the deadline.
//! - The use of `--work-memory` is estimated, and users share it without quotas.
//! - `EXPIRE` rewrites a string that is one object, so its cost grows with strings of up to 1 MiB.
//! - Only Redis clients wait for garbage collection.

mod attempt;
mod batching;
mod blocking;
pub mod collections;
mod collector;
mod databases;
mod eviction;
mod fault;
mod fetching;
mod garbage;
mod host;
mod jobs;
mod key_cache;
mod latencies;
mod listing;
mod master_clocks;
mod native;
mod notifications;
mod objects;
mod overlaps;
mod pacing;
mod pipeline;
mod planning;
mod predictor;
mod pubsub;
mod purger;
mod queues;
mod read_ahead;
mod reclaimer;
mod refusals;
mod rising_clock;
mod settled;
mod signal;
mod slicing;
mod sweeper;
mod tables;
mod throttle;
mod transaction;
mod wait_lists;
mod waiting;
mod writing;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

pub use self::attempt::JobAttempt;
pub use self::databases::{Databases, User, table_name};
use self::eviction::EvictionLag;
pub use self::fault::CommandFault;
pub use self::host::{FrontHost, HostTransaction};
pub use self::jobs::{
    AtomicJob, BlockingStage, Caller, ClientInput, InvalidRequest, JobOutcome, ParsedRequest, Step,
    Watched,
};
use self::key_cache::KeyCache;
use self::latencies::WriteLatencies;
use self::master_clocks::MasterClocks;
pub use self::notifications::{EventClasses, Notifications};
pub use self::pipeline::Pipeline;
use self::predictor::KeyPredictor;
use self::pubsub::FrontChannels;
pub use self::pubsub::Subscriptions;
use self::queues::Queues;
pub use self::queues::SubmitResults;
use self::rising_clock::RisingClock;
use self::settled::MasterTimes;
pub use self::signal::TaskSignal;
pub use self::tables::HostTable;
use self::throttle::WriteThrottle;
use self::wait_lists::WaitLists;
use crate::data::{KeyLookups, PartCache, WorkMemory};
use crate::limits::DEFAULT_WORK_MEMORY;

/// The time and memory limits for the commands of a front.
#[derive(Clone, Copy, Debug)]
pub struct FrontLimits {
    /// The total time for a command or a `MULTI`, including queueing, scripts and all attempts.
    pub deadline: Duration,
    /// The bytes of its [`WorkMemory`].
    pub work_memory: usize,
}

impl Default for FrontLimits {
    fn default() -> Self {
        Self { deadline: Duration::from_secs(10), work_memory: DEFAULT_WORK_MEMORY }
    }
}

/// A front without its connections. It keeps nothing that another front lacks, except caches.
#[derive(Debug)]
pub struct FrontCore<H: FrontHost> {
    /// The source of time, entropy, tasks and cluster access.
    pub host: Rc<H>,
    /// The tables of its databases, and the rights on them.
    pub databases: Rc<Databases<H>>,
    /// The memory for the requests, commands and replies of all its connections.
    pub memory: WorkMemory,
    /// The keyspace hits and misses of reading commands.
    pub lookups: Cell<KeyLookups>,
    eviction_lag: EvictionLag,
    throttle: WriteThrottle,
    times: MasterTimes,
    clock: RisingClock,
    master_clocks: MasterClocks,
    deadline: Duration,
    latencies: WriteLatencies,
    parts: Rc<PartCache>,
    keys: KeyCache,
    pub notifications: Rc<Notifications>,
    predictor: KeyPredictor,
    queues: Queues,
    wait_lists: WaitLists,
    channels: FrontChannels,
}

impl<H: FrontHost> FrontCore<H> {
    /// Creates a core. No client has any right until [`Databases::follow`] is called.
    #[must_use]
    pub fn new(host: H, limits: FrontLimits) -> Rc<Self> {
        let host = Rc::new(host);
        let notifications = Rc::new(Notifications::default());
        Rc::new(Self {
            databases: Rc::new(Databases::new(host.clone(), notifications.clone())),
            memory: WorkMemory::new(limits.work_memory),
            lookups: Cell::default(),
            eviction_lag: EvictionLag::default(),
            throttle: WriteThrottle::new(limits.deadline),
            times: MasterTimes::default(),
            clock: RisingClock::default(),
            master_clocks: MasterClocks::default(),
            deadline: limits.deadline,
            latencies: WriteLatencies::default(),
            parts: Rc::default(),
            keys: KeyCache::default(),
            notifications,
            predictor: KeyPredictor::default(),
            queues: Queues::default(),
            wait_lists: WaitLists::default(),
            channels: FrontChannels::default(),
            host,
        })
    }

    /// Starts the background tasks that remove the parts of deleted collections, and expired fields.
    pub fn begin_collecting(self: &Rc<Self>) {
        self.host.spawn(collector::run(self.clone()));
        self.host.spawn(sweeper::run(self.clone()));
        self.host.spawn(reclaimer::run(self.clone()));
        self.host.spawn(purger::run(self.clone()));
    }

    /// Whether it has subscribers, or the directory still says so.
    #[must_use]
    pub fn has_subscribers(&self) -> bool {
        self.channels.is_followed.get()
    }

    fn count_lookups(&self, more: KeyLookups) {
        self.lookups.update(|sum| sum.and(more));
    }
}
