//! `drill load`: keeps every core busy for a long time. No server may be declared crashed, and the
//! leader must not change. With `--kill` a real crash must still be detected under that load.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_command_runtime::{Failure, units};
use ramkeep_loadgen::{BenchPlan, BenchRun, BenchTarget, Measured, Workload};
use ramkeep_rpc::PollMode;
use ramkeep_wire::Ballot;
use ramkeep_wire::coordinator::{ClusterStatus, ServerState, SuspicionCounts};
use ramkeep_wire::plural;

use crate::harness::flags::CommonFlags;
use crate::harness::report::{Report, facts};
use crate::harness::testbed::{Round, Testbed};
use crate::harness::workload::{ClusterAccess, RECOVERY_DEADLINE};

/// The table of the unverified load.
const TABLE: &str = "load";
/// The number of keys in that table.
const KEYS: u64 = 10_000;
/// Bytes of its values.
const VALUE: usize = 100;
/// Total write rate of the unverified load.
const WRITES_PER_SECOND: u64 = 2_000;
/// Bytes of log that one such write takes, at most.
const LOG_BYTES_PER_WRITE: u64 = 400;
/// Extra seconds for loading and for the end of the drill.
const EXTRA_SECONDS: u64 = 120;
/// Polling interval for the leader's status.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of progress lines in the timeline.
const REPORTS: u32 = 10;

/// Flags of `drill load`.
#[derive(Clone, Debug, Args)]
pub struct LoadDrillArgs {
    /// Duration of the load
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = units::duration)]
    time: Duration,
    /// Clients that read as fast as they can beside the verified workload, each on a thread of its
    /// own
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    clients: u16,
    /// Reads under way on each of their connections
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=4096))]
    depth: u16,
    /// Kill a server at the end, under load, and check that the crash is detected
    #[arg(long)]
    kill: bool,
    /// As --kill, but stop the server with SIGSTOP: it falls silent, as after a power loss
    #[arg(long, conflicts_with = "kill")]
    hang: bool,
    #[command(flatten)]
    common: CommonFlags,
}

impl LoadDrillArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let seconds = self.time.as_secs() + EXTRA_SECONDS;
        let servers = u64::from(self.common.cluster.servers.max(1));
        let written = seconds * WRITES_PER_SECOND * LOG_BYTES_PER_WRITE / servers;
        // Others take over what a killed server had.
        let setup = self.common.setup(seconds, written + self.common.size.0)?;
        let mut testbed = Testbed::begin("load", round, setup).await?;
        let clients = self.start_clients(&testbed.access).await?;
        let began = Instant::now();
        let busy = Busy::now();
        let seen = self.watch(&testbed).await?;
        let busy = busy.zip(Busy::now()).map(|(from, to)| to.cores_since(from));
        testbed.workload.progress(|_| true).await?;
        if self.kill || self.hang {
            let last = testbed.cluster.servers.len() - 1;
            let recovery =
                if self.hang { testbed.hang(last).await? } else { testbed.crash(last).await? };
            testbed.report.add(recovery.facts());
        }
        let mut load = Measured::default();
        for client in clients {
            load.merge(client.stop().await?);
        }
        let per_second = load.operations as f64 / began.elapsed().as_secs_f64();
        testbed.report.add(facts! {
            seconds: self.time.as_secs_f64(),
            load_operations: load.operations,
            load_per_s: per_second.round(),
            busy_cores: busy,
        });
        seen.report(&mut testbed.report);
        let mut tally = testbed.read_back().await?;
        tally.failed += load.error_count();
        testbed.end(tally)
    }

    /// Clients that read as fast as they can, and write a little.
    async fn start_clients(&self, access: &ClusterAccess) -> Result<[BenchRun; 2], Failure> {
        let workload = |name: &str| {
            let mix = name.parse().map_err(Failure::new)?;
            Ok::<_, Failure>(Arc::new(Workload::new(mix, KEYS, VALUE..=VALUE)))
        };
        let target = |poll| BenchTarget::Native {
            builder: access.builder().deadline(RECOVERY_DEADLINE).poll_mode(poll),
            table: TABLE.to_owned(),
            has_fast_commits: false,
        };
        access.connect().await?.create_table(TABLE).await?;
        let reads = BenchPlan {
            target: target(PollMode::Always),
            workload: workload("read")?,
            clients: self.clients,
            threads: self.clients,
            depth: self.depth,
            rate: None,
            seed: 0,
            has_timeline: false,
        };
        reads.target.fill(&reads.workload, |_| {}).await?;
        let writes = BenchPlan {
            target: target(PollMode::Never),
            workload: workload("write")?,
            threads: 1,
            depth: 1,
            rate: Some(WRITES_PER_SECOND as f64),
            ..reads.clone()
        };
        let start = |plan| BenchRun::start(plan, Duration::ZERO, Duration::MAX);
        Ok([start(writes).await?, start(reads).await?])
    }

    /// Polls the leader's status while the load runs.
    async fn watch(&self, testbed: &Testbed) -> Result<DetectorStats, Failure> {
        let began = Instant::now();
        let mut printed = 0;
        let mut seen = DetectorStats::default();
        while began.elapsed() < self.time {
            tokio::time::sleep(POLL_INTERVAL.min(self.time.saturating_sub(began.elapsed()))).await;
            let led = testbed.cluster.leader().await?;
            seen.update(led.ballot, &led.status);
            if began.elapsed() >= self.time * (printed + 1) / REPORTS {
                printed += 1;
                let dead = seen.declared_dead;
                let changes = seen.leader_changes;
                let line = format!(
                    "{} declared crashed, {} of the leader",
                    plural::count(dead, "server"),
                    plural::count(changes, "change")
                );
                testbed.timeline.print(line);
            }
        }
        Ok(seen)
    }
}

