//! The state that all workers share outside the core's lock: the master, its connections to backups, and the
//! connections that hold replies.
//!
//! A write arrives on any worker, but its acknowledgements arrive on worker 0. So the connection that holds
//! its reply must be woken from another thread, and the wake must not be lost:
//!
//! ```text
//!  worker 1, with the client                   worker 0, with the backups
//!  appends up to byte 1,000; send_writes
//!  sees durable = 900, and holds the reply
//!                                              handle_received, for both backups
//!                                              drive_replication: durable = 1,000; nobody to wake
//!  hold: registers its wake
//!  checks again, sees 1,000, and replies
//! ```
//!
//! Without the second check, that reply would wait for the next write. If `hold` comes before the
//! acknowledgements instead, `drive_replication` finds the registration, and wakes the connection.
//!
//! # Invariants
//! 1. A registered connection is woken once when the durable position advances, or when the master lease is
//!    renewed or given up. A connection that checks both after registering misses no change.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_master::core::Master;
use ramkeep_master::share::{Share, Stake};
use ramkeep_master::store::MasterLease;
use ramkeep_rpc::Wake;
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::inspect::{InspectRequest, InspectResponse};
use ramkeep_wire::replicate::ReplicateAck;
use ramkeep_wire::report::TrafficReport;
use ramkeep_wire::{Micros, WallTime};

use super::clients::Clients;
use super::cluster_time::ClusterTime;
use super::links::{BackupLinks, LinkCarrier, LinkSink};
use super::traffic::Meters;

/// Interval between two steps of the search for overdue objects, unless it has a backlog.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(5);

/// The state that workers use to serve data requests and to replicate.
#[derive(Debug)]
pub struct DataPlane<C> {
    master: Arc<Master>,
    links: BackupLinks<C>,
    time: ClusterTime,
    /// Connections that hold replies, to be woken when more is durable.
    holding: Mutex<Vec<Wake>>,
    holders: AtomicUsize,
    /// Number of times that all holders were woken.
    wakes: AtomicU64,
    /// Whether a held reply waits for the master lease.
    lease_wanted: AtomicBool,
    /// Whether the settings and the cluster version allow a standby.
    may_have_standby: AtomicBool,
    unsent: Wake,
    /// Woken whenever more is durable.
    on_durable: OnceLock<Waker>,
    pub(super) meters: Box<Meters>,
}

impl<C: LinkCarrier> DataPlane<C> {
    /// Creates the data plane of `master`, without connections.
    #[must_use]
    pub fn new(master: Arc<Master>) -> Self {
        Self {
            master,
            links: BackupLinks::default(),
            time: ClusterTime::default(),
            holding: Mutex::default(),
            holders: AtomicUsize::new(0),
            wakes: AtomicU64::new(0),
            lease_wanted: AtomicBool::new(false),
            may_have_standby: AtomicBool::new(false),
            unsent: Wake::new(),
            on_durable: OnceLock::new(),
            meters: Box::default(),
        }
    }

    #[must_use]
    pub fn master(&self) -> &Arc<Master> {
        &self.master
    }

    /// The time by which objects expire.
    #[must_use]
    pub fn time(&self) -> &ClusterTime {
        &self.time
    }

    #[must_use]
    pub fn traffic(&self) -> TrafficReport {
        let failover = self.master.failover_report(self.may_have_standby.load(Ordering::Relaxed));
        self.meters.report(self.master.store(), failover)
    }

    pub(super) fn set_may_have_standby(&self, may: bool) {
        self.may_have_standby.store(may, Ordering::Relaxed);
    }

    /// Answers an operator's query about the clients of `plane`.
    pub(super) fn inspect(
        plane: Option<&Self>,
        now: Micros,
        request: InspectRequest,
    ) -> InspectResponse {
        let no_clients = Clients::default();
        let clients = plane.map_or(&no_clients, |plane| &plane.meters.clients);
        match request {
            InspectRequest::Clients => clients.report_open(now),
            InspectRequest::Slow => clients.report_slow(now),
            InspectRequest::Hot { since } => {
                let keys = plane.map(|plane| plane.master.store().hot_keys(since));
                InspectResponse::Hot(keys.unwrap_or_default())
            }
        }
    }

    #[must_use]
    pub fn links(&self) -> &BackupLinks<C> {
        &self.links
    }

    /// Sets a waker that is woken whenever more is durable. Only the first call has an effect.
    pub fn wake_on_durable(&self, on_durable: Waker) {
        drop(self.on_durable.set(on_durable));
    }

