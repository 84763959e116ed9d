//! Ramkeep beside redis, memcached and a bare echo: same machine, same client, in turns.
#![forbid(unsafe_code)]

mod echo;
mod engine;
mod measure;
mod memcache;
mod protocol;
mod ramkeep;
mod report;
mod resp;
mod setting;
mod systems;
mod workload;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use ramkeep_benches::process::Cores;
use ramkeep_benches::{BenchResult, Turns, end};

use crate::echo::EchoSizes;
use crate::engine::Wait;
use crate::measure::{Effort, REPLICATED, SINGLE, Sample, Test};
use crate::protocol::MeasuredOp;
use crate::report::Comparison;
use crate::setting::Setting;

/// Copies beside the server's own in the durable tests.
const COPIES: usize = 2;

/// Compares Ramkeep with redis, memcached and a bare TCP echo on this machine.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct SideBySideArgs {
    /// Fewer and shorter rounds: under 40 seconds
    #[arg(long)]
    quick: bool,
    /// Only these systems
    #[arg(long, value_delimiter = ',', value_parser = systems::NAMES)]
    only: Vec<String>,
    /// Only tests whose name contains this, for example `read` or `durable`
    #[arg(long, value_name = "PART", default_value = "")]
    test: String,
    /// One JSON object on standard output
    #[arg(long)]
    json: bool,
    /// Objects in each system
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1000..=10_000_000))]
    keys: u32,
    /// Rounds; the table shows medians over them
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Don't give server and client a core each where one server runs alone
    #[arg(long)]
    no_pin: bool,
    /// How the client waits in the replicated tests, where several processes share the cores
    #[arg(long, value_enum, default_value = "yield")]
    replicated_wait: Wait,
    #[command(flatten)]
    sizes: EchoSizes,
    #[command(subcommand)]
    hidden: Option<Hidden>,
}

#[derive(Debug, Subcommand)]
enum Hidden {
    /// The other side of the echo
    #[command(hide = true)]
    EchoServer {
        #[arg(value_enum)]
        wait: Wait,
        #[command(flatten)]
        sizes: EchoSizes,
    },
}

fn main() -> ExitCode {
    let args = SideBySideArgs::parse();
    let outcome = match args.hidden {
        Some(Hidden::EchoServer { wait, sizes }) => echo::serve(sizes, wait),
        None => compare(&args),
    };
    end("side_by_side", outcome)
}

fn compare(args: &SideBySideArgs) -> BenchResult<()> {
    let single = Setting {
        cores: Cores::choose(!args.no_pin)?,
        sizes: args.sizes,
        replicas: 0,
        wait: Wait::Spin,
    };
    let replicated = Setting {
        cores: Cores::choose(false)?,
        replicas: COPIES,
        wait: args.replicated_wait,
        ..single
    };
    let mut samples = Vec::new();
    let alone = phase(args, &SINGLE, single, &mut samples);
    let with_copies = phase(args, &REPLICATED, replicated, &mut samples);
    let outcome = alone.and(with_copies);
    if samples.is_empty() && outcome.is_ok() {
        let names: Vec<&str> = SINGLE.iter().chain(&REPLICATED).map(|t| t.name).collect();
        let names = names.join(", ");
        return Err(format!(
            "no test for these systems has that in its name; the tests are {names}"
        )
        .into());
    }
    let report = Comparison::new(&samples);
    if args.json {
        println!("{}", serde_json::to_string(&report)?);
    } else {
        report.print();
    }
    outcome
}

/// Starts the systems that take part, loads them, measures, and stops them.
fn phase(
    args: &SideBySideArgs,
    tests: &[Test],
    setting: Setting,
    samples: &mut Vec<Sample>,
) -> BenchResult<()> {
    let named = tests.iter().filter(|test| test.name.contains(&args.test));
    let tests: Vec<Test> = named.copied().collect();
    if tests.is_empty() {
        return Ok(());
    }
    setting.cores.enter_client()?;
    let mut turns = Turns::new(systems::start(&args.only, setting)?);
    let (copies, write) = match setting.replicas {
        0 => ("one server", MeasuredOp::Set),
        _ => ("with two copies", MeasuredOp::DurableSet),
    };
    if !args.json && !turns.systems.is_empty() {
        println!("{copies}: {}", setting.cores);
    }
    let (rounds, each) = if args.quick { (3, 200) } else { (5, 600) };
    let effort = Effort {
        each: Duration::from_millis(each),
        keys: args.keys,
    };
    for system in &turns.systems {
        measure::load(&**system, write, effort)
            .map_err(|failure| format!("{}, load: {failure}", system.name()))?;
    }
    for round in 0..args.rounds.unwrap_or(rounds) {
        turns.round(&tests, |system, test| {
            samples.extend(measure::measure(system, test, effort, round)?);
            Ok(())
        });
    }
    turns.failure.map_or(Ok(()), Err)
}
