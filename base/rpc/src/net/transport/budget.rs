//! The memory that a listener may leave in the rings and sockets of its clients.
//!
//! Replies that a client has not read lie there, and count as the server's memory. So a stream has a
//! few KiB of its own, and more only while it holds a share of this budget.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes that are given out in shares.
#[derive(Clone, Debug)]
pub(crate) struct BufferBudget {
    left: Arc<Semaphore>,
    bytes: usize,
}

/// Goes back to its budget when it is dropped.
pub(crate) type BufferShare = OwnedSemaphorePermit;

impl BufferBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { left: Arc::new(Semaphore::new(bytes)), bytes }
    }

    /// Whether half of it is left, so that a stream may have more than it needs.
    pub(crate) fn is_ample(&self) -> bool {
        self.left.available_permits() > self.bytes / 2
    }

    pub(crate) fn take(&self, bytes: usize) -> Option<BufferShare> {
        self.left.clone().try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }
}
