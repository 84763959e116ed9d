//! The flags that drills share.

use std::path::PathBuf;

use clap::Args;
use ramkeep_command_runtime::{
    DEFAULT_REPLICAS, Failure, Size, SuspicionArgs, default_min_replicas,
};
use ramkeep_wire::plural;

/// The flags of a drill's cluster that do not depend on its data.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct DrillClusterFlags {
    /// Coordinators: 3 or 5
    #[arg(long, default_value_t = 3, env = "RAMKEEP_DRILL_COORDINATORS")]
    pub(crate) coordinators: u32,
    /// Processes with a master and a backup each
    #[arg(long, default_value_t = 4)]
    pub(crate) servers: u32,
    /// Copies of each write beside the master's own
    #[arg(long, default_value_t = DEFAULT_REPLICAS)]
    pub(crate) replicas: u8,
    #[command(flatten)]
    pub(crate) suspicion: SuspicionArgs,
    /// Allocate the servers' memory and frames at the start. On a virtual machine the first use of
    /// memory can dominate all measurements
    #[arg(long)]
    pub(crate) prefault: bool,
}

impl DrillClusterFlags {
    /// Checks that writes go on after this many `kills`. They may lack one copy until a victim restarts.
    pub(crate) fn check_survivors(self, kills: u32) -> Result<(), Failure> {
        let replicas = self.replicas;
        let needed = kills + 1 + u32::from(default_min_replicas(replicas));
        if self.servers < needed {
            return Err(Failure::usage(format_args!(
                "--servers: with {}, a drill that loses {kills} needs {needed} or more",
                plural::count(replicas, "replica")
            )));
        }
        Ok(())
    }
}

/// Flags of every drill.
#[derive(Clone, Debug, Args)]
pub(crate) struct CommonFlags {
    #[command(flatten)]
    pub(crate) cluster: DrillClusterFlags,
    /// Data to load, in values of 1,000 bytes
    #[arg(long, default_value = "64MiB")]
    pub(crate) size: Size,
    /// Memory of each master [default: what loading and writing take]
    #[arg(long)]
    pub(crate) memory: Option<Size>,
    /// Draw throughput, latency and what happened when into this SVG file
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
}

/// Flags of drills that may run several times in a row.
#[derive(Clone, Debug, Args)]
pub(crate) struct Rounds {
    /// How many drills in a row, each in a fresh cluster
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) rounds: u32,
    /// Seed for the choice of victims, moments and copies; it grows by 1 each round [default:
    /// random]
    #[arg(long)]
    pub(crate) seed: Option<u32>,
}
