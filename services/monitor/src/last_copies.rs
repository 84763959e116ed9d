//! The last copies that a server holds, by the leader's reports.

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::ClusterStatus;
use ramkeep_wire::copies::CopyCount;
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::last_copy::{LastCopies, LogCopies};

use crate::Process;

/// Whether a backup reports that its directory is lost, or that its disk has failed.
pub fn will_lose_replicas(process: &Process) -> bool {
    let has_lost_files = process.report.as_ref().is_some_and(|report| report.has_lost_files);
    process.disk().is_some_and(|disk| has_lost_files || disk.state == DiskState::Failed)
}

/// The last copies on a server. `copies` are the counts of the live masters.
pub fn last_copies(
    server: ServerId,
    status: &ClusterStatus,
    copies: &[(ServerId, CopyCount)],
) -> LastCopies {
    let crashed = status.servers.iter().filter_map(|report| LogCopies::of_crashed(&report.entry));
    let has_data = status.tablets.iter().any(|tablets| tablets.owner == server);
    let own = copies.iter().filter(|(master, _)| *master == server && has_data);
    let own = own.map(|&(master, count)| LogCopies {
        master,
        is_running: true,
        backups: count.backups.into(),
    });
    LastCopies::on(&[server], crashed.chain(own))
}

/// The servers whose memory has the only copy of a part of their log.
pub fn without_backups(status: &ClusterStatus, copies: &[(ServerId, CopyCount)]) -> Vec<ServerId> {
    let bare = copies.chunks(1).filter(|own| own[0].1.backups == 0);
    bare.flat_map(|own| last_copies(own[0].0, status, own).in_memory).collect()
}
