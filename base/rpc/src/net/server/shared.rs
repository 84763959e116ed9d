//! The state that the connections of one listener share.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Poll, ready};

use parking_lot::Mutex;
use ramkeep_wire::Micros;
use ramkeep_wire::limits::{MAX_UNSENT, MIN_UNSENT};
use ramkeep_wire::ram::RamLimits;
use tokio::sync::Notify;

use super::queue::{EVICTIONS, MemoryQueue, STALL_TIMEOUT};
use super::slots::{ConnectionSlots, SlotId, SlotUsage, Tenant};
use crate::net::clock;
use crate::net::throttle::LogThrottle;
use crate::net::transport::budget::BufferBudget;
use crate::net::transport::stream::Source;
use crate::protocol::hello::Opened;
use crate::protocol::identity::Identity;
use crate::protocol::service::Router;
use crate::protocol::wake::Wake;

/// Above `1 / SOFT_DIVISOR` of the limit on replies, each client may leave only [`MIN_UNSENT`] unread.
/// Each new reply then also evicts one client that has read nothing for [`STALL_TIMEOUT`].
const SOFT_DIVISOR: usize = 3;

pub(super) struct ListenerState {
    pub(super) identity: Identity,
    pub(super) router: Arc<Router>,
    pub(super) stopping: AtomicBool,
    /// The deadline for closing all connections, once the listener stops.
    stop_by: Mutex<Micros>,
    pub(super) slots: Mutex<ConnectionSlots>,
    pub(super) limits: RamLimits,
    pub(super) local_buffers: BufferBudget,
    changed: Notify,
    /// Bytes of replies that clients have not read.
    unread: AtomicUsize,
    /// Bytes of buffers that the held and unsent replies of clients pin.
    pinned: AtomicUsize,
    reply_queue: MemoryQueue,
    /// Bytes of buffers that incomplete or waiting requests pin.
    pub(super) unhandled: AtomicUsize,
    pub(super) request_queue: MemoryQueue,
}

/// A connection's slot among those open, given back when dropped.
pub(super) struct ConnectionPermit {
    pub(super) shared: Arc<ListenerState>,
    pub(super) id: SlotId,
    pub(super) used: Arc<SlotUsage>,
    pub(super) wake: Wake,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.shared.slots.lock().give_back(self.id);
        self.shared.changed.notify_waiters();
    }
}

impl ConnectionPermit {
    /// Records the authenticated peer. False: there is no slot for the peer.
    pub(super) fn authenticate(&self, now: Micros, opened: &Opened) -> bool {
        let tenant = Tenant::new(opened.role(), &opened.principal);
        // Without this, the new connection would look like the one that was idle longest.
        self.record_activity(now);
        self.shared.slots.lock().authenticate(self.id, now, tenant)
    }

    /// Records that something was sent or received.
    #[inline]
    pub(super) fn record_activity(&self, now: Micros) {
        self.used.at.store(now.0, Ordering::Relaxed);
    }

    /// Waits until the connection is evicted.
    pub(super) async fn evicted(&self) {
        poll_fn(|cx| {
            while !self.is_evicted() {
                ready!(self.wake.poll(cx));
            }
            Poll::Ready(())
        })
        .await;
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.used.evicted.load(Ordering::Relaxed)
    }
}

/// One client's share of the listener's unread bytes.
pub(super) struct Unread {
    shared: Arc<ListenerState>,
    used: Arc<SlotUsage>,
    bytes: usize,
    pinned: usize,
    waits_since: Option<Micros>,
}

impl Unread {
    pub(super) fn new(permit: &ConnectionPermit) -> Self {
        Self {
            shared: permit.shared.clone(),
            used: permit.used.clone(),
            bytes: 0,
            pinned: 0,
            waits_since: None,
        }
    }

    /// Sets this client's bytes of unsent and of held replies.
    #[inline]
    pub(super) fn set(&mut self, unsent: usize, held: usize) {
        self.used.unread.store(unsent, Ordering::Relaxed);
        let bytes = unsent + held;
        if bytes == self.bytes {
            return;
        }
        // A decrease wraps around, and so does `fetch_add`.
        let more = bytes.wrapping_sub(self.bytes);
        let before = self.shared.unread.fetch_add(more, Ordering::Relaxed);
        if bytes > self.bytes && before > self.shared.soft_limit() {
            self.shared
                .slots
                .lock()
                .evict_stalled(clock::now(), STALL_TIMEOUT, 1, |used| &used.unread);
        }
        self.bytes = bytes;
    }

