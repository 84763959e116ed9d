//! The verified workload: writers and readers that know what must be found.
//!
//! # Invariants
//! 1. Keys are apart by the server that owned them at the start: what one server's trouble does to
//!    its own keys is never counted for another's.
//! 2. A key whose last write may or may not have run is written no more: a late write could not be
//!    told from a lost one.
//! 3. It never stops: writes, removals, conditional ones, increments and reads go on until it is told.

mod check;
mod load;
mod spread;
mod tasks;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ramkeep_client::{Client, TableId, Version};
use ramkeep_wire::ServerId;

use super::background::Background;
use super::counts::{Counts, Tally};
use super::record::TrackedObject;
use super::samples::Samples;
use super::values::mean;
use crate::cluster::namespace::Namespace;
use crate::cluster::watch::PATIENCE;
use crate::credentials::CredentialArgs;
use crate::failure::Failure;
pub(super) use check::read_back;
use load::Loader;
use spread::Spread;

/// The table of the workload.
pub(super) const TABLE: &str = "drill";
/// Bytes of a loaded value.
pub(super) const LOADED_VALUE: usize = 1_000;
/// How long an operation may wait where nobody's death is waited for.
pub(super) const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);
/// How long one may wait while data is loaded; many tables take long to be made.
const LOAD_DEADLINE: Duration = Duration::from_secs(60);
/// How long an operation may wait for its tablet to be recovered.
pub(super) const RECOVERY_DEADLINE: Duration = Duration::from_secs(30);
/// Objects in one batch.
const BATCH: usize = 64;
/// Writers of each server's keys, and as many readers.
const TASKS_PER_SERVER: u64 = 2;
/// Operations on one server that show that the workload goes on.
const SOME: u64 = 20;
/// Between two operations of one task. The machine is shared with the cluster.
const PACE: Duration = Duration::from_millis(3);

/// What is loaded before the workload begins.
#[derive(Clone, Debug)]
pub(super) struct DataSet {
    /// How much.
    pub(super) amount: Amount,
    /// Bytes of each value, each doubling as likely as any other.
    pub(super) sizes: RangeInclusive<usize>,
    /// Tables that it is spread over: half of it is in the first, the other half in one of each ten of
    /// the others, the rest are empty.
    pub(super) tables: u32,
    /// Writers overwrite many objects at once, with values of such sizes, as fast as they can.
    pub(super) churns: bool,
}

/// How much is loaded.
#[derive(Clone, Copy, Debug)]
pub(super) enum Amount {
    /// Bytes of values.
    Bytes(u64),
    /// Until this share of the masters' memory is used.
    Fill(f64),
    /// So many that this share of the room for objects is taken.
    Room(f64),
}

impl DataSet {
    /// So many bytes in one table.
    pub(super) fn of(bytes: u64) -> Self {
        Self {
            amount: Amount::Bytes(bytes),
            sizes: LOADED_VALUE..=LOADED_VALUE,
            tables: 1,
            churns: false,
        }
    }

    /// Objects with so many bytes of values.
    fn objects(&self, bytes: u64) -> u64 {
        (bytes as f64 / mean(&self.sizes)).max(1.0) as u64
    }
}

/// The keys that one server owned at the start, and what was found about them.
#[derive(Debug)]
pub(super) struct KeyGroup {
    /// The server.
    pub(super) owner: ServerId,
    /// Numbers of its objects.
    pub(super) keys: Vec<u64>,
    /// Keys of that server that the workload leaves alone, far apart in its tablets.
    pub(super) probes: Vec<String>,
    /// Its counters, one for each writer.
    counters: Vec<(String, TrackedObject)>,
    /// What happened.
    pub(super) counts: Counts,
    /// Operations that each of its tasks had answered.
    done: [AtomicU64; 2 * TASKS_PER_SERVER as usize],
}

impl KeyGroup {
    /// How many operations each of its tasks has had answered.
    pub(super) fn done(&self) -> Vec<u64> {
        self.done.iter().map(|count| count.load(Relaxed)).collect()
    }
}

/// What all tasks share.
#[derive(Debug)]
pub(super) struct WorkloadState {
    spread: Spread,
    data: DataSet,
    /// Loaded, in values.
    pub(super) bytes: u64,
    records: Vec<(TrackedObject, Version)>,
    /// By owner.
    pub(super) groups: Vec<KeyGroup>,
    /// How long operations took, for the picture.
    pub(super) samples: Samples,
}

