//! The shards of one client. Each table handle, transaction and request to the coordinators takes the next
//! shard, round-robin.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use ramkeep_rpc::{Identity, PollMode, clock};
use ramkeep_wire::KeyHasher;

use super::keeper::LockKeeper;
use super::shard::Shard;
use super::successors::Successors;
use super::watchdog::drive;
use crate::error::Error;
use crate::session::ClientSession;

/// The state that the clones of a client share.
pub(crate) struct Shards {
    pub(crate) all: Vec<Arc<Shard>>,
    next: AtomicUsize,
    /// The cluster's key hasher, cached from the first tablet map.
    hasher: OnceLock<KeyHasher>,
    /// The shard for watches, created on first use. A watch's request stays open for seconds. On a normal
    /// shard it would use up capacity, and no other call would count as lone.
    wait_shards: Mutex<Option<Arc<Self>>>,
    /// The thread that acquires and renews the client's locks, started on first use.
    pub(crate) keeper: Mutex<Option<LockKeeper>>,
    pub(super) successors: Successors,
}

pub(crate) fn no_thread(error: &std::io::Error) -> Error {
    Error::Unavailable { reason: format!("cannot start a thread: {error}") }
}

impl Drop for Shards {
    fn drop(&mut self) {
        if self.all[0].check_process().is_err() {
            // The keeper's thread exists only in the parent process.
            std::mem::forget(self.keeper.get_mut().take());
        }
        for shard in &self.all {
            match shard.check_process() {
                Ok(()) => shard.shut(),
                // Dropping the shard would shut the parent's connections down.
                Err(_) => std::mem::forget(shard.clone()),
            }
        }
    }
}

impl Shards {
    /// Creates `count` shards. The caller starts their drivers.
    pub(crate) fn new(
        count: usize,
        identity: &Identity,
        coordinators: &[String],
        mode: PollMode,
    ) -> Result<Arc<Self>, Error> {
        let mut all = Vec::with_capacity(count);
        for _ in 0..count {
            let mut nonce = [0; 16];
            getrandom::fill(&mut nonce)
                .map_err(|error| Error::Unavailable { reason: error.to_string() })?;
            let session = ClientSession::new(identity.clone(), coordinators.to_vec(), nonce);
            all.push(Arc::new(Shard::new(session, identity.clone(), mode)));
        }
        Ok(Arc::new(Self {
            all,
            next: AtomicUsize::new(0),
            hasher: OnceLock::new(),
            wait_shards: Mutex::default(),
            keeper: Mutex::default(),
            successors: Successors::default(),
        }))
    }

    /// Creates a *sibling*: an extra shard for watches or locks, with this client's identity and tablet map.
    /// A sibling never polls its sockets in a loop. The caller must start its driver.
    pub(super) fn sibling(&self) -> Result<Arc<Self>, Error> {
        let coordinators = self.all[0].lock_own()?.session.coordinator_addresses();
        let sibling = Self::new(1, &self.all[0].identity, &coordinators, PollMode::Never)?;
        self.share_map(&sibling);
        Ok(sibling)
    }

    /// Copies the newest tablet map of these shards to a sibling, so that the sibling knows every table that
    /// the client knows.
    pub(super) fn share_map(&self, sibling: &Self) {
        for shard in &self.all {
            let source = shard.lock();
            let mut target = sibling.all[0].lock();
            target.session.learn_from(clock::now(), &source.session);
            // `release` wakes tasks, which is not allowed while any shard is locked.
            drop(source);
            Shard::release(target);
        }
    }

    /// The shard for watches. The first call creates it.
    pub(crate) fn for_waits(&self) -> Result<Arc<Self>, Error> {
        self.all[0].check_process()?;
        let mut known = self.wait_shards.lock();
        if let Some(shards) = &*known {
            self.share_map(shards);
            return Ok(shards.clone());
        }
        let shards = self.sibling()?;
        drive(&shards.all[0]).map_err(|error| no_thread(&error))?;
        Ok(known.insert(shards).clone())
    }

    /// The cluster's key hasher. Only the first call locks a shard, and `Builder::connect` makes that call.
    pub(crate) fn hasher(&self) -> KeyHasher {
        let of_map = || *self.all[0].lock().session.key_hasher();
        *self.hasher.get_or_init(of_map)
    }

    /// Returns the shards round-robin.
    pub(crate) fn next(&self) -> Arc<Shard> {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        self.all[next % self.all.len()].clone()
    }
}
