//! `ramkeep bench`: generates load against a cluster, and reports the measurements.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]
// These macros panic when their output fails. See `output` and `spool` in `ramkeep-command-runtime`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod args;
mod clock;
mod conditions;
mod context;
mod cpu;
mod inserts;
mod keys;
mod latencies;
mod measured;
mod mix;
mod pacing;
mod pictures;
mod placement;
mod plan;
mod report;
mod run;
mod saved;
mod series;
mod store;
mod targets;
mod traffic;
mod workload;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish};
use ramkeep_command_runtime::machine::raise_file_limit;
use ramkeep_command_runtime::{Failure, FailureKind, Global, Printer, runtime, svg};
use ramkeep_wire::plural;

use args::{BenchStoreArgs, PaceArgs, WorkloadArgs};
use cpu::StoreProcesses;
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
/// A sweep ends when the store misses a rate or `--p99` this often in a row. Once may be a stall of the machine.
const SWEEP_TRIES: usize = 3;
/// How often the live figures are drawn. It is rare, so that it does not disturb the measurement.
const LIVE_INTERVAL: Duration = Duration::from_secs(1);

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
        if self.pace.p99.is_some() && !self.pace.sweep && self.pace.rate.is_none() {
            return Err(Failure::usage(
                "--p99 needs --rate or --sweep, because a closed loop understates the latency",
            ));
        }
        svg::check_path(self.svg.as_deref())?;
        raise_file_limit()?;
        let mut series = RunSeries { is_sweep: self.pace.sweep, ..RunSeries::default() };
        let ended = runtime::block_on_until_stopped("the run", self.measure(global, &mut series));
        // The finished steps of a sweep count, also after Ctrl-C or a failure.
        if !series.steps.is_empty() {
            series.record_transports();
            Printer::new(global.json).line(series.text(), &series.json())?;
            if let Some(path) = &self.svg {
                svg::save(&pictures::of_series(&series), path)?;
            }
        }
        ended?;
        series.failure().map_or(Ok(()), |why| Err(FailureKind::NotPassed.with_message(why)))
    }

    /// Adds each run to `series` as soon as it has ended.
    async fn measure(&self, global: &Global, series: &mut RunSeries) -> Result<(), Failure> {
        let output = Printer::new(global.json);
        let mut workload = self.load.workload()?;
        let store =
            PreparedStore::open(&self.store, &mut workload, self.load.no_fill, global).await?;
        let processes = StoreProcesses::new(store.cluster.as_ref(), &self.store.server_pids)?;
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
        series.name = store.name.to_owned();
        series.context = context::describe(&plan, self.pace.warm_up, store.description);
        if self.pace.sweep {
            self.sweep(plan, &processes, &mut series.steps).await?;
        } else {
            series.steps.push(self.run_once(plan, &processes).await?);
        }
        if let Some(cluster) = store.cluster {
            cluster.stop().await;
        }
        Ok(())
    }

    /// Raises the rate until a step does not pass.
    async fn sweep(
        &self,
        mut plan: BenchPlan,
        processes: &StoreProcesses,
        steps: &mut Vec<BenchReport>,
    ) -> Result<(), Failure> {
        for rate in sweep_rates(plan.rate.unwrap_or(FIRST_SWEEP_RATE)) {
            plan.rate = Some(rate);
            for repeats in 0..SWEEP_TRIES {
                let step = self.run_once(plan.clone(), processes).await?;
                // With one seed, each run would find the keys of the last one in the caches.
                plan.seed = plan.seed.wrapping_add(1);
                let may_be_stall = step.failure().is_some() && step.measured.error_count() == 0;
                if !may_be_stall || repeats + 1 == SWEEP_TRIES {
                    steps.push(BenchReport { repeats, ..step });
                    break;
                }
            }
            if steps.last().is_some_and(|step| step.failure().is_some()) {
                break;
            }
        }
        Ok(())
    }

    async fn run_once(
        &self,
        plan: BenchPlan,
        processes: &StoreProcesses,
    ) -> Result<BenchReport, Failure> {
        let workload = plan.workload.mix.name.to_owned();
        let rate = plan.rate;
        let duration = self.pace.duration();
        let pace = rate.map_or("full speed".to_owned(), |rate| format!("{rate}/s"));
        let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        spinner.set_message(format!("{duration:?} at {pace}"));
        let load = plan.workload.clone();
        let run = BenchRun::start(plan, self.pace.warm_up, duration).await?;
        let time = run.measured();
        tokio::time::sleep(time.start.saturating_sub(clock::now())).await;
        // Discards the misses of the warm-up.
        load.take_misses();
        let (cores, tcp_segments, ()) = tokio::join!(
            processes.busy_cores(&time),
            traffic::segments_during(&time),
            show_live(&run, &spinner)
        );
        Ok(BenchReport {
            workload,
            measured: run.join().await?,
            misses: load.take_misses(),
            seconds: duration.as_secs_f64(),
            rate,
            cores,
            tcp_segments,
            repeats: 0,
            p99_limit_us: self.pace.p99.map(|limit| limit.as_micros() as u64),
        })
    }
}

/// Shows the figures so far on a terminal, until the run is almost over.
async fn show_live(run: &BenchRun, spinner: &ProgressBar) {
    let title = spinner.message();
    let time = run.measured();
    while !spinner.is_hidden() && clock::now() + LIVE_INTERVAL < time.end {
        tokio::time::sleep(LIVE_INTERVAL).await;
        let seconds = (clock::now() - time.start).as_secs_f64();
        let (latencies, errors) = run.so_far();
        spinner.set_message(format!(
            "{seconds:.0}s of {title}: {:.0}/s, p50 {:.0} us, p99 {:.0} us, {}",
            latencies.count() as f64 / seconds,
            latencies.micros_at(0.5),
            latencies.micros_at(0.99),
            plural::count(errors, "error")
        ));
        spinner.tick();
    }
}
