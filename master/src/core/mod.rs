//! The master's core: the store, its replication, and its messages to the coordinator.
//!
//! # Invariants
//! 1. Lock order: control, recoveries or snapshot or mover or repair, following, the store's writer,
//!    the head's certifier. Messages to one backup leave in the order in which replication derived
//!    them, because they are handed over under the control lock.
//! 2. Orders with a lower ballot than one seen are refused.
//! 3. Once fenced, always fenced: nothing is replicated, granted or recorded any more.
//! 4. The end of the lease is published before the messages that shorten it are sent.
//!
//! The core does no IO: the shell passes in the time, sends the output, and delivers the answers.

mod config;
mod copies;
mod last_copy;
mod moves;
mod orders;
mod replicated_log;
mod replication_pass;
mod reports;
mod scrub;
mod scrub_pace;
mod snapshot;
mod standby;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use parking_lot::{Mutex, MutexGuard};
use ramkeep_memory::Slot;
use ramkeep_wire::coordinator::{Request, ServerEntry, ServerList, ServerState};
use ramkeep_wire::replicate::{Replicate, ReplicateAck, ReplicateStatus};
use ramkeep_wire::{
    Ballot, EndedRound, LogPosition, Micros, ReplicationEpoch, SegmentId, ServerId,
};

pub use crate::locks::take_has_parked;
pub use config::MasterConfig;
pub use last_copy::FinalLog;
pub use scrub::ScrubRequest;
pub use scrub_pace::CHUNK;

use crate::lease::LeaseEnd;
use crate::locks::spin_then_lock;
use crate::moves::Mover;
use crate::recovery::RecoveryMaster;
use crate::replication::{
    MIN_HEAD_WINDOW, RENEWALS_PER_LEASE, Replication, ReplicationConfig, ReplicationOutput,
    SUSPECT_EIGHTHS,
};
use crate::share::{ClientPriority, Share, Stake};
use crate::standby::{Appointer, FollowedMasters, Repair};
use crate::store::{Cleaned, Gate, MasterLease, Store, StoreConfig, StoreError};
use copies::CopyHashes;
use scrub::Scrub;
use snapshot::SnapshotAttempt;

/// Index buckets that one step sweeps for objects of dropped tables.
const SWEEP_BUCKETS: usize = 64;

/// Timeout for a copy of a closed segment, in lease lengths. Then the backup is replaced.
const SLOW_COPY_LEASES: u64 = 4;

/// The leader counts as available if it answered a request sent within this many heartbeats.
const FRESH_HEARTBEATS: u64 = 2;

/// Number of heartbeats for which a full master's writers wait for the leader to start a move.
const SHED_HEARTBEATS: u32 = 8;

/// Heartbeats per lease length of a master without backups.
const COORDINATOR_RENEWALS: u64 = 4;

/// A master without requests for this many lease lengths stops renewing its lease.
const SUSPEND_AFTER_LEASES: u32 = 10;

