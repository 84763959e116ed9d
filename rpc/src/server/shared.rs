//! What the connections of one listener share.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_wire::limits::{MAX_UNREAD, MAX_UNSENT, MIN_UNSENT};
use ramkeep_wire::{Micros, Role};
use tokio::sync::Notify;

use super::places::{PlaceId, Places, Use};
use crate::clock;
use crate::identity::Identity;
use crate::service::Router;
use crate::stream::Source;
use crate::wake::Wake;

/// While clients have left more than [`MAX_UNREAD`], one that has read nothing for so long is cut off for each reply
/// that comes to that.
const STALLED: Duration = Duration::from_secs(2);
/// The same once it is twice as much. Who reads goes on within this, also on a busy machine.
const STALLED_AT_WORST: Duration = Duration::from_millis(100);

pub(super) struct ListenerState {
    pub(super) identity: Identity,
    pub(super) router: Arc<Router>,
    pub(super) stopping: AtomicBool,
    /// When a connection must be closed, once stopping.
    stop_by: Mutex<Micros>,
    places: Mutex<Places>,
    changed: Notify,
    /// Bytes of replies that clients have not read.
    unread: AtomicUsize,
}

/// A connection's place among those open, given back when dropped.
pub(super) struct ConnectionPermit {
    shared: Arc<ListenerState>,
    id: PlaceId,
    used: Arc<Use>,
    pub(super) wake: Wake,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.shared.places.lock().give_back(self.id);
        self.shared.changed.notify_waiters();
    }
}

impl ConnectionPermit {
    /// The peer has proved to be this. False: there is no place for it.
    pub(super) fn prove(&self, now: Micros, role: Role) -> bool {
        self.use_at(now);
        self.shared.places.lock().prove(self.id, now, role)
    }

    /// Something was sent or received.
    #[inline]
    pub(super) fn use_at(&self, now: Micros) {
        self.used.at.store(now.0, Ordering::Relaxed);
    }

    /// Ends when it is to make room for another.
    pub(super) async fn called_back(&self) {
        poll_fn(|cx| {
            while !self.leaves() {
                ready!(self.wake.poll(cx));
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Whether it is to make room for another.
    pub(super) fn leaves(&self) -> bool {
        self.used.leaves.load(Ordering::Relaxed)
    }
}

/// What one client has not read, as a part of what all have not.
pub(super) struct Unread {
    shared: Arc<ListenerState>,
    used: Arc<Use>,
    bytes: usize,
}

impl Unread {
    /// Of a new client.
    pub(super) fn new(place: &ConnectionPermit) -> Self {
        Self {
            shared: place.shared.clone(),
            used: place.used.clone(),
            bytes: 0,
        }
    }

    /// So much it is now: replies that the peer does not read, and those that are held back from it.
    #[inline]
    pub(super) fn set(&mut self, unsent: usize, held: usize) {
        self.used.unread.store(unsent, Ordering::Relaxed);
        let bytes = unsent + held;
        if bytes == self.bytes {
            return;
        }
        // Wraps where it has become less.
        let more = bytes.wrapping_sub(self.bytes);
        let before = self.shared.unread.fetch_add(more, Ordering::Relaxed);
        if bytes > self.bytes && before > MAX_UNREAD {
            self.shared.relieve(clock::now(), before);
        }
        self.bytes = bytes;
    }

    /// How much one client may leave unread now: who reads goes on whatever others leave, in smaller steps.
    #[inline]
    pub(super) fn most(&self) -> usize {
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
    }
}

impl ListenerState {
    pub(super) fn new(identity: &Identity, router: Router) -> Arc<Self> {
        Arc::new(Self {
            identity: identity.clone(),
            router: Arc::new(router),
            stopping: AtomicBool::new(false),
            stop_by: Mutex::new(Micros(u64::MAX)),
            places: Mutex::default(),
            changed: Notify::new(),
            unread: AtomicUsize::new(0),
        })
    }

    /// A place for a connection that was just accepted, if there is one; `are_scarce`: only in another's place.
    pub(super) fn place(
        shared: &Arc<Self>,
        now: Micros,
        source: Source,
        are_scarce: bool,
    ) -> Option<ConnectionPermit> {
        let wake = Wake::new();
        let mut places = shared.places.lock();
        let (id, used) = places.take(now, source, &wake, are_scarce)?;
        Some(ConnectionPermit {
            shared: shared.clone(),
            id,
            used,
            wake,
        })
    }

    /// One more reply waits, and so much is unread already: who reads nothing is cut off.
    fn relieve(&self, now: Micros, unread: usize) {
        let patience = match unread > 2 * MAX_UNREAD {
            true => STALLED_AT_WORST,
            false => STALLED,
        };
        self.places.lock().send_away_stalled(now, patience);
    }

    pub(super) fn open(&self) -> usize {
        self.places.lock().len()
    }

    pub(super) fn stop_by(&self) -> Micros {
        *self.stop_by.lock()
    }

    /// Has all connections close, at `by` at the latest, and waits until they have.
    pub(super) async fn stop(&self, by: Micros) {
        *self.stop_by.lock() = by;
        self.stopping.store(true, Ordering::Release);
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if !self.places.lock().wake_all() {
                return;
            }
            changed.await;
        }
    }
}
