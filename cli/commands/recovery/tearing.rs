//! Warns if accepting a loss can *tear* a transaction: keep some of its changes, and lose others.
//!
//! # Invariants
//! 1. A commit waits until its locks are synced, but not for a slow, failed or missing disk. Only the
//!    crashed master knew of such a disk. So any absent backup may have the only synced copy, and a
//!    power loss is known to tear nothing only if none is absent (rule `sync-each-commit-step`).

use ramkeep_command_runtime::Printer;
use ramkeep_monitor::recoveries::absent_backups_text;
use ramkeep_wire::ProtocolVersion;
use ramkeep_wire::coordinator::{ClusterStatus, PowerLoss};

/// Why accepting these losses may tear a transaction. `None` if it cannot. `opened` is set if the logs were written at
/// a cluster version whose commits did not wait for the disks.
pub(super) fn cause(
    losses: &[PowerLoss],
    status: &ClusterStatus,
    opened: Option<ProtocolVersion>,
) -> Option<String> {
    let unsynced = opened.filter(|_| !losses.is_empty()).map(|version| {
        format!(
            "the logs are of cluster version {version}, whose commits did not wait for the disks"
        )
    });
    absent_backups_text(losses, status).or(unsynced)
}

pub(super) fn warn(cause: &str, output: Printer) {
    let text = format!(
        "a transaction may have lost only some of its changes: {cause}; check what your programs \
         keep consistent, or restore a snapshot"
    );
    output.warn("torn_transactions", &text);
}
