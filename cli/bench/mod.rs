//! `ramkeep bench`: load against a cluster, and what it measured.

mod keys;
pub(crate) mod report;
pub(crate) mod run;
pub(crate) mod workload;

use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use ramkeep_client::{Client, Error};
use ramkeep_cluster::Cluster;

use crate::cluster::args::UpArgs;
use crate::cluster::plan::plan_cluster;
use crate::connect::ConnectArgs;
use crate::failure::{Failure, FailureKind};
use crate::global::Global;
use crate::output::Printer;
use crate::process::StopSignals;
use crate::units::{self, Size};
use workload::OperationMix;

/// The table that is used unless another is named.
const TABLE: &str = "bench";

/// Put load on a cluster and measure it.
///
/// Workloads a to f are YCSB's (scrambled zipfian keys; d: latest), and write-hot writes such keys
/// only; read, write and mixed choose keys evenly. Without --coordinators a cluster is started and
/// stopped again.
#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// a, b, c, d, e, f, read, write, write-hot or mixed
    #[arg(long, default_value = "a")]
    workload: OperationMix,
    /// Number of keys; they are written before the run
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 100)]
    value_size: usize,
    /// Connections
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    clients: u16,
    /// Operations under way on each connection
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=4096))]
    depth: u16,
    /// Operations a second in all, started whether or not earlier ones are done (open loop)
    #[arg(long, value_parser = rate)]
    rate: Option<f64>,
    /// How long to run
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// The table to use
    #[arg(long, default_value = TABLE)]
    table: String,
    /// Don't write the keys first: an earlier run left them in the table
    #[arg(long)]
    no_fill: bool,
    /// Seeds the choice of keys
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    connect: ConnectArgs,
    /// Servers of the cluster that is started when no --coordinators are given
    #[arg(long, default_value_t = 3)]
    servers: u32,
    /// Backup-only processes of that cluster
    #[arg(long, default_value_t = 0)]
    backups: u32,
    /// Copies of each segment on backups
    #[arg(long, default_value_t = 2)]
    replicas: u8,
    /// Memory of each master
    #[arg(long, default_value = "1GiB")]
    memory: Size,
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate > 0.0 => Ok(rate),
        _ => Err("a rate is a positive number of operations a second".into()),
    }
}

impl BenchArgs {
    /// Runs the benchmark.
    pub(crate) fn run(self, global: &Global) -> Result<(), Failure> {
        if self.value_size > ramkeep_wire::limits::MAX_VALUE {
            let limit = units::Size(ramkeep_wire::limits::MAX_VALUE as u64);
            return Err(Failure::usage(format_args!("a value has at most {limit}")));
        }
        // On the main thread: children die with the thread that started them.
        crate::runtime::current_thread()?.block_on(async {
            let mut signals = StopSignals::listen()?;
            tokio::select! {
                measured = self.measure(global) => measured,
                () = signals.recv() => Err(FailureKind::NotPassed.saying("the run was stopped")),
            }
        })
    }

    /// The cluster that is started when none is named. It ends with the benchmark.
    async fn start_cluster(&self, global: &Global) -> Result<Cluster, Failure> {
        let args = UpArgs {
            servers: self.servers,
            backups: self.backups,
            replicas: self.replicas,
            memory: self.memory,
            port: 0,
            ..UpArgs::default()
        };
        if !global.json {
            eprintln!(
                "starting a cluster: {} servers, {} backups, {} copies",
                self.servers, self.backups, self.replicas
            );
        }
        Ok(Cluster::start(plan_cluster(&args, global, &[])?, |_| {}).await?)
    }

    fn plan(&self) -> run::BenchPlan {
        run::BenchPlan {
            workload: self.workload,
            keys: self.keys,
            value_size: self.value_size,
            depth: usize::from(self.depth),
            rate: self.rate,
            duration: Duration::from_secs(self.seconds),
            seed: self.seed,
        }
    }

    async fn measure(mut self, global: &Global) -> Result<(), Failure> {
        let cluster = match self.connect.coordinators {
            Some(_) => None,
            None => Some(self.start_cluster(global).await?),
        };
        if let Some(cluster) = &cluster {
            self.connect.coordinators = Some(cluster.addresses.clone());
        }
        let mut clients: Vec<Client> = Vec::new();
        for _ in 0..self.clients {
            clients.push(self.connect.client().await?);
        }
        let plan = self.plan();
        if !self.no_fill {
            let table = clients[0].create_table(&self.table).await?;
            let bar = ProgressBar::new(plan.keys);
            let filled = run::fill(&table, &plan, |done| bar.set_position(done)).await;
            bar.finish_and_clear();
            filled?;
        }
        let end = tokio::time::sleep(plan.duration);
        let ran = run::run(clients, &self.table, plan, end).await;
        let (mut measured, elapsed) = ran.map_err(|error| match error {
            Error::TableNotFound => FailureKind::NoTable.saying(format_args!(
                "there is no table {}; run without --no-fill first",
                self.table
            )),
            error => error.into(),
        })?;
        measured.due = self.rate.map(|rate| (rate * self.seconds as f64) as u64);
        let name = self.workload.name;
        let output = Printer::new(global.json);
        output.line(measured.text(name, elapsed), &measured.json(name, elapsed))?;
        if let Some(cluster) = cluster {
            cluster.stop().await;
        }
        match measured.error_count() {
            0 => Ok(()),
            failed => Err(FailureKind::NotPassed.saying(format_args!(
                "{failed} of {} operations failed; the report lists the errors",
                measured.operations
            ))),
        }
    }
}
