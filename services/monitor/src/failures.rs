//! The failing links and servers: their names, and their JSON.

use ramkeep_wire::ServerId;
use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{
    ClusterStatus, FailureReport, ServerEntry, ServerReport, ServerState,
};
use serde_json::{Value, json};

use crate::shell_words::quote;

/// Adds their fields to the JSON of a cluster's status.
pub fn add_json(json: &mut Value, status: &ClusterStatus, failures: &FailureReport) {
    let links = failures.links.iter().map(|link| {
        json!({
            "from": link.from.map(|server| server.0),
            "from_address": link.from.and_then(|server| address(status, server)),
            "to": link.to.0,
            "to_address": address(status, link.to),
            "for_us": link.for_us,
        })
    });
    let backed_off = failures.backed_off.iter().map(|entry| {
        json!({
            "server": entry.server.0,
            "address": address(status, entry.server),
            "failures": entry.failures,
            "left_us": entry.left_us,
        })
    });
    json["failing_links"] = links.collect();
    json["cut_obstacle"] = failures.obstacle.clone().into();
    json["probation"] = failures.probation.iter().map(|server| server.0).collect();
    json["backed_off"] = backed_off.collect();
}

/// Adds the results of the leader's checkups to the JSON of a cluster's status.
pub fn add_checkups_json(json: &mut Value, report: &CheckupReport) {
    let excluded = report.excluded.iter().map(|(id, why)| json!({ "server": id.0, "reason": why }));
    let clocks = report.clocks.iter().map(|(id, us)| json!({ "server": id.0, "ahead_us": us }));
    let journals =
        report.journals.iter().map(|(id, us)| json!({ "coordinator": id.0, "for_us": us }));
    json["excluded"] = excluded.collect();
    json["wrong_clocks"] = clocks.collect();
    json["hung_journals"] = journals.collect();
}

/// Adds the directories of the crashed servers to the JSON of a cluster's status.
pub fn add_directories_json(json: &mut Value, directories: &[(ServerId, String)]) {
    for server in json["servers"].as_array_mut().into_iter().flatten() {
        let id = server["id"].as_u64().map(ServerId);
        server["directory"] = id.and_then(|id| directory(directories, id)).into();
    }
}

/// A server with its address, as in "server 2 (10.0.0.2:7110)".
pub(crate) fn named(status: &ClusterStatus, server: ServerId) -> String {
    match address(status, server) {
        Some(address) => format!("server {server} ({address})"),
        None => format!("server {server}"),
    }
}

/// The directory of a crashed server, if the coordinators know it.
fn directory(directories: &[(ServerId, String)], server: ServerId) -> Option<&str> {
    directories.iter().find(|(owner, _)| *owner == server).map(|(_, path)| path.as_str())
}

/// As [`named`], but with a crashed server's directory: "server 2 (10.0.0.2:7110, directory /srv/ramkeep)".
pub(crate) fn named_with_directory(
    status: &ClusterStatus,
    directories: &[(ServerId, String)],
    server: ServerId,
) -> String {
    match address(status, server).zip(directory(directories, server)) {
        Some((address, path)) => format!("server {server} ({address}, directory {})", quote(path)),
        None => named(status, server),
    }
}

/// The crashed servers whose directories and addresses no later server has taken, the newest first.
pub(crate) fn without_successor(status: &ClusterStatus) -> impl Iterator<Item = &ServerReport> {
    let has_successor = |dead: &ServerEntry| {
        let all = status.servers.iter().map(|report| &report.entry);
        let mut later = all.filter(|entry| entry.server > dead.server);
        later.any(|entry| entry.replaces == Some(dead.server) || entry.addresses == dead.addresses)
    };
    let all = status.servers.iter().rev();
    all.filter(move |it| it.entry.state == ServerState::Crashed && !has_successor(&it.entry))
}

/// The first address of a listed server.
pub(crate) fn address(status: &ClusterStatus, server: ServerId) -> Option<&String> {
    status.servers.iter().find(|report| report.entry.server == server)?.entry.addresses.first()
}
