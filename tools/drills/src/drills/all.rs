//! `drill all`: runs the crash, corrupt and cold drills several times, and prints one table.
//!
//! # Invariants
//! 1. After a failed drill the others still run, and `drill all` fails at the end.

use clap::{Args, Parser};
use ramkeep_command_runtime::{Failure, Global, Size};
use serde_json::Value;

use super::{cold, corrupt, crash};
use crate::harness::report::{Report, facts, table};
use crate::harness::testbed::Round;
use crate::harness::timeline::Timeline;

/// Flags of `drill all`.
#[derive(Clone, Debug, Args)]
pub struct AllArgs {
    /// Plain crashes in a row
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    crashes: u32,
    /// How often each other drill runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Processes with a master and a backup each
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(3..=32))]
    servers: u32,
    /// Data of each master
    #[arg(long, default_value = "64MiB")]
    size: Size,
    /// Only drills with this in their name
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
}

/// The command lines of the drills. The first runs `--crashes` times, the others `--rounds` times.
const DRILLS: [&str; 13] = [
    "crash",
    "crash --scattered",
    "crash --signal term",
    "crash --kills 2",
    "crash --kills 2 --at-once",
    "crash --kills 2 --during-recovery",
    "crash --coordinator",
    "crash --role backup",
    "corrupt --copies one",
    "corrupt --copies all-but-one --replicas 3",
    "corrupt --copies stale",
    "corrupt --copies healed",
    "cold",
];

/// A parsed line of [`DRILLS`].
#[derive(Parser)]
enum SingleDrill {
    Crash(crash::CrashArgs),
    Corrupt(corrupt::CorruptArgs),
    Cold(cold::ColdArgs),
}

/// The columns of the table.
const COLUMNS: [&str; 9] = [
    "command",
    "rounds",
    "rounds_passed",
    "acknowledged_writes",
    "lost_writes",
    "stale_reads",
    "wrong_values",
    "failed_operations",
    "unavailable_ms",
];

impl AllArgs {
    /// Runs all drills.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let only = self.only.as_deref().unwrap_or_default();
        let wanted = DRILLS.iter().filter(|words| words.contains(only));
        let mut reports = Vec::new();
        let mut left_out = Vec::new();
        'drills: for words in wanted {
            let mut done = Vec::new();
            let times = if *words == DRILLS[0] { self.crashes } else { self.rounds };
            for seed in round.seed..round.seed + u64::from(times) {
                // In JSON mode the timeline of the single drill prints nothing.
                let timeline = Timeline::new(&Global { json: true, ..Global::default() });
                let seeded = Round { timeline, seed, ..round };
                match Box::pin(self.run_one(words, seeded)).await {
                    Ok(report) => done.push(report),
                    Err(Failure::Usage(why)) if why.starts_with("--servers") => {
                        round.timeline.print(format_args!("{words} is left out: {why}"));
                        left_out.push(words);
                        continue 'drills;
                    }
                    Err(why) => round.timeline.print(format_args!("{words}, seed {seed}: {why}")),
                }
            }
            let (report, _) = Report::of_rounds(round.seed, &done);
            let mut report = Value::Object(report.json());
            report["command"] = (*words).into();
            report["rounds"] = times.into();
            let passed = &report["rounds_passed"];
            round.timeline.print(format_args!("{words}: {passed} of {times} passed"));
            reports.push(report);
        }
        if reports.is_empty() {
            return Err(Failure::usage(
                "--only: no drill for this many servers has that in its name",
            ));
        }
        round.timeline.print(format_args!("all of them:\n{}", table(&reports, COLUMNS).trim_end()));
        let sum = |name: &str| reports.iter().filter_map(|report| report[name].as_u64()).sum();
        let rounds: u64 = sum("rounds");
        let passed: u64 = sum("rounds_passed");
        let mut report = Report::new("all");
        report.add(facts! { rounds: rounds, drills: reports, left_out: left_out });
        report.check(facts! { rounds_failed: rounds - passed });
        Ok(report)
    }

    async fn run_one(&self, words: &str, round: Round<'_>) -> Result<Report, Failure> {
        let servers = u64::from(self.servers);
        // `cold` takes the size of all data, the others that of each master's.
        let size = self.size.0 * if words == "cold" { servers } else { 1 };
        let flags = format!("drill {words} --servers {servers} --size {size}");
        match SingleDrill::try_parse_from(flags.split(' ')).map_err(Failure::new)? {
            SingleDrill::Crash(args) => args.run(round).await,
            SingleDrill::Corrupt(args) => args.run(round).await,
            SingleDrill::Cold(args) => args.run(round).await,
        }
    }
}
