//! `drill rolling`: every process is restarted under a verified workload, one after the other, as
//! `docs/operating.md` says.
//!
//! # Invariants
//! 1. One process is down at a time.
//! 2. The coordinators come first and the leader is the last of them, so the servers are drained by
//!    a leader that has read the cluster's state from its journal.

use std::time::Instant;

use clap::Args;
use ramkeep_command_runtime::Failure;
use serde_json::{Value, json};

use crate::harness::binary::DrillBinary;
use crate::harness::counts::ms;
use crate::harness::replacement::{self, MemberIndex, ReplacementOrder};
use crate::harness::report::{Report, facts};
use crate::harness::resizing::{Resizing, ResizingFlags};
use crate::harness::testbed::Round;

/// The maximum utilization of a move's target. A master refuses moves beyond it.
const MAX_TARGET_UTILIZATION: f64 = 7.0 / 8.0;

/// The end of the `--help` text.
const AFTER_HELP: &str = "\
A server is drained, stopped with SIGTERM and started with its directory. The next one waits until the \
masters are even. JSON: restarts, rolling_ms, steps (for each process: took_ms, longest_operation_ms, and \
for a server drain_ms and even_ms), at_end (tablets, uneven_percent), longest_operation_ms. These must be 0: \
operations_late (longer than --within), recoveries, masters_uneven (further than 10 % and 2MiB from the mean \
of the live bytes), stops_failed.

Three servers are too few for a drain. Each then stops with its data, and recoveries are expected.";

/// Flags of `drill rolling`.
#[derive(Clone, Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct RollingArgs {
    #[command(flatten)]
    flags: ResizingFlags,
}

impl RollingArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        self.check()?;
        let mut drill = Resizing::begin("rolling", round, &self.flags, 0).await?;
        drill.has_takeovers =
            self.flags.cluster.servers < u32::from(self.flags.cluster.replicas) + 2;
        round.timeline.title("every process is restarted");
        drill.until_even().await?;
        let began = Instant::now();
        let mut steps = Vec::new();
        let order = ReplacementOrder::CoordinatorsFirst;
        for index in order.members(&drill.testbed.cluster).await? {
            let from = Instant::now();
            let mut step = match index {
                MemberIndex::Coordinator(at) => restart_coordinator(&mut drill, at).await?,
                MemberIndex::Server(at) => restart_server(&mut drill, at).await?,
            };
            drill.testbed.workload.progress(|_| true).await?;
            let longest = ms(drill.longest_since(from));
            let what = format_args!("{index} is done; longest operation {longest} ms");
            round.timeline.print(what);
            step["process"] = index.to_string().into();
            step["took_ms"] = ms(from.elapsed()).into();
            step["longest_operation_ms"] = longest.into();
            steps.push(step);
        }
        round.timeline.record(Instant::now(), "all are even");
        let at_end = drill.check_balance().await?;
        drill.testbed.report.add(facts! {
            restarts: steps.len(),
            rolling_ms: ms(began.elapsed()),
            at_end: at_end,
            steps: steps,
        });
        drill.end().await
    }

    fn check(&self) -> Result<(), Failure> {
        let servers = self.flags.cluster.servers;
        self.flags.cluster.check_survivors(1)?;
        if self.flags.fill * f64::from(servers) > MAX_TARGET_UTILIZATION * f64::from(servers - 1) {
            return Err(Failure::usage(
                "--fill: the others would have no room for a drained server's data; \
                 lower it, or raise --servers",
            ));
        }
        Ok(())
    }
}

async fn restart_coordinator(drill: &mut Resizing, at: usize) -> Result<Value, Failure> {
    let cluster = &mut drill.testbed.cluster;
    let index = MemberIndex::Coordinator(at);
    let leader = cluster.leader().await?.status.leader;
    let was_leader = cluster.coordinators[at].announcement.id == u64::from(leader.0);
    let what = if was_leader {
        format!("leader restarts: {index}")
    } else {
        format!("follower restarts: {index}")
    };
    drill.testbed.timeline.record(Instant::now(), what);
    replacement::replace(cluster, index, &DrillBinary::OWN).await?;
    Ok(json!({ "was_leader": was_leader }))
}

async fn restart_server(drill: &mut Resizing, at: usize) -> Result<Value, Failure> {
    let timeline = drill.testbed.timeline;
    let old = drill.id(at);
    let began = Instant::now();
    if !drill.has_takeovers {
        timeline.record(began, format_args!("server {old} drains"));
        drill.drain(&[old]).await?;
    }
    let drained = Instant::now();
    drill.stop(at).await;
    let cluster = &mut drill.testbed.cluster;
    replacement::replace(cluster, MemberIndex::Server(at), &DrillBinary::OWN).await?;
    drill.testbed.record_repair(drained);
    let new = drill.id(at);
    timeline.record(drained, format_args!("{old} restarts as {new}"));
    drill.until_even().await?;
    Ok(json!({ "drain_ms": ms(drained - began), "even_ms": ms(drained.elapsed()) }))
}
