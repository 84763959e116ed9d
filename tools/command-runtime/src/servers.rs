//! Queries servers directly for their statistics.

use std::time::Duration;

use ramkeep_rpc::{Address, Caller, Identity};
use ramkeep_wire::coordinator::ClusterStatus;
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::{Party, TableId, postcards};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connect::link_to_server;
use crate::failure::{Failure, FailureKind};

/// Timeout for a server's statistics.
const STATS_TIMEOUT: Duration = Duration::from_millis(400);

/// Queries all live servers for their statistics, because heartbeats lag behind writes. A server
/// that does not answer in time keeps the statistics of its last heartbeat.
pub async fn refresh_stats(status: &mut ClusterStatus, identity: &Identity) {
    refresh_stats_within(status, identity, STATS_TIMEOUT).await;
}

/// Like [`refresh_stats`], but with the given time limit. Returns the responses.
pub async fn refresh_stats_within(
    status: &mut ClusterStatus,
    identity: &Identity,
    time_limit: Duration,
) -> Vec<ServerStatus> {
    let mut answers = Vec::new();
    for (at, own) in query_all(status, identity, None, time_limit).await {
        if let Some(heartbeat) = &mut status.servers[at].heartbeat {
            heartbeat.list = own.list;
            heartbeat.master = own.master;
            heartbeat.backup = own.backup;
        }
        answers.push(own);
    }
    answers
}

/// Queries all live servers. Returns the timely responses, each with the server's index in
/// `status`.
pub async fn query_all(
    status: &ClusterStatus,
    identity: &Identity,
    table: Option<TableId>,
    time_limit: Duration,
) -> Vec<(usize, ServerStatus)> {
    identity.join(status.cluster);
    let mut requests = JoinSet::new();
    for (at, report) in status.servers.iter().enumerate() {
        let address = report.entry.addresses.first().map(|text| text.parse());
        if let (Some(Ok(address)), Some(_)) = (address, &report.heartbeat) {
            let identity = identity.clone();
            let server = report.entry.server;
            requests.spawn(async move {
                let answer = timeout(time_limit, ask(&address, &identity, table, time_limit));
                let own = answer.await.ok()?.ok()?;
                // A restarted server answers at the same address, but with a new id.
                (own.server == server).then_some((at, own))
            });
        }
    }
    requests.join_all().await.into_iter().flatten().collect()
}

/// Queries the status of the server at `address`, with the size of `table` if one is given.
pub async fn ask(
    address: &Address,
    identity: &Identity,
    table: Option<TableId>,
    time_limit: Duration,
) -> Result<ServerStatus, Failure> {
    let no_answer = |error: &dyn std::fmt::Display| {
        FailureKind::Unavailable
            .with_message(format_args!("no server answers at {address}: {error}"))
    };
    let link =
        link_to_server(address, identity, Party::NONE).await.map_err(|error| no_answer(&error))?;
    let request = table.as_ref().map(postcards::encode).unwrap_or_default();
    let answer = Caller::new(link)
        .call(Kind::StatusRequest, &request, time_limit)
        .await
        .map_err(|error| no_answer(&error))?;
    postcards::decode(&answer).map_err(|error| no_answer(&error))
}
