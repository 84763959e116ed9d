//! Explains why a table is not dropped or replaced, and how an operator overrides that.

use ramkeep_wire::coordinator::{MappedTable, TabletState};

use crate::failure::{Failure, FailureKind};

/// What to tell about a drop that was decided, but has not ended in time.
pub const WAITING_DROP: &str = "the drop may have begun, and then ends as soon as the table's transactions have. \
    Those wait for tablets that are down. To end it at once, repeat the command with --accept-torn-transactions";

/// The refusal to drop a table that has a tablet which is down. `None` if it has none.
#[must_use]
pub fn refusal_to_drop(table: &MappedTable) -> Option<Failure> {
    let mut tablets = table.tablets.iter();
    let down =
        tablets.find(|it| matches!(it.state, TabletState::Down | TabletState::Recovering))?;
    Some(FailureKind::Unavailable.with_message(format_args!(
        "table {} is left as it is, because its part on server {} is down. A transaction that was committing in \
         this table and in others could survive in the others only in part. Wait for the recovery, which `ramkeep \
         status` shows, or accept that risk with --accept-torn-transactions",
        table.name, down.owner
    )))
}
