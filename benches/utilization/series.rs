//! One kind of overwrites, from a master that is nearly empty to one that is nearly full.

use std::fmt;

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::Cores;
use ramkeep_benches::{BenchResult, median};
use serde_json::Value;

use crate::args::UtilizationArgs;

/// Utilizations in percent.
const FILLED: [u64; 7] = [30, 50, 60, 70, 80, 90, 95];
/// The utilization of the baseline.
const HALF: u64 = 50;
/// Keys to load first, to learn the size of an object.
const FIRST_KEYS: u64 = 20_000;

/// What is overwritten, and how.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Series {
    replicas: u8,
    value: usize,
    /// A workload of `ramkeep bench`.
    workload: &'static str,
}

const fn series(replicas: u8, value: usize, workload: &'static str) -> Series {
    Series {
        replicas,
        value,
        workload,
    }
}

pub(crate) const SERIES: [Series; 5] = [
    series(2, 100, "write"),
    series(2, 100, "write-hot"),
    series(2, 1_000, "write"),
    series(0, 100, "write"),
    series(0, 100, "write-hot"),
];

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = match self.workload {
            "write" => "even",
            _ => "zipfian",
        };
        let text = format!("{} copies, {} bytes, {keys}", self.replicas, self.value);
        write!(f, "{text:<34}")
    }
}

/// Medians at one utilization.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    pub(crate) percent: u64,
    /// Maximum overwrites per second.
    each_second: f64,
    /// That throughput divided by the baseline's.
    pub(crate) ratio: f64,
    /// The achieved share of a requested rate of half the baseline's throughput.
    at_half: f64,
    /// Microseconds, at half the load.
    p99: f64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:>4} %{:>12.0}{:>10.2}{:>12.2}{:>12.0}",
            self.percent, self.each_second, self.ratio, self.at_half, self.p99
        )
    }
}

impl Series {
    /// All utilizations, each in every round.
    pub(crate) fn measure(self, args: &UtilizationArgs) -> BenchResult<Vec<Point>> {
        let rounds: BenchResult<Vec<_>> = (0..args.rounds).map(|_| self.round(args)).collect();
        let rounds = rounds?;
        let middle = |at: usize, figure: fn(&Point) -> f64| {
            median(rounds.iter().map(|round| figure(&round[at])))
        };
        let points = FILLED.iter().enumerate().map(|(at, &percent)| Point {
            percent,
            each_second: middle(at, |point| point.each_second),
            ratio: middle(at, |point| point.ratio),
            at_half: middle(at, |point| point.at_half),
            p99: middle(at, |point| point.p99),
        });
        Ok(points.collect())
    }

    fn round(self, args: &UtilizationArgs) -> BenchResult<Vec<Point>> {
        let own = Own::start(self.replicas, &args.memory)?;
        let load = |own: &Own, keys, more: &str| {
            let (value, workload, seconds) = (self.value, self.workload, args.seconds);
            own.bench(&format!(
                "--workload {workload} --keys {keys} --value-size {value} --seconds {seconds} {more}"
            ))
        };
        load(&own, FIRST_KEYS, "")?;
        let fits = own.objects_that_fit()?;
        // The paced runs need the baseline's throughput.
        let keys = |percent: u64| fits * percent / 100;
        let half = load(&own, keys(HALF), "")?.each_second;
        // A load never removes objects, so the points below the baseline need an empty cluster.
        drop(own);
        let own = Own::start(self.replicas, &args.memory)?;
        let mut points = Vec::new();
        for percent in FILLED {
            // Warm up until the ages of the segments are stable.
            load(&own, keys(percent), "")?;
            let most = load(&own, keys(percent), "--no-fill")?;
            let rate = half / 2.0;
            let paced = load(&own, keys(percent), &format!("--no-fill --rate {rate}"))?;
            points.push(Point {
                percent,
                each_second: most.each_second,
                ratio: most.each_second,
                at_half: paced.each_second / rate,
                p99: paced.p99("write"),
            });
        }
        let half = points.iter().find(|point| point.percent == HALF);
        let half = half.map_or(f64::NAN, |point| point.each_second);
        points.iter_mut().for_each(|point| point.ratio /= half);
        Ok(points)
    }
}

/// A cluster with one master.
pub(crate) struct Own(BenchCluster);

/// What `ramkeep bench` measured.
pub(crate) struct BenchFigures {
    each_second: f64,
    latencies: Value,
}

impl BenchFigures {
    /// Microseconds.
    pub(crate) fn p99(&self, of: &str) -> f64 {
        self.latencies[of]["p99"].as_f64().unwrap_or(f64::NAN)
    }
}

impl Own {
    pub(crate) fn start(replicas: u8, memory: &str) -> BenchResult<Self> {
        let flags = format!(
            "--coordinators 1 --servers 1 --backups {replicas} --replicas {replicas} --memory {memory}"
        );
        Ok(Self(BenchCluster::start(Cores::choose(false)?, &flags)?))
    }

    /// Runs `ramkeep bench` with four clients; no operation may fail.
    pub(crate) fn bench(&self, flags: &str) -> BenchResult<BenchFigures> {
        let measured = self
            .0
            .run(&format!("bench --clients 4 --warm-up 0s {flags}"))?;
        if measured["errors"] != 0 {
            return Err(format!("{flags}: {}", measured["error_kinds"]).into());
        }
        Ok(BenchFigures {
            each_second: measured["throughput_per_s"].as_f64().unwrap_or(f64::NAN),
            latencies: measured["latency_us"].clone(),
        })
    }

    /// How many objects of the current size fit into the master.
    pub(crate) fn objects_that_fit(&self) -> BenchResult<u64> {
        let status = self.0.run("status")?;
        let memory = &status["servers"][0]["memory"];
        let figure = |name: &str| memory[name].as_u64().unwrap_or(0);
        // The index grows with them, out of the same memory.
        let taken = figure("live") + figure("index");
        Ok((taken + figure("room")) * figure("objects") / taken.max(1))
    }
}
