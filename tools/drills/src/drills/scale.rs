//! `drill scale`: a cluster grows and shrinks again under a verified workload.
//!
//! # Invariants
//! 1. The oldest servers leave, so that the data does not just return to where it was.

use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_command_runtime::{Failure, units};
use ramkeep_wire::plural;
use serde_json::Value;

use crate::harness::counts::ms;
use crate::harness::picture::Part;
use crate::harness::report::{Report, facts};
use crate::harness::resizing::{Resizing, ResizingFlags};
use crate::harness::testbed::Round;

/// Servers of the grown cluster, at most.
const MAX_SERVERS: i64 = 32;

/// The end of the `--help` text.
const AFTER_HELP: &str = "\
The new servers start together. When the masters are even, as many of the oldest are drained together, and \
stopped. JSON: at_start, grown and shrunk (each with servers, tablets and uneven_percent; the last two with \
even_ms and longest_operation_ms; shrunk with drain_ms), longest_operation_ms. These must be 0: operations_late \
(longer than --within), recoveries, masters_uneven (further than 10 % and 2MiB from the mean of the live bytes), \
stops_failed.";

/// Flags of `drill scale`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("servers", |arg| arg.default_value("3").help("Servers at the start and at the end")))]
#[command(after_help = AFTER_HELP)]
pub struct ScaleArgs {
    /// Servers of the grown cluster
    #[arg(long, value_name = "SERVERS", default_value_t = 8, value_parser = clap::value_parser!(u32).range(2..=MAX_SERVERS))]
    up_to: u32,
    /// How long the workload runs before each change
    #[arg(long, default_value = "2s", value_parser = units::duration)]
    steady: Duration,
    #[command(flatten)]
    flags: ResizingFlags,
}

impl ScaleArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let few = self.flags.cluster.servers;
        let many = self.up_to;
        let replicas = u32::from(self.flags.cluster.replicas);
        if few <= replicas {
            return Err(Failure::usage(format_args!(
                "--servers: {} {} or more",
                plural::count_with(replicas, "replica needs", "replicas need"),
                replicas + 1
            )));
        }
        if many <= few {
            return Err(Failure::usage("--up-to: expected more than --servers"));
        }
        let mut drill = Resizing::begin("scale", round, &self.flags, many - few).await?;
        let title = format_args!("from {} to {many} and back", plural::count(few, "server"));
        round.timeline.title(title);
        drill.until_even().await?;
        let at_start = drill.check_balance().await?;
        drill.testbed.report.add(facts! { at_start: at_start });
        tokio::time::sleep(self.steady).await;
        let grown = grow(&mut drill).await?;
        drill.testbed.report.add(facts! { grown: grown });
        tokio::time::sleep(self.steady).await;
        let shrunk = shrink(&mut drill, (many - few) as usize).await?;
        drill.testbed.report.add(facts! { shrunk: shrunk });
        drill.end().await
    }
}

/// Starts the spare servers, and waits until all masters are even.
async fn grow(drill: &mut Resizing) -> Result<Value, Failure> {
    let spares = std::mem::take(&mut drill.testbed.spares);
    let began = Instant::now();
    let what =
        format_args!("{}", plural::count_with(spares.len(), "server starts", "servers start"));
    drill.testbed.timeline.record(began, what);
    for planned in spares {
        drill.testbed.cluster.add_server(planned).await?;
    }
    end_stage(drill, "growing", began).await
}

/// Drains and stops the oldest servers, and waits until the others are even.
async fn shrink(drill: &mut Resizing, leaving: usize) -> Result<Value, Failure> {
    let timeline = drill.testbed.timeline;
    let began = Instant::now();
    timeline.record(
        began,
        format_args!("{}", plural::count_with(leaving, "server drains", "servers drain")),
    );
    let ids = Vec::from_iter((0..leaving).map(|at| drill.id(at)));
    // A stop aborts the moves that are under way, so the first one waits for the last drain.
    drill.drain(&ids).await?;
    let drained = Instant::now();
    timeline.record(drained, "they stop");
    for at in 0..leaving {
        drill.stop(at).await;
    }
    drill.testbed.cluster.servers.drain(..leaving);
    let mut stage = end_stage(drill, "shrinking", began).await?;
    stage["drain_ms"] = ms(drained - began).into();
    Ok(stage)
}

/// Waits until the masters are even, and returns the facts of the stage that began at `from`.
async fn end_stage(
    drill: &mut Resizing,
    name: &'static str,
    from: Instant,
) -> Result<Value, Failure> {
    drill.until_even().await?;
    let timeline = drill.testbed.timeline;
    let to = Instant::now();
    let servers = drill.testbed.cluster.servers.len();
    timeline.record(to, format_args!("{servers} are even"));
    timeline.part(Part { name, from, to });
    drill.testbed.workload.progress(|_| true).await?;
    let mut stage = drill.check_balance().await?;
    stage["even_ms"] = ms(to - from).into();
    stage["longest_operation_ms"] = ms(drill.longest_since(from)).into();
    Ok(stage)
}
