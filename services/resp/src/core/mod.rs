//! The core of the front: it turns Redis commands into operations and transactions of the cluster, and runs
//! the front's background tasks. The core is async, but has no runtime, clock or random numbers of its own.
//! It gets them from a [`FrontHost`], so the simulator runs the same code as production.
//!
//! # The files
//! | topic | file | what it does |
//! |---|---|---|
//! | planning | `pipeline.rs` | is the entry point: runs the next commands of a connection |
//! | | `planning.rs` | chooses which commands run together, and in which way |
//! | | `slicing.rs` | cuts a pipeline that spans several masters into slices |
//! | | `latencies.rs` | measures whether slices or one transaction are faster |
//! | fast paths | `native.rs` | runs one `GET`, `SET`, `INCR` or `DEL` as one operation |
//! | | `settled.rs` | reads several strings atomically in one round trip |
//! | | `writing.rs` | commits several `SET`s, and verifies the `GET`s among them |
//! | transactions | `jobs.rs` | defines the job, and the state that it shares with its connection |
//! | | `queues.rs`, `overlaps.rs` | let jobs on the same key share a transaction |
//! | | `transaction.rs` | retries a transaction, and finds the job that made it fail |
//! | | `attempt.rs` | runs the commands once, and passes their changes to the commit |
//! | | `fetching.rs`, `listing.rs` | read the objects and key listings that a command needs |
//! | | `batching.rs` | runs consecutive additions to one collection together |
//! | | `pacing.rs` | enforces an attempt's time slices and deadline |
//! | | `key_cache.rs`, `predictor.rs`, `read_ahead.rs` | save round trips by caching and prefetching keys |
//! | | `refusals.rs` | fails jobs quickly while the cluster is full |
//! | waiting | `blocking.rs`, `wait_lists.rs` | run `BLPOP` and the other blocking commands |
//! | | `pubsub/`, `notifications.rs` | deliver messages, and publish keyspace notifications |
//! | | `waiting.rs`, `signal.rs` | wait for a change of a key, or for another task |
//! | freeing memory | `garbage.rs` | removes the parts of a deleted collection |
//! | | `reclaimer.rs` | asks the masters which collections were deleted |
//! | | `collector.rs`, `sweeper.rs` | find the deleted collections that no master remembers |
//! | | `eviction.rs`, `throttle.rs` | direct eviction, and apply backpressure to writes |
//! | | `purger.rs` | removes expired hash fields |
//! | environment | `host.rs`, `tables.rs`, `objects.rs` | connect the core to the cluster's client |
//! | | `databases.rs` | maps databases to tables, and checks rights |
//! | | `master_clocks.rs`, `rising_clock.rs` | estimate the masters' clocks, and give `TIME` its value |
//! | | `fault.rs` | turns failures into the errors of Redis |
//! | tools | `collections/` | exports, loads, checks and repairs whole collections |
//!
//! # The way of one command
//! Each command takes the cheapest path that keeps the semantics of Redis:
//!
//! ```text
//!  pipeline --> planning --+--> native     one GET, SET, INCR or DEL: one operation
//!                          +--> settled    several reads: one round trip
//!                          +--> writing    several SETs, also among GETs: one commit
//!                          +--> queues --> transaction --> attempt    all else
//! ```
//!
//! The first three are the fast paths. A fast path that cannot finish a command changes nothing, and passes
//! the command to the fourth path, the *transaction engine*. For example, a client sends
//! `HSET gates LH400 A26`:
//!
//! 1. The shell parses the request into a [`Step`], and calls [`Pipeline::run_group`].
//! 2. `planning.rs` finds no fast path, because masters know nothing of hashes. The command becomes a job.
//! 3. In `queues.rs`, the job waits while another transaction of this front uses the key `gates`. All jobs
//!    that have gathered in that queue then share the next transaction.
//! 4. `attempt.rs` gets the object of `gates`, from the key cache or from its master, and calls the function
//!    of `HSET`. If the function needs a part of the hash that is not loaded, `fetching.rs` reads the part,
//!    and the function runs again.
//! 5. The commit verifies that `gates` is unchanged, and writes the changed objects. If another front has
//!    changed the hash meanwhile, step 4 is repeated.
//! 6. Only after the commit does the client get its reply.
//!
//! # The way of one pipeline
//! The commands of a pipeline must take effect in order, but not atomically. The shell calls
//! [`Pipeline::run_group`] until no command waits, and each call runs one group. Say that the keys `a` and
//! `d` are on one master, and `b` and `c` on others. Then these eight commands run as four groups:
//!
//! ```text
//!  GET a, GET c, GET b    settled.rs   three reads, sent at once
//!  SET a 1, SET d 1       writing.rs   one commit on one master
//!  SET b 1                native.rs    one operation
//!  INCR d, EXPIRE d 9     queues.rs    two jobs in one transaction on one master
//! ```
//!
//! One transaction across the masters would lock the keys and wait for disks, and these groups do neither. If
//! one master has the whole database, all eight commands share one transaction, which commits in one phase.
//!
//! # Terms
//! - A *job* is what must be atomic: one command, or all commands of a `MULTI`.
//! - A *group* is a sequence of commands or jobs that run together.
//! - An *attempt* is one run of a transaction. Its *keyspace* holds what it has read and will write.
//! - A *collection* is a hash, list, set, sorted set or stream, stored as a B-tree. The *root* is in the
//!   object of the key. Each other node is a *part*: an object under a hidden key. A long string has parts
//!   too.
//! - *Part 0* holds no node. It names the collection's key, and an upper bound of its part numbers.
//! - The *registry* is the table `resp-collections`. It lists the collections that have parts.
//! - *Garbage* is the parts that no key uses any more.
//! - To *charge* bytes is to count them against `--work-memory`, the front's budget for all its clients.
//!
//! # Limits
//! - A user who may write a database can block a key's queue until the deadline.
//! - The use of `--work-memory` is estimated, and users share it without quotas.
//! - `EXPIRE` rewrites a string that is one object, so its cost grows with strings of up to 1 MiB.
//! - In a full cluster, only the writes of Redis clients wait for the removal of garbage. The writes of
//!   native clients do not.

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
mod watching;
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
pub use self::watching::WatchedState;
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

/// The state that all connections of a front share. The data is in the cluster, so any front can serve any
/// client.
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

    /// Starts the background tasks that remove the parts of deleted collections, and expired hash fields.
    pub fn begin_collecting(self: &Rc<Self>) {
        self.host.spawn(collector::run(self.clone()));
        self.host.spawn(sweeper::run(self.clone()));
        self.host.spawn(reclaimer::run(self.clone()));
        self.host.spawn(purger::run(self.clone()));
    }

    /// Whether this front has subscribers, or has yet to remove its last ones from the directory of
    /// subscriptions.
    #[must_use]
    pub fn has_subscribers(&self) -> bool {
        self.channels.is_followed.get()
    }

    fn count_lookups(&self, more: KeyLookups) {
        self.lookups.update(|sum| sum.and(more));
    }
}
