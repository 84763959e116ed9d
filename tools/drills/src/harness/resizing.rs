//! Shared code of `drill rolling` and `drill scale`: drains, stops and adds servers, and checks the
//! effect on the cluster.
//!
//! # Invariants
//! 1. Nothing asks the cluster to balance.
//! 2. A server is stopped only after `ramkeep drain` has returned, so no recovery is excused.
//! 3. The drill checks the balance with the masters' own statistics, not the leader's verdict.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_cluster::watch::{WAIT_TIMEOUT, state};
use ramkeep_command_runtime::{CoordinatorClient, Failure, Size, units};
use ramkeep_wire::coordinator::{ClusterStatus, ServerState};
use ramkeep_wire::moves::Balancing;
use serde_json::{Value, json};

use super::background::Background;
use super::binary::DrillBinary;
use super::counts::ms;
use super::fill::{ClusterMemory, parse_share};
use super::flags::{CommonFlags, DrillClusterFlags};
use super::picture;
use super::report::{Report, facts};
use super::testbed::{DrillSetup, Round, Testbed};
use super::workload::Amount;

/// Polling interval for the cluster's status.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Moves count as stuck if they take longer than all data would at this many bytes a second.
const MIN_MOVE_RATE: u64 = 4 << 20;
/// The defaults of `--within`.
const WITHIN_MOVES: Duration = Duration::from_millis(250);
const WITHIN_TAKEOVERS: Duration = Duration::from_secs(2);

