//! Composes the features into the [`Store`], which readers share, and the [`Writer`] behind its lock.
//!
//! # Invariants
//! 1. Other modules can only read the hash index, the account, the quotas, the saved results, the
//!    replays and the tablets. This module keeps them consistent with each other and with the log.
//! 2. An event that concerns several features is passed to each of them here.

mod adoption;
mod calls;
mod copying;
mod limits;
mod maintenance;
mod objects;
mod observers;
mod ownership;
mod replays;
mod shared_ram;
mod side_memory;
mod snapshot;
mod sorted_memory;
mod surveys;
mod sweep;
mod versions;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use crossbeam_utils::CachePadded;
use parking_lot::{Mutex, MutexGuard};
use ramkeep_memory::{Guard, SegmentMemory};
use ramkeep_wire::access::Access;
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::data::{DataError, Status};
use ramkeep_wire::inspect::HotKeys;
use ramkeep_wire::limits::{MAX_WORK, SEGMENT_SIZE};
use ramkeep_wire::order::LastReport;
use ramkeep_wire::ram::{RamLimits, segment_limit};
use ramkeep_wire::standby::DataSize;
use ramkeep_wire::{
    ClientLease, ClusterId, EndedClients, KeyHasher, LeaseSecret, LogPosition, Micros, Secrets,
    SegmentId, ServerId, TableId, Version,
};

use crate::index::{Index, IndexWriter};
use crate::locks::spin_then_lock;
use crate::log::{Durability, Log, LogConfig, LogError, MIN_SEGMENTS};
use crate::state::{
    AccessTimes, Account, Adoptions, CleanerPace, Completions, Deadlines, Departures, Entries,
    Evictor, Feeds, LockFilter, OperationCounts, OutgoingMoves, ParkedWaits, Quotas, RedisGarbage,
    Removals, Replays, SLICE_WORK, Samples, SmallTables, SortedIndexes, Tablets, Transactions,
    WorkBudget,
};
use crate::store::absorber::Absorber;
use crate::store::cleaner::Cleaner;
use snapshot::SnapshotFlags;
use sweep::Sweep;

pub(crate) use adoption::{excess_of, excess_with_indexes};
pub(crate) use copying::{
    copy_adopted, copy_for_scan, copy_if_adopted, settle_adoption, uncopied, uncopied_at,
    without_replaces,
};
pub(crate) use objects::{CurrentObject, PendingObject};
pub(crate) use ownership::take_one_by_one;
pub(crate) use sorted_memory::{admit_value, evict_index, make_room};

/// The index's buckets may take `1 / INDEX_SHARE` of the memory.
const INDEX_SHARE: u64 = 2;

