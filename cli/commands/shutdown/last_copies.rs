//! Checks that each server can keep its last copies, before anything is stopped (SAFETY 136).

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_command_runtime::survey::survey_servers;
use ramkeep_command_runtime::{CoordinatorClient, Failure, FailureKind, Printer};
use ramkeep_monitor::Process;
use ramkeep_monitor::last_copies::{last_copies, will_lose_replicas};
use ramkeep_rpc::{Caller, Identity};
use ramkeep_wire::coordinator::{ClusterStatus, ServerEntry, ServerReport};
use ramkeep_wire::copies::CopyCount;
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::last_copy::LogCopies;
use ramkeep_wire::stop::{StopForecast, StopObstacle};
use ramkeep_wire::{ProtocolVersion, ServerId};
use tokio::task::JoinSet;

use super::CHECK_TIMEOUT;
use super::target::{StopTarget, forecast};
use crate::process::data_watch;

/// The time that a slow disk gets to save one segment.
const TIME_PER_SEGMENT: Duration = Duration::from_millis(200);
/// How long a server may take to report that its directory is lost.
const REPORT_DELAY: Duration =
    data_watch::CHECK_INTERVAL.saturating_add(Duration::from_millis(200));

type Forecasts = BTreeMap<ServerId, StopForecast>;

/// What a stop would do to each server that has answered.
pub(super) async fn forecasts(
    leader: &CoordinatorClient,
    status: &ClusterStatus,
    targets: &[StopTarget],
    identity: &Identity,
) -> Result<Forecasts, Failure> {
    let mut forecasts = ask_all(leader, status, targets, identity).await?;
    // The servers may not have heard of a crash yet, nor the leader.
    let has_data = |entry: &&ServerEntry| {
        LogCopies::of_crashed(entry).is_some()
            || status.tablets.iter().any(|tablets| tablets.owner == entry.server)
    };
    let masters = status.servers.iter().map(|report| &report.entry).filter(has_data);
    let silent = masters.map(|entry| entry.server).filter(|id| !forecasts.contains_key(id));
    let silent = Vec::from_iter(silent);
    forecasts.values_mut().for_each(|forecast| forecast.add_silent(&silent));
    Ok(forecasts)
}

/// The servers find out their forecasts as their stop will, unless one is below version 18.
async fn ask_all(
    leader: &CoordinatorClient,
    status: &ClusterStatus,
    targets: &[StopTarget],
    identity: &Identity,
) -> Result<Forecasts, Failure> {
    let servers =
        targets.iter().filter_map(|it| Some((it.party.as_server()?, it.caller()?.clone())));
    let mut servers: Vec<(ServerId, Caller)> = servers.collect();
    if servers.iter().any(|(_, it)| it.link().version() < Kind::StopForecastRequest.since()) {
        tokio::time::sleep(REPORT_DELAY).await;
        let copies = leader.copies().await?;
        let processes = survey_servers(status, identity).await;
        let estimate = |server| estimate(server, status, &copies, &processes);
        return Ok(status.servers.iter().filter_map(estimate).collect());
    }
    // A server that ends meanwhile may have vouched for others, so those are asked again.
    loop {
        let ask = |(server, caller): (ServerId, Caller)| async move {
            Some((server, forecast(caller, CHECK_TIMEOUT).await?))
        };
        let asking: JoinSet<_> = servers.iter().cloned().map(ask).collect();
        let forecasts = Forecasts::from_iter(asking.join_all().await.into_iter().flatten());
        if forecasts.len() == servers.len() {
            return Ok(forecasts);
        }
        servers.retain(|(server, _)| forecasts.contains_key(server));
    }
}

/// Judges a server by the leader's counts and the reports of all servers.
fn estimate(
    server: &ServerReport,
    status: &ClusterStatus,
    copies: &[(ServerId, CopyCount)],
    processes: &[Process],
) -> Option<(ServerId, StopForecast)> {
    let id = server.entry.server;
    let process = processes.iter().find(|process| process.id == id.0)?;
    let counted = last_copies(id, status, copies);
    // Any of these may be a backup of this server. Below version 18 it does not say so when it is asked.
    let unsound = processes.iter().filter(|it| it.id != id.0 && will_lose_replicas(it)).count();
    let without_unsound = |&(master, count): &(ServerId, CopyCount)| {
        let backups = count.backups.saturating_sub(u8::try_from(unsound).unwrap_or(u8::MAX));
        (master, CopyCount { backups, ..count })
    };
    let copies = last_copies(id, status, &Vec::from_iter(copies.iter().map(without_unsound)));
    let heartbeat = server.heartbeat.as_ref();
    let saves = !copies.in_memory.is_empty();
    let segments = heartbeat.and_then(|it| it.master).filter(|_| saves).map_or(0, |it| it.segments);
    let frames = heartbeat.and_then(|it| it.backup).unwrap_or_default();
    let cannot_save = process.version.is_some_and(|version| version < ProtocolVersion::V17);
    let obstacle = if process.report.as_ref().is_some_and(|report| report.has_lost_files) {
        Some(StopObstacle::LostDirectory)
    } else if will_lose_replicas(process) {
        Some(StopObstacle::FailedDisk)
    } else if saves && (cannot_save || counted.in_memory.is_empty()) {
        Some(StopObstacle::TooOld)
    } else {
        (frames.frames.saturating_sub(frames.used) < segments).then_some(StopObstacle::NoRoom)
    };
    Some((id, StopForecast { copies, segments, obstacle }))
}

/// Returns the time that the servers may need to save their logs. Fails if one cannot keep a last copy,
/// unless the operator `discards` that data.
pub(super) fn check(
    forecasts: &Forecasts,
    discards: bool,
    output: Printer,
) -> Result<Duration, Failure> {
    let refusal = forecasts.iter().find_map(|(server, forecast)| refusal(*server, forecast));
    if let Some(refusal) = refusal.filter(|_| !discards) {
        return Err(FailureKind::Rejected.with_message(refusal));
    }
    let saving = forecasts.iter().filter(|(_, it)| !it.copies.in_memory.is_empty());
    for (server, _) in saving.filter(|(_, forecast)| forecast.obstacle.is_none()) {
        let text = format!(
            "no running backup has all data of server {server} in a sound directory, so it saves \
             its log in its directory"
        );
        output.warn("last_copy", &text);
    }
    let segments = forecasts.values().map(|forecast| forecast.segments).max();
    Ok(TIME_PER_SEGMENT * segments.unwrap_or(0))
}

fn refusal(server: ServerId, forecast: &StopForecast) -> Option<String> {
    let why = forecast.danger()?;
    Some(match forecast.copies.in_memory.is_empty() {
        false => format!(
            "no running backup has all data of server {server} in a sound directory, and it cannot \
             save its log, because {why}; nothing was stopped. Start another server or make room, and \
             wait until the data is copied. Or pass --discard-data"
        ),
        true => format!(
            "server {server} may have the last copy of {}, and {why}; nothing was stopped. Wait until \
             that data is served and copied again, or pass --discard-data",
            forecast.copies
        ),
    })
}
