//! Waits until the restored objects would outlive a power failure. The coordinators sync a rename
//! and a drop at once, so a table that got its name earlier could come back empty.

use std::time::{Duration, Instant};

use ramkeep_command_runtime::Failure;
use ramkeep_command_runtime::survey::{failures, survey};
use ramkeep_monitor::Process;
use ramkeep_wire::disk::{DiskReport, DiskState};

use super::TargetCluster;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a server's report in one poll.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns when the backups have synced all that was acknowledged before this call. A server that
/// does not answer is waited for until it is declared crashed.
pub(super) async fn until_synced(target: &TargetCluster<'_>) -> Result<(), Failure> {
    let _step = target.observer.step("waiting for the backups to sync their disks");
    let began = Instant::now();
    let identity = target.connect.credentials.identity()?;
    loop {
        let mut status = target.coordinators.status().await?;
        // A server on probation gets no replicas, and may be out of reach for long.
        let probation = failures(&target.coordinators).await?.probation;
        status.servers.retain(|server| !probation.contains(&server.entry.server));
        // Taken before the survey, so that a slow answer cannot make a disk look synced.
        let age = began.elapsed();
        let processes = survey(&status, &identity, SURVEY_TIMEOUT).await;
        let redundancy = target.coordinators.redundancy().await?;
        if are_synced(&processes, age, redundancy.of_recent_writes.into()) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether all writes older than `age` are synced. Slow disks are not waited for while each segment
/// has a copy on another.
fn are_synced(processes: &[Process], age: Duration, replicas: usize) -> bool {
    let servers = || processes.iter().filter(|process| process.role == "server");
    let is_behind = |disk: &&DiskReport| {
        disk.state != DiskState::Failed && Duration::from_micros(disk.lag_us) > age
    };
    let behind: Vec<_> = servers().filter_map(Process::disk).filter(is_behind).collect();
    servers().all(|server| server.report.is_some())
        && behind.len() < replicas.max(1)
        && behind.iter().all(|disk| disk.state == DiskState::Slow)
}