impl WorkloadState {
    /// How many objects were loaded.
    pub(super) fn objects(&self) -> usize {
        self.records.len()
    }

    /// The first table of the workload.
    pub(super) fn table(&self) -> TableId {
        self.spread.ids()[0]
    }

    /// The group of that server's keys.
    pub(super) fn of(&self, owner: u64) -> Option<&KeyGroup> {
        self.groups.iter().find(|group| group.owner.0 == owner)
    }

    /// What happened to the keys of these groups.
    pub(super) fn tally(&self, wanted: impl Fn(&KeyGroup) -> bool) -> Tally {
        let groups = self.groups.iter().filter(|group| wanted(group));
        groups.fold(Tally::default(), |tally, group| {
            tally.and(group.counts.tally())
        })
    }
}

/// The running workload.
#[derive(Debug)]
pub(super) struct VerifiedWorkload {
    /// What is known.
    pub(super) shared: Arc<WorkloadState>,
    background: Background<()>,
}

impl VerifiedWorkload {
    /// Loads `data` and begins, with operations that wait up to `deadline`.
    pub(super) async fn start(
        reach: &ClusterAccess,
        data: &DataSet,
        deadline: Duration,
    ) -> Result<Self, Failure> {
        let client = reach.connect().await?.with_deadline(LOAD_DEADLINE);
        let (spread, tables) = Spread::make(reach, &client, data.tables).await?;
        let loader = Loader {
            client: &client,
            spread: &spread,
            tables: &tables,
        };
        let records = loader.load(data).await?;
        let objects = records.len() as u64;
        let status = client.status().await?;
        let groups = load::groups(&status, &client.key_hasher(), &spread, objects)?;
        let shared = Arc::new(WorkloadState {
            spread,
            bytes: match data.amount {
                Amount::Bytes(bytes) => bytes,
                Amount::Fill(_) | Amount::Room(_) => (objects as f64 * mean(&data.sizes)) as u64,
            },
            data: data.clone(),
            records,
            groups,
            samples: Samples::default(),
        });
        let (reach, running) = (reach.clone(), shared.clone());
        let background = Background::start(move |stop| tasks::run(reach, running, deadline, stop));
        let workload = Self { shared, background };
        workload.goes_on(|_| true).await?;
        Ok(workload)
    }

    /// Waits until each of these groups has done some more.
    pub(super) async fn goes_on(&self, wanted: impl Fn(&KeyGroup) -> bool) -> Result<(), Failure> {
        let done = |group: &KeyGroup| group.counts.tally().operations;
        let groups = self.shared.groups.iter().filter(|group| wanted(group));
        let before: Vec<(&KeyGroup, u64)> = groups.map(|group| (group, done(group))).collect();
        let patience = Instant::now() + PATIENCE;
        while before
            .iter()
            .any(|(group, count)| done(group) < count + SOME)
        {
            if Instant::now() > patience {
                let what = format_args!("the workload does nothing for {PATIENCE:?}");
                return Err(Failure::new(what));
            }
            tokio::time::sleep(PACE).await;
        }
        Ok(())
    }

    /// Ends it.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.background.finish().await
    }
}

/// How clients reach a cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterAccess {
    /// Of the coordinators.
    pub(super) addresses: Vec<String>,
    /// With what clients prove themselves.
    pub(super) credentials: CredentialArgs,
    /// Where the workload runs, if not where the drill does.
    pub(super) namespace: Option<Namespace>,
}

impl From<&[String]> for ClusterAccess {
    fn from(addresses: &[String]) -> Self {
        Self {
            addresses: addresses.to_vec(),
            ..Self::default()
        }
    }
}

impl ClusterAccess {
    /// A client of the cluster, on this thread, which moves to where clients run.
    pub(super) async fn enter_and_connect(&self) -> Result<Client, Failure> {
        if let Some(namespace) = &self.namespace {
            namespace.enter()?;
        }
        self.connect().await
    }

    /// A client of the cluster.
    pub(super) async fn connect(&self) -> Result<Client, Failure> {
        let builder = Client::builder().coordinators(self.addresses.clone());
        // There may be no leader for a while.
        let builder = self.credentials.give(builder).deadline(PATIENCE);
        Ok(builder.connect().await?.with_deadline(DEFAULT_DEADLINE))
    }
}

/// A client of the drill's cluster.
pub(super) async fn connect(addresses: &[String]) -> Result<Client, Failure> {
    ClusterAccess::from(addresses).connect().await
}
