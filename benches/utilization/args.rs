//! The flags of the benchmark.

use std::path::PathBuf;

/// Measures overwriting at 30 to 95 per cent of what fits in memory.
#[derive(Debug, clap::Parser)]
pub(crate) struct UtilizationArgs {
    /// Memory of the master
    #[arg(long, default_value = "128MiB")]
    pub(crate) memory: String,
    /// Seconds of each measurement
    #[arg(long, default_value_t = 5)]
    pub(crate) seconds: u64,
    /// How often all of it is measured; medians are printed
    #[arg(long, default_value_t = 1)]
    pub(crate) rounds: usize,
    /// Only series with this in their names, as in "2 copies, 100"
    #[arg(long, default_value = "")]
    pub(crate) only: String,
    /// Draw the ratios into this SVG file
    #[arg(long)]
    pub(crate) plot: Option<PathBuf>,
    /// Measure only the latency of reads
    #[arg(long)]
    pub(crate) reads: bool,
}