/// Receives the master's outgoing messages to backups.
pub trait Sink {
    /// Sends a replication message with its bytes.
    fn replicate(&mut self, to: ServerId, message: &Replicate<'_>);
    /// Asks a backup to free its replicas of these segments.
    fn free(&mut self, to: ServerId, segments: Vec<SegmentId>);
    /// Asks a backup to free all its replicas of this log except those of these segments.
    fn keep(&mut self, to: ServerId, segments: Vec<SegmentId>);
}

/// The master of one server.
#[derive(Debug)]
pub struct Master {
    config: MasterConfig,
    store: Store,
    control: Mutex<ControlPlane>,
    lease: LeaseEnd,
    recoveries: Mutex<RecoveryMaster>,
    snapshot: Mutex<Option<SnapshotAttempt>>,
    mover: Mutex<Mover>,
    following: FollowedMasters,
    repair: Mutex<Repair>,
    /// Changes with [`Master::backups`]. The shell polls it.
    links_version: AtomicU64,
    is_quiescent: AtomicBool,
    /// Whether the cleaner's thread should continue the sweep. Ticks begin it.
    sweeps: AtomicBool,
    priority: CachePadded<ClientPriority>,
}

#[derive(Debug)]
struct ControlPlane {
    replication: Replication,
    ballot: Ballot,
    list: ServerList,
    gate: Gate,
    /// With k = 0: the lease from the coordinator (rule `leases-allow-for-drift`).
    granted: Micros,
    outputs: Vec<(ReplicationOutput, Slot)>,
    requests: Vec<Request>,
    minimum: reports::MinimumQuery,
    /// Failed epoch records, each with its retry time.
    failed_records: Vec<(Micros, SegmentId, ReplicationEpoch, bool)>,
    scrub: Scrub,
    appointer: Appointer,
    copies: CopyHashes,
    waited: CleanerWaits,
    /// Where the log ended at the last tick.
    appended: LogPosition,
    /// When the master last had requests or other work.
    busy: Micros,
    /// Progress in learning which client leases have ended.
    clients: EndedRound,
}

/// Total time for which mutations had to wait for the cleaner.
#[derive(Clone, Copy, Debug, Default)]
struct CleanerWaits {
    us: u64,
    /// Time of the last sample; `waits` is the number of waits by then.
    sampled_at: Micros,
    waits: u64,
}

impl CleanerWaits {
    fn record(&mut self, now: Micros, waits: u64, is_pausing: bool) {
        if waits > self.waits || is_pausing {
            self.us += now.0.saturating_sub(self.sampled_at.0);
        }
        self.sampled_at = now;
        self.waits = waits;
    }
}

impl Master {
    /// A master with an empty log and no tablets.
    ///
    /// # Errors
    /// If the memory is too small for a log.
    pub fn new(config: MasterConfig) -> Result<Self, StoreError> {
        let settings = &config.settings;
        let replicas = usize::from(settings.replicas);
        let store = Store::new(StoreConfig {
            cluster: config.cluster,
            secrets: config.secrets,
            master: config.me,
            key: (replicas > 0).then_some(config.key),
            segment_size: settings.segment_size,
            memory: config.memory,
            first_segment: SegmentId(1),
        })?;
        let lease_us = u64::from(settings.lease_us);
        let replication = Replication::new(ReplicationConfig {
            me: config.me,
            replicas,
            slow_backup_us: lease_us * SUSPECT_EIGHTHS / RENEWALS_PER_LEASE,
            slow_copy_us: lease_us * SLOW_COPY_LEASES,
            renew_us: lease_us / RENEWALS_PER_LEASE,
            retry_us: lease_us,
            coordinator_fresh_us: u64::from(settings.heartbeat_us) * FRESH_HEARTBEATS,
            backup_wait_us: u64::from(settings.backup_wait_us),
            min_head_window: MIN_HEAD_WINDOW,
            seed: config.seed,
        });
        let control = ControlPlane {
            replication,
            ballot: Ballot::default(),
            list: ServerList::default(),
            gate: Gate::Open,
            granted: Micros(0),
            outputs: Vec::new(),
            requests: Vec::new(),
            minimum: reports::MinimumQuery::default(),
            failed_records: Vec::new(),
            scrub: Scrub::default(),
            appointer: Appointer::default(),
            copies: CopyHashes::default(),
            waited: CleanerWaits::default(),
            appended: LogPosition::ZERO,
            busy: Micros(0),
            clients: EndedRound::default(),
        };
        Ok(Self {
            recoveries: Mutex::new(RecoveryMaster::new(config.cluster)),
            snapshot: Mutex::default(),
            mover: Mutex::default(),
            following: FollowedMasters::default(),
            repair: Mutex::default(),
            config,
            store,
            control: Mutex::new(control),
            lease: LeaseEnd::default(),
            links_version: AtomicU64::new(0),
            is_quiescent: AtomicBool::new(false),
            sweeps: AtomicBool::new(false),
            priority: CachePadded::default(),
        })
    }

    #[must_use]
    pub fn me(&self) -> ServerId {
        self.config.me
    }