    /// Sets the bytes that this client's held and unsent replies pin.
    #[inline]
    pub(super) fn set_pinned(&mut self, pinned: usize) {
        if pinned != self.pinned {
            self.shared.pinned.fetch_add(pinned.wrapping_sub(self.pinned), Ordering::Relaxed);
            self.pinned = pinned;
        }
    }

    /// Spares this client from eviction for not reading, until the next [`Self::set`]. A round over
    /// hundreds of clients can outlast its timeout, and would evict them all in turn.
    pub(super) fn exempt_from_eviction(&self) {
        self.used.unread.store(0, Ordering::Relaxed);
    }

    /// Whether the unread replies of all clients are over the limit, so that no new reply may be
    /// made.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.shared.pinned.load(Ordering::Relaxed) > self.shared.limits.replies
    }

    /// When to ask again for the memory of replies, unless the client's requests may run. Meanwhile, evicts
    /// clients that do not read.
    #[inline]
    pub(super) fn must_wait(&mut self, now: Micros) -> Option<Micros> {
        static WAITS: LogThrottle = LogThrottle::new();
        let shared = &self.shared;
        shared.reply_queue.pass(now, self.is_full(), &mut self.waits_since, |timeout| {
            shared.slots.lock().evict_stalled(now, timeout, EVICTIONS, |used| &used.unread);
            if let Some(times) = WAITS.count(now) {
                tracing::warn!(
                    limit = shared.limits.replies,
                    times,
                    "requests wait: too many bytes of replies are unread, or wait for backups"
                );
            }
        })
    }

    /// The bytes that one client may leave unread now. Never zero, so that a client that reads
    /// always makes progress.
    #[inline]
    pub(super) fn max_bytes(&self) -> usize {
        if self.shared.unread.load(Ordering::Relaxed) > self.shared.soft_limit() {
            MIN_UNSENT
        } else {
            MAX_UNSENT
        }
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.set(0, 0);
        self.set_pinned(0);
    }
}

impl ListenerState {
    pub(super) fn new(identity: &Identity, router: Router, limits: RamLimits) -> Arc<Self> {
        Arc::new(Self {
            identity: identity.clone(),
            router: Arc::new(router),
            stopping: AtomicBool::new(false),
            stop_by: Mutex::new(Micros::NEVER),
            slots: Mutex::default(),
            changed: Notify::new(),
            unread: AtomicUsize::new(0),
            pinned: AtomicUsize::new(0),
            limits,
            local_buffers: BufferBudget::new(limits.local_buffers),
            reply_queue: MemoryQueue::default(),
            request_queue: MemoryQueue::default(),
            unhandled: AtomicUsize::new(0),
        })
    }

    /// A permit for a connection that was just accepted; see [`ConnectionSlots::take`].
    pub(super) fn permit(
        shared: &Arc<Self>,
        now: Micros,
        source: Source,
        is_low_on_files: bool,
    ) -> Option<ConnectionPermit> {
        let wake = Wake::new();
        let mut slots = shared.slots.lock();
        let (id, used) = slots.take(now, source, &wake, is_low_on_files)?;
        Some(ConnectionPermit { shared: shared.clone(), id, used, wake })
    }

    #[inline]
    fn soft_limit(&self) -> usize {
        self.limits.replies / SOFT_DIVISOR
    }

    pub(super) fn stop_by(&self) -> Micros {
        *self.stop_by.lock()
    }

    /// Tells all connections to close, at `by` at the latest, and waits until they have.
    pub(super) async fn stop(&self, by: Micros) {
        *self.stop_by.lock() = by;
        self.stopping.store(true, Ordering::Release);
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            // Register before the check, so that the last connection cannot close unnoticed.
            changed.as_mut().enable();
            if !self.slots.lock().wake_all() {
                return;
            }
            changed.await;
        }
    }
}
