//! The store as a whole: what its readers share, and the one mutex around its writer.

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
use ramkeep_wire::limits::SEGMENT_SIZE;
use ramkeep_wire::order::LastReport;
use ramkeep_wire::standby::DataSize;
use ramkeep_wire::{
    ClientLease, ClusterId, EndedClients, KeyHasher, LeaseSecret, Micros, Secrets, SegmentId,
    ServerId, TableId,
};

use super::calls::Completions;
use super::cleaner::Cleaner;
use super::cut::CutFlags;
use super::durability::Durability;
use super::entries::Entries;
use super::eviction::{Evictor, LastUses};
use super::expiry::Deadlines;
use super::indexes::SortedIndexes;
use super::log::{Log, LogConfig, LogError, most_segments};
use super::moves::Departures;
use super::removals::Removals;
use super::replay::Replays;
use super::room::{Account, LEAST_SEGMENTS, Quotas, WriteRate};
use super::session::{OperationCounts, Samples};
use super::standby::{Absorber, Adoptions};
use super::sweep::Sweep;
use super::tablets::Tablets;
use super::transactions::{LockFilter, Transactions};
use super::waits::ParkedWaits;
use super::writer::Writer;
use crate::index::Index;
use crate::locks::lock_soon;

/// The index's buckets may take `1 / INDEX_SHARE` of the memory.
const INDEX_SHARE: u64 = 2;

/// The store's owner and memory budget.
#[derive(Clone, Copy, Debug)]
pub struct StoreConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's random secrets.
    pub secrets: Secrets,
    /// The master.
    pub master: ServerId,
    /// Certifies segments; none when there are no replicas, so that nothing is waited for.
    pub key: Option<CertificateKey>,
    /// Bytes for segments and index together.
    pub memory: u64,
    /// Bytes of a segment, at most [`SEGMENT_SIZE`].
    pub segment_size: u32,
    /// The id of the log's first segment.
    pub first_segment: SegmentId,
}

/// A store can't be made.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The budget doesn't hold an empty store.
    #[error("{memory} bytes of memory are too few: an empty master needs {least}")]
    TooSmall {
        /// The budget.
        memory: u64,
        /// The smallest possible.
        least: u64,
    },
    /// The system refuses address space.
    #[error("the master could not reserve address space for its memory: {0}")]
    Address(#[from] io::Error),
    /// The log cannot be created.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Whether the store accepts mutations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Gate {
    /// Yes.
    Open = 0,
    /// No: this master may not serve yet, or no longer.
    NotReady = 1,
    /// No: fewer than k backups are available.
    NotEnoughBackups = 2,
    /// No: k backups are there, but too few of them have a frame for the head.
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
    pub(super) tablets: ArcSwap<Tablets>,
    gate: AtomicU8,
    /// Sessions from before this time are outdated.
    sessions_since: AtomicU64,
    pub(super) cut: CutFlags,
    pub(super) locks: Arc<LockFilter>,
    pub(super) uses: Arc<LastUses>,
    /// Whether a sorted index may have to be built or freed.
    pub(super) builds: AtomicBool,
    pub(super) counts: CachePadded<OperationCounts>,
    pub(super) samples: CachePadded<Mutex<Samples>>,
    /// Locked before the writer.
    pub(super) cleaner: Mutex<Cleaner>,
    /// Locked before the writer.
    pub(super) absorber: Mutex<Option<Absorber>>,
    /// Padded, so that locking does not invalidate the cache lines of readers.
    writer: CachePadded<Mutex<Writer>>,
}

