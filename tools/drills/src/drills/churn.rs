//! `drill churn`: fills the memory, then overwrites and removes objects and drops tables, and
//! checks every answer. With `--kill` it also kills servers repeatedly.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_cluster::ChildProcess;
use ramkeep_command_runtime::{Failure, units};
use ramkeep_monitor::figures::frames_bound;
use ramkeep_server::shell::memory_of;
use ramkeep_wire::coordinator::{ClusterStatus, ServerState};

use crate::harness::background::{Background, Stop};
use crate::harness::flags::CommonFlags;
use crate::harness::report::{Facts, Report, facts, line};
use crate::harness::testbed::{Round, Testbed};
use crate::harness::values::{key, sizes};
use crate::harness::workload::{Amount, ClusterAccess, DataSet, Pace};

/// Objects of a table that is dropped.
const DROPPED: u64 = 2_000;
/// Objects per batch when such a table is filled.
const BATCH: usize = 64;
/// Bytes of their values.
const VALUE: usize = 100;
/// Pause after a table is dropped.
const DROP_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two status requests.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Pause between two kills.
const KILL_INTERVAL: Duration = Duration::from_secs(15);
/// Memory use counts as stable after the drill's duration divided by this number.
const WARM_UP_DIVISOR: u32 = 10;
/// Default utilization with `--kill`: survivors need room for the data of a killed server.
const UTILIZATION_WITH_KILLS: f64 = 0.6;

/// Flags of `drill churn`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("memory", |arg| arg.default_value("128MiB")))]
#[command(mut_arg("size", |arg| arg.hide(true)))]
pub struct ChurnArgs {
    /// Duration of the drill
    #[arg(long = "for", value_name = "TIME", default_value = "60s", value_parser = units::duration)]
    time: Duration,
    /// Share of the room for objects to fill [default: 0.9; 0.6 with --kill]
    #[arg(long)]
    utilization: Option<f64>,
    /// Kill a server every 15 seconds, and start it again
    #[arg(long)]
    kill: bool,
    /// Bytes of a value: N, or MIN..MAX with each doubling as likely as any other
    #[arg(long, default_value = "100", value_name = "MIN..MAX", value_parser = sizes)]
    value_size: RangeInclusive<usize>,
    #[command(flatten)]
    common: CommonFlags,
}

impl ChurnArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let usual = if self.kill { UTILIZATION_WITH_KILLS } else { 0.9 };
        let share = self.utilization.unwrap_or(usual);
        if !(0.0..=1.0).contains(&share) {
            return Err(Failure::usage("--utilization: expected a share from 0 to 1"));
        }
        // Any `taken_over` above 0 selects the longer deadline. The room comes from loading less.
        let mut setup = self.common.setup(0, 1)?;
        setup.data = DataSet {
            amount: Amount::Room(share),
            sizes: self.value_size.clone(),
            tables: 1,
            pace: Pace::Churn,
            ..setup.data
        };
        let mut testbed = Testbed::begin("churn", round, setup).await?;
        let access = testbed.access.clone();
        let mut dropper = Background::start(move |stop| drop_tables(access, stop));
        let seen = self.watch(&mut testbed).await?;
        let dropped = dropper.finish().await?;
        if !self.kill && u64::from(seen.peak_frames) > seen.frames_bound {
            return Err(Failure::new(format_args!(
                "{} frames were in use, but the copies of full masters need at most {}",
                seen.peak_frames, seen.frames_bound
            )));
        }
        testbed.report.add(facts! { tables_dropped: dropped });
        testbed.report.add(seen.facts());
        testbed.finish().await
    }

    /// Prints the cluster's figures periodically, and kills servers with `--kill`.
    async fn watch(&self, testbed: &mut Testbed) -> Result<ChurnStats, Failure> {
        let began = Instant::now();
        let mut seen = ChurnStats::default();
        let mut kill_at = KILL_INTERVAL;
        while began.elapsed() < self.time {
            tokio::time::sleep(POLL_INTERVAL.min(self.time.saturating_sub(began.elapsed()))).await;
            if self.kill && began.elapsed() >= kill_at {
                let at = (seen.killed % testbed.cluster.servers.len() as u64) as usize;
                testbed.crash_and_restart(at).await?;
                seen.killed += 1;
                kill_at = began.elapsed() + KILL_INTERVAL;
            }
            let cluster = &testbed.cluster;
            seen.update(&cluster.leader().await?.status);
            let pids = cluster.servers.iter().filter_map(ChildProcess::pid);
            seen.anonymous = pids.filter_map(|pid| memory_of(pid, "RssAnon")).sum();
            if began.elapsed() >= self.time / WARM_UP_DIVISOR {
                seen.settled.get_or_insert(seen.anonymous);
            }
            let writes = testbed.workload.tally().acknowledged_writes;
            let text = format!("{writes} writes; {}", line(&seen.facts()));
            testbed.timeline.print(text);
        }
        Ok(seen)
    }
}

