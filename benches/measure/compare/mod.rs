//! Runs `ramkeep bench` over TCP on Ramkeep and its rivals, each with three copies.
//!
//! # Invariants
//! 1. Only one store runs at a time, so the background work of one is not in the tail of another.

mod loads;
mod stores;
pub(crate) mod tables;
mod utilization;

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};
use ramkeep_benches::BenchResult;
use ramkeep_benches::rounds::in_turns;

use self::stores::Contender::{self, *};
use self::stores::{StoreTurn, baseline};

#[derive(Debug, Args)]
pub(crate) struct CompareArgs {
    /// Where the runs are saved, in one file for each row
    folder: PathBuf,
    part: ComparePart,
    /// How often each store gets a turn. In `utilization`, how often each run is repeated
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Only these stores of the part
    #[arg(long, value_delimiter = ' ')]
    stores: Option<Vec<Contender>>,
    /// A folder for the stores' files
    #[arg(long)]
    scratch: PathBuf,
    /// Keep frames and append-only files in that folder
    #[arg(long)]
    disk: bool,
    /// Further flags of `ramkeep bench`
    #[arg(last = true)]
    flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
enum ComparePart {
    Throughput,
    /// The reads of 1 MiB in `throughput`
    LargeReads,
    /// Workload A on 4 million keys in `throughput`
    LargeTable,
    /// The servers' CPU time for each write in `throughput`
    WriteCost,
    FrontThroughput,
    Pipelines,
    Scaling,
    Transactions,
    Rates,
    Curve,
    Bulk,
    Utilization,
}

pub(crate) fn run(args: &CompareArgs) -> BenchResult<()> {
    use ComparePart::*;
    let (all, load): (&[_], fn(&mut StoreTurn) -> _) = match args.part {
        Throughput => (
            &[Valkey, RamkeepTls, Ramkeep, RedisTls, Redis, Spread, RedisCluster],
            loads::throughput,
        ),
        FrontThroughput => (&[Valkey, Front, Redis, SpreadFront, Echo], loads::front_throughput),
        LargeReads => (&[Valkey, Ramkeep, Redis, Spread], loads::large_reads),
        LargeTable => (&[Valkey, Ramkeep, Redis], loads::large_table),
        WriteCost => (&[Spread, Baseline, Redis], loads::write_cost),
        Pipelines => (&[Front, SpreadFront, UnorderedFront], loads::pipelines),
        Scaling => (&[Redis, Ramkeep, Spread, SpreadOnSix, RedisCluster], loads::scaling),
        Transactions => (&[Valkey, Ramkeep, Redis, Spread, Front], loads::transactions),
        Rates => (&[Redis, Ramkeep, Valkey, Echo], loads::rates),
        Curve => (&[Redis, Ramkeep, Valkey], loads::curve),
        Bulk => (&[Spread], loads::bulk),
        Utilization => (&[Spread, Baseline, Redis], utilization::run),
    };
    let mut available = all.to_vec();
    available.retain(|store| *store != Baseline || baseline().is_some());
    let stores = args.stores.as_ref().unwrap_or(&available);
    if !stores.iter().all(|store| all.contains(store)) {
        let names = Vec::from_iter(all.iter().map(|store| store.name()));
        return Err(format!("this part has only the stores {}", names.join(", ")).into());
    }
    // A missing or old rival ends the run before anything is measured.
    stores.iter().try_for_each(|store| store.rival().map(drop))?;
    std::fs::create_dir_all(&args.folder)?;
    let mut rows = Vec::new();
    // Ageing takes too long for several turns, so `utilization` repeats its runs within one turn.
    let rounds = if matches!(args.part, Utilization) { 1 } else { args.rounds };
    in_turns(rounds, stores, |&store| load(&mut StoreTurn::new(args, store, &mut rows)))?;
    match args.part {
        Throughput => tables::throughput(&rows),
        FrontThroughput => tables::closed_loops(&rows, &[Front, SpreadFront]),
        Transactions => tables::closed_loops(&rows, &[Ramkeep, Spread, Front]),
        LargeReads => tables::closed_loops(&rows, &[Ramkeep, Spread]),
        LargeTable => tables::closed_loops(&rows, &[Ramkeep]),
        WriteCost => tables::write_cost(&rows),
        Pipelines | Scaling => tables::side_by_side(&rows, stores),
        Rates => tables::rates(&rows),
        Curve => tables::curve(&rows[0], stores, &args.folder)?,
        Bulk => tables::latencies("beside", &rows, stores),
        Utilization => tables::utilization(&rows, stores),
    }
    Ok(())
}
