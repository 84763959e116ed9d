//! `ramkeep status`: the state of the cluster.

pub(super) mod certificates;
mod disks;
mod domains;
pub(super) mod findings;
mod observation;
pub(super) mod recoveries;
mod server;
mod standbys;
mod text;
mod wait;

use clap::Args;
use ramkeep_command_runtime::survey::{REPORT_TIMEOUT, query};
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer, servers};
use ramkeep_monitor::adoptions::Adoption;
use ramkeep_monitor::availability::Availability;
use ramkeep_monitor::health::{Evidence, Expectations, evaluate};
use ramkeep_monitor::indexes::WaitingIndexes;
use ramkeep_monitor::recoveries::power_losses;
use ramkeep_monitor::standbys::Failover;
use ramkeep_monitor::ways_out::waits_for_memory;
use ramkeep_monitor::work_left::WorkLeft;
use ramkeep_monitor::{ClusterView, Process, failures, headroom, json, losses, prometheus};
use ramkeep_rpc::Address;
use ramkeep_wire::Party;
use ramkeep_wire::coordinator::MappedTable;
use serde_json::Value;

use self::certificates::Certificates;
use self::findings::TOP_CONCERNS;
use self::observation::{ClusterObservation, StatsSource};
use super::moves::progress;

#[derive(Clone, Debug, Args)]
pub(crate) struct StatusArgs {
    /// Ask this server itself, not the coordinator
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) server: Option<Address>,
    /// As text for Prometheus
    #[arg(long, conflicts_with = "server")]
    pub(crate) prometheus: bool,
    /// List every table, tablet and crashed server, as --json does
    #[arg(long, conflicts_with_all = ["server", "prometheus"])]
    pub(crate) all: bool,
    /// Wait up to --deadline until the cluster is whole, so that the next process may be stopped
    #[arg(long, conflicts_with_all = ["server", "prometheus"])]
    pub(crate) wait_whole: bool,
    /// The cluster is whole only if exactly N servers are up, including those with only a backup
    #[arg(long, value_name = "N", env = "RAMKEEP_STATUS_SERVERS")]
    #[arg(conflicts_with_all = ["server", "prometheus"])]
    pub(crate) servers: Option<usize>,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

/// Asks the coordinator, or one server, and prints the answer.
pub(crate) async fn run(args: &StatusArgs, output: Printer) -> Result<(), Failure> {
    if args.prometheus && output.is_json() {
        return Err(Failure::usage("--prometheus is a format of its own: leave --json out"));
    }
    match &args.server {
        Some(address) => of_server(args, address, output).await,
        None if args.wait_whole => once_whole(args, output).await,
        None if args.prometheus => metrics(&args.connect, output).await,
        None => of_cluster(args, output).await,
    }
}

async fn of_server(args: &StatusArgs, address: &Address, output: Printer) -> Result<(), Failure> {
    let credentials = &args.connect.credentials;
    let deadline = args.connect.deadline;
    let identity = credentials.identity()?;
    let status = servers::ask(address, &identity, None, deadline).await?;
    let party = Party::server(status.server);
    let certificates = Certificates::collect(credentials, [address.clone()]).await?;
    let processes = [query(party, address.to_string(), identity, REPORT_TIMEOUT).await];
    let certificates = certificates.and_reported(&processes);
    let health = evaluate(&Evidence {
        processes: &processes,
        answers: Some(std::slice::from_ref(&status)),
        expiring: &certificates.warnings(),
        is_insecure: credentials.insecure,
        ..Evidence::default()
    });
    let warnings = findings::lines(&health, TOP_CONCERNS);
    let text = format!("{warnings}{}\n{}", server::text(&status), disks::text(&processes, &health));
    let json = with_reports(json::server_status(&status), args, &certificates, &processes);
    Ok(output.line(text.trim_end(), &json)?)
}

async fn once_whole(args: &StatusArgs, output: Printer) -> Result<(), Failure> {
    let seen = wait::until_whole(&args.connect, args.servers, output).await?;
    for caveat in evaluate(&seen.evidence(Expectations::default())).caveats() {
        output.warn("too_small", &caveat.to_string());
    }
    if !output.is_json() {
        return Ok(output.line("the cluster is whole", &Value::Null)?);
    }
    let tables = CoordinatorClient::of(&args.connect)?.tables().await?;
    Ok(output.line("", &cluster_json(args, &seen, &tables, true))?)
}

