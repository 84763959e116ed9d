//! Queries the leader about its cluster, and each coordinator and live server about itself.

use std::time::Duration;

use ramkeep_monitor::adoptions::adopted;
use ramkeep_monitor::domains::Domains;
use ramkeep_monitor::{ClusterView, Process};
use ramkeep_rpc::{Address, Caller, Identity, clock};
use ramkeep_wire::access::Access;
use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{
    Answer, ClusterStatus, FailureReport, Headroom, Request, ServerState,
};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::report::ProcessReport;
use ramkeep_wire::{ClusterId, ListVersion, Party, WallTime, postcards};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connect::link_to_server;
use crate::{ConnectArgs, CoordinatorClient, Failure};

/// How long `status` and `doctor` wait for a process to report.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout in [`survey_servers`], after which a server counts as silent.
const SERVER_TIMEOUT: Duration = Duration::from_millis(700);

/// Describes a takeover whose data is still being copied, if the leader reports one promptly.
pub async fn copying_after_takeover(connect: &ConnectArgs) -> Option<String> {
    let connect = ConnectArgs { deadline: REPORT_TIMEOUT, ..connect.clone() };
    let status = CoordinatorClient::of(&connect).ok()?.status().await.ok()?;
    let master = adopted(&status).next()?;
    Some(format!("the data of server {master} is still being copied after a takeover"))
}

/// Fetches the leader's full view of the cluster.
pub async fn view(coordinators: &CoordinatorClient) -> Result<ClusterView, Failure> {
    let response = coordinators.ask(&Request::Status).await?;
    let Answer::Status(status) = response.answer else {
        return Err(Failure::unexpected(&response.answer));
    };
    let checkups = checkups(coordinators).await?;
    let each = coordinators.domains().await?;
    let moves = coordinators.moves().await?;
    let copies = coordinators.copies().await?;
    let mut domains = Domains::of(&status, &each, &moves.draining, &copies);
    domains.promise.discount_disks(&status, &checkups);
    Ok(ClusterView {
        redundancy: coordinators.redundancy().await?,
        power_losses: coordinators.power_losses(&status).await?.losses,
        losses: coordinators.loss_records(&status).await?,
        directories: coordinators.absent_directories().await?,
        failures: failures(coordinators).await?,
        headroom: headroom(coordinators).await?,
        ballot: response.ballot,
        version: coordinators.cluster_version(),
        status,
        domains,
        moves,
        checkups,
    })
}

/// The links and servers that fail.
pub async fn failures(coordinators: &CoordinatorClient) -> Result<FailureReport, Failure> {
    match coordinators.ask(&Request::Failures).await?.answer {
        Answer::Failures(report) => Ok(report),
        other => Err(Failure::unexpected(&other)),
    }
}

/// How much more data the cluster takes.
async fn headroom(coordinators: &CoordinatorClient) -> Result<Option<Headroom>, Failure> {
    match coordinators.ask(&Request::Headroom).await?.answer {
        Answer::Headroom(headroom) => Ok(headroom),
        other => Err(Failure::unexpected(&other)),
    }
}

/// The disks, journals and clocks that fail.
async fn checkups(coordinators: &CoordinatorClient) -> Result<CheckupReport, Failure> {
    match coordinators.ask(&Request::Checkups).await?.answer {
        Answer::Checkups(report) => Ok(report),
        Answer::DetailedCheckups(report, details) => Ok(CheckupReport { details, ..report }),
        Answer::CheckupsWithAbsent { report, details, also_absent } => {
            Ok(CheckupReport { details, also_absent, ..report })
        }
        other => Err(Failure::unexpected(&other)),
    }
}

/// Queries the coordinator or server `party` at `address`.
pub async fn query(
    party: Party,
    address: String,
    identity: Identity,
    time_limit: Duration,
) -> Process {
    query_timed(party, address, identity, time_limit, false).await.0
}

