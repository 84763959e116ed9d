//! The state that the connections of one listener share.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_wire::Micros;
use ramkeep_wire::limits::{
    MAX_UNHANDLED, MAX_UNREAD, MAX_UNREAD_AT_WORST, MAX_UNSENT, MIN_UNSENT,
};
use tokio::sync::Notify;

use super::slots::{ConnectionSlots, SlotId, SlotUsage, Tenant};
use crate::net::clock;
use crate::net::throttle::LogThrottle;
use crate::net::transport::stream::Source;
use crate::protocol::hello::Opened;
use crate::protocol::identity::Identity;
use crate::protocol::service::Router;
use crate::protocol::wake::Wake;

/// Above [`MAX_UNREAD`] unread bytes, each new reply evicts one client that has read nothing for
/// this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The stall timeout above twice `MAX_UNREAD`. A client that reads makes progress within this time,
/// even on a busy machine.
const OVERLOAD_STALL_TIMEOUT: Duration = Duration::from_millis(100);
/// The minimum time between two evictions above [`MAX_UNREAD_AT_WORST`], where no new replies are
/// made. It does not depend on the number of waiting clients.
const EVICTION_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct ListenerState {
    pub(super) identity: Identity,
    pub(super) router: Arc<Router>,
    pub(super) stopping: AtomicBool,
    /// The deadline for closing all connections, once the listener stops.
    stop_by: Mutex<Micros>,
    slots: Mutex<ConnectionSlots>,
    changed: Notify,
    /// Bytes of replies that clients have not read.
    unread: AtomicUsize,
    /// Bytes of buffers that the held and unsent replies of clients pin.
    pinned: AtomicUsize,
    /// The microsecond from which a client that waits for memory may evict another.
    next_eviction: AtomicU64,
    /// Bytes of buffers that incomplete or waiting requests pin.
    unhandled: AtomicUsize,
}

/// A connection's slot among those open, given back when dropped.
pub(super) struct ConnectionPermit {
    shared: Arc<ListenerState>,
    id: SlotId,
    used: Arc<SlotUsage>,
    pub(super) wake: Wake,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.set_unhandled(0);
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

    /// Sets the bytes that this connection's requests pin. May evict this connection or others.
    #[inline]
    pub(super) fn set_unhandled(&self, bytes: usize) {
        let had = self.used.unhandled.load(Ordering::Relaxed);
        if bytes == had {
            return;
        }
        self.used.unhandled.store(bytes, Ordering::Relaxed);
        // A decrease wraps around, and so does `fetch_add`.
        let more = bytes.wrapping_sub(had);
        let before = self.shared.unhandled.fetch_add(more, Ordering::Relaxed);
        if bytes > had && before + more > MAX_UNHANDLED {
            let mut slots = self.shared.slots.lock();
            slots.evict_unhandled(clock::now(), self.id, before + more);
        }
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
}

impl Unread {
    pub(super) fn new(permit: &ConnectionPermit) -> Self {
        Self { shared: permit.shared.clone(), used: permit.used.clone(), bytes: 0, pinned: 0 }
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
        if bytes > self.bytes && before > MAX_UNREAD {
            self.shared.evict_stalled(clock::now(), before);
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
    /// hundreds of clients can outlast [`OVERLOAD_STALL_TIMEOUT`], and would evict them all in turn.
    pub(super) fn exempt_from_eviction(&self) {
        self.used.unread.store(0, Ordering::Relaxed);
    }

    /// Whether the unread replies of all clients are over the limit, so that no new reply may be
    /// made.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.shared.pinned.load(Ordering::Relaxed) > MAX_UNREAD_AT_WORST
    }

    /// Evicts a client that does not read, because this client's requests wait for memory. Returns
    /// when to retry. That time is the same for all waiting clients, so they keep their order.
    #[cold]
    pub(super) fn evict_for_memory(&self, now: Micros) -> Micros {
        static WAITS: LogThrottle = LogThrottle::new();
        let next = &self.shared.next_eviction;
        if now.0 >= next.load(Ordering::Relaxed) {
            next.store((now + EVICTION_INTERVAL).0, Ordering::Relaxed);
            self.shared.slots.lock().evict_stalled(now, OVERLOAD_STALL_TIMEOUT);
            if let Some(times) = WAITS.count(now) {
                tracing::warn!(
                    limit = MAX_UNREAD_AT_WORST,
                    times,
                    "requests wait: too many bytes of replies are unread, or wait for backups"
                );
            }
        }
        Micros(next.load(Ordering::Relaxed))
    }

    /// The bytes that one client may leave unread now. Never zero, so that a client that reads
    /// always makes progress.
    #[inline]
    pub(super) fn max_bytes(&self) -> usize {
        if self.shared.unread.load(Ordering::Relaxed) > MAX_UNREAD {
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
    pub(super) fn new(identity: &Identity, router: Router) -> Arc<Self> {
        Arc::new(Self {
            identity: identity.clone(),
            router: Arc::new(router),
            stopping: AtomicBool::new(false),
            stop_by: Mutex::new(Micros::NEVER),
            slots: Mutex::default(),
            changed: Notify::new(),
            unread: AtomicUsize::new(0),
            pinned: AtomicUsize::new(0),
            next_eviction: AtomicU64::new(0),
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

    /// Evicts one client that does not read. `unread` is the total of all clients.
    fn evict_stalled(&self, now: Micros, unread: usize) {
        let timeout = if unread > 2 * MAX_UNREAD { OVERLOAD_STALL_TIMEOUT } else { STALL_TIMEOUT };
        self.slots.lock().evict_stalled(now, timeout);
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
