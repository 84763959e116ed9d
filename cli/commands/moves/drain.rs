//! `ramkeep drain` and `undrain`: empty a server, so that it can stop without a recovery.

use std::time::Instant;

use clap::Args;
use ramkeep_command_runtime::output::printable;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer};
use ramkeep_monitor::domains::Domains;
use ramkeep_monitor::work_left::{Countdown, WorkLeft};
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::Request;
use serde_json::json;

use super::WaitReporter;
use super::progress::{remains, with_work};

#[derive(Clone, Debug, Args)]
pub(crate) struct UndrainArgs {
    /// The server's id, as `status` shows it
    id: u64,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    server: UndrainArgs,
    /// Return when the drain has begun; `balance status` shows how far it is
    #[arg(long)]
    no_wait: bool,
}

/// Warns if `server` is the last backup of a failure domain that the copies need.
async fn warn_of_domains(
    coordinators: &CoordinatorClient,
    server: ServerId,
    output: Printer,
) -> Result<(), Failure> {
    let status = coordinators.status().await?;
    let each = coordinators.domains().await?;
    let survived = |draining: &[ServerId]| {
        let domains = Domains::of(&status, &each, draining, &[]);
        domains.promise.possible.domains
    };
    // The drain has begun, so this list includes `server`.
    let mut draining = coordinators.moves().await?.draining;
    let after = survived(&draining);
    draining.retain(|id| *id != server);
    if after < survived(&draining) {
        let text = format!(
            "without server {server}, data survives the loss of fewer failure domains: {after}"
        );
        output.warn("domains", &text);
    }
    Ok(())
}

impl DrainArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let server = ServerId(self.server.id);
        let drains = true;
        let coordinators = CoordinatorClient::of(&self.server.connect)?;
        // Read first, because the request lets the leader forget a crashed server.
        let known = coordinators.status().await?.servers;
        coordinators.ask(&Request::SetDraining { server, drains }).await?;
        if known.iter().any(|it| it.entry.server == server && it.entry.recovered) {
            let text = format!(
                "server {server} has crashed, and is forgotten once all data has its copies"
            );
            return Ok(output
                .line(text, &json!({ "server": server.0, "draining": false, "drained": true }))?);
        }
        warn_of_domains(&coordinators, server, output).await?;
        let mut waiting = WaitReporter::new(output, "draining");
        let began = Instant::now();
        let mut countdown = Countdown::default();
        loop {
            let status = coordinators.status().await?;
            let moves = coordinators.moves().await?;
            if !moves.draining.contains(&server) {
                let why = format!("server {server} has crashed, or was undrained");
                return Err(FailureKind::Unavailable.with_message(why));
            }
            let json = |is_drained: bool| json!({ "server": server.0, "draining": true, "drained": is_drained });
            let Some(left) = remains(server, &status, &moves) else {
                let text = format!("server {server} is drained: it can be stopped");
                return Ok(output.line(text, &json(true))?);
            };
            let work = WorkLeft::of_drain(server, &status, &moves);
            let left = with_work(work.map(|work| countdown.correct(began.elapsed(), work)), &left);
            let text = match &moves.obstacle {
                Some(why) => format!("server {server} drains ({left}); {}", printable(why)),
                None => format!("server {server} drains ({left})"),
            };
            if self.no_wait {
                return Ok(output.line(text, &json(false))?);
            }
            waiting.pause(text, &moves).await;
        }
    }
}

impl UndrainArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let server = ServerId(self.id);
        let drains = false;
        let coordinators = CoordinatorClient::of(&self.connect)?;
        coordinators.ask(&Request::SetDraining { server, drains }).await?;
        let text = format!("server {server} takes tablets and replicas");
        Ok(output.line(text, &json!({ "server": server.0, "draining": false }))?)
    }
}
