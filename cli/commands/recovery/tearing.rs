//! Tells the operator if accepting a loss can *tear* a transaction: keep some of its changes, and lose others.
//!
//! # Invariants
//! 1. A commit waits until its locks are synced, but not for a slow, failed or missing disk. Only the
//!    crashed master knew of such a disk. So any absent backup may have the only synced copy, and a
//!    power loss is known to tear nothing only if none is absent (rule `sync-each-commit-step`).

use ramkeep_command_runtime::coordinators::PowerLosses;
use ramkeep_command_runtime::{Failure, FailureKind, Printer};
use ramkeep_monitor::recoveries::{
    ACCEPT_POWER_LOSS, absent_backups, absent_backups_text, accept_command,
};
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

/// Fails if some losses were left for the operator to accept by name, and gives the commands that do so.
pub(super) fn refuse(left: &PowerLosses, status: &ClusterStatus) -> Result<(), Failure> {
    let Some(cause) = cause(&left.losses, status, left.opened) else {
        return Ok(());
    };
    let commands = if left.opened.is_some() {
        let command = |loss: &PowerLoss| accept_command(loss.accept.master, &loss.accept.loss);
        Vec::from_iter(left.losses.iter().map(command)).join("; ")
    } else {
        let absent = Vec::from_iter(absent_backups(&left.losses).iter().map(ToString::to_string));
        format!("{ACCEPT_POWER_LOSS} --dead {}", absent.join(","))
    };
    Err(FailureKind::Unavailable.with_message(format_args!(
        "some tablets stay down, because a transaction may lose only some of its changes: {cause}. Start every \
         server that can return, and run this again. To accept torn transactions instead, run: {commands}"
    )))
}

pub(super) fn warn(cause: &str, output: Printer) {
    let text = format!(
        "a transaction may have lost only some of its changes: {cause}; check what your programs \
         keep consistent, or restore a snapshot"
    );
    output.warn("torn_transactions", &text);
}
