//! Asks servers themselves for their figures.

use std::time::Duration;

use ramkeep_rpc::{Address, Caller, Identity};
use ramkeep_wire::coordinator::ClusterStatus;
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::{Party, postcards};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connect::link_to_server;
use crate::failure::{Failure, FailureKind};

/// How long `status` waits for a server's own figures.
const FIGURES_PATIENCE: Duration = Duration::from_millis(400);

/// Asks all living servers for their figures, because heartbeats lag behind writes. A server that
/// does not answer in time keeps the figures of its last heartbeat.
pub(crate) async fn update_figures(status: &mut ClusterStatus, identity: &Identity) {
    identity.join(status.cluster);
    let mut asked = JoinSet::new();
    for (at, report) in status.servers.iter().enumerate() {
        let address = report.entry.addresses.first().map(|text| text.parse());
        if let (Some(Ok(address)), Some(_)) = (address, &report.heartbeat) {
            let identity = identity.clone();
            asked.spawn(async move {
                let answer = timeout(FIGURES_PATIENCE, ask(&address, &identity, FIGURES_PATIENCE));
                Some((at, answer.await.ok()?.ok()?))
            });
        }
    }
    for (at, own) in asked.join_all().await.into_iter().flatten() {
        let heartbeat = status.servers[at].heartbeat.as_mut();
        if let Some(heartbeat) = heartbeat.filter(|last| last.server == own.server) {
            (heartbeat.master, heartbeat.backup) = (own.master, own.backup);
        }
    }
}

/// Asks the server at `address`.
pub(crate) async fn ask(
    address: &Address,
    identity: &Identity,
    patience: Duration,
) -> Result<ServerStatus, Failure> {
    let no_answer = |error: &dyn std::fmt::Display| {
        FailureKind::Unavailable.saying(format_args!("no server answers at {address}: {error}"))
    };
    let link = link_to_server(address, identity, Party::NONE)
        .await
        .map_err(|error| no_answer(&error))?;
    let answer = Caller::new(link)
        .call(Kind::StatusRequest, &[], patience)
        .await
        .map_err(|error| no_answer(&error))?;
    postcards::decode(&answer).map_err(|error| no_answer(&error))
}
