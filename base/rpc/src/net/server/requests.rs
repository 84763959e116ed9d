//! Bounds the memory of requests that are incomplete or not handled yet. At the bound, senders wait.
//!
//! ```text
//!  all connections pin    a connection
//!  up to half the limit   reads ahead, as much as its buffer takes
//!  up to the limit        reads one envelope at a time
//!  more                   waits before a large envelope, and still reads small ones
//! ```
//!
//! # Invariants
//! 1. A connection that has begun a large envelope has room for all of it. What was read ahead leaves half of
//!    the limit to those. So the waits end, unless a sender stalls, and such a one is evicted.
//! 2. A tenant that pins little may exceed the limit, so that no other can lock it out.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ramkeep_wire::Micros;

use super::queue::EVICTIONS;
use super::shared::{ConnectionPermit, ListenerState};
use super::slots::SlotUsage;
use crate::net::throttle::LogThrottle;

/// A sender stalls until it has delivered this much more of its envelope.
const PROGRESS_BYTES: usize = 16 << 10;
/// A tenant pins little up to `1 / LITTLE_DIVISOR` of the limit.
const LITTLE_DIVISOR: usize = 8;

/// One connection's share of the listener's unhandled requests.
pub(super) struct Unhandled {
    shared: Arc<ListenerState>,
    used: Arc<SlotUsage>,
    /// The bytes of all connections of its tenant.
    of_tenant: Arc<AtomicUsize>,
    bytes: usize,
    /// The bytes received since the last that counted as activity.
    received: usize,
    waits_since: Option<Micros>,
}

impl Unhandled {
    /// `None` for the few connections of a server or a coordinator, which never wait.
    pub(super) fn new(permit: &ConnectionPermit) -> Option<Self> {
        let of_tenant = permit.shared.slots.lock().requests_of_tenant(permit.id)?;
        let shared = permit.shared.clone();
        let used = permit.used.clone();
        Some(Self { shared, used, of_tenant, bytes: 0, received: 0, waits_since: None })
    }

    /// Sets the bytes that this connection pins, and whether only its peer can free them.
    #[inline]
    pub(super) fn set(&mut self, bytes: usize, awaits_peer: bool) {
        self.used.unhandled.store(if awaits_peer { bytes } else { 0 }, Relaxed);
        if bytes != self.bytes {
            // A decrease wraps around, and so does `fetch_add`.
            let more = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
            self.shared.unhandled.fetch_add(more, Relaxed);
            self.of_tenant.fetch_add(more, Relaxed);
        }
    }

    /// Counts received bytes. Returns whether they are enough to show that the sender is at work.
    #[inline]
    pub(super) fn is_progress(&mut self, bytes: usize) -> bool {
        self.received += bytes;
        let is_enough = self.received >= PROGRESS_BYTES;
        self.received %= PROGRESS_BYTES;
        is_enough
    }

    #[inline]
    pub(super) fn may_read_ahead(&self) -> bool {
        self.shared.unhandled.load(Relaxed) < self.shared.limits.requests / 2
    }

    /// When to ask again for the memory of a large envelope, unless the connection may take it.
    pub(super) fn must_wait(&mut self, now: Micros) -> Option<Micros> {
        static WAITS: LogThrottle = LogThrottle::new();
        let ListenerState { limits, request_queue, slots, .. } = &*self.shared;
        let all = self.shared.unhandled.load(Relaxed);
        let pins_little = self.of_tenant.load(Relaxed) < limits.requests / LITTLE_DIVISOR;
        if pins_little && all < limits.requests_at_worst() {
            self.waits_since = None;
            return None;
        }
        request_queue.pass(now, all >= limits.requests, &mut self.waits_since, |timeout| {
            slots.lock().evict_stalled(now, timeout, EVICTIONS, |used| &used.unhandled);
            if let Some(times) = WAITS.count(now) {
                let limit = limits.requests;
                tracing::warn!(
                    limit,
                    times,
                    "large requests wait: too many bytes of them are not handled yet"
                );
            }
        })
    }
}

impl Drop for Unhandled {
    fn drop(&mut self) {
        self.set(0, false);
    }
}