    /// The log, index and tablets.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Says whether bulk work gives way to clients.
    #[must_use]
    #[inline]
    pub fn priority(&self) -> &ClientPriority {
        &self.priority
    }

    /// Whether this master was declared crashed: it serves nothing any more, and its process ends.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.lease.is_fenced()
    }

    /// The state of the lease at `now`. Read the clock after the lookup (rule `reads-need-lease`).
    #[must_use]
    #[inline]
    pub fn lease(&self, now: Micros) -> MasterLease {
        self.lease.at(now)
    }

    /// The longest interval between heartbeats of a master without backups, since heartbeats renew
    /// its lease. `None` if backups grant the lease.
    #[must_use]
    pub fn renew_interval(&self) -> Option<Duration> {
        let settings = &self.config.settings;
        let part = u64::from(settings.lease_us) / COORDINATOR_RENEWALS;
        (settings.replicas == 0).then(|| Duration::from_micros(part))
    }

    /// Whether lost replicas are being replaced. If so, call [`Master::certify_and_send`] every millisecond.
    #[must_use]
    pub fn is_healing(&self) -> bool {
        self.control.lock().replication.map.is_healing()
    }

    /// Whether writes must be sent to backups.
    #[must_use]
    pub fn has_backups(&self) -> bool {
        self.config.settings.replicas > 0
    }

    /// Publishes the lease's end. After that end, replies wait one lease length for a renewal.
    fn publish(&self, now: Micros, until: Micros) {
        let grace = Duration::from_micros(self.config.settings.lease_us.into());
        self.lease.publish(now, until, grace);
    }

    fn set_gate(&self, now: Micros, control: &mut ControlPlane) {
        let Replication { shortage, map, .. } = &control.replication;
        // Without backups, nothing else would stop the writes of a master that was replaced.
        let lacks_lease = self.config.settings.replicas == 0 && now >= control.granted;
        let gate = if self.is_fenced() || lacks_lease {
            Gate::NotReady
        } else if shortage.too_few_backups(now, map) {
            // While the shortage may end by itself, clients should retry instead of failing.
            if shortage.may_degrade_soon(now, map) {
                Gate::NotReady
            } else if !map.runs_short_of_frames() {
                Gate::NotEnoughBackups
            } else if map.frees_frames_soon() {
                Gate::NotReady
            } else {
                Gate::NoFrames
            }
        } else {
            Gate::Open
        };
        if gate != control.gate {
            control.gate = gate;
            self.store.set_write_gate(gate);
        }
    }

    /// Takes in an acknowledgement from the current connection to a backup. Call
    /// [`Master::certify_and_send`] after a run of these.
    pub fn handle_ack(&self, now: Micros, from: ServerId, ack: &ReplicateAck) {
        self.handle_ack_if(now, from, ack, || true);
    }

    /// Like [`Master::handle_ack`], but only if the connection `is_current`. The check runs under
    /// the control lock, so it cannot race with [`Master::link_down`].
    pub fn handle_ack_if(
        &self,
        now: Micros,
        from: ServerId,
        ack: &ReplicateAck,
        is_current: impl FnOnce() -> bool,
    ) {
        let mut control = spin_then_lock(&self.control);
        if is_current() {
            control.replication.handle_ack(now, from, ack);
        }
        planted::hook!(BELIEVE_ONE_BACKUP if ack.status == ReplicateStatus::Fenced => self.fence());
    }

    /// The connection to a backup is up. Ignored unless the server list names the backup as alive.
    pub fn link_up(&self, server: ServerId) {
        let mut control = self.control.lock();
        let listed = listed(&control.list, server);
        if listed.is_some_and(|entry| control.list.takes_replicas(entry)) {
            control.replication.link_up(server);
        }
    }

    /// The connection to a backup broke, or could not be made.
    pub fn link_down(&self, server: ServerId) {
        self.control.lock().replication.link_down(server);
    }