/// Sums of the latest reports of the live servers.
#[derive(Clone, Copy, Debug, Default)]
struct ChurnStats {
    used: u64,
    live: u64,
    memory: u64,
    resident: u64,
    /// Resident bytes of log, index and heap, without frames. `settled` is the first stable value.
    anonymous: u64,
    settled: Option<u64>,
    /// The peak of frames in use. `frames_bound` is what the copies of full masters need.
    peak_frames: u32,
    frames_bound: u64,
    killed: u64,
    /// Bytes of the segments that were emptied.
    cleaned: u64,
}

impl ChurnStats {
    fn update(&mut self, status: &ClusterStatus) {
        let up = status.servers.iter();
        let up = up.filter(|server| server.entry.state == ServerState::Up);
        let heartbeats: Vec<_> = up.filter_map(|server| server.heartbeat.as_ref()).collect();
        let masters = || heartbeats.iter().filter_map(|heartbeat| heartbeat.master);
        let backups = || heartbeats.iter().filter_map(|heartbeat| heartbeat.backup);
        self.used = masters().map(|master| master.used).sum();
        self.live = masters().map(|master| master.live + master.index).sum();
        self.memory = masters().map(|master| master.memory).sum();
        self.resident = heartbeats.iter().map(|heartbeat| heartbeat.resident).sum();
        let cleaned = masters().map(|master| master.cleaning.emptied).sum();
        self.cleaned = self.cleaned.max(cleaned);
        let frames = backups().map(|backup| backup.used).sum();
        self.peak_frames = self.peak_frames.max(frames);
        self.frames_bound = self.frames_bound.max(frames_bound(status));
    }

    /// The change of anonymous memory since it became stable, in percent.
    fn drift_percent(&self) -> f64 {
        let settled = self.settled.unwrap_or(self.anonymous).max(1) as f64;
        ((self.anonymous as f64 / settled - 1.0) * 10_000.0).round() / 100.0
    }

    fn facts(&self) -> Facts {
        facts! {
            memory: self.memory,
            memory_used: self.used,
            memory_live: self.live,
            resident: self.resident,
            frames: self.peak_frames,
            frames_bound: self.frames_bound,
            servers_killed: self.killed,
            cleaned_bytes: self.cleaned,
            resident_drift_percent: self.drift_percent(),
        }
    }
}

/// Creates, fills and drops tables until stopped. Returns their number.
async fn drop_tables(access: ClusterAccess, stop: Stop) -> Result<u64, Failure> {
    let client = access.connect_for_recovery().await?;
    let mut dropped = 0;
    while !stop.is_set() {
        let name = format!("dropped {dropped}");
        let table = client.create_table(&name).await?;
        let numbers: Vec<u64> = (0..DROPPED).collect();
        for some in numbers.chunks(BATCH) {
            let items: Vec<_> = some.iter().map(|n| (key(*n), [b'd'; VALUE])).collect();
            for written in table.multi_write(&items).await {
                written?;
            }
        }
        client.drop_table(&name).await?;
        dropped += 1;
        tokio::time::sleep(DROP_INTERVAL).await;
    }
    Ok(dropped)
}
