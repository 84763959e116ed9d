//! Formats the progress of moves and drains.

use ramkeep_command_runtime::Size;
use ramkeep_command_runtime::output::printable;
use ramkeep_monitor::adoptions::adopted;
use ramkeep_monitor::work_left::WorkLeft;
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, ShortageKind};
use ramkeep_wire::moves::{Balancing, MovesReport};
use serde_json::{Value, json};

use super::move_json;

/// Describes why a draining server cannot be stopped yet. `None` if it is drained.
pub(super) fn remains(
    server: ServerId,
    status: &ClusterStatus,
    moves: &MovesReport,
) -> Option<String> {
    let tablets = status.tablets.iter().filter(|group| group.owner == server);
    let tablets: usize = tablets.map(|group| group.count).sum();
    let found = status.servers.iter().find(|report| report.entry.server == server);
    let Some(heartbeat) = found.and_then(|report| report.heartbeat.as_ref()) else {
        return Some("it has not reported yet".to_owned());
    };
    let replicas = heartbeat.backup.map_or(0, |backup| backup.used);
    let mut open = moves.moves.iter().filter(|report| !report.is_closed);
    if tablets > 0 || replicas > 0 {
        let mut now = status.shortages.iter().filter(|shortage| shortage.is_now);
        let why = match replicas > 0 && now.any(|shortage| shortage.kind != ShortageKind::Memory) {
            true => "; the other backups lack room for them, see `ramkeep status`",
            false if adopted(status).next().is_some() => {
                "; a standby must first copy the data of a crashed master, see `ramkeep status`"
            }
            false => "",
        };
        Some(format!("tablets left: {tablets}, replicas left: {replicas}{why}"))
    } else if open.any(|report| report.what.from == server || report.what.to == server) {
        Some("its last move is ending".to_owned())
    } else if !status.recoveries.is_empty() {
        Some("a recovery is under way".to_owned())
    } else {
        None
    }
}

/// Puts the bytes and the time that are left in front of what [`remains`].
pub(super) fn with_work(work: Option<WorkLeft>, remains: &str) -> String {
    work.map(|work| format!("{work}; ")).unwrap_or_default() + remains
}

/// A line for each drain and each open move. The last line says why no further move can begin, if
/// that is so.
pub(crate) fn text(status: &ClusterStatus, report: &MovesReport) -> String {
    let drains = report.draining.iter().map(|server| match remains(*server, status, report) {
        Some(left) => {
            let work = WorkLeft::of_drain(*server, status, report);
            format!("Draining: server {server} ({})\n", with_work(work, &left))
        }
        None => format!("Draining: server {server} is drained, and can be stopped\n"),
    });
    let open = report.moves.iter().filter(|entry| !entry.is_closed).map(|entry| {
        let from = entry.what.from;
        let to = entry.what.to;
        let sent = Size(entry.bytes);
        format!("Moving: from server {from} to server {to}, {sent} so far\n")
    });
    let obstacle = report.obstacle.iter();
    let obstacle = obstacle.map(|why| format!("Moves wait: {}\n", printable(why)));
    drains.chain(open).chain(obstacle).collect()
}

/// The drains and moves as JSON, with the setting and the last moves.
pub(crate) fn json(status: &ClusterStatus, report: &MovesReport) -> Value {
    let drain = |server: &ServerId| {
        let left = remains(*server, status, report);
        let work = WorkLeft::of_drain(*server, status, report).filter(|_| left.is_some());
        json!({ "server": server.0, "drained": left.is_none(), "remains": left, "left": work.unwrap_or(WorkLeft::NONE).json() })
    };
    let rate = |(server, rate): &(ServerId, u64)| json!({ "server": server.0, "per_second": rate });
    json!({
        "balancing": report.balancing != Balancing::Off,
        "once": report.balancing == Balancing::Once,
        "even": report.is_even,
        "obstacle": report.obstacle,
        "draining": Vec::from_iter(report.draining.iter().map(drain)),
        "moves": Vec::from_iter(report.moves.iter().map(move_json)),
        "operations": Vec::from_iter(report.rates.iter().map(rate)),
    })
}
