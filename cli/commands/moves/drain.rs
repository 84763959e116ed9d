//! `ramkeep drain` and `undrain`: empty a server, so that it can stop without a recovery.

use std::time::Duration;

use clap::Args;
use ramkeep_cli_support::output::printable;
use ramkeep_cli_support::{ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer};
use ramkeep_monitor::domains::Domains;
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, Request};
use ramkeep_wire::moves::MovesReport;
use serde_json::json;
use tokio::time::Instant;

use super::{POLL, connect};

/// The least time between two reports of what `drain` waits for.
const TELL_AFTER: Duration = Duration::from_secs(2);

/// Arguments of `undrain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UndrainArgs {
    /// The server's id, as `status` shows it
    id: u64,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `drain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    server: UndrainArgs,
    /// Return when the drain has begun; `balance status` shows how far it is
    #[arg(long)]
    no_wait: bool,
}

/// What keeps a draining server from being stopped. `None`: nothing.
pub(super) fn remains(
    server: ServerId,
    status: &ClusterStatus,
    moves: &MovesReport,
) -> Option<String> {
    let tablets = status.tablets.iter().filter(|some| some.owner == server);
    let tablets: usize = tablets.map(|some| some.count).sum();
    let found = status.servers.iter().find(|one| one.entry.server == server);
    let Some(heartbeat) = found.and_then(|one| one.heartbeat.as_ref()) else {
        return Some("it has not reported yet".to_owned());
    };
    let replicas = heartbeat.backup.map_or(0, |backup| backup.used);
    let mut open = moves.moves.iter().filter(|one| !one.is_closed);
    if tablets > 0 || replicas > 0 {
        Some(format!(
            "tablets left: {tablets}, replicas left: {replicas}"
        ))
    } else if open.any(|one| one.what.from == server || one.what.to == server) {
        Some("its last move is ending".to_owned())
    } else if !status.recoveries.is_empty() {
        Some("a recovery is under way".to_owned())
    } else {
        None
    }
}

/// Warns if `server` is the last backup of a failure domain that the copies need.
async fn warn_of_domains(
    coordinators: &CoordinatorClient,
    server: ServerId,
    output: Printer,
) -> Result<(), Failure> {
    let (status, each) = (coordinators.status().await?, coordinators.domains().await?);
    let survived = |draining| {
        Domains::of(&status, each.as_deref().unwrap_or_default(), draining).losses_survived
    };
    let mut draining = coordinators.moves().await?.draining;
    let after = survived(draining.clone());
    draining.retain(|one| *one != server);
    if after < survived(draining) {
        let text = format!(
            "without server {server}, data survives the loss of fewer failure domains: {after}"
        );
        output.warn("domains", &text);
    }
    Ok(())
}

impl DrainArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let (server, drains) = (ServerId(self.server.id), true);
        let coordinators = connect(&self.server.connect).await?;
        coordinators
            .ask(&Request::SetDraining { server, drains })
            .await?;
        warn_of_domains(&coordinators, server, output).await?;
        let (mut last, mut tell_at) = (String::new(), None);
        loop {
            let (status, moves) = (coordinators.status().await?, coordinators.moves().await?);
            if !moves.draining.contains(&server) {
                let why = format!("server {server} has crashed, or was undrained");
                return Err(FailureKind::Unavailable.saying(why));
            }
            let json = |is_drained: bool| json!({ "server": server.0, "draining": true, "drained": is_drained });
            let Some(left) = remains(server, &status, &moves) else {
                let text = format!("server {server} is drained: it can be stopped");
                return Ok(output.line(text, &json(true))?);
            };
            let text = match &moves.obstacle {
                Some(why) => format!("server {server} drains ({left}); {}", printable(why)),
                None => format!("server {server} drains ({left})"),
            };
            if self.no_wait {
                return Ok(output.line(text, &json(false))?);
            }
            if text != last {
                let at = tell_at.unwrap_or_else(|| Instant::now() + TELL_AFTER);
                tell_at = Some(at);
                if at <= Instant::now() {
                    output.warn("draining", &text);
                    (last, tell_at) = (text, None);
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl UndrainArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let (server, drains) = (ServerId(self.id), false);
        let coordinators = connect(&self.connect).await?;
        coordinators
            .ask(&Request::SetDraining { server, drains })
            .await?;
        let text = format!("server {server} takes tablets and replicas");
        Ok(output.line(text, &json!({ "server": server.0, "draining": false }))?)
    }
}
