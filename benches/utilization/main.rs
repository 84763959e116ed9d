//! Measures a cluster's overwrite throughput at several utilizations, and the cleaner's effect on
//! reads. Clients, master and backups share the processors. Each figure is a ratio within one run.
//!
//! `cargo build --release && cargo run --release -p ramkeep-benches --bin utilization -- --help`
#![forbid(unsafe_code)]

mod args;
mod plot;
mod reads;
mod series;

use std::process::ExitCode;

use clap::Parser as _;
use ramkeep_benches::{BenchResult, end};

use args::UtilizationArgs;
use series::{SERIES, Series};

fn main() -> ExitCode {
    end("utilization", measure(&UtilizationArgs::parse()))
}

fn measure(args: &UtilizationArgs) -> BenchResult<()> {
    if !args.reads {
        let mut measured = Vec::new();
        println!(
            "{:<34}{:>6}{:>12}{:>10}{:>12}{:>12}",
            "overwrites", "live", "a second", "of 50 %", "at half", "p99 (us)"
        );
        let is_wanted = |series: &Series| series.to_string().contains(&args.only);
        for series in SERIES.into_iter().filter(is_wanted) {
            let points = series.measure(args)?;
            points.iter().for_each(|point| println!("{series}{point}"));
            measured.push((series.to_string(), points));
        }
        if let Some(file) = &args.plot {
            plot::draw(file, &measured)?;
        }
    }
    reads::report(args)
}
