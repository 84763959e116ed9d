//! The *keeper*: the thread that acquires, renews and releases the locks of a client. These are the locks of
//! `Table::lock`, elections and group memberships.
//!
//! A lock is a key with a time to live, so its holder loses it if a renewal is late. The program may block
//! its runtime, or fill its connections with other operations. So the keeper has its own thread, runtime and
//! shards.
//!
//! Say that a program calls `table.lock("job", ttl)` with a `ttl` of 30 s. [`LockKeeper::submit`] starts a
//! task for this lock on the keeper's thread, and returns a [`LockHandle`]. The task creates the key, and
//! publishes [`LockState::Held`], which lets the call return. The task then renews the key every 10 s. When
//! the program drops the handle, the task removes the key.
//!
//! | file | job |
//! |---|---|
//! | `request.rs` | the task of one lock |
//! | `host.rs` | runs a lock's operations on the keeper's shards |
//! | `alarm.rs` | has timers that keep counting while the machine is suspended |
//! | `commit_gate.rs` | limits the commits that require a lock, and pauses them during a renewal |
//! | `commit_queue.rs` | runs the commits that have to wait |
//! | `turns.rs` | orders those commits with the holder's calls of `set_value` |
//! | `listing.rs` | keeps a group member in its group's list |
//!
//! # Invariants
//! 1. A shard serves a limited number of locks, so that their pending waits always leave capacity for
//!    renewals.

mod alarm;
mod commit_gate;
mod commit_queue;
mod host;
mod listing;
mod request;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_rpc::clock;
use ramkeep_wire::TableId;
use ramkeep_wire::limits::MAX_WAITS;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, watch};
use tokio::task::LocalSet;

use self::alarm::AlarmClock;
pub(super) use self::commit_gate::CommitGate;
use self::commit_queue::CommitQueue;
pub(super) use self::commit_queue::{CommitTry, QueuedCommit};
use self::host::KeeperHost;
pub(crate) use self::host::unless;
pub(crate) use self::listing::{KeeperReply, KeptListing};
pub(crate) use self::request::LockState;
use self::request::{LockDuties, LockRequest, ValueChange};
pub(super) use self::turns::{TurnKind, TurnTicket, Turns};
use super::driver::drive_on_runtime;
use super::required_lock::LockView;
use super::shard::Shard;
use super::shards::{Shards, no_thread};
use crate::error::Error;
use crate::limits::{MAX_LOCKS, MAX_PENDING};
use crate::transaction::RenewedVersion;
use crate::waiting::{Contender, LockQueue};

/// Maximum number of locks on one shard. A lock can need several slots, because a *wait* (a read that the
/// master answers when the key changes) keeps its slot until the master answers, even after its deadline.
const LOCKS_PER_SHARD: usize = MAX_PENDING / 32;

const _: () = assert!(LOCKS_PER_SHARD * 16 <= MAX_WAITS);
const _: () = assert!(MAX_LOCKS.is_multiple_of(LOCKS_PER_SHARD));

/// The caller's handle to a lock. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct LockHandle {
    pub(crate) view: Arc<LockView>,
    /// Sends new values to the keeper. The mutex makes them arrive in the order of their tickets. Otherwise
    /// value 3 could arrive before value 1, and wait for commit 2, which waits for value 1: a deadlock.
    values: Mutex<mpsc::UnboundedSender<Box<ValueChange>>>,
    /// Dropping this receiver tells the keeper to release the lock.
    _interest: watch::Receiver<()>,
}

impl LockHandle {
    /// Asks the keeper to change the value, after the calls that came before.
    pub(crate) fn request_value(&self, value: Vec<u8>, reply: KeeperReply) -> Result<(), Error> {
        let values = self.values.lock();
        let turn = self.view.turns.enter(TurnKind::Value, TurnTicket::draw());
        values.send(Box::new(ValueChange { value, reply, turn })).map_err(|_| Error::LockLost)
    }
}

enum KeeperTask {
    Drive(Arc<Shard>),
    Lock(Box<LockRequest>, Box<LockDuties>),
}

/// The handle of the keeper thread, which ends when this is dropped and all locks have ended.
pub(crate) struct LockKeeper {
    /// The keeper's shards. Each lock holds a reference to its shard, so the reference count tells how many
    /// locks a shard serves.
    shards: Vec<Arc<Shards>>,
    alarm: Arc<AlarmClock>,
    rosters: Arc<listing::RosterEditors>,
    tasks: mpsc::UnboundedSender<KeeperTask>,
    /// Closes when the thread ends.
    pub(crate) running: watch::Sender<()>,
}

async fn spawn_each(mut tasks: mpsc::UnboundedReceiver<KeeperTask>) {
    while let Some(task) = tasks.recv().await {
        match task {
            KeeperTask::Drive(shard) => drive_on_runtime(&shard, &Handle::current()),
            KeeperTask::Lock(request, duties) => {
                tokio::task::spawn_local(request.run(*duties));
            }
        }
    }
}