async fn metrics(connect: &ConnectArgs, output: Printer) -> Result<(), Failure> {
    let coordinators = CoordinatorClient::of(connect)?;
    let source = StatsSource::Heartbeats;
    let seen = ClusterObservation::make(&coordinators, &connect.credentials, source).await?;
    let text = prometheus::status(&seen.view, &seen.processes, &seen.certificates.unix_times());
    Ok(output.line(text.map_err(Failure::new)?.trim_end(), &Value::Null)?)
}

async fn of_cluster(args: &StatusArgs, output: Printer) -> Result<(), Failure> {
    let credentials = &args.connect.credentials;
    let coordinators = CoordinatorClient::of(&args.connect)?;
    let seen = ClusterObservation::make(&coordinators, credentials, StatsSource::Servers).await?;
    // The followers of a busy leader are always a few slots behind.
    let expected = Expectations { servers: args.servers, slot: Some(0), ..Expectations::default() };
    if output.is_json() {
        let tables = coordinators.tables().await?;
        let is_whole = evaluate(&seen.evidence(expected)).missing().is_none();
        return Ok(output.line("", &cluster_json(args, &seen, &tables, is_whole))?);
    }
    let ClusterObservation { view, processes, certificates, .. } = &seen;
    // The advice about an index or a recovery names tables, even if they are too many to list.
    let needs_tables = text::lists_tables(&view.status, args.all)
        || !WaitingIndexes::of(processes).is_empty()
        || waits_for_memory(&view.status);
    let tables = if needs_tables { coordinators.tables().await? } else { Vec::new() };
    let health = evaluate(&Evidence {
        tables: &tables,
        expiring: &certificates.warnings(),
        is_insecure: credentials.insecure,
        ..seen.evidence(expected)
    });
    let warnings = findings::lines(&health, TOP_CONCERNS);
    let text = warnings + &text::status(view, processes, &health, &tables, args.all);
    let verdict = findings::verdict(&health, &text);
    Ok(output.line(text + &verdict, &Value::Null)?)
}

fn cluster_json(
    args: &StatusArgs,
    seen: &ClusterObservation,
    tables: &[MappedTable],
    is_whole: bool,
) -> Value {
    let ClusterView { status, domains, moves, .. } = &seen.view;
    let availability = Availability::of_view(&seen.view, &seen.processes);
    let mut json = json::status(status, tables, seen.view.ballot, &availability, &seen.processes);
    json["headroom"] = headroom::json(seen.view.headroom);
    json["whole"] = is_whole.into();
    json["min_replicas"] = seen.view.redundancy.min_replicas.into();
    json["degraded"] = seen.view.is_degraded().into();
    json["cluster_version"] = seen.view.version.0.into();
    json["waiting_indexes"] = WaitingIndexes::of(&seen.processes).json(tables);
    json["power_losses"] = power_losses(&seen.view.power_losses);
    json["domains"] = domains.json();
    json["draining"] = Vec::from_iter(moves.draining.iter().map(|server| server.0)).into();
    json["balance"] = progress::json(status, moves);
    let failovers = Failover::of_view(&seen.view, &seen.processes);
    json["standbys"] = failovers.iter().map(Failover::json).collect();
    let adoptions = Adoption::of_view(&seen.view, &seen.processes);
    json["adoptions"] = adoptions.iter().map(Adoption::json).collect();
    json["repair_left"] =
        WorkLeft::of_repair(&seen.view, &seen.processes).unwrap_or(WorkLeft::NONE).json();
    failures::add_json(&mut json, status, &seen.view.failures);
    failures::add_directories_json(&mut json, &seen.view.directories);
    losses::add_json(&mut json, &seen.view.losses);
    failures::add_checkups_json(&mut json, &seen.view.checkups);
    with_reports(json, args, &seen.certificates, &seen.processes)
}

/// Adds the fields that the status of a cluster and that of a server share.
fn with_reports(
    mut json: Value,
    args: &StatusArgs,
    certificates: &Certificates,
    processes: &[Process],
) -> Value {
    // Only an insecure cluster answers an insecure client.
    json["insecure"] = args.connect.credentials.insecure.into();
    json["certificates"] = certificates.json();
    json["processes"] = json::processes(processes);
    json
}
