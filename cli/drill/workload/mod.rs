//! The verified workload: writers and readers that know what must be found.
//!
//! # Invariants
//! 1. Keys are grouped by their first owner, so the effects of a fault are counted per server.
//! 2. A key is not written again after a write with an unknown outcome: a late write would look
//!    like a lost write.
//! 3. Writes, removals, conditional writes, increments and reads continue until the drill ends
//!    them.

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
/// Deadline of an operation in drills that kill no master.
pub(super) const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);
/// Deadline of an operation during loading. Creating many tables is slow.
const LOAD_DEADLINE: Duration = Duration::from_secs(60);
/// How long an operation may wait for its tablet to be recovered.
pub(super) const RECOVERY_DEADLINE: Duration = Duration::from_secs(30);
/// Objects in one batch.
const BATCH: usize = 64;
/// Writers of each server's keys, and as many readers.
const TASKS_PER_SERVER: u64 = 2;
/// This many operations on one server count as progress.
const SOME: u64 = 20;
/// Pause between two operations of one task. The machine is shared with the cluster.
const PACE: Duration = Duration::from_millis(3);

/// What is loaded before the workload begins.
#[derive(Clone, Debug)]
pub(super) struct DataSet {
    /// How much.
    pub(super) amount: Amount,
    /// Bytes of each value, each doubling as likely as any other.
    pub(super) sizes: RangeInclusive<usize>,
    /// The number of tables. Half of the data is in the first, half in every tenth of the others.
    pub(super) tables: u32,
    /// Whether writers overwrite batches of objects as fast as they can.
    pub(super) churns: bool,
}

/// How much is loaded.
#[derive(Clone, Copy, Debug)]
pub(super) enum Amount {
    /// Bytes of values.
    Bytes(u64),
    /// Until this share of the masters' memory is used.
    Fill(f64),
    /// Enough objects to fill this share of the room for objects.
    Room(f64),
}

impl DataSet {
    /// This many bytes in one table.
    pub(super) fn of(bytes: u64) -> Self {
        Self {
            amount: Amount::Bytes(bytes),
            sizes: LOADED_VALUE..=LOADED_VALUE,
            tables: 1,
            churns: false,
        }
    }

    /// The number of objects whose values add up to `bytes`.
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
    /// Keys that the workload does not use. Reading them shows when the tablets are served again.
    pub(super) probes: Vec<String>,
    /// Its counters, one for each writer.
    counters: Vec<(String, TrackedObject)>,
    /// Operations and findings on these keys.
    pub(super) counts: Counts,
    /// Completed operations per task.
    done: [AtomicU64; 2 * TASKS_PER_SERVER as usize],
}

impl KeyGroup {
    /// Completed operations per task.
    pub(super) fn done(&self) -> Vec<u64> {
        self.done.iter().map(|count| count.load(Relaxed)).collect()
    }
}

/// What all tasks share.
#[derive(Debug)]
pub(super) struct WorkloadState {
    spread: Spread,
    data: DataSet,
    /// Bytes of loaded values.
    pub(super) bytes: u64,
    records: Vec<(TrackedObject, Version)>,
    /// The keys, grouped by their first owner.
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

    /// The combined tally of the wanted groups.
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
    /// The state that the tasks share.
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
        workload.progress(|_| true).await?;
        Ok(workload)
    }

    /// Waits until each wanted group has completed more operations.
    pub(super) async fn progress(&self, wanted: impl Fn(&KeyGroup) -> bool) -> Result<(), Failure> {
        let done = |group: &KeyGroup| group.counts.tally().operations;
        let groups = self.shared.groups.iter().filter(|group| wanted(group));
        let before: Vec<(&KeyGroup, u64)> = groups.map(|group| (group, done(group))).collect();
        let patience = Instant::now() + PATIENCE;
        while before
            .iter()
            .any(|(group, count)| done(group) < count + SOME)
        {
            if Instant::now() > patience {
                let what = format_args!("the workload made no progress for {PATIENCE:?}");
                return Err(Failure::new(what));
            }
            tokio::time::sleep(PACE).await;
        }
        Ok(())
    }

    /// Stops the workload.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.background.finish().await
    }
}

/// How clients reach a cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterAccess {
    /// The addresses of the coordinators.
    pub(super) addresses: Vec<String>,
    /// The clients' credentials.
    pub(super) credentials: CredentialArgs,
    /// The workload's network namespace. `None` for that of the drill.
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
    /// Moves this thread into the clients' namespace, and connects.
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