    /// Locks the recoveries that run on this master.
    pub fn recoveries(&self) -> MutexGuard<'_, RecoveryMaster> {
        self.recoveries.lock()
    }

    /// As [`Store::clean`], or without a target as [`Store::clean_and_shrink`]. Also builds a little
    /// of a new index, and sweeps a little.
    pub fn clean(&self, free: Option<usize>) -> Cleaned {
        let cleaned = match free {
            _ if self.is_fenced() => return Cleaned::Idle,
            Some(_) => self.store.clean(free),
            None => self.store.clean_and_shrink(),
        };
        let sweeps = self.sweeps.load(Ordering::Relaxed) && self.store.sweep_slice(SWEEP_BUCKETS);
        if !sweeps && self.sweeps.load(Ordering::Relaxed) {
            self.sweeps.store(false, Ordering::Relaxed);
        }
        match (cleaned, self.store.build_indexes() || sweeps) {
            (Cleaned::Idle, true) => Cleaned::Worked,
            (Cleaned::Waits, _) if sweeps => Cleaned::Worked,
            _ => cleaned,
        }
    }

    /// The share of [`Self::clean`]. A move ends only when its source has swept the objects away.
    #[must_use]
    pub fn share_of_cleaning(&self, now: Micros) -> Share {
        let share = self.priority.share(now, Stake::Cleaning);
        if self.sweeps.load(Ordering::Relaxed) {
            share.or_more(self.priority.share(now, Stake::Planned))
        } else {
            share
        }
    }

    /// Runs periodic tasks. Call it every few milliseconds, followed by [`Master::certify_and_send`].
    pub fn handle_tick(&self, now: Micros) {
        let mut control = self.control.lock();
        let control = &mut *control;
        let replication = &mut control.replication;
        control.failed_records.retain(|(due, segment, epoch, too_low)| {
            if *due <= now {
                replication.map.epoch_refused(*segment, *epoch, *too_low);
            }
            *due > now
        });
        replication.review_links(now);
        self.publish_links(control);
        self.set_gate(now, control);
        let waited = control.waited.us;
        let heartbeat = Duration::from_micros(self.config.settings.heartbeat_us.into());
        let mut writer = self.store.writer();
        if control.replication.wants_new_head(writer.log().head()) {
            writer.close_head();
        }
        control.waited.record(now, writer.waits(), writer.pace().throttle.is_pausing(now));
        writer.update_write_rate(now);
        writer.moves_mut().handle_tick(now, heartbeat * SHED_HEARTBEATS);
        let do_writers_wait =
            writer.moves_mut().holds_up_inserts(now) || control.waited.us > waited;
        let is_urgent = writer.is_maintenance_urgent();
        let share = writer.share_of_cleaner();
        self.priority.review_load(now, writer.are_writes_light());
        drop(writer);
        // A recovery may wait for memory or frames. A standby that has taken over knows that it does not.
        let is_in_outage =
            control.replication.map.is_recovering() && !self.store.tablets().is_adopting();
        let is_blocking = do_writers_wait || is_in_outage;
        self.priority.set_maintenance_urgent(is_urgent || is_blocking);
        self.priority.set_share_of_cleaner(if is_blocking { Share::ALL } else { share });
        control.replication.pace.healing = self.priority.share(now, Stake::Routine);
        control.replication.pace.survivors = self.priority.share(now, Stake::Cleaning);
        let sweeps = self.store.sweep(SWEEP_BUCKETS);
        self.sweeps.store(sweeps, Ordering::Relaxed);
        self.watch_move(now);
        self.review_standbys(now, &control.list);
        let has_work = self.store.review_indexes() || self.store.next_record().is_some();
        let takes_part =
            self.watch_snapshot(now) || self.moves() || self.store.tablets().is_adopting();
        let appended = self.store.writer().log().appended_position();
        let is_quiescent = std::mem::replace(&mut control.appended, appended) == appended
            && !(sweeps || has_work)
            && !takes_part
            && control.waited.us == waited
            && control.replication.is_quiescent()
            && self.recoveries().is_idle();
        self.is_quiescent.store(is_quiescent, Ordering::Relaxed);
        self.update_lease_renewal(now, control);
    }

    /// Suspends renewal of a lease that has long been unused, and resumes it on use.
    fn update_lease_renewal(&self, now: Micros, control: &mut ControlPlane) {
        let settings = &self.config.settings;
        let length = Duration::from_micros(settings.lease_us.into());
        // Only acknowledgements show that frames are free again, and renewals bring them.
        let awaits_frames = control.replication.map.runs_short_of_frames();
        if self.lease.take_used() || awaits_frames || !self.is_quiescent() || settings.replicas == 0
        {
            control.busy = now;
            self.lease.resume(now + length);
        } else if now.since(control.busy) >= length * SUSPEND_AFTER_LEASES {
            self.lease.suspend();
        }
        control.replication.leases.set_suspended(self.is_lease_suspended());
    }

    /// Resumes lease renewal after a reader needed the lease. Call [`Master::certify_and_send`] afterwards.
    pub fn resume(&self, now: Micros) {
        self.update_lease_renewal(now, &mut self.control.lock());
    }

    /// Whether lease renewal is suspended. A reader then calls [`Master::resume`].
    #[must_use]
    pub fn is_lease_suspended(&self) -> bool {
        self.lease.is_lease_suspended()
    }

    /// Whether the last tick found no writes and no work in progress. Ticks may then be rare.
    #[must_use]
    pub fn is_quiescent(&self) -> bool {
        self.is_quiescent.load(Ordering::Relaxed)
    }

    /// A number that changes whenever [`Master::backups`] does.
    #[must_use]
    pub fn links_version(&self) -> u64 {
        self.links_version.load(Ordering::Acquire)
    }

    fn publish_links(&self, control: &ControlPlane) {
        let version = control.replication.links.version();
        self.links_version.store(version, Ordering::Release);
    }

    /// The backups that this master uses, by id, and their addresses. The shell keeps a connection
    /// to each.
    #[must_use]
    pub fn backups(&self) -> Vec<(ServerId, Vec<String>)> {
        let control = self.control.lock();
        let wanted = control.replication.links.wanted(&control.replication.map).into_iter();
        let entries = wanted.filter_map(|server| listed(&control.list, server));
        entries
            .filter(|entry| control.list.takes_replicas(entry))
            .map(|entry| (entry.server, entry.addresses.clone()))
            .collect()
    }

    /// The backups that owe an acknowledgement, each with the time of its last one.
    #[must_use]
    pub fn awaited_backups(&self) -> Vec<(ServerId, Micros)> {
        self.control.lock().replication.map.awaited_backups()
    }

    /// Whether a server is listed, and is not declared crashed.
    #[must_use]
    pub fn is_live(&self, server: ServerId) -> bool {
        let control = self.control.lock();
        listed(&control.list, server).is_some_and(|entry| entry.state != ServerState::Crashed)
    }

    /// Where a server listens, this one included. A crashed server keeps its addresses while it is
    /// listed.
    #[must_use]
    pub fn addresses_of(&self, server: ServerId) -> Vec<String> {
        let control = self.control.lock();
        listed(&control.list, server).map_or_else(Vec::new, |entry| entry.addresses.clone())
    }

    /// The number of tablets that this master serves.
    #[must_use]
    pub fn tablets(&self) -> usize {
        self.store.tablets().iter().count()
    }

    /// Checks the store and its replication. It scans both under their locks, so it is for tests.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        self.store.check_invariants();
        let control = self.control.lock();
        control.replication.map.check_invariants(self.store.writer().log());
    }

    /// The backups of a segment, for status and tests.
    #[must_use]
    pub fn backups_of(&self, segment: SegmentId) -> Vec<ServerId> {
        self.control.lock().replication.map.backups_of(segment)
    }
}

/// A server's entry in a list, which is ordered by id.
fn listed(list: &ServerList, server: ServerId) -> Option<&ServerEntry> {
    let found = list.servers.binary_search_by_key(&server, |e| e.server);
    found.ok().map(|at| &list.servers[at])
}
