//! `ramkeep status`: the state of the cluster.

pub(super) mod certificates;
pub(super) mod disks;
mod domains;
pub(super) mod health;
pub(super) mod indexes;
pub(crate) mod recoveries;
mod server;
mod text;

use clap::Args;
use ramkeep_cli_support::{ConnectArgs, CoordinatorClient, Failure, Printer, servers};
use ramkeep_monitor::domains::Domains;
use ramkeep_monitor::recoveries::power_losses;
use ramkeep_monitor::{ClusterView, Process, json, prometheus};
use ramkeep_rpc::Address;
use ramkeep_wire::Party;
use serde_json::Value;

use self::certificates::Certificates;
use self::health::REPORT_PATIENCE;
use self::indexes::WaitingIndexes;
use super::moves::progress;
use crate::survey::{ask, listeners, survey};

/// Flags of `status`.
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
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

/// With more tablets than this, the text gives only their number.
const MAX_TABLETS_SHOWN: usize = 32;

/// The warning for a cluster that runs with `--insecure`.
pub(super) const INSECURE: &str =
    "INSECURE: anybody who reaches the cluster may read, change and remove everything\n";

/// Asks the coordinator, or one server, and prints the answer.
pub(crate) async fn run(args: &StatusArgs, output: Printer) -> Result<(), Failure> {
    if args.prometheus && output.is_json() {
        return Err(Failure::usage("--prometheus is a format of its own: leave --json out"));
    }
    match &args.server {
        Some(address) => of_server(args, address, output).await,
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
    let processes = [ask(party, address.to_string(), identity, REPORT_PATIENCE).await];
    let is_full = status.backup.is_some_and(|stats| stats.lacks_room);
    let disk = disks::text(&processes, is_full.then_some(status.server).as_slice());
    let waiting = WaitingIndexes::of(&processes).warnings(&[]);
    let text = format!("{waiting}{}\n{disk}", server::text(&status));
    let shown = (text, json::server_status(&status));
    print(args, output, shown, &certificates.and_reported(&processes), &processes)
}

async fn of_cluster(args: &StatusArgs, output: Printer) -> Result<(), Failure> {
    let credentials = &args.connect.credentials;
    let coordinators = CoordinatorClient::of(&args.connect)?;
    let mut view = crate::survey::view(&coordinators).await?;
    let ClusterView { status, power_losses: cut, domains, moves, version, ballot } = &mut view;
    let version = *version;
    let ballot = *ballot;
    let beside = (&cut[..], domains.as_ref());
    let identity = credentials.identity()?;
    let listed = status.clone();
    let ((certificates, processes), ()) = tokio::join!(
        async {
            // The handshakes come first: they make a process load a renewed certificate.
            let addresses = listeners(&listed).into_iter();
            let addresses = addresses.filter_map(|(_, address)| address.parse().ok());
            let shown = Certificates::collect(credentials, addresses).await;
            (shown, survey(&listed, &identity, REPORT_PATIENCE).await)
        },
        async {
            if !args.prometheus {
                servers::update_figures(status, &identity).await;
            }
        }
    );
    let certificates = certificates?.and_reported(&processes);
    if args.prometheus {
        let expiries = certificates.unix_times();
        let text = prometheus::status(status, ballot, &expiries, (version, &processes), beside);
        return Ok(output.line(text.map_err(Failure::new)?.trim_end(), &Value::Null)?);
    }
    let lists_tables = args.all || status.count_tablets(|_| true) <= MAX_TABLETS_SHOWN;
    let waiting = WaitingIndexes::of(&processes);
    let tables = match lists_tables || output.is_json() || !waiting.is_empty() {
        true => coordinators.tables().await?,
        false => Vec::new(),
    };
    let shown = if output.is_json() {
        let mut json = json::status(status, &tables, ballot);
        json["cluster_version"] = version.0.into();
        json["waiting_indexes"] = waiting.json(&tables);
        json["power_losses"] = power_losses(cut);
        json["domains"] = domains.as_ref().map(Domains::json).into();
        let draining = moves.iter().flat_map(|one| &one.draining);
        json["draining"] = Vec::from_iter(draining.map(|server| server.0)).into();
        json["balance"] = moves.as_ref().map(|moves| progress::json(status, moves)).into();
        (String::new(), json)
    } else {
        let moves = moves
            .as_ref()
            .map(|moves| progress::text(status, moves))
            .filter(|text| !text.is_empty());
        let moves = moves.map(|text| text + "\n").unwrap_or_default();
        let text = text::status(status, &tables, args.all, ballot, &processes, beside, &moves);
        let warnings = health::upgrade(version, &processes) + &waiting.warnings(&tables);
        (warnings + &text, Value::Null)
    };
    print(args, output, shown, &certificates, &processes)
}

/// Prints a status, with its warnings first.
fn print(
    args: &StatusArgs,
    output: Printer,
    (text, mut json): (String, Value),
    certificates: &Certificates,
    processes: &[Process],
) -> Result<(), Failure> {
    // Only an insecure cluster answers an insecure client.
    let insecure = args.connect.credentials.insecure;
    json["insecure"] = insecure.into();
    json["certificates"] = certificates.json();
    json["processes"] = json::processes(processes);
    let insecure = if insecure { INSECURE } else { "" };
    let expiring = certificates.warnings();
    let health = health::warnings(processes);
    let text = format!("{insecure}{expiring}{health}{}", text.trim_end());
    Ok(output.line(text, &json)?)
}