/// The store's owner and memory budget.
#[derive(Clone, Copy, Debug)]
pub struct StoreConfig {
    pub cluster: ClusterId,
    pub secrets: Secrets,
    pub master: ServerId,
    /// Certifies segments; none when there are no replicas, so that nothing is waited for.
    pub key: Option<CertificateKey>,
    /// Bytes for segments and index together.
    pub memory: u64,
    /// Bytes of a segment, at most [`SEGMENT_SIZE`].
    pub segment_size: u32,
    pub first_segment: SegmentId,
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The budget is too small for an empty store.
    #[error("{memory} bytes of memory are too few: an empty master needs {least}")]
    TooSmall {
        memory: u64,
        /// The minimum budget.
        least: u64,
    },
    #[error("the master could not reserve address space for its memory: {0}")]
    Address(#[from] io::Error),
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Whether the store accepts mutations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Gate {
    Open = 0,
    /// This master may not serve yet, or no longer.
    NotReady = 1,
    /// Fewer than k backups are available.
    NotEnoughBackups = 2,
    /// There are k backups, but too few have a frame for the head.
    NoFrames = 3,
}

/// The objects of one master: many lock-free readers, one writer at a time.
#[derive(Debug)]
pub struct Store {
    memory: SegmentMemory,
    index: Arc<Index>,
    durability: Arc<Durability>,
    hasher: KeyHasher,
    leases: LeaseSecret,
    access: ArcSwap<Access>,
    tablets: ArcSwap<Tablets>,
    gate: AtomicU8,
    /// Sessions from before this time are outdated.
    sessions_since: AtomicU64,
    cut: SnapshotFlags,
    pub(super) locks: Arc<LockFilter>,
    pub(super) uses: Arc<AccessTimes>,
    /// Whether a sorted index may have to be built or freed.
    pub(super) builds: AtomicBool,
    /// Whether a quota may need a survey.
    is_survey_due: Arc<AtomicBool>,
    is_throttled: Arc<AtomicBool>,
    pub(super) counts: CachePadded<OperationCounts>,
    pub(crate) samples: CachePadded<Mutex<Samples>>,
    /// Locked before the writer.
    pub(super) cleaner: Mutex<Cleaner>,
    /// Locked before the writer.
    pub(super) absorber: Mutex<Option<Absorber>>,
    /// Padded, so that locking does not invalidate the cache lines of readers.
    writer: CachePadded<Mutex<Writer>>,
}

/// The state that the writer's lock protects.
#[derive(Debug)]
pub struct Writer {
    log: Log,
    index: IndexWriter,
    hasher: KeyHasher,
    account: Account,
    quotas: Quotas,
    small_tables: SmallTables,
    sweep: Sweep,
    removals: Removals,
    /// The first version of each restored table that has had no ordinary write yet.
    reserved_versions: BTreeMap<TableId, Version>,
    /// The end of the latest reservation in the log.
    last_reservation: LogPosition,
    pub(super) deadlines: Deadlines,
    pub(super) evictor: Evictor,
    pub(super) redis_garbage: RedisGarbage,
    pub(crate) departures: Departures,
    pub(super) waits: ParkedWaits,
    /// All work so far other than appending to the log.
    charged: u64,
    /// Whether a commit is appending entries whose room in the head is reserved.
    is_head_reserved: bool,
    replays: Replays,
    pub(crate) adoptions: Adoptions,
    completions: Completions,
    moves: OutgoingMoves,
    pub(crate) pace: CleanerPace,
    pub(super) transactions: Transactions,
    pub(super) indexes: SortedIndexes,
}

/// The segments that a log with this memory can have.
fn slots_for(memory: u64, segment_size: u64) -> u32 {
    let wanted = memory / segment_size;
    let limit = segment_limit(segment_size as usize);
    if wanted > limit as u64 {
        tracing::warn!(
            memory,
            used = limit as u64 * segment_size,
            "the log cannot use all memory; create the cluster with a larger --segment-size"
        );
    }
    wanted.min(limit as u64) as u32
}

impl StoreConfig {
    fn of_log(&self, max_segments: usize) -> LogConfig {
        let Self { cluster, master, key, segment_size, .. } = *self;
        LogConfig { cluster, master, key, segment_size, max_segments }
    }
}

impl Store {
    /// An empty store that owns nothing.
    ///
    /// # Errors
    /// If the budget is too small, or the system has no address space for it.
    pub fn new(config: StoreConfig) -> Result<Self, StoreError> {
        let segment_size = u64::from(config.segment_size.clamp(1, SEGMENT_SIZE as u32));
        let slots = slots_for(config.memory, segment_size);
        let buckets = config.memory / INDEX_SHARE / size_of::<ramkeep_memory::CacheLine>() as u64;
        let (index, index_writer) = Index::new(usize::try_from(buckets).unwrap_or(usize::MAX))?;
        // With fewer segments the cleaner could not free any.
        let least = index.bytes() + MIN_SEGMENTS as u64 * segment_size;
        if config.memory < least {
            return Err(StoreError::TooSmall { memory: config.memory, least });
        }
        let memory = SegmentMemory::new(slots, segment_size as usize)?;
        let log = Log::new(config.of_log(slots as usize), memory.clone(), config.first_segment)?;
        let account = Account::new(config.memory);
        let limits = RamLimits::for_memory(config.memory);
        let hasher = KeyHasher::new(config.secrets.hash_seed);
        let locks = Arc::<LockFilter>::default();
        let uses = Arc::new(AccessTimes::new(config.memory)?);
        let is_survey_due = Arc::<AtomicBool>::default();
        let is_throttled = Arc::<AtomicBool>::default();
        Ok(Self {
            memory,
            index,
            durability: Arc::clone(log.durability()),
            hasher,
            leases: config.secrets.leases,
            access: ArcSwap::default(),
            tablets: ArcSwap::from_pointee(Tablets::new(hasher)),
            gate: AtomicU8::new(Gate::Open as u8),
            sessions_since: AtomicU64::new(0),
            cut: SnapshotFlags::default(),
            locks: Arc::clone(&locks),
            uses: Arc::clone(&uses),
            builds: AtomicBool::new(false),
            is_survey_due: Arc::clone(&is_survey_due),
            is_throttled: Arc::clone(&is_throttled),
            counts: CachePadded::default(),
            samples: CachePadded::default(),
            cleaner: Mutex::default(),
            absorber: Mutex::default(),
            writer: CachePadded::new(Mutex::new(Writer {
                log,
                index: index_writer,
                hasher,
                small_tables: SmallTables::default(),
                sweep: Sweep::default(),
                removals: Removals::default(),
                reserved_versions: BTreeMap::new(),
                last_reservation: LogPosition::ZERO,
                deadlines: Deadlines::default(),
                evictor: Evictor::new(uses),
                redis_garbage: RedisGarbage::default(),
                departures: Departures::new(limits.departures),
                waits: ParkedWaits::new(limits.waits, Feeds::new(config.master, limits.feeds)),
                charged: 0,
                is_head_reserved: false,
                replays: Replays::default(),
                adoptions: Adoptions::default(),
                quotas: Quotas::new(is_survey_due),
                completions: Completions::with_limit(account.results()),
                moves: OutgoingMoves::new(limits.move_backlog),
                pace: CleanerPace::new(is_throttled),
                transactions: Transactions::new(locks),
                indexes: SortedIndexes::default(),
                account,
            })),
        })
    }

    /// Checks the store's invariants, unless the writer is locked. Has no side effect.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        let Some(writer) = self.writer.try_lock() else { return };
        writer.log.check_invariants();
        writer.index.check_invariants();
        writer.transactions.check_invariants();
        let tablets = self.tablets();
        tablets.check_invariants();
        let is_adopting = writer.adoptions.is_active();
        assert_eq!(tablets.is_adopting, is_adopting, "readers see another state of the adoption");
        for range in writer.unserved_ranges() {
            assert_eq!(tablets.overlapping(&range), None, "an owned tablet is replayed or swept");
        }
    }

    pub(crate) fn access(&self) -> arc_swap::Guard<Arc<Access>> {
        self.access.load()
    }

    /// Replaces the access rules, and waits for mutations that run under the old rules.
    pub fn set_access(&self, access: Access) {
        // A batch reloads the rules when it takes the lock. So once this thread has the lock, no
        // mutation uses the old ones.
        self.access.store(Arc::new(access));
        let mut writer = self.writer();
        writer.quotas.divide(&self.access(), &self.tablets());
        writer.evictor.set_policies(&self.access());
        writer.waits.end_all();
    }

    /// Verifies the seal of a client lease.
    ///
    /// # Errors
    /// If the cluster has not issued it to `user`.
    pub(super) fn verify_lease(
        &self,
        lease: ClientLease,
        user: Option<&str>,
    ) -> Result<(), DataError> {
        if lease == ClientLease::NONE || self.leases.has_sealed(lease, user) {
            return Ok(());
        }
        Err(DataError::Lease(lease.client))
    }

    /// Pins the segment memory for reading. Hold the guard for one batch only.
    #[must_use]
    pub fn pin(&self) -> Guard {
        self.memory.pin()
    }

    pub fn tablets(&self) -> arc_swap::Guard<Arc<Tablets>> {
        self.tablets.load()
    }

    /// Locks the writer.
    pub fn writer(&self) -> MutexGuard<'_, Writer> {
        spin_then_lock(&self.writer)
    }

