//! `drill cold`: every process is killed at once under a verified workload, and started again with
//! the directories that it had. All of memory is gone; the frames and the journals are what is
//! left.

use std::time::Duration;

use clap::Args;
use ramkeep_client::{Table, Version};
use ramkeep_command_runtime::Failure;

use crate::harness::counts::ms;
use crate::harness::faults::{DrillFault, FaultBatch, FaultOutcome};
use crate::harness::flags::CommonFlags;
use crate::harness::report::{Report, facts};
use crate::harness::testbed::{Round, Testbed};
use crate::harness::workload::TABLE;

/// Masters get memory for this many seconds of writes.
const WRITE_SECONDS: u64 = 120;
/// Longest wait before a kill, in milliseconds.
const MAX_KILL_DELAY_MS: u64 = 500;
/// Objects that are removed before the kill, and must stay removed.
const REMOVED: u64 = 1_000;
/// Objects per batch.
const BATCH: usize = 200;

/// Flags of `drill cold`.
#[derive(Clone, Debug, Args)]
pub struct ColdArgs {
    /// How often everything is killed
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=8))]
    kills: u32,
    /// Kill everything again while the previous recovery still runs
    #[arg(long)]
    during_recovery: bool,
    #[command(flatten)]
    common: CommonFlags,
}

impl ColdArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        // A master may get more than its share when tablets are reassigned.
        let setup = self.common.setup(WRITE_SECONDS, self.common.size.0)?;
        let mut testbed = Testbed::begin("cold", round, setup).await?;
        let table = testbed.access.connect().await?.open_table(TABLE).await?;
        let removed = Removed::make(&table).await?;

        let (times, more) =
            if self.during_recovery { (1, self.kills - 1) } else { (self.kills, 0) };
        let mut all = FaultOutcome::default();
        for _ in 0..times {
            let wait = testbed.random.draw() % MAX_KILL_DELAY_MS;
            tokio::time::sleep(Duration::from_millis(wait)).await;
            let faults = FaultBatch {
                at_once: vec![DrillFault::Everything],
                while_recovering: vec![DrillFault::Everything; more as usize],
                ..FaultBatch::default()
            };
            let recovery = testbed.inject(faults).await?;
            all.crashes.extend(recovery.crashes);
            all.restart = all.restart.max(recovery.restart);
        }
        let tally = testbed.read_back().await?;
        let (revived, backwards) = removed.check(&table).await?;
        testbed.report.add(all.facts());
        testbed.report.add(facts! {
            kills: self.kills,
            restart_ms: ms(all.restart),
            bytes_recovered: self.common.size.0,
            removed_objects: REMOVED,
        });
        testbed.report.check(facts! {
            revived_objects: revived,
            versions_back: backwards,
        });
        testbed.end(tally)
    }
}

/// The keys of removed objects, with their last versions.
struct Removed(Vec<(String, Version)>);

impl Removed {
    async fn make(table: &Table) -> Result<Self, Failure> {
        let keys: Vec<String> = (0..REMOVED).map(|n| format!("removed {n}")).collect();
        let mut all = Vec::new();
        for some in keys.chunks(BATCH) {
            let items: Vec<_> = some.iter().map(|key| (key, b"gone")).collect();
            for (key, written) in some.iter().zip(table.multi_write(&items).await) {
                all.push((key.clone(), written?));
            }
            for removed in table.multi_remove(some).await {
                removed?;
            }
        }
        Ok(Self(all))
    }

    /// Counts the objects that exist again, and those that reuse a version when they are written.
    async fn check(&self, table: &Table) -> Result<(u64, u64), Failure> {
        let mut revived = 0;
        let mut backwards = 0;
        for some in self.0.chunks(BATCH) {
            let keys: Vec<&String> = some.iter().map(|(key, _)| key).collect();
            let found = table.multi_read(&keys).await?;
            revived += found.iter().flatten().count() as u64;
            let items: Vec<_> = keys.iter().map(|key| (*key, b"again")).collect();
            for ((_, before), written) in some.iter().zip(table.multi_write(&items).await) {
                let version = written?;
                backwards += u64::from(version <= *before);
            }
        }
        Ok((revived, backwards))
    }
}
