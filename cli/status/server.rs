//! `status --server`: asks one server for its state. Works when no coordinator answers.

use std::time::Duration;

use ramkeep_rpc::{Address, Caller, Identity};
use ramkeep_wire::coordinator::ClusterStatus;
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::{Party, postcards};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::figures::overhead;
use super::json::cleaning;
use crate::connect::link_to_server;
use crate::failure::{Failure, FailureKind};
use crate::units::Size;

/// How long `status` waits for a server's own figures.
const FIGURES_PATIENCE: Duration = Duration::from_millis(400);

/// Asks all living servers for their figures, because heartbeats lag behind writes. A server that
/// does not answer in time keeps the figures of its last heartbeat.
pub(super) async fn update_figures(status: &mut ClusterStatus, identity: &Identity) {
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
pub(super) async fn ask(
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

/// For people.
pub(super) fn text(status: &ServerStatus) -> String {
    let mut text = format!("server {}, {} tablets", status.server, status.tablets);
    if let Some(stats) = &status.master {
        text += &format!(
            "; master: {} objects, {} live of {} used of {}, {} segments, {} lack a copy",
            stats.objects,
            Size(stats.live),
            Size(stats.used),
            Size(stats.memory),
            stats.segments,
            stats.under_replicated
        );
        text += &format!(", {}", overhead(stats));
    }
    if let Some(stats) = &status.backup {
        text += &format!("; backup: {} of {} frames in use", stats.used, stats.frames);
    }
    text
}

/// For programs.
pub(super) fn json(status: &ServerStatus) -> Value {
    let master = status.master.map(|stats| {
        json!({
            "memory": stats.memory,
            "used": stats.used,
            "live": stats.live,
            "reserved": stats.reserved,
            "index": stats.index,
            "objects": stats.objects,
            "segments": stats.segments,
            "under_replicated": stats.under_replicated,
            "cleaning": cleaning(&stats.cleaning),
        })
    });
    let backup = status
        .backup
        .map(|stats| json!({ "frames": stats.frames, "used": stats.used }));
    json!({
        "server": status.server.0,
        "tablets": status.tablets,
        "master": master,
        "backup": backup,
    })
}
