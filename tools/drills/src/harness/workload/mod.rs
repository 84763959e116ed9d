//! The verified workload: writers and readers that check every result.
//!
//! # Invariants
//! 1. Keys are grouped by their first owner, so the effects of a fault are counted per server.
//! 2. A key is not written again after a write with an unknown outcome: a late write would look
//!    like a lost write.
//! 3. The clients are gone when the workload has finished, so they repeat no write after a reboot.

mod access;
mod check;
mod load;
mod record;
mod spread;
mod state;
mod tasks;
mod verdict;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_command_runtime::Failure;

use super::background::{Background, until};
use super::counts::Tally;
use super::down::Down;
use super::outages::OutageLog;
use super::report::Report;
use super::samples::Samples;
use super::values::mean;
use access::LOAD_DEADLINE;
pub(crate) use access::{ClusterAccess, DEFAULT_DEADLINE, RECOVERY_DEADLINE, TABLE};
pub(crate) use check::read_back;
use load::Loader;
use spread::Spread;
use state::LOOP_INTERVAL;
pub(crate) use state::{Amount, DataSet, KeyGroup, Pace, WorkloadState};
pub(crate) use verdict::AllowedLoss;

/// This many operations on one server count as progress.
const PROGRESS_STEP: u64 = 20;
/// This many writes count as progress of a flood, and they are counted at this interval.
const FLOOD_STEP: u64 = 500;
const FLOOD_INTERVAL: Duration = Duration::from_millis(200);
/// Bytes of a flood's values.
const FLOOD_SIZES: RangeInclusive<usize> = 200..=32_000;

/// The running workload.
#[derive(Debug)]
pub(crate) struct VerifiedWorkload {
    /// The state that the tasks share.
    pub(crate) shared: Arc<WorkloadState>,
    background: Option<Background<()>>,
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
            failures: Vec::new().into(),
        });
        let access = access.clone();
        let running = shared.clone();
        let background = Background::start(move |stop| tasks::run(access, running, deadline, stop));
        let workload = Self { shared, background: Some(background) };
        workload.progress(|_| true).await?;
        Ok(workload)
    }

    /// Begins to write about `bytes` of objects again and again, at [`Pace::Flood`].
    pub(crate) async fn flood(
        access: &ClusterAccess,
        bytes: u64,
        seed: u64,
    ) -> Result<Self, Failure> {
        let data = DataSet { sizes: FLOOD_SIZES, pace: Pace::Flood, seed, ..DataSet::of(bytes) };
        Self::start(access, &data, RECOVERY_DEADLINE).await
    }

    /// The tally of all keys so far.
    pub(crate) fn tally(&self) -> Tally {
        self.shared.tally(|_| true)
    }

    /// Waits until further writes are acknowledged, on any servers.
    pub(crate) async fn wait_for_writes(&self) -> Result<(), Failure> {
        let wanted = self.tally().acknowledged_writes + FLOOD_STEP;
        let is_done = || self.tally().acknowledged_writes >= wanted;
        until("progress of the workload", FLOOD_INTERVAL, is_done).await
    }

    /// Waits until each wanted group has completed more operations.
    pub(crate) async fn progress(&self, wanted: impl Fn(&KeyGroup) -> bool) -> Result<(), Failure> {
        let done = |group: &KeyGroup| group.counts.tally().operations;
        let groups = self.shared.groups.iter().filter(|group| wanted(group));
        let before: Vec<(&KeyGroup, u64)> = groups.map(|group| (group, done(group))).collect();
        let is_done = || before.iter().all(|(group, count)| done(group) >= count + PROGRESS_STEP);
        until("progress of the workload", LOOP_INTERVAL, is_done).await
    }

    /// Stops the workload, if it runs.
    pub(crate) async fn finish(&mut self) -> Result<(), Failure> {
        let Some(mut background) = self.background.take() else { return Ok(()) };
        background.finish().await
    }

    /// Reads back a flood that has finished, and reports all findings.
    pub(crate) async fn check(
        &self,
        access: &ClusterAccess,
        may: &AllowedLoss,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let client = access.connect_for_recovery().await?;
        let verdict = read_back(&client, &self.shared, &Down::default(), may).await?;
        let failures = self.shared.failures.lock();
        let excused = failures.iter().filter(|(at, _)| *at >= may.began);
        let excuse =
            |tally: Tally, (_, is_uncertain): &(_, bool)| tally.excuse(1, (*is_uncertain).into());
        excused.fold(self.tally(), excuse).report(report);
        verdict.report(report);
        Ok(())
    }
}