/// Queries a process, optionally about its machine too. Also returns the local times at which the
/// request was sent and the response arrived.
pub async fn query_timed(
    party: Party,
    address: String,
    identity: Identity,
    time_limit: Duration,
    with_machine: bool,
) -> (Process, Option<[WallTime; 2]>) {
    let (role, id) = role_and_id(party);
    let mut process = Process { role, id, address, version: None, report: None, refuses: false };
    // Partial results are kept after a failure or a timeout.
    let fetch = fetch_report(&mut process, party, &identity, time_limit, with_machine);
    let asked = timeout(time_limit, fetch).await.ok().flatten();
    (process, asked)
}

pub fn role_and_id(party: Party) -> (&'static str, u64) {
    match party.as_coordinator() {
        Some(peer) => ("coordinator", peer.0.into()),
        None => ("server", party.as_server().unwrap_or_default().0),
    }
}

async fn fetch_report(
    process: &mut Process,
    party: Party,
    identity: &Identity,
    time_limit: Duration,
    with_machine: bool,
) -> Option<[WallTime; 2]> {
    let address: Address = process.address.parse().ok()?;
    let link = match link_to_server(&address, identity, party).await {
        Ok(link) => link,
        Err(error) => {
            process.refuses = error.is_about_credentials();
            return None;
        }
    };
    process.version = Some(link.version());
    let caller = Caller::new(link);
    let payload = postcards::encode(&with_machine);
    let asked = clock::wall();
    let answer = caller.call(Kind::ReportRequest, &payload, time_limit).await;
    process.report = ProcessReport::read(&answer.ok()?).ok();
    Some([asked, clock::wall()])
}

/// The coordinators and the live servers, each with its address.
pub fn listeners(status: &ClusterStatus) -> Vec<(Party, String)> {
    let coordinators = status.coordinators.iter();
    let coordinators =
        coordinators.map(|report| (Party::coordinator(report.peer), report.address.clone()));
    let servers = status.servers.iter().map(|report| &report.entry);
    let live = servers.filter(|entry| entry.state != ServerState::Crashed);
    let servers = live.map(|entry| {
        let address = entry.addresses.first().cloned().unwrap_or_default();
        (Party::server(entry.server), address)
    });
    coordinators.chain(servers).collect()
}

/// Queries all processes concurrently. Returns the coordinators and then the servers, by id.
pub async fn survey(
    status: &ClusterStatus,
    identity: &Identity,
    time_limit: Duration,
) -> Vec<Process> {
    survey_of(status.cluster, listeners(status), identity, time_limit).await
}

/// Queries only the servers, for a display that refreshes every second.
pub async fn survey_servers(status: &ClusterStatus, identity: &Identity) -> Vec<Process> {
    let mut servers = listeners(status);
    servers.retain(|(party, _)| party.as_server().is_some());
    survey_of(status.cluster, servers, identity, SERVER_TIMEOUT).await
}

/// Queries some of a cluster's [`listeners`].
async fn survey_of(
    cluster: ClusterId,
    listeners: Vec<(Party, String)>,
    identity: &Identity,
    time_limit: Duration,
) -> Vec<Process> {
    // Otherwise a server would refuse the first connection (see `link_to_server`).
    identity.join(cluster);
    let query = |(party, address)| query(party, address, identity.clone(), time_limit);
    let asked: JoinSet<Process> = listeners.into_iter().map(query).collect();
    let mut processes = asked.join_all().await;
    processes.sort_by_key(|process| (process.role, process.id));
    processes
}

/// The rights, quotas and blocked names that the caller may see.
pub async fn access(coordinators: &CoordinatorClient) -> Result<Access, Failure> {
    let known = ListVersion(0);
    match coordinators.ask(&Request::Servers { known }).await?.answer {
        Answer::Servers(Some(list)) => Ok(list.access),
        other => Err(Failure::unexpected(&other)),
    }
}