/// Flags of the drills that move data.
#[derive(Clone, Debug, Args)]
pub(crate) struct ResizingFlags {
    #[command(flatten)]
    pub(crate) cluster: DrillClusterFlags,
    /// Memory of each master
    #[arg(long, default_value = "256MiB")]
    memory: Size,
    /// Load values of 1,000 bytes until this share of the masters' memory is used
    #[arg(long, value_name = "SHARE", default_value = "0.5", value_parser = parse_share)]
    pub(crate) fill: f64,
    /// Fail if an operation takes longer than this [default: 250ms, or 2s if servers stop without a drain]
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    within: Option<Duration>,
    /// Draw throughput, latency, the bytes of each server and what happened when into this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

impl ResizingFlags {
    /// A setup in which `spares` further servers can join.
    fn setup(&self, spares: u32) -> Result<DrillSetup, Failure> {
        let common = CommonFlags {
            cluster: self.cluster,
            size: Size(0),
            memory: Some(self.memory),
            svg: self.svg.clone(),
        };
        let mut setup = common.setup(0, 0)?;
        setup.data.amount = Amount::Fill(self.fill);
        // Shorter values would empty the cluster while the drill runs.
        setup.data.written = *setup.data.sizes.end();
        setup.keeps_balancing = true;
        setup.spares = spares;
        Ok(setup)
    }
}

/// A running drill that moves data.
pub(crate) struct Resizing {
    pub(crate) testbed: Testbed,
    coordinators: CoordinatorClient,
    /// Samples the masters' live bytes for the picture.
    sampler: Background<()>,
    began: Instant,
    within: Option<Duration>,
    /// Whether servers stop without a drain, so that others take over.
    pub(crate) has_takeovers: bool,
    /// Timeout for a drain or for rebalancing.
    timeout: Duration,
    /// The servers whose tablets were recovered.
    recovered: BTreeSet<u64>,
    /// Masters that were too far from the mean, over all stages.
    uneven: usize,
    /// Servers that did not exit with 0 after SIGTERM.
    stops_failed: u32,
}

impl Resizing {
    /// Starts and fills a cluster that `spares` further servers can join.
    pub(crate) async fn begin(
        drill: &'static str,
        round: Round<'_>,
        flags: &ResizingFlags,
        spares: u32,
    ) -> Result<Self, Failure> {
        let began = Instant::now();
        let testbed = Testbed::begin(drill, round, flags.setup(spares)?).await?;
        let access = testbed.access.clone();
        let timeline = testbed.timeline;
        let coordinators =
            CoordinatorClient::new(&access.addresses, access.credentials.identity()?)?;
        let is_drawn = flags.svg.is_some();
        let sampler = Background::start(move |stop| async move {
            let asked = CoordinatorClient::new(&access.addresses, access.credentials.identity()?)?;
            while is_drawn && !stop.is_set() {
                // There is no status during an election, and a new leader has no figures yet.
                if let Ok(status) = asked.status().await
                    && status.servers.iter().all(|server| {
                        server.entry.state != ServerState::Up || server.heartbeat.is_some()
                    })
                {
                    timeline.record_bytes(ClusterMemory::of(&status).live());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        });
        if is_drawn {
            tokio::time::sleep(picture::BEFORE).await;
        }
        let moving = Duration::from_secs(testbed.workload.shared.bytes / MIN_MOVE_RATE);
        Ok(Self {
            testbed,
            coordinators,
            sampler,
            began,
            within: flags.within,
            has_takeovers: false,
            timeout: WAIT_TIMEOUT + moving,
            recovered: BTreeSet::new(),
            uneven: 0,
            stops_failed: 0,
        })
    }

    /// The leader's status. Records its recoveries, which the next leader would not know.
    async fn status(&mut self) -> Result<ClusterStatus, Failure> {
        let status = self.testbed.cluster.leader().await?.status;
        let recoveries = status.recoveries.iter().chain(&status.recovered);
        self.recovered.extend(recoveries.map(|recovery| recovery.master.0));
        Ok(status)
    }

    /// The id of the server with this index.
    pub(crate) fn id(&self, at: usize) -> u64 {
        self.testbed.cluster.servers[at].announcement.id
    }

    /// Drains these servers together, and waits until all can be stopped.
    pub(crate) async fn drain(&self, ids: &[u64]) -> Result<(), Failure> {
        let access = &self.testbed.access;
        for id in ids {
            let arguments = ["drain", &id.to_string(), "--no-wait"];
            DrillBinary::OWN.json(access, &arguments).await?;
        }
        for id in ids {
            let arguments = ["drain", &id.to_string()];
            let drained = DrillBinary::OWN.json(access, &arguments);
            match tokio::time::timeout(self.timeout, drained).await {
                Ok(ended) => drop(ended?),
                Err(_) => return Err(self.stuck(&format!("server {id} is not drained")).await),
            }
        }
        Ok(())
    }

    /// Stops the server with this index by SIGTERM.
    pub(crate) async fn stop(&mut self, at: usize) {
        let server = &mut self.testbed.cluster.servers[at];
        if let Err(failure) = server.terminate_checked().await {
            tracing::warn!(%failure);
            self.stops_failed += 1;
        }
    }

    /// Waits until just the running servers are up, and the leader says that they are even.
    pub(crate) async fn until_even(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let status = self.status().await?;
            let running = &self.testbed.cluster.servers;
            let mut ids = running.iter().map(|server| server.announcement.id);
            let are_up = ids.all(|id| state(&status, id) == Some(ServerState::Up))
                && ClusterMemory::of(&status).live().len() == running.len();
            if are_up && self.coordinators.moves().await?.is_even {
                return Ok(());
            }
            if began.elapsed() > self.timeout {
                let what = if are_up {
                    "the masters are not even"
                } else {
                    "the servers that are up are not those that run"
                };
                return Err(self.stuck(what).await);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The failure for a wait that has timed out, with the leader's reason.
    async fn stuck(&self, what: &str) -> Failure {
        let failure = Failure::new(format_args!("{what} after {:?}", self.timeout));
        match self.coordinators.moves().await {
            Ok(moves) => match moves.obstacle {
                Some(why) => failure.because(why),
                None if moves.balancing == Balancing::Off => failure.because("balancing is off"),
                None => failure,
            },
            Err(why) => failure.because(why),
        }
    }

    /// Checks whether the masters are even, and returns the facts of this stage.
    pub(crate) async fn check_balance(&mut self) -> Result<Value, Failure> {
        let status = self.status().await?;
        let memory = ClusterMemory::of(&status);
        self.uneven += memory.uneven();
        Ok(json!({
            "servers": memory.live().len(),
            "tablets": status.count_tablets(|_| true),
            "fullest": memory.fullest(),
            "uneven_percent": memory.uneven_percent(),
        }))
    }

    /// The longest operation that has ended since then.
    pub(crate) fn longest_since(&self, from: Instant) -> Duration {
        let samples = &self.testbed.workload.shared.samples;
        let ended = samples.between(from, Instant::now());
        ended.iter().map(|sample| sample.took).max().unwrap_or_default()
    }

    /// Reads back all keys, and completes the report.
    pub(crate) async fn end(mut self) -> Result<Report, Failure> {
        let tally = self.testbed.read_back().await?;
        self.status().await?;
        self.sampler.finish().await?;
        let longest = tally.slowest_read.max(tally.slowest_write);
        let samples = &self.testbed.workload.shared.samples;
        let samples = samples.between(self.began, Instant::now());
        let within =
            self.within.unwrap_or(if self.has_takeovers { WITHIN_TAKEOVERS } else { WITHIN_MOVES });
        let late = samples.iter().filter(|sample| sample.took > within).count();
        let report = &mut self.testbed.report;
        report.add(facts! { longest_operation_ms: ms(longest), within_ms: ms(within) });
        report.check(facts! {
            // A very long drill keeps no samples of its last operations.
            operations_late: late.max(usize::from(longest > within)),
            masters_uneven: self.uneven,
            stops_failed: self.stops_failed,
        });
        let recoveries = facts! { recoveries: self.recovered.len() };
        if self.has_takeovers {
            report.add(recoveries);
        } else {
            report.check(recoveries);
        }
        // The picture sets the keys of killed servers apart, and these were drained.
        self.testbed.cluster.gone.clear();
        self.testbed.end(tally)
    }
}
