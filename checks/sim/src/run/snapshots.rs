//! The snapshots of a run: many under faults, which may fail, and one at the end, which may not.

use std::time::Duration;

use ramkeep_snapshot::take::{Obstacle, TakeError};
use ramkeep_wire::snapshot::SnapshotRefusal;

use super::{Options, Run};
use crate::inspect;
use crate::node::{SnapshotNode, SnapshotOrder};
use crate::rng::Rng;

/// Seeds below this one have operators only on request. Tests and planted faults rely on their runs.
const FIRST_SEED: u64 = 500;
/// The share of the other seeds in which snapshots are taken.
const PERCENT: u64 = 30;
/// Snapshots that an operator plans: more than fit in the time of the faults.
const PLANNED: usize = 100;

/// The operators of a run.
#[derive(Debug, Default)]
pub(super) struct RunSnapshots {
    machines: Vec<usize>,
    /// Whether the last snapshot of the first operator must be complete.
    is_last_due: bool,
}

impl Run {
    /// Starts the operators, if the seed has any.
    pub(super) fn plan_snapshots(&mut self, options: Options) {
        let mut rng = Rng::new(options.seed).fork(88);
        let is_drawn = rng.percent(PERCENT) && options.seed >= FIRST_SEED && !options.network;
        // The check of a snapshot needs every write in the history, and the workload of restores records none there.
        if options.restores || (!is_drawn && !options.snapshots) {
            return;
        }
        for _ in 0..*rng.choose(&[1, 1, 2]) {
            let machine = self.world.add_snapshot_taker();
            let gap = *rng.choose(&[50_000, 400_000]);
            let orders: Vec<_> = (0..PLANNED).map(|_| draw(&mut rng, gap)).collect();
            self.world.order_snapshots(machine, &orders);
            self.snapshots.machines.push(machine);
        }
    }

    fn takers(&self) -> impl Iterator<Item = &SnapshotNode> {
        let machines = self.snapshots.machines.iter();
        machines.filter_map(|machine| self.world.snapshot_taker(*machine))
    }

    /// No further snapshot begins.
    pub(super) fn stop_snapshots(&mut self) {
        for machine in &self.snapshots.machines {
            self.world.order_snapshots(*machine, &[]);
        }
    }

    pub(super) fn pending_snapshots(&self) -> Option<String> {
        let is_busy = self.takers().any(|taker| !taker.is_idle());
        is_busy.then(|| "a snapshot has not ended".to_owned())
    }

    /// Begins a snapshot beside the last calls, if the cluster can give one.
    pub(super) fn take_last_snapshot(&mut self) {
        let state = inspect::recorded(&self.world);
        if let Some(&machine) = self.snapshots.machines.first()
            && self.world.snapshot_taker(machine).is_some()
            && state.is_some_and(|state| self.unserved(&state).is_empty())
        {
            self.snapshots.is_last_due = true;
            self.world.order_snapshots(machine, &[SnapshotOrder::PLAIN]);
        }
    }

    pub(super) fn check_snapshots(&mut self) {
        let outcomes = self.takers().flat_map(|taker| &taker.outcomes);
        let (whole, failed): (Vec<_>, Vec<_>) =
            outcomes.partition(|outcome| outcome.result.is_ok());
        self.report.snapshots = (whole.len(), failed.len());
        let last = self.takers().next().and_then(|taker| taker.outcomes.last());
        match last.and_then(|last| last.result.clone().err()) {
            // The last writes do not wait for the network between operator and master.
            Some(TakeError::Interrupted(Obstacle::Refused {
                refusal: SnapshotRefusal::TooSlow,
                ..
            })) => {}
            Some(error) if self.snapshots.is_last_due && self.report.findings.is_empty() => {
                self.find(&format!("the last snapshot failed: {error}"));
            }
            _ => {}
        }
    }
}

fn draw(rng: &mut Rng, gap: u64) -> SnapshotOrder {
    SnapshotOrder {
        after: rng.micros(0..gap),
        store_takes: Duration::from_millis(*rng.choose(&[0, 0, 2, 30])),
        write_delay: Duration::from_millis(*rng.choose(&[0, 100, 100])),
        buffer: *rng.choose(&[0, 32 << 10, 1 << 20]),
        is_incremental: rng.percent(60),
        killed_after: rng.percent(2).then(|| rng.micros(0..20_000)),
        meets_corruption: false,
    }
}
