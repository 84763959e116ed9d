//! One connection's share of memory that all connections of a master use.
//!
//! A fixed limit per connection would either waste the memory, or let a few connections fill it. So the limit
//! is a multiple of what is still free, as the dynamic threshold of a network switch is. A lone connection
//! can take 7/8 of the memory, the next one 7/8 of the rest, and so on.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The bytes that a connection may have for each byte that stays free.
const MAX_BYTES_PER_FREE_BYTE: usize = 7;

/// The bytes that a connection has taken. They change only under the writer's lock.
#[derive(Debug, Default)]
pub(crate) struct ConnectionShare(AtomicUsize);

impl ConnectionShare {
    /// Whether the connection may take `bytes` of the `free` ones.
    pub(crate) fn admits(&self, bytes: usize, free: usize) -> bool {
        self.0.load(Relaxed) + bytes <= MAX_BYTES_PER_FREE_BYTE * free.saturating_sub(bytes)
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn subtract(&self, bytes: usize) {
        let before = self.0.fetch_sub(bytes, Relaxed);
        assert!(bytes <= before, "a connection gives back only what it has taken");
    }
}
