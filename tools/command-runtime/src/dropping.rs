//! Explains why a table is not dropped or replaced, and how an operator overrides that.

use ramkeep_wire::ProtocolVersion;
use ramkeep_wire::coordinator::MappedTable;

use crate::CoordinatorClient;
use crate::failure::{Failure, FailureKind};

/// What to tell about a drop that was decided, but has not ended in time.
pub const WAITING_DROP: &str = "the drop may have begun, and then ends as soon as the table's transactions have. \
    Those wait for tablets that are down. To end it at once, repeat the command with --accept-torn-transactions";

/// Whether drops and replacements wait for transactions, and so can be forced. Below version 20, none waits.
#[must_use]
pub fn settles_drops(coordinators: &CoordinatorClient) -> bool {
    coordinators.cluster_version() >= ProtocolVersion::V20
}

/// The refusal to drop a table that has a tablet which is down. `None` if it has none.
#[must_use]
pub fn refusal_to_drop(table: &MappedTable) -> Option<Failure> {
    let down = table.down_tablet()?;
    Some(FailureKind::Unavailable.with_message(format_args!(
        "table {} is left as it is, because its part on server {} is down. A transaction that was committing in \
         this table and in others could survive in the others only in part. Wait for the recovery, which `ramkeep \
         status` shows, or accept that risk with --accept-torn-transactions",
        table.name, down.owner
    )))
}