    /// The segment memory, from which replication sends the published bytes.
    pub fn memory(&self) -> &SegmentMemory {
        &self.memory
    }

    #[inline]
    pub fn durability(&self) -> &Durability {
        &self.durability
    }

    pub fn stats(&self) -> MasterStats {
        self.writer().stats()
    }

    /// The bytes that clients may still write. [`Store::stats`] has the room for a replay, which
    /// includes the memory of the sorted indexes and the reserve for restarts.
    pub fn room_for_writes(&self) -> u64 {
        self.writer().room(0)
    }

    /// The bytes of keys and values here that count against a table's quota.
    #[must_use]
    pub fn table_bytes(&self, table: TableId) -> u64 {
        self.writer().quotas.used(table)
    }

    /// The `limit` largest tables, with their bytes as in [`Store::table_bytes`].
    #[must_use]
    pub fn largest_tables(&self, limit: usize) -> Vec<(TableId, u64)> {
        let mut all = Vec::from_iter(
            self.writer().quotas.all_used().map(|(table, counts)| (table, counts.bytes)),
        );
        all.sort_unstable_by_key(|(table, bytes)| (std::cmp::Reverse(*bytes), *table));
        all.truncate(limit);
        all
    }

    /// How much live data this master has, for its standby.
    pub fn data_size(&self) -> DataSize {
        let writer = self.writer();
        let MasterStats { live, objects, reserved, unused, .. } = writer.stats();
        let objects = LastReport { reserved, objects, unused };
        let tables = writer.quotas.all_used().collect();
        DataSize { live, objects, tables, sorted: writer.indexes.bytes }
    }

