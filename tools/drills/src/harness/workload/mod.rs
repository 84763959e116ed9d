//! The verified workload: writers and readers that check every result.
//!
//! # Invariants
//! 1. Keys are grouped by their first owner, so the effects of a fault are counted per server.
//! 2. A key is not written again after a write with an unknown outcome: a late write would look
//!    like a lost write.
//! 3. Writes, removals, conditional writes, increments and reads continue until the drill ends
//!    them.

mod access;
mod check;
mod load;
mod record;
mod spread;
mod state;
mod tasks;
pub(super) mod verdict;

use std::sync::Arc;
use std::time::Duration;

use ramkeep_command_runtime::Failure;

use super::background::{Background, until};
use super::outages::OutageLog;
use super::samples::Samples;
use super::values::mean;
use access::LOAD_DEADLINE;
pub(crate) use access::{ClusterAccess, DEFAULT_DEADLINE, RECOVERY_DEADLINE, TABLE};
pub(crate) use check::read_back;
use load::Loader;
use spread::Spread;
use state::LOOP_INTERVAL;
pub(crate) use state::{Amount, DataSet, KeyGroup, WorkloadState};

/// This many operations on one server count as progress.
const PROGRESS_STEP: u64 = 20;

/// The running workload.
#[derive(Debug)]
pub(crate) struct VerifiedWorkload {
    /// The state that the tasks share.
    pub(crate) shared: Arc<WorkloadState>,
    background: Background<()>,
}

impl VerifiedWorkload {
    /// Loads `data` and begins, with operations that wait up to `deadline`.
    pub(crate) async fn start(
        access: &ClusterAccess,
        data: &DataSet,
        deadline: Duration,
    ) -> Result<Self, Failure> {
        let client = access.connect().await?.with_deadline(LOAD_DEADLINE);
        let (spread, tables) = Spread::make(access, &client, data).await?;
        let loader =
            Loader { client: client.clone(), spread: spread.clone(), tables, data: data.clone() };
        let records = loader.load().await?;
        let objects = records.len() as u64;
        let map = client.tablet_map().await?;
        let groups = load::groups(&map, &client.key_hasher(), &spread, objects)?;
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
            outages: OutageLog::default(),
        });
        let access = access.clone();
        let running = shared.clone();
        let background = Background::start(move |stop| tasks::run(access, running, deadline, stop));
        let workload = Self { shared, background };
        workload.progress(|_| true).await?;
        Ok(workload)
    }

    /// Waits until each wanted group has completed more operations.
    pub(crate) async fn progress(&self, wanted: impl Fn(&KeyGroup) -> bool) -> Result<(), Failure> {
        let done = |group: &KeyGroup| group.counts.tally().operations;
        let groups = self.shared.groups.iter().filter(|group| wanted(group));
        let before: Vec<(&KeyGroup, u64)> = groups.map(|group| (group, done(group))).collect();
        let is_done = || before.iter().all(|(group, count)| done(group) >= count + PROGRESS_STEP);
        until("progress of the workload", LOOP_INTERVAL, is_done).await
    }

    /// Stops the workload.
    pub(crate) async fn finish(&mut self) -> Result<(), Failure> {
        self.background.finish().await
    }
}
