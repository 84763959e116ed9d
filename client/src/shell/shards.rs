//! The lanes of one client, which its clones and tables use round-robin.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::shard::Lane;

/// What the clones of a client share.
pub(crate) struct ClientState {
    pub(crate) lanes: Vec<Arc<Lane>>,
    next_lane: AtomicUsize,
}

impl Drop for ClientState {
    fn drop(&mut self) {
        self.lanes.iter().for_each(|lane| lane.shut());
    }
}

impl ClientState {
    pub(crate) fn new(lanes: Vec<Arc<Lane>>) -> Self {
        let next_lane = AtomicUsize::new(0);
        Self { lanes, next_lane }
    }

    /// Returns the lanes round-robin.
    pub(crate) fn next_lane(&self) -> Arc<Lane> {
        let next = self.next_lane.fetch_add(1, Ordering::Relaxed);
        self.lanes[next % self.lanes.len()].clone()
    }
}
