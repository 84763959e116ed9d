//! `ramkeep shutdown`: stops a whole cluster, so that it can start again on rebooted machines.
//!
//! # Invariants
//! 1. Nothing is stopped until every process that answers has shown that this operator may stop it.
//! 2. The leader declares no crash from before the first server stops until it stops itself.
//! 3. The cluster stores nothing about this command. If the command is killed, the leader soon declares crashes
//!    again, and the servers that have stopped count as crashed.
//! 4. A process is reported as stopped only when it has exited.

mod last_copies;
mod target;

use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use ramkeep_command_runtime::connect::parse;
use ramkeep_command_runtime::survey::{listeners, role_and_id};
use ramkeep_command_runtime::{
    Columns, ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer,
};
use ramkeep_coordinator_client::shell::CrashHold;
use ramkeep_rpc::Identity;
use ramkeep_wire::Party;
use ramkeep_wire::coordinator::ClusterStatus;
use ramkeep_wire::stop::{StopForecast, Storage};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use self::target::{StopOutcome, StopTarget, StoppedProcess};

/// Timeout for the check before the stop. It is short, because a battery may be running out.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of processes that a message names.
const MAX_NAMED: usize = 8;

#[derive(Clone, Debug, Args)]
pub(crate) struct ShutdownArgs {
    /// Stop even if data is lost when its server exits, as with --replicas 0
    #[arg(long)]
    discard_data: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Stops the servers, then the coordinators, and reports each.
pub(crate) async fn run(args: &ShutdownArgs, output: Printer) -> Result<(), Failure> {
    let leader = CoordinatorClient::of(&args.connect)?;
    let status = leader.status().await;
    let advice = "nothing was stopped. SIGPWR stops a process that still runs, and needs no leader";
    let status = status.map_err(|failure| failure.because(advice))?;
    let identity = args.connect.credentials.identity()?;
    identity.join(status.cluster);
    let time_limit = args.connect.deadline.min(CHECK_TIMEOUT);
    let targets = connect_all(&status, &identity, time_limit).await;
    let targets = targets.map_err(|failure| failure.because("nothing was stopped"))?;
    check_replicas(args, &status)?;
    let forecasts = last_copies::forecasts(&status, &targets).await;
    let saving = last_copies::check(&forecasts, args.discard_data, output)?;
    warn_of_memory(&targets, output);

    let mut addresses = parse(&args.connect.addresses())?;
    let listed = status.coordinators.iter();
    addresses.extend(listed.filter_map(|coordinator| coordinator.address.parse().ok()));
    // Without the hold, the leader would recover the first servers that stop onto the others.
    let hold = CrashHold::start(addresses, identity);
    if !hold.is_granted_within(args.connect.deadline).await {
        return Err(FailureKind::NoQuorum.with_message(
            "no leader has agreed to hold recoveries back, so nothing was stopped; run this again, \
             or send SIGPWR to every process",
        ));
    }
    // The coordinators stop last, so that the leader keeps the hold while servers seal.
    let (servers, coordinators): (Vec<_>, _) = targets.into_iter().partition(StopTarget::is_server);
    let (unsound, sound) = servers.into_iter().partition(|server| {
        let forecast = server.party.as_server().and_then(|id| forecasts.get(&id));
        forecast.is_some_and(StopForecast::loses_replicas)
    });
    let deadline = args.connect.deadline;
    let mut stopped = Vec::new();
    for servers in [unsound, sound] {
        stopped.extend(stop_all("servers have sealed", servers, deadline + saving, args).await);
    }
    stopped.sort_by_key(|process| role_and_id(process.party));
    stopped.extend(stop_all("coordinators have stopped", coordinators, deadline, args).await);
    drop(hold);
    report(&stopped, output)
}

/// Connects to all coordinators and live servers. Fails if one denies this operator.
async fn connect_all(
    status: &ClusterStatus,
    identity: &Identity,
    time_limit: Duration,
) -> Result<Vec<StopTarget>, Failure> {
    let reach = |(party, address)| StopTarget::reach(party, address, identity.clone(), time_limit);
    let reaching: JoinSet<_> = listeners(status).into_iter().map(reach).collect();
    reaching.join_all().await.into_iter().collect()
}

/// Refuses a stop that would itself destroy the data.
fn check_replicas(args: &ShutdownArgs, status: &ClusterStatus) -> Result<(), Failure> {
    if status.settings.replicas == 0 && status.tables > 0 && !args.discard_data {
        return Err(FailureKind::Rejected.with_message(
            "the cluster has --replicas 0, so its objects would be lost when its servers exit; nothing was \
             stopped. Save them with `ramkeep snapshot create`, and pass --discard-data",
        ));
    }
    Ok(())
}

/// Warns of data in tmpfs. The stop itself loses none of it, so it is not refused.
fn warn_of_memory(targets: &[StopTarget], output: Printer) {
    let in_memory = targets.iter();
    let in_memory = in_memory.filter(|target| target.storage() == Some(Storage::Memory));
    let parties: Vec<Party> = in_memory.map(|target| target.party).collect();
    if !parties.is_empty() {
        let text = format!(
            "the --data of {} is in memory (tmpfs), and does not outlive a reboot. To keep the \
             data, start the cluster again before a reboot, and run `ramkeep snapshot create`. \
             But `ramkeep up` without --data keeps nothing",
            named(parties)
        );
        output.warn("in_memory", &text);
    }
}

/// Stops these processes concurrently. Returns the outcomes, sorted by id.
async fn stop_all(
    what: &str,
    targets: Vec<StopTarget>,
    time_limit: Duration,
    args: &ShutdownArgs,
) -> Vec<StoppedProcess> {
    let style = ProgressStyle::with_template("{pos} of {len} {msg} ({elapsed})");
    let bar = ProgressBar::new(targets.len() as u64)
        .with_style(style.expect("a constant template"))
        .with_message(what.to_owned());
    bar.enable_steady_tick(Duration::from_millis(250));
    let mut stopping: JoinSet<_> =
        targets.into_iter().map(|target| target.stop(time_limit, args.discard_data)).collect();
    let mut stopped = Vec::new();
    while let Some(result) = stopping.join_next().await {
        stopped.push(result.expect("no task is cancelled or panics"));
        bar.inc(1);
    }
    bar.finish_and_clear();
    stopped.sort_by_key(|process| role_and_id(process.party));
    stopped
}

fn report(stopped: &[StoppedProcess], output: Printer) -> Result<(), Failure> {
    let mut table = Columns::new(["process", "address", "outcome"]);
    let mut objects = Vec::new();
    for process in stopped {
        let (role, id) = role_and_id(process.party);
        let outcome = process.outcome.to_string();
        objects.push(json!({
            "role": role,
            "id": id,
            "address": process.address,
            "outcome": process.outcome.name(),
            "message": outcome,
        }));
        table.row([format!("{role} {id}"), process.address.clone(), outcome]);
    }
    let bad = stopped.iter().filter(|process| !process.outcome.is_good());
    let bad: Vec<Party> = bad.map(|process| process.party).collect();
    let json = json!({ "stopped": bad.is_empty(), "processes": Value::Array(objects) });
    if bad.is_empty() {
        return Ok(output.line(format!("{table}the cluster has stopped"), &json)?);
    }
    output.line(table.to_string().trim_end(), &json)?;
    let has_failed = |process: &StoppedProcess| matches!(process.outcome, StopOutcome::Failed(_));
    let may_run = |process: &StoppedProcess| !process.outcome.is_good() && !has_failed(process);
    let advice = [
        (stopped.iter().any(has_failed), "check the disk and the directory of each that failed"),
        (stopped.iter().any(may_run), "send SIGTERM to each that still runs"),
    ];
    let advice =
        Vec::from_iter(advice.iter().filter(|(applies, _)| *applies).map(|(_, text)| *text));
    let advice = advice.join(", and ");
    Err(Failure::new(format_args!(
        "{} did not stop cleanly, and the other processes have stopped; {advice}",
        named(bad)
    )))
}

/// The first of these processes by name, and the number of the others.
fn named(parties: Vec<Party>) -> String {
    let mut all: Vec<_> = parties.into_iter().map(role_and_id).collect();
    all.sort_unstable();
    let first = all.iter().take(MAX_NAMED);
    let names: Vec<_> = first.map(|(role, id)| format!("{role} {id}")).collect();
    match all.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}