impl LockKeeper {
    fn start() -> Result<Self, Error> {
        let (tasks, received) = mpsc::unbounded_channel();
        let (running, alive) = watch::channel(());
        let alarm = Arc::new(AlarmClock::new(clock::now));
        let keeper = Self {
            shards: Vec::new(),
            rosters: Arc::default(),
            alarm: alarm.clone(),
            tasks,
            running,
        };
        // If the runtime cannot start, the requests are dropped, and their callers get an error.
        let work = move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let local = LocalSet::new();
            local.spawn_local(spawn_each(received));
            runtime.spawn(async move { alarm.detect_jumps().await });
            runtime.block_on(local);
            drop(alive);
            std::io::Result::Ok(())
        };
        let thread = std::thread::Builder::new().name("ramkeep-locks".to_owned());
        thread.spawn(work).map_err(|error| no_thread(&error))?;
        Ok(keeper)
    }

    /// Finds or creates a shard with capacity for another lock, and gives it the map of `client`.
    fn shard_with_capacity(&mut self, client: &Shards) -> Result<Arc<Shards>, Error> {
        if let Some(own) = self.shards.iter().find(|own| Arc::strong_count(own) <= LOCKS_PER_SHARD)
        {
            client.share_map(own);
            return Ok(own.clone());
        }
        if self.shards.len() * LOCKS_PER_SHARD >= MAX_LOCKS {
            return Err(Error::LimitReached(format!(
                "a client may hold or wait for {MAX_LOCKS} locks; release some, or connect another client"
            )));
        }
        let own = client.sibling()?;
        // Ask for a client lease explicitly. A session normally asks with its first write, but the keeper
        // sends no write through this shard until the shard has a lease.
        own.all[0].lock().session.request_lease();
        let _ = self.tasks.send(KeeperTask::Drive(own.all[0].clone()));
        self.shards.push(own.clone());
        Ok(own)
    }

    /// Starts the keeper's task for one lock, and the keeper's thread if it does not run yet. If `waits` is
    /// false, the task tries once instead of queueing for the lock.
    pub(crate) fn submit(
        client: &Arc<Shards>,
        table: TableId,
        timeout: Duration,
        contender: Contender,
        queue: LockQueue,
        waits: bool,
        listing: Option<KeptListing>,
    ) -> Result<LockHandle, Error> {
        client.all[0].check_process()?;
        let mut known = client.keeper.lock();
        let running = known.take().filter(|keeper| !keeper.tasks.is_closed());
        let keeper = known.insert(running.map_or_else(Self::start, Ok)?);
        let own = keeper.shard_with_capacity(client)?;
        let host = KeeperHost {
            client: client.clone(),
            table,
            timeout,
            own,
            alarm: keeper.alarm.clone(),
            rosters: keeper.rosters.clone(),
        };
        let state = watch::Sender::new(LockState::Wanted);
        let interest = watch::Sender::new(());
        let version = RenewedVersion::default();
        let gate = Arc::new(CommitGate::new());
        let (commits, arrivals) = mpsc::unbounded_channel();
        let view = Arc::new(LockView {
            cluster: client.all[0].identity.cluster(),
            table,
            key: contender.key.clone(),
            state: state.subscribe(),
            gate: gate.clone(),
            version: version.clone(),
            queue: commits,
            turns: Turns::default(),
        });
        let (values, changes) = mpsc::unbounded_channel();
        let handle =
            LockHandle { view, values: Mutex::new(values), _interest: interest.subscribe() };
        let commits = CommitQueue::new(gate.permits.clone(), arrivals);
        let request = LockRequest { host, contender, waits, state, interest, gate, version };
        let duties = LockDuties { queue, commits, changes, listing };
        let _ = keeper.tasks.send(KeeperTask::Lock(Box::new(request), Box::new(duties)));
        Ok(handle)
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_rpc::{Identity, PollMode};

    use super::*;

    #[test]
    fn a_lock_beyond_the_limit_is_refused_until_another_is_over() {
        let client = Shards::new(1, &Identity::new(None), &[], PollMode::Never).unwrap();
        let mut keeper = LockKeeper {
            shards: Vec::new(),
            rosters: Arc::default(),
            alarm: Arc::new(AlarmClock::new(clock::now)),
            tasks: mpsc::unbounded_channel().0,
            running: watch::Sender::new(()),
        };
        let mut locks =
            Vec::from_iter((0..MAX_LOCKS).map(|_| keeper.shard_with_capacity(&client).unwrap()));
        assert!(matches!(keeper.shard_with_capacity(&client), Err(Error::LimitReached(_))));
        locks.swap_remove(0);
        assert!(keeper.shard_with_capacity(&client).is_ok());
    }
}