    /// The operation counters, as operation code, status code and count.
    pub fn operations(&self) -> impl Iterator<Item = (u8, u8, u64)> {
        self.counts.all()
    }

    /// The keys with the most operations since the mark of an earlier answer.
    #[must_use]
    pub fn hot_keys(&self, since: Option<u64>) -> HotKeys {
        // Workers need the lock, so the sorting uses a copy.
        let samples = self.samples.lock().clone();
        samples.hot_keys(since)
    }

    /// Opens or closes the gate for mutations. Mutations that were already admitted continue.
    pub fn set_write_gate(&self, gate: Gate) {
        self.gate.store(gate as u8, Ordering::Release);
    }

    /// Outdates all sessions that have begun until `now`.
    pub fn outdate_sessions(&self, now: Micros) {
        self.sessions_since.store(now.0 + 1, Ordering::Release);
    }

    #[inline]
    pub(super) fn is_outdated(&self, begun: Micros) -> bool {
        begun.0 < self.sessions_since.load(Ordering::Acquire)
    }

    /// The status that refuses mutations now, if the gate is closed or a snapshot pauses them.
    #[inline]
    pub fn write_refusal(&self) -> Option<Status> {
        match self.gate.load(Ordering::Acquire) {
            gate if gate == Gate::Open as u8 && !self.cut.is_paused() => None,
            gate if gate == Gate::NotEnoughBackups as u8 => Some(Status::NotEnoughBackups),
            gate if gate == Gate::NoFrames as u8 => Some(Status::OutOfMemory),
            _ => Some(Status::RetryLater),
        }
    }

    /// Forgets the results of clients whose leases have ended, and refuses their calls from now on.
    pub fn clients_ended(&self, ended: &EndedClients) {
        self.writer().completions.clients_ended(ended);
    }

    #[inline]
    pub(crate) fn entries<'g>(&'g self, guard: &'g Guard) -> Entries<'g> {
        Entries::new(&self.hasher, &self.memory, guard)
    }

    #[inline]
    pub(crate) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    #[inline]
    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    /// All work that was done under the writer's lock, in the unit of [`MAX_WORK`].
    pub fn work(&self) -> u64 {
        self.writer().work()
    }
}

impl Writer {
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The log, for replication to advance its durable position.
    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }

    pub(crate) fn index(&self) -> &IndexWriter {
        &self.index
    }

    pub(super) fn account(&self) -> &Account {
        &self.account
    }

    pub(crate) fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub(super) fn small_tables(&self) -> &SmallTables {
        &self.small_tables
    }

    pub(super) fn completions(&self) -> &Completions {
        &self.completions
    }

    pub(super) fn removals(&self) -> &Removals {
        &self.removals
    }

    pub(crate) fn replays(&self) -> &Replays {
        &self.replays
    }

    pub(crate) fn pace(&self) -> &CleanerPace {
        &self.pace
    }

    pub(crate) fn moves_mut(&mut self) -> &mut OutgoingMoves {
        &mut self.moves
    }

    #[inline]
    pub(crate) fn entries<'g>(&'g self, guard: &'g Guard) -> Entries<'g> {
        Entries::new(&self.hasher, self.log.memory(), guard)
    }

    pub(crate) fn hasher(&self) -> KeyHasher {
        self.hasher
    }

    /// All work since the start.
    #[inline]
    pub(super) fn work(&self) -> u64 {
        let log = &self.account.cleaning;
        log.written + log.relocated + self.charged
    }

    /// Counts work other than appending to the log, which the account counts.
    #[inline]
    pub(crate) fn charge(&mut self, work: u64) {
        self.charged += work;
    }

    /// A budget that begins now. It also counts what other threads do between two holds.
    pub fn budget(&self) -> WorkBudget {
        WorkBudget(self.work() + MAX_WORK)
    }

    /// The smaller budget of work that no request waits for.
    pub(crate) fn slice_budget(&self) -> WorkBudget {
        WorkBudget(self.work() + SLICE_WORK)
    }

    /// Whether a step must stop.
    #[must_use]
    #[inline]
    pub fn has_spent(&self, budget: WorkBudget) -> bool {
        planted::hook!(WORK_WITHOUT_BUDGET => return false);
        self.work() >= budget.0
    }
}
