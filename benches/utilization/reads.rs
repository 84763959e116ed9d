//! How long reads take while the cleaner is at work, and while it is not.

use ramkeep_benches::{BenchResult, median};

use crate::args::UtilizationArgs;
use crate::series::Own;

/// Operations a second, half of them reads: far from saturated.
const RATE: u64 = 20_000;
/// Utilization in percent, at which the cleaner works all the time.
const FILLED: u64 = 80;
/// Enough memory that the cleaner never runs.
const PLENTY: &str = "2GiB";
/// Measurements of each cluster.
const TURNS: usize = 5;

pub(crate) fn report(args: &UtilizationArgs) -> BenchResult<()> {
    let small = Own::start(2, &args.memory)?;
    let large = Own::start(2, PLENTY)?;
    let flags = |keys: u64| {
        let seconds = args.seconds;
        format!("--workload mixed --rate {RATE} --keys {keys} --seconds {seconds}")
    };
    small.bench(&flags(20_000))?;
    let keys = small.objects_that_fit()? * FILLED / 100;
    for own in [&small, &large] {
        own.bench(&flags(keys))?;
    }
    let mut ratios = Vec::new();
    println!("\nreads beside as many overwrites, {RATE} a second in all: p99 in us");
    for _ in 0..TURNS {
        let again = format!("{} --no-fill", flags(keys));
        let [with, without] = [small.bench(&again)?, large.bench(&again)?].map(|m| m.p99("read"));
        println!("  cleaned {with:.0}, not cleaned {without:.0}");
        ratios.push(with / without);
    }
    println!("  ratio {:.2} (median)", median(ratios));
    Ok(())
}
