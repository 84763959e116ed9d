//! `ramkeep bench`: generates load against a cluster, and reports the measurements.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]
// These macros panic when their output fails. See `output` and `spool` in `ramkeep-command-runtime`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod args;
mod chart;
mod clock;
mod context;
mod keys;
mod latencies;
mod measured;
mod mix;
mod pacing;
mod pictures;
mod plan;
mod report;
mod run;
mod saved;
mod series;
mod store;
mod targets;
mod workload;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish};
use ramkeep_cluster::{ChildProcess, Cluster, cpu_time};
use ramkeep_command_runtime::machine::raise_file_limit;
use ramkeep_command_runtime::{Failure, FailureKind, Global, Printer, runtime, svg};
use rustix::time::ClockId;

use args::{BenchStoreArgs, PaceArgs, WorkloadArgs};
pub use measured::Measured;
pub use mix::OperationMix;
pub use plan::BenchPlan;
use report::BenchReport;
pub use run::BenchRun;
use saved::BenchReportArgs;
use series::{RunSeries, sweep_rates};
use store::PreparedStore;
pub use targets::{BenchTarget, RedisTarget};
pub use workload::Workload;

/// The first rate of a sweep without `--rate`.
const FIRST_SWEEP_RATE: f64 = 1_000.0;
/// How often the spinner is drawn. It is rare, so that it does not disturb the measurement.
const SPINNER_INTERVAL: Duration = Duration::from_secs(1);

/// Put load on a cluster and measure it.
///
/// Workloads a to f are YCSB's (scrambled zipfian keys; d: latest), and write-hot writes such keys
/// only; read, write and mixed choose keys evenly. Without --coordinators and --redis a cluster is
/// started and stopped again, and the report has its CPU time too.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    action: Option<BenchSubcommand>,
    #[command(flatten)]
    load: WorkloadArgs,
    #[command(flatten)]
    pace: PaceArgs,
    /// Draw latency over time, or for a sweep against throughput, into this SVG file
    #[arg(long, value_name = "FILE", env = "RAMKEEP_BENCH_SVG")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    store: BenchStoreArgs,
}

#[derive(Debug, Subcommand)]
enum BenchSubcommand {
    /// Compare saved runs in one table and picture, or merge those of several machines
    Report(BenchReportArgs),
}

impl BenchArgs {
    /// Runs the benchmark.
    pub fn run(self, global: &Global) -> Result<(), Failure> {
        if let Some(BenchSubcommand::Report(args)) = &self.action {
            return args.run(Printer::new(global.json));
        }
        if self.pace.sweep && self.pace.rate.is_some_and(|rate| rate < 1.0) {
            return Err(Failure::usage("--sweep needs a first --rate of at least 1"));
        }
        svg::check_path(self.svg.as_deref())?;
        raise_file_limit()?;
        runtime::block_on_until_stopped("the run", self.measure(global))
    }

    async fn measure(&self, global: &Global) -> Result<(), Failure> {
        let output = Printer::new(global.json);
        let mut workload = self.load.workload()?;
        let store =
            PreparedStore::open(&self.store, &mut workload.mix, self.load.no_fill, global).await?;
        if !self.load.no_fill {
            let bar = ProgressBar::new(workload.keys).with_finish(ProgressFinish::AndClear);
            store.target.fill(&workload, |done| bar.set_position(done)).await?;
        }
        output.warn_if_unoptimised("bench");
        let plan = BenchPlan {
            target: store.target,
            workload: Arc::new(workload),
            clients: self.pace.clients,
            threads: self.pace.threads.min(self.pace.clients),
            depth: self.pace.depth(),
            rate: self.pace.rate,
            seed: self.load.seed,
            has_timeline: self.svg.is_some() && !self.pace.sweep,
        };
        let series = RunSeries {
            name: store.name.to_owned(),
            context: context::describe(&plan, self.pace.warm_up, store.description),
            is_sweep: self.pace.sweep,
            steps: match self.pace.sweep {
                true => self.sweep(&plan, store.cluster.as_ref()).await?,
                false => vec![self.run_once(plan, store.cluster.as_ref()).await?],
            },
        };
        output.line(series.text(), &series.json())?;
        if let Some(cluster) = store.cluster {
            cluster.stop().await;
        }
        if let Some(path) = &self.svg {
            svg::save(&pictures::of_series(&series), path)?;
        }
        series.failure().map_or(Ok(()), |why| Err(FailureKind::NotPassed.with_message(why)))
    }

    /// Raises the rate until a run does not pass.
    async fn sweep(
        &self,
        plan: &BenchPlan,
        cluster: Option<&Cluster>,
    ) -> Result<Vec<BenchReport>, Failure> {
        let mut steps = Vec::new();
        for (number, rate) in (0..).zip(sweep_rates(plan.rate.unwrap_or(FIRST_SWEEP_RATE))) {
            // With one seed, each step would find the keys of the last one in the caches.
            let seed = plan.seed.wrapping_add(number);
            let plan = BenchPlan { rate: Some(rate), seed, ..plan.clone() };
            let step = self.run_once(plan, cluster).await?;
            let is_last = step.failure().is_some();
            steps.push(step);
            if is_last {
                break;
            }
        }
        Ok(steps)
    }

    async fn run_once(
        &self,
        plan: BenchPlan,
        cluster: Option<&Cluster>,
    ) -> Result<BenchReport, Failure> {
        let workload = plan.workload.mix.name.to_owned();
        let rate = plan.rate;
        let duration = self.pace.duration();
        let pace = rate.map_or("full speed".to_owned(), |rate| format!("{rate}/s"));
        let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        spinner.set_message(format!("measuring for {duration:?} at {pace}"));
        spinner.enable_steady_tick(SPINNER_INTERVAL);
        let load = plan.workload.clone();
        let run = BenchRun::start(plan, self.pace.warm_up, duration).await?;
        tokio::time::sleep(run.measured().start.saturating_sub(clock::now())).await;
        load.take_misses();
        let cores = busy_cores(&run.measured(), cluster).await;
        let measured = run.join().await?;
        let seconds = duration.as_secs_f64();
        Ok(BenchReport { workload, measured, misses: load.take_misses(), seconds, rate, cores })
    }
}

/// Waits until `time` is over. Returns the cores that this process and its cluster used in it.
async fn busy_cores(time: &Range<Duration>, cluster: Option<&Cluster>) -> Vec<(String, f64)> {
    let of = |processes: &[ChildProcess]| {
        let pids: Vec<u32> = processes.iter().filter_map(ChildProcess::pid).collect();
        cpu_time(&pids).ok()
    };
    let used_at = async |at: Duration| {
        tokio::time::sleep(at.saturating_sub(clock::now())).await;
        [
            ("bench", Some(clock::read_clock(ClockId::ProcessCPUTime))),
            ("servers", cluster.and_then(|own| of(&own.servers))),
            ("coordinators", cluster.and_then(|own| of(&own.coordinators))),
        ]
    };
    let before = used_at(time.start).await;
    let after = used_at(time.end).await;
    let groups = before.into_iter().zip(after);
    let cores = groups.filter_map(|((who, before), (_, after))| {
        let used = after?.checked_sub(before?)?;
        Some((who.to_owned(), used.div_duration_f64(time.end - time.start)))
    });
    cores.collect()
}
