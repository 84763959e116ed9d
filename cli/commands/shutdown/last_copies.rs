//! Checks that each server without backups can save its log, before anything is stopped.

use std::time::Duration;

use ramkeep_command_runtime::survey::{REPORT_TIMEOUT, query};
use ramkeep_command_runtime::{Failure, FailureKind, Printer};
use ramkeep_monitor::Process;
use ramkeep_monitor::last_copies::without_backups;
use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{ClusterStatus, Heartbeat};
use ramkeep_wire::copies::CopyCount;
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{Party, ProtocolVersion, ServerId};

/// The time that a slow disk gets to save one segment.
const TIME_PER_SEGMENT: Duration = Duration::from_millis(200);

/// Returns the time that the servers may need to save their logs. Fails if one cannot, unless the operator
/// `discards` its data.
pub(super) async fn check(
    status: &ClusterStatus,
    copies: &[(ServerId, CopyCount)],
    identity: &Identity,
    discards: bool,
    output: Printer,
) -> Result<Duration, Failure> {
    let endangered = without_backups(status, copies);
    let mut longest = Duration::ZERO;
    for server in status.servers.iter().filter(|it| endangered.contains(&it.entry.server)) {
        let id = server.entry.server;
        let address = server.entry.addresses.first().cloned().unwrap_or_default();
        let process = query(Party::server(id), address, identity.clone(), REPORT_TIMEOUT).await;
        let heartbeat = server.heartbeat.clone().unwrap_or(Heartbeat::of(id));
        let segments = heartbeat.master.map_or(0, |master| master.segments);
        let what = format!("no running backup has all data of server {id}");
        match obstacle(&process, &heartbeat, segments) {
            None => {
                output.warn("last_copy", &format!("{what}, so it saves its log in its directory"));
            }
            Some(_) if discards => {}
            Some(why) => {
                return Err(FailureKind::Rejected.with_message(format_args!(
                    "{what}, and it cannot save its log, because {why}; nothing was stopped. Start \
                     another server or make room first, or pass --discard-data"
                )));
            }
        }
        longest = longest.max(TIME_PER_SEGMENT * segments);
    }
    Ok(longest)
}

fn obstacle(process: &Process, heartbeat: &Heartbeat, segments: u32) -> Option<&'static str> {
    let free = heartbeat.backup.map_or(0, |backup| backup.frames.saturating_sub(backup.used));
    if process.version.is_some_and(|version| version < ProtocolVersion::V17) {
        Some("its version cannot do that")
    } else if process.report.as_ref().is_some_and(|report| report.has_lost_files) {
        Some("it has lost its directory")
    } else if process.disk().is_some_and(|disk| disk.state == DiskState::Failed) {
        Some("its disk has failed")
    } else {
        (free < segments).then_some("it has too few free frames")
    }
}
