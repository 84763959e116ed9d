//! `ramkeep status`: the state of the cluster.

mod json;
mod prometheus;
mod server;
mod text;

pub(crate) use text::recoveries;

use clap::Args;
use ramkeep_rpc::Address;
use ramkeep_wire::coordinator::{Answer, CleaningStats, ClusterStatus, MasterStats, Request};
use serde_json::Value;

use crate::connect::ConnectArgs;
use crate::coordinators::CoordinatorClient;
use crate::failure::Failure;
use crate::output::Printer;
use crate::runtime;

/// Flags of `status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct StatusArgs {
    /// Ask this server itself, not the coordinator
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) server: Option<Address>,
    /// As text for Prometheus
    #[arg(long, conflicts_with = "server")]
    pub(crate) prometheus: bool,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

/// The warning for a cluster that runs with `--insecure`.
const INSECURE: &str =
    "INSECURE: whoever reaches its processes may read, change and remove everything\n";

/// Asks the coordinator, or one server, and prints the answer.
pub(crate) fn run(args: &StatusArgs, output: Printer) -> Result<(), Failure> {
    if args.prometheus && output.is_json() {
        return Err(Failure::usage(
            "--prometheus is a format of its own: leave --json out",
        ));
    }
    // Only an insecure cluster answers an insecure client.
    let insecure = args.connect.credentials.insecure;
    let warning = if insecure { INSECURE } else { "" };
    let line = |text: &str, mut json: Value| {
        json["insecure"] = insecure.into();
        output.line(format_args!("{warning}{}", text.trim_end()), &json)
    };
    if let Some(address) = &args.server {
        let identity = args.connect.credentials.identity()?;
        let asked = server::ask(address, &identity, args.connect.deadline);
        let status = runtime::current_thread()?.block_on(asked)?;
        return Ok(line(&server::text(&status), server::json(&status))?);
    }
    let coordinators = CoordinatorClient::of(&args.connect)?;
    let response = runtime::current_thread()?.block_on(coordinators.ask(&Request::Status))?;
    let Answer::Status(status) = &response.answer else {
        return Err(Failure::new(
            "the coordinator's answer to a status request makes no sense",
        ));
    };
    if args.prometheus {
        let text = prometheus::status(status, response.ballot).map_err(Failure::new)?;
        return Ok(output.line(text.trim_end(), &Value::Null)?);
    }
    let text = text::status(status, response.ballot);
    Ok(line(&text, json::status(status, response.ballot))?)
}

/// Bytes per object in addition to its key and value, including the index.
fn overhead_per_object(stats: &MasterStats) -> Option<f64> {
    let above = (stats.live + stats.index).saturating_sub(stats.payload);
    (stats.objects > 0).then(|| above as f64 / stats.objects as f64)
}

/// Bytes copied by the cleaner for each byte written.
fn write_cost(stats: &CleaningStats) -> f64 {
    stats.relocated as f64 / stats.written.max(1) as f64
}

/// The frames needed to replicate all memory of all masters. Use exceeds this only briefly.
pub(crate) fn frames_bound(status: &ClusterStatus) -> u64 {
    let masters = status.servers.iter();
    let masters = masters.filter_map(|one| one.heartbeat.as_ref()?.master);
    let segments = masters.map(|one| one.memory / u64::from(status.settings.segment_size));
    segments.sum::<u64>() * u64::from(status.settings.replicas)
}

/// The sum over all masters.
fn total(all: impl Iterator<Item = MasterStats>) -> MasterStats {
    all.fold(MasterStats::default(), MasterStats::and)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overhead_is_what_is_neither_key_nor_value() {
        let one = MasterStats {
            live: 1_500,
            index: 100,
            payload: 1_200,
            objects: 10,
            ..<_>::default()
        };
        assert_eq!(overhead_per_object(&one), Some(40.0));
        assert_eq!(
            overhead_per_object(&total([one, one].into_iter())),
            Some(40.0)
        );
        assert_eq!(overhead_per_object(&MasterStats::default()), None);
    }
}
