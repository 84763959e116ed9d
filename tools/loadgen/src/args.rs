//! The flags of a benchmark.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use ramkeep_client::PollMode;
use ramkeep_command_runtime::{ConnectArgs, Failure, Size, units};

use crate::mix::{BenchOp, OperationMix};
use crate::workload::Workload;

/// The default depth of a closed loop, and the lowest default of an open loop.
const CLOSED_LOOP_DEPTH: u16 = 16;
/// The default depth of all clients of an open loop together. Only a stall should exhaust it.
const OPEN_LOOP_DEPTH: u16 = 256;
/// The default length of a single run.
const RUN_SECONDS: u64 = 10;
/// The default length of a step of a sweep.
const STEP_SECONDS: u64 = 3;
/// The shortest and the longest run.
const RUN_LENGTHS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

/// Flags that say what the operations are.
#[derive(Debug, Args)]
pub(crate) struct WorkloadArgs {
    /// a, b, c, d, e, f, read, write, write-hot or mixed
    #[arg(long, default_value = "a")]
    workload: OperationMix,
    /// Number of keys, as 5000, 10k or 1.5M; they are written before the run
    #[arg(long, default_value_t = 100_000, value_parser = key_count)]
    keys: u64,
    /// Bytes of each value: N, or MIN..MAX for sizes that are equally likely
    #[arg(long, default_value = "100", value_parser = units::value_sizes)]
    value_size: RangeInclusive<usize>,
    /// The share of operations that write, as 0.2 or 20% [default: that of the workload]
    #[arg(long, value_name = "SHARE", value_parser = share)]
    write_share: Option<f64>,
    /// Give every value this time to live. A missing key is then no error
    #[arg(long, value_name = "TIME", env = "RAMKEEP_BENCH_TTL", value_parser = units::time_to_live)]
    ttl: Option<Duration>,
    /// Make each write a transaction that reads and writes this many keys
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1_000))]
    transaction_keys: Option<u16>,
    /// Seeds the choice of keys
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Don't write the keys first: an earlier run left them in the table
    #[arg(long)]
    pub(crate) no_fill: bool,
}

/// Flags that say how fast and how long operations are sent.
#[derive(Debug, Args)]
pub(crate) struct PaceArgs {
    /// Clients, each with a connection to every server
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=1024))]
    pub(crate) clients: u16,
    /// Threads that share the clients
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=1024))]
    pub(crate) threads: u16,
    /// Operations that each client has under way at most [default: 16; in an open loop, enough for
    /// 256 in all]
    #[arg(long, value_parser = value_parser!(u16).range(1..=4096))]
    depth: Option<u16>,
    /// Operations a second in all, as 2500 or 2.5k, each timed from when it was due (open loop).
    /// The run fails if it cannot keep the rate. 0 measures an idle cluster
    #[arg(long, value_parser = rate)]
    pub(crate) rate: Option<f64>,
    /// Raise the rate in steps until it is not kept, beginning with --rate or 1000
    #[arg(long)]
    pub(crate) sweep: bool,
    /// The highest p99 that passes, as 2ms. Above it a run with --rate fails, and a sweep ends
    #[arg(long, value_name = "TIME", env = "RAMKEEP_BENCH_P99", value_parser = units::duration)]
    pub(crate) p99: Option<Duration>,
    /// How long to run before anything is measured
    #[arg(long, default_value = "500ms", value_parser = units::duration)]
    pub(crate) warm_up: Duration,
    /// How long to measure, as 5, 1.5, 5s or 2min [default: 10; 3 for each step of a sweep]
    #[arg(long, value_parser = run_length)]
    seconds: Option<Duration>,
}

/// Flags that say which store gets the load.
#[derive(Debug, Args)]
pub(crate) struct BenchStoreArgs {
    /// The table to use [default: bench]
    #[arg(long)]
    pub(crate) table: Option<String>,
    /// Keep the table on one master. It stays so after the run
    #[arg(long, env = "RAMKEEP_BENCH_TOGETHER")]
    pub(crate) together: bool,
    /// Spread the table over all masters. It stays so after the run
    #[arg(long, env = "RAMKEEP_BENCH_SPREAD", conflicts_with_all = ["together", "redis"])]
    pub(crate) spread: bool,
    /// Let transactions wait for no disk
    #[arg(long, env = "RAMKEEP_BENCH_FAST_COMMITS")]
    pub(crate) fast_commits: bool,
    /// Report the CPU time of these processes, which serve the store on this machine
    #[arg(long, value_name = "PID,...", value_delimiter = ',')]
    pub(crate) server_pids: Vec<u32>,
    /// How clients wait for answers: adaptive, always, never [default: adaptive]
    #[arg(long)]
    pub(crate) client_poll: Option<PollMode>,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
    /// Load a Redis, a Redis Cluster or a front instead, given as
    /// `redis://[USER[:PASSWORD]@]HOST[:PORT][/DB]`, or `rediss://` for TLS. The password may also be
    /// in the variable REDISCLI_AUTH
    #[arg(long, value_name = "URL")]
    pub(crate) redis: Option<String>,
    /// With --redis, a write ends when WAIT has confirmed this many replicas
    #[arg(long, value_name = "N", requires = "redis", env = "RAMKEEP_BENCH_WAIT")]
    pub(crate) wait: Option<u8>,
    /// With --wait, use WAITAOF: those replicas must have the write on their disks
    #[arg(long, requires = "wait", env = "RAMKEEP_BENCH_WAIT_AOF")]
    pub(crate) wait_aof: bool,
    /// The authorities that may have signed the certificate of a Redis with TLS, or that certificate
    #[arg(long, value_name = "FILE", default_value = "/etc/ssl/certs/ca-certificates.crt")]
    pub(crate) redis_authority: PathBuf,
    /// Servers of the cluster that is started without --coordinators and --redis [default: 3]
    #[arg(long)]
    pub(crate) servers: Option<u32>,
    /// Backup-only processes of that cluster [default: 0]
    #[arg(long)]
    pub(crate) backups: Option<u32>,
    /// Copies of each segment on the backups of that cluster [default: 2]
    #[arg(long)]
    pub(crate) replicas: Option<u8>,
    /// Memory of each master of that cluster [default: 1GiB]
    #[arg(long)]
    pub(crate) memory: Option<Size>,
}

