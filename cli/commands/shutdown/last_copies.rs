//! Checks that each server can keep its last copies, before anything is stopped (rule `keep-the-last-copy`).

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_command_runtime::{Failure, FailureKind, Printer};
use ramkeep_rpc::Caller;
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, ServerEntry};
use ramkeep_wire::last_copy::LogCopies;
use ramkeep_wire::stop::StopForecast;
use tokio::task::JoinSet;

use super::CHECK_TIMEOUT;
use super::target::{StopTarget, forecast};

/// The time that a slow disk gets to save one segment.
const TIME_PER_SEGMENT: Duration = Duration::from_millis(200);

type Forecasts = BTreeMap<ServerId, StopForecast>;

/// What a stop would do to each server that has answered.
pub(super) async fn forecasts(status: &ClusterStatus, targets: &[StopTarget]) -> Forecasts {
    let mut forecasts = ask_all(targets).await;
    // The servers may not have heard of a crash yet, nor the leader.
    let has_data = |entry: &&ServerEntry| {
        LogCopies::of_crashed(entry).is_some()
            || status.tablets.iter().any(|tablets| tablets.owner == entry.server)
    };
    let masters = status.servers.iter().map(|report| &report.entry).filter(has_data);
    let silent = masters.map(|entry| entry.server).filter(|id| !forecasts.contains_key(id));
    let silent = Vec::from_iter(silent);
    forecasts.values_mut().for_each(|forecast| forecast.add_silent(&silent));
    forecasts
}

/// Asks the servers, which find out their forecasts as their stop will.
async fn ask_all(targets: &[StopTarget]) -> Forecasts {
    let servers =
        targets.iter().filter_map(|it| Some((it.party.as_server()?, it.caller()?.clone())));
    let mut servers: Vec<(ServerId, Caller)> = servers.collect();
    // A server that ends meanwhile may have vouched for others, so those are asked again.
    loop {
        let ask = |(server, caller): (ServerId, Caller)| async move {
            Some((server, forecast(caller, CHECK_TIMEOUT).await?))
        };
        let asking: JoinSet<_> = servers.iter().cloned().map(ask).collect();
        let forecasts = Forecasts::from_iter(asking.join_all().await.into_iter().flatten());
        if forecasts.len() == servers.len() {
            return forecasts;
        }
        servers.retain(|(server, _)| forecasts.contains_key(server));
    }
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