    /// Handles an envelope from the backup connection `number`. Returns whether to call
    /// [`DataPlane::drive_replication`].
    pub fn handle_received(&self, now: Micros, number: u64, envelope: &Envelope<'_>) -> bool {
        let all = self.links.all();
        let is_ack = envelope.header.kind == Kind::ReplicateAck;
        let Some(from) = all.numbered(number).filter(|_| is_ack) else {
            return false;
        };
        match ReplicateAck::read(envelope.payload) {
            Ok(ack) => {
                // Another worker may remove the connection meanwhile, so the master checks it again
                // under its lock.
                self.master.handle_ack_if(now, from.server, &ack, || self.links.is_current(from));
                true
            }
            Err(error) => {
                // Acknowledgements are matched with messages by their order, so none may be skipped.
                let server = from.server;
                tracing::warn!(%server, %error, "a backup's acknowledgement can't be read");
                from.carrier.close();
                false
            }
        }
    }

    /// Sends due messages to the backups, and wakes the connections whose replies may be ready.
    /// Returns whether more is durable.
    pub fn drive_replication(&self, now: Micros) -> bool {
        let mut sink = LinkSink::new(self.master.me(), &self.links);
        let moved = self.master.certify_and_send(now, &mut sink);
        // The sink runs under the master's lock, which removing a connection takes too.
        let lost = sink.into_lost();
        if !lost.is_empty() {
            self.links.remove(&self.master, |_, number| lost.contains(&number));
        }
        // A reply that waits for the lease can go when that is renewed, or fail when it is given
        // up. The plain load spares most replication passes an atomic write.
        let decided = self.lease_wanted.load(Ordering::Acquire)
            && self.master.lease(now) != MasterLease::Lost
            && self.lease_wanted.swap(false, Ordering::AcqRel);
        if moved || decided {
            self.wake_holders();
        }
        if moved && let Some(on_durable) = self.on_durable.get() {
            on_durable.wake_by_ref();
        }
        moved
    }

    /// Raised when writes wait for others to join them. The caller lets the connections that are
    /// ready run, then takes the wake and calls [`DataPlane::drive_replication`].
    #[must_use]
    pub fn unsent(&self) -> &Wake {
        &self.unsent
    }

    /// Sends new writes at once if no reply is held. Otherwise more writes are likely to follow,
    /// and one message carries them all (group commit).
    pub(super) fn send_writes(&self, now: Micros) {
        if self.holders.load(Ordering::Relaxed) == 0 {
            self.drive_replication(now);
        } else {
            self.unsent.wake();
        }
    }

    /// Removes some overdue objects, evicts, sends the tombstones, and ends old waits.
    /// Returns when to call again.
    pub fn remove_overdue(&self, now: Micros, wall: WallTime) -> Micros {
        let wall = self.time.correct(now, wall);
        self.master.store().tick_waits(now);
        let step = self.master.store().remove_overdue(wall);
        let evicted = self.master.store().evict(wall);
        if step.removed + evicted.removed > 0 {
            // A thread that sends can lose its core to a backup, while it holds a worker's lock.
            self.unsent.wake();
        }
        // Each tombstone is also work for two backups, a standby and the cleaner.
        let pauses =
            step.may_pause && self.master.priority().share(now, Stake::Routine) != Share::ALL;
        if (step.is_urgent && !pauses) || evicted.is_urgent { now } else { now + EXPIRY_INTERVAL }
    }

    /// Registers `wake` to be called once when more is durable. The caller must check again
    /// afterwards. Returns the value that [`DataPlane::wakes`] has while the registration holds.
    pub(super) fn hold(&self, wake: &Wake) -> u64 {
        let mut holding = self.holding.lock();
        holding.push(wake.clone());
        self.holders.store(holding.len(), Ordering::Relaxed);
        // Pairs with the fence in `wake_holders`: either that function sees this holder, or the
        // caller's next check sees the new durable position.
        fence(Ordering::SeqCst);
        self.wakes.load(Ordering::Acquire)
    }

    /// Number of times that all holders were woken.
    pub(super) fn wakes(&self) -> u64 {
        self.wakes.load(Ordering::Acquire)
    }

    /// Asks that the holders are woken when the lease is renewed or given up. The caller must check
    /// again afterwards.
    pub(super) fn wait_for_lease(&self) {
        if !self.lease_wanted.swap(true, Ordering::AcqRel) {
            self.meters.lease_waits.fetch_add(1, Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
    }

    fn wake_holders(&self) {
        fence(Ordering::SeqCst);
        if self.holders.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut holding = self.holding.lock();
        self.holders.store(0, Ordering::Release);
        self.wakes.fetch_add(1, Ordering::AcqRel);
        for wake in holding.drain(..) {
            wake.wake();
        }
    }
}