impl WorkloadArgs {
    pub(crate) fn workload(&self) -> Result<Workload, Failure> {
        let mut workload = Workload::new(self.workload, self.keys, self.value_size.clone());
        if self.ttl.is_some_and(|ttl| ttl.is_zero()) {
            return Err(Failure::usage("--ttl must be above zero, or no key would ever exist"));
        }
        workload.ttl = self.ttl;
        workload.mix.write_share = self.write_share.unwrap_or(self.workload.write_share);
        if let Some(keys) = self.transaction_keys {
            if workload.mix.write_share == 0.0 {
                return Err(Failure::usage(
                    "--transaction-keys needs writes: choose another --workload or --write-share",
                ));
            }
            workload.mix.write = BenchOp::Transaction;
            workload.transaction_keys = keys;
        }
        Ok(workload)
    }
}

impl PaceArgs {
    pub(crate) fn depth(&self) -> u16 {
        self.depth.unwrap_or(if self.sweep || self.rate.is_some() {
            OPEN_LOOP_DEPTH.div_ceil(self.clients).max(CLOSED_LOOP_DEPTH)
        } else {
            CLOSED_LOOP_DEPTH
        })
    }

    pub(crate) fn duration(&self) -> Duration {
        let default = if self.sweep { STEP_SECONDS } else { RUN_SECONDS };
        self.seconds.unwrap_or(Duration::from_secs(default))
    }
}

fn rate(text: &str) -> Result<f64, String> {
    // As an exponent, 1.1k is exactly 1100.
    let thousands = text.strip_suffix(['k', 'K']).map(|number| format!("{number}e3"));
    let millions = text.strip_suffix('M').map(|number| format!("{number}e6"));
    match thousands.or(millions).as_deref().unwrap_or(text).parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate >= 0.0 => Ok(rate),
        _ => Err("a rate is a number of operations a second, 0 or more, as 500 or 10k".into()),
    }
}

fn key_count(text: &str) -> Result<u64, String> {
    let with_unit =
        rate(text).ok().filter(|count| count.fract() == 0.0 && *count < u64::MAX as f64);
    let count =
        text.parse().ok().or(with_unit.map(|count| count as u64)).filter(|count| *count > 0);
    count.ok_or_else(|| "expected a whole number above 0, as 5000, 10k or 1.5M".to_owned())
}

fn run_length(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let length = seconds
        .or_else(|| units::duration(text).ok())
        .filter(|length| RUN_LENGTHS.contains(length));
    length.ok_or_else(|| "a run lasts from a second to a day, as 5, 1500ms or 2min".to_owned())
}

fn share(text: &str) -> Result<f64, String> {
    let share = match text.strip_suffix('%') {
        Some(percent) => percent.trim().parse().map(|percent: f64| percent / 100.0),
        None => text.parse(),
    };
    let share = share.ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "a share lies between 0 and 1, or between 0% and 100%".to_owned())
}

#[cfg(test)]
#[test]
fn rates_and_lengths_take_units() {
    assert_eq!(["1100", "1.1k", "1.1K", "0.0011M"].map(|text| rate(text).unwrap()), [1_100.0; 4]);
    assert_eq!(["60", "60s", "1min"].map(|text| run_length(text).unwrap().as_secs()), [60; 3]);
    assert_eq!(run_length("1.5"), Ok(Duration::from_millis(1_500)));
    assert_eq!(["1500", "1.5k"].map(|text| key_count(text).unwrap()), [1_500; 2]);
    assert!(["0", "1.5", "-1k", "1e30", "inf"].iter().all(|text| key_count(text).is_err()));
    assert!(["k", "1k5", "-1k", "1m"].iter().all(|text| rate(text).is_err()));
    assert!(["0", "5ms", "2days", "-1", "NaN"].iter().all(|text| run_length(text).is_err()));
}