/// The segments that a log with this memory can have.
fn slots_for(memory: u64, segment_size: u64) -> u32 {
    let wanted = memory / segment_size;
    let most = most_segments(segment_size as usize);
    if wanted > most as u64 {
        tracing::warn!(
            memory,
            used = most as u64 * segment_size,
            "the log cannot use all memory; create the cluster with a larger --segment-size"
        );
    }
    wanted.min(most as u64) as u32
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
        let least = index.bytes() + LEAST_SEGMENTS as u64 * segment_size;
        if config.memory < least {
            return Err(StoreError::TooSmall { memory: config.memory, least });
        }
        let memory = SegmentMemory::new(slots, segment_size as usize)?;
        let log_config = LogConfig {
            cluster: config.cluster,
            master: config.master,
            key: config.key,
            segment_size: config.segment_size,
            max_segments: slots as usize,
        };
        let log = Log::new(log_config, memory.clone(), config.first_segment)?;
        let account = Account::new(config.memory);
        let hasher = KeyHasher::new(config.secrets.hash_seed);
        let locks = Arc::<LockFilter>::default();
        let uses = Arc::new(LastUses::new(config.memory)?);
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
            cut: CutFlags::default(),
            locks: Arc::clone(&locks),
            uses: Arc::clone(&uses),
            builds: AtomicBool::new(false),
            counts: CachePadded::default(),
            samples: CachePadded::default(),
            cleaner: Mutex::default(),
            absorber: Mutex::default(),
            writer: CachePadded::new(Mutex::new(Writer {
                log,
                index: index_writer,
                hasher,
                sweep: Sweep::default(),
                removals: Removals::default(),
                deadlines: Deadlines::NONE,
                evictor: Evictor::new(uses),
                waits: ParkedWaits::default(),
                charged: 0,
                replays: Replays::default(),
                adoptions: Adoptions::default(),
                quotas: Quotas::default(),
                completions: Completions::saving(account.results()),
                moves: Departures::default(),
                write_rate: WriteRate::default(),
                following: None,
                transactions: Transactions::new(locks),
                indexes: SortedIndexes::default(),
                account,
            })),
        })
    }

    /// The current access rules.
    pub(super) fn access(&self) -> arc_swap::Guard<Arc<Access>> {
        self.access.load()
    }

    /// Replaces the access rules, and waits for mutations that run under the old rules.
    pub fn set_access(&self, access: Access) {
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
    pub(super) fn prove(&self, lease: ClientLease, user: Option<&str>) -> Result<(), DataError> {
        if lease == ClientLease::NONE || self.leases.has_sealed(lease, user) {
            return Ok(());
        }
        Err(DataError::Lease(lease.client))
    }

    /// A guard under which objects can be read. Made per batch, not kept.
    #[must_use]
    pub fn pin(&self) -> Guard {
        self.memory.pin()
    }

    /// The tablets as they are now.
    #[must_use]
    pub fn tablets(&self) -> arc_swap::Guard<Arc<Tablets>> {
        self.tablets.load()
    }

    /// Locks the writer.
    pub fn writer(&self) -> MutexGuard<'_, Writer> {
        lock_soon(&self.writer)
    }

    /// The segments' memory: replication sends what is published in it.
    #[must_use]
    pub fn memory(&self) -> &SegmentMemory {
        &self.memory
    }

    /// The log's durable position.
    #[must_use]
    #[inline]
    pub fn durability(&self) -> &Durability {
        &self.durability
    }

    /// What this master reports of its memory.
    #[must_use]
    pub fn stats(&self) -> MasterStats {
        self.writer().stats()
    }

    /// The bytes of keys and values here that count against a table's quota.
    #[must_use]
    pub fn table_bytes(&self, table: TableId) -> u64 {
        self.writer().quotas.used(table)
    }

    /// The `most` largest tables, with their bytes as in [`Store::table_bytes`].
    #[must_use]
    pub fn largest_tables(&self, most: usize) -> Vec<(TableId, u64)> {
        let mut all =
            Vec::from_iter(self.writer().quotas.all_used().map(|(table, one)| (table, one.bytes)));
        all.sort_unstable_by_key(|(table, bytes)| (std::cmp::Reverse(*bytes), *table));
        all.truncate(most);
        all
    }

    /// How much live data this master has, for its standby.
    #[must_use]
    pub fn data_size(&self) -> DataSize {
        let writer = self.writer();
        let MasterStats { live, objects, reserved, unused, .. } = writer.stats();
        let objects = LastReport { reserved, objects, unused };
        let tables = writer.quotas.all_used().collect();
        DataSize { live, objects, tables, sorted: writer.indexes.bytes() }
    }

    /// The operations so far: the code of a kind, that of a status, and their count.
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

    /// Opens or closes the gate for mutations. Those that got through before go on.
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
    #[must_use]
    #[inline]
    pub fn write_refusal(&self) -> Option<Status> {
        match self.gate.load(Ordering::Acquire) {
            0 if !self.cut.is_paused() => None,
            2 => Some(Status::NotEnoughBackups),
            3 => Some(Status::OutOfMemory),
            _ => Some(Status::RetryLater),
        }
    }

    /// Forgets the results of clients whose leases have ended, and refuses their calls from now on.
    pub fn clients_ended(&self, ended: &EndedClients) {
        self.writer().completions.clients_ended(ended);
    }

    /// Sweeps some of what dropped tables left, at most `buckets` buckets of the index and one
    /// budget of work; true if there is more to do.
    pub fn sweep(&self, buckets: usize) -> bool {
        let guard = self.pin();
        self.writer().sweep(&guard, buckets)
    }

    #[inline]
    pub(super) fn entries<'g>(&'g self, guard: &'g Guard) -> Entries<'g> {
        Entries::new(&self.hasher, &self.memory, guard)
    }

    /// How keys are hashed.
    #[inline]
    pub(crate) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    #[inline]
    pub(super) fn index(&self) -> &Index {
        &self.index
    }
}
