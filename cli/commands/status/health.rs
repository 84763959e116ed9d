//! What `status` learns from each process itself: its version, and problems with its files and log.

use std::time::Duration;

use ramkeep_monitor::Process;
use ramkeep_wire::ProtocolVersion;

/// How long `status` waits for a process to report.
pub(crate) const REPORT_PATIENCE: Duration = Duration::from_secs(1);

/// A line for each problem of these processes.
pub(crate) fn warnings(processes: &[Process]) -> String {
    let mut text = String::new();
    for process in processes {
        let Some(report) = &process.report else {
            continue;
        };
        if report.has_lost_files {
            text += &format!(
                "warning: the data directory of {process} was moved, removed or replaced, so a \
                 restart will not find its files: its log says what to do\n"
            );
        }
        if report.dropped_lines > 0 {
            let all = report.dropped_lines;
            let audit = report.dropped_audit_lines;
            text += &format!(
                "warning: {process} has dropped {all} lines of its log, {audit} of them of the \
                 audit: see whether the log's disk is full, or its reader stuck\n"
            );
        }
    }
    text
}

/// A line if an upgrade has begun and is not finished.
pub(crate) fn upgrade(cluster: ProtocolVersion, processes: &[Process]) -> String {
    match processes.iter().filter_map(|one| one.version).max() {
        Some(newest) if newest > cluster => format!(
            "the upgrade from version {cluster} to {newest} is not finished: see `ramkeep upgrade status`\n"
        ),
        _ => String::new(),
    }
}
