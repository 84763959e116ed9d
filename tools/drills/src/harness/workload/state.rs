//! The data of the workload, and the state that its tasks share.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use ramkeep_client::TableId;
use ramkeep_wire::ServerId;

use super::access::TABLE;
use super::record::TrackedObject;
use super::spread::Spread;
use crate::harness::counts::{Counts, Tally};
use crate::harness::outages::OutageLog;
use crate::harness::samples::Samples;
use crate::harness::values::mean;

/// Bytes of a loaded value.
pub(crate) const LOADED_VALUE: usize = 1_000;
/// Bytes of a value written later, unless a drill says otherwise. Short: a drill may write for long.
const WRITTEN_VALUE: usize = 100;
/// Objects in one batch.
pub(super) const BATCH: usize = 64;
/// Writers of each server's keys, and as many readers.
pub(super) const TASKS_PER_SERVER: u64 = 2;
/// Pause between two operations of one task. The machine is shared with the cluster.
pub(super) const LOOP_INTERVAL: Duration = Duration::from_millis(3);

/// The data that is loaded before the workload begins.
#[derive(Clone, Debug)]
pub(crate) struct DataSet {
    /// The amount to load.
    pub(crate) amount: Amount,
    /// The range of value sizes in bytes, with a log-uniform distribution.
    pub(crate) sizes: RangeInclusive<usize>,
    /// Bytes of a value that the workload writes, if its pace is steady.
    pub(crate) written: usize,
    /// The number of tables. Half of the data is in the first, half in every tenth of the others.
    pub(crate) tables: u32,
    /// The name of the first table.
    pub(crate) first_table: String,
    pub(crate) pace: Pace,
    /// The seed of the tasks' random choices.
    pub(crate) seed: u64,
}

/// How the writers work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Operations of all kinds, with pauses.
    Steady,
    /// Batches of writes and removals, without pauses.
    Churn,
    /// Single writes and removals, without pauses. Each key has a history, so the verdict can tell
    /// how old a lost write was. The writers load the data, so that the histories are complete.
    Flood,
}

/// How much is loaded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Amount {
    /// Bytes of values.
    Bytes(u64),
    /// Until this share of the masters' memory is used.
    Fill(f64),
    /// Enough objects to fill this share of the room for objects.
    Room(f64),
}

impl DataSet {
    /// This many bytes in one table.
    pub(crate) fn of(bytes: u64) -> Self {
        Self {
            amount: Amount::Bytes(bytes),
            sizes: LOADED_VALUE..=LOADED_VALUE,
            written: WRITTEN_VALUE,
            tables: 1,
            first_table: TABLE.to_owned(),
            pace: Pace::Steady,
            seed: 0,
        }
    }

    /// The number of objects whose values add up to `bytes`.
    pub(super) fn objects(&self, bytes: u64) -> u64 {
        (bytes as f64 / mean(&self.sizes)).max(1.0) as u64
    }
}

/// The keys that one server owned at the start, and what was found about them.
#[derive(Debug, Default)]
pub(crate) struct KeyGroup {
    pub(crate) owner: ServerId,
    /// Numbers of its objects.
    pub(crate) keys: Vec<u64>,
    /// Keys that the workload does not use. Reading them shows when the tablets are served again.
    pub(crate) probes: Vec<String>,
    /// Its counters, one for each writer.
    pub(super) counters: Vec<(String, Mutex<TrackedObject>)>,
    /// Operations and findings on these keys.
    pub(crate) counts: Counts,
    /// Completed operations per task. The tasks of a flood share these counts.
    pub(super) done: [AtomicU64; 2 * TASKS_PER_SERVER as usize],
}

impl KeyGroup {
    /// Completed operations per task.
    pub(crate) fn done(&self) -> Vec<u64> {
        self.done.iter().map(|count| count.load(Relaxed)).collect()
    }
}

/// The state that all tasks share.
#[derive(Debug)]
pub(crate) struct WorkloadState {
    pub(super) spread: Spread,
    pub(super) data: DataSet,
    /// Bytes of loaded values.
    pub(crate) bytes: u64,
    pub(super) records: Vec<Mutex<TrackedObject>>,
    /// The keys, grouped by their first owner.
    pub(crate) groups: Vec<KeyGroup>,
    /// How long operations took, for the picture.
    pub(crate) samples: Samples,
    /// When operations failed or took long.
    pub(crate) outages: OutageLog,
    /// When each failed operation ended, and whether it may have been applied.
    pub(super) failures: Mutex<Vec<(SystemTime, bool)>>,
}

impl WorkloadState {
    pub(super) fn record(&self, number: u64) -> MutexGuard<'_, TrackedObject> {
        self.records[number as usize].lock()
    }

    /// How many objects were loaded.
    pub(crate) fn objects(&self) -> usize {
        self.records.len()
    }

    /// The first table of the workload.
    pub(crate) fn table(&self) -> TableId {
        self.spread.ids()[0]
    }

    /// The group of that server's keys.
    pub(crate) fn of(&self, owner: u64) -> Option<&KeyGroup> {
        self.groups.iter().find(|group| group.owner.0 == owner)
    }

    /// The combined tally of the wanted groups.
    pub(crate) fn tally(&self, wanted: impl Fn(&KeyGroup) -> bool) -> Tally {
        let groups = self.groups.iter().filter(|group| wanted(group));
        groups.fold(Tally::default(), |tally, group| tally.and(group.counts.tally()))
    }
}