/// Counts of the failure detector.
#[derive(Clone, Copy, Debug, Default)]
struct DetectorStats {
    ballot: Option<Ballot>,
    leader_changes: u64,
    declared_dead: u64,
    /// The counts of earlier leaders.
    before: SuspicionCounts,
    now: SuspicionCounts,
}

impl DetectorStats {
    fn update(&mut self, ballot: Ballot, status: &ClusterStatus) {
        let suspected = status.servers.iter().map(|server| server.suspected);
        let suspected = suspected.fold(SuspicionCounts::default(), SuspicionCounts::and);
        self.count(ballot, suspected);
        let states = status.servers.iter().map(|server| server.entry.state);
        let dead = states.filter(|state| *state == ServerState::Crashed);
        self.declared_dead = self.declared_dead.max(dead.count() as u64);
    }

    /// Records the leader's counts. Each new leader starts at zero.
    fn count(&mut self, ballot: Ballot, suspected: SuspicionCounts) {
        if self.ballot.is_some_and(|known| known != ballot) {
            self.leader_changes += 1;
            self.before = self.suspected();
        }
        self.ballot = Some(ballot);
        self.now = suspected;
    }

    fn suspected(&self) -> SuspicionCounts {
        self.before.and(self.now)
    }

    fn report(&self, report: &mut Report) {
        let suspected = self.suspected();
        report.add(facts! {
            symptoms_reported: suspected.reports,
            suspicions: suspected.suspicions,
            verifications: suspected.probes,
        });
        report.check(facts! {
            servers_declared_dead: self.declared_dead,
            leader_changes: self.leader_changes,
        });
    }
}

/// The busy and the total time of all cores, in clock ticks.
#[derive(Clone, Copy, Debug)]
struct Busy {
    busy: u64,
    all: u64,
    cores: usize,
}

impl Busy {
    /// Returns `None` if `/proc/stat` cannot be read.
    fn now() -> Option<Self> {
        Self::read(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    fn read(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let fields = lines.next()?.strip_prefix("cpu ")?.split_whitespace();
        // user nice system idle iowait irq softirq steal; guests are in user already.
        let ticks: Vec<u64> = fields.take(8).map_while(|field| field.parse().ok()).collect();
        let idle = ticks.get(3)?;
        let wait = ticks.get(4)?;
        let all = ticks.iter().sum();
        Some(Self {
            busy: all - idle - wait,
            all,
            cores: lines.take_while(|line| line.starts_with("cpu")).count(),
        })
    }

    fn cores_since(self, from: Self) -> f64 {
        let all = (self.all - from.all).max(1) as f64;
        let share = (self.busy - from.busy) as f64 / all;
        (share * self.cores as f64 * 100.0).round() / 100.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ramkeep_wire::PeerId;

    #[test]
    fn busy_cores_are_read_from_what_the_system_says() {
        let text =
            |user, idle| format!("cpu  {user} 0 0 {idle} 0 0 0 0 0 0\ncpu0 1\ncpu1 1\nintr 5\n");
        let from = Busy::read(&text(100, 100)).unwrap();
        let to = Busy::read(&text(250, 150)).unwrap();
        assert_eq!(to.cores_since(from), 1.5);
        assert!(Busy::read("").is_none());
    }

    #[test]
    fn a_change_of_the_leader_is_counted_and_loses_no_counts() {
        let ballot = |round| Ballot { round, peer: PeerId(1) };
        let counted = |reports| SuspicionCounts { reports, ..SuspicionCounts::default() };
        let mut seen = DetectorStats::default();
        seen.count(ballot(1), counted(3));
        seen.count(ballot(1), counted(5));
        assert_eq!((seen.leader_changes, seen.suspected().reports), (0, 5));
        seen.count(ballot(2), counted(1));
        assert_eq!((seen.leader_changes, seen.suspected().reports), (1, 6));
    }
}
