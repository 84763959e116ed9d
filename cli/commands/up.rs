//! `ramkeep up`: a whole cluster of real processes on loopback.

use std::time::Duration;

use ramkeep_cluster::{Cluster, ClusterEvent, ClusterPlan};
use ramkeep_command_runtime::cluster::plan::{plan_cluster, plan_front};
use ramkeep_command_runtime::cluster::ports::dashboard_ports;
use ramkeep_command_runtime::{Failure, Global, Printer, StopSignals, UpArgs, runtime};
use rustix::process::Signal;
use serde_json::json;
use tokio::net::TcpStream;

use super::resp::REDIS_PORT;
use crate::process;

/// How long the other coordinators may take to end when `ramkeep shutdown` has stopped one.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How often `up` checks for coordinators once all its children have ended.
const LISTENER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The text of [`ClusterEvent::Shutdown`].
pub(super) const SHUT_DOWN: &str = "an operator has shut the cluster down";

/// Runs `up` until a signal, or `ramkeep shutdown`.
pub(crate) fn run(args: &UpArgs, global: &Global) -> Result<(), Failure> {
    if let Some(parent) = args.parent {
        // SIGTERM, not SIGKILL: `up` must stop its children and remove their files.
        process::die_with(parent, Signal::TERM)?;
    }
    let output = Printer::new(global.json);
    let mut plan = plan_cluster(args, global, &[])?;
    if args.resp || args.resp_port.is_some() {
        let usual = if args.port == 0 { 0 } else { REDIS_PORT };
        plan_front(args, global, args.resp_port.unwrap_or(usual), &mut plan)?;
    }
    for (coordinator, port) in plan.coordinators.iter_mut().zip(dashboard_ports(args)) {
        coordinator.flag("--http", format!("127.0.0.1:{port}"));
    }
    // On the main thread: children die with the thread that started them.
    runtime::block_on(supervise(plan, output))
}

async fn supervise(plan: ClusterPlan, output: Printer) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    // Servers that must seal are not killed in mid-start: the signal waits until they can be stopped.
    let must_seal = plan.servers.iter().any(|server| !server.longest_seal.is_zero());
    let mut cluster = tokio::select! {
        started = Cluster::start(plan, |event| print_event(output, event)) => started?,
        () = signals.recv(), if !must_seal => return Ok(()),
    };
    let coordinators = cluster.addresses.clone();
    let first = cluster.coordinators.iter().find_map(|child| child.announcement.http);
    let dashboard = first.map(|address| format!("http://{address}/"));
    output.warn_if_unoptimised("up");
    print_event(output, &ClusterEvent::Ready { coordinators, dashboard });
    let ended = tokio::select! {
        biased;
        () = signals.recv() => Ok(()),
        ended = until_shutdown(&mut cluster, output) => ended,
    };
    match cluster.stop_checked().await {
        Err(failure) if must_seal => ended.and(Err(failure.into())),
        _ => ended,
    }
}

/// Prints the cluster's events until `ramkeep shutdown` has stopped it.
async fn until_shutdown(cluster: &mut Cluster, output: Printer) -> Result<(), Failure> {
    loop {
        let Some(event) = cluster.next_event().await else {
            until_no_coordinator_listens(&cluster.addresses).await;
            return Err(Failure::new("every process of the cluster has ended; stopping"));
        };
        print_event(output, &event);
        if event == ClusterEvent::Shutdown {
            break;
        }
    }
    // The other coordinators answer `shutdown` first.
    let rest = async {
        while cluster.has_coordinator()
            && let Some(event) = cluster.next_event().await
        {
            if event != ClusterEvent::Shutdown {
                print_event(output, &event);
            }
        }
    };
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, rest).await;
    Ok(())
}

/// Waits for the coordinators that an operator has restarted. They are no children of `up`, but their cluster
/// still needs the directories that `up` removes at its end.
async fn until_no_coordinator_listens(addresses: &[String]) {
    for address in addresses {
        while TcpStream::connect(address).await.is_ok() {
            tokio::time::sleep(LISTENER_POLL_INTERVAL).await;
        }
    }
}

fn print_event(output: Printer, event: &ClusterEvent) {
    let text = match event {
        ClusterEvent::Process(announcement) => announcement.text(),
        ClusterEvent::Ready { coordinators, dashboard } => {
            let dashboard = dashboard.iter().map(|url| format!("  dashboard {url}"));
            format!(
                "cluster ready, coordinators {}{}",
                coordinators.join(","),
                String::from_iter(dashboard)
            )
        }
        ClusterEvent::Shutdown => SHUT_DOWN.to_owned(),
        ClusterEvent::Exited { role, id, pid, status, restart } => format!(
            "{} {id} (pid {pid}) ended: {status}; to start it again, run this in another terminal:\n  {restart}",
            role.name()
        ),
    };
    // The cluster keeps running when standard output is closed.
    let _ = output.line(text, &json!(event));
}
