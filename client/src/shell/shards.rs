//! The shards of one client, which its clones and tables use round-robin.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::shard::Shard;

/// What the clones of a client share.
pub(super) struct Shards {
    pub(super) all: Vec<Arc<Shard>>,
    next: AtomicUsize,
}

impl Drop for Shards {
    fn drop(&mut self) {
        self.all.iter().for_each(|shard| shard.shut());
    }
}

impl Shards {
    pub(super) fn new(all: Vec<Arc<Shard>>) -> Self {
        let next = AtomicUsize::new(0);
        Self { all, next }
    }

    /// Returns the shards round-robin.
    pub(super) fn next(&self) -> Arc<Shard> {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        self.all[next % self.all.len()].clone()
    }
}
