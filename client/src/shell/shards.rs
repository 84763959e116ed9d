//! The shards of one client, which its clones and tables use round-robin.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use ramkeep_wire::KeyHasher;

use super::shard::Shard;

/// What the clones of a client share.
pub(super) struct Shards {
    pub(super) all: Vec<Arc<Shard>>,
    next: AtomicUsize,
    /// Set when the first map has come.
    hasher: OnceLock<KeyHasher>,
}

impl Drop for Shards {
    fn drop(&mut self) {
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
    pub(super) fn new(all: Vec<Arc<Shard>>) -> Self {
        Self { all, next: AtomicUsize::new(0), hasher: OnceLock::new() }
    }

    /// How the cluster hashes keys. Only the first call takes a lock, and connecting makes that call.
    pub(super) fn hasher(&self) -> KeyHasher {
        let of_map = || *self.all[0].lock().session.key_hasher();
        *self.hasher.get_or_init(of_map)
    }

    /// Returns the shards round-robin.
    pub(super) fn next(&self) -> Arc<Shard> {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        self.all[next % self.all.len()].clone()
    }
}
