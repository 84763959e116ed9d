//! `ramkeep up`: a whole cluster of real processes on loopback.

use ramkeep_cli_support::cluster::plan::plan_cluster;
use ramkeep_cli_support::{Failure, Global, Printer, StopSignals, UpArgs, runtime};
use ramkeep_cluster::{Cluster, ClusterEvent, ClusterPlan};
use rustix::process::Signal;
use serde_json::json;

use crate::process;

/// Runs `up` until a signal.
pub(crate) fn run(args: &UpArgs, global: &Global) -> Result<(), Failure> {
    if let Some(parent) = args.parent {
        // SIGTERM, not SIGKILL: `up` must stop its children and remove their files.
        process::die_with(parent, Signal::TERM)?;
    }
    let output = Printer::new(global.json);
    let plan = plan_cluster(args, global, &[])?;
    // On the main thread: children die with the thread that started them.
    runtime::block_on(supervise(plan, output))
}

async fn supervise(plan: ClusterPlan, output: Printer) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let mut cluster = tokio::select! {
        started = Cluster::start(plan, |event| print_event(output, event)) => started?,
        () = signals.recv() => return Ok(()),
    };
    let coordinators = cluster.addresses.clone();
    print_event(output, &ClusterEvent::Ready { coordinators });
    let ended = loop {
        tokio::select! {
            () = signals.recv() => break Ok(()),
            event = cluster.next_event() => match event {
                Some(event) => print_event(output, &event),
                None => break Err(Failure::new("every process of the cluster has ended; stopping")),
            },
        }
    };
    cluster.stop().await;
    ended
}

fn print_event(output: Printer, event: &ClusterEvent) {
    let text = match event {
        ClusterEvent::Process(announcement) => announcement.text(),
        ClusterEvent::Ready { coordinators } => {
            format!("cluster ready, coordinators {}", coordinators.join(","))
        }
        ClusterEvent::Exited {
            role,
            id,
            pid,
            status,
        } => format!("{} {id} (pid {pid}) ended: {status}", role.name()),
    };
    // The cluster keeps running when standard output is closed.
    let _ = output.line(text, &json!(event));
}
