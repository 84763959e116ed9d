//! Merges neighbouring tablets of one master.
//!
//! # Invariants
//! 1. A merged tablet has the lowest takeover of its parts. The owner has checked that its log has
//!    nothing stale of the other parts after that (rule `new-takeover-per-move`).
//! 2. That check holds only for parts that have stayed with the owner since.

use ramkeep_wire::coordinator::{Tablet, TabletState};
use ramkeep_wire::order::RecoveredTablet;
use ramkeep_wire::{LogPosition, ServerId};

use super::Tables;

pub(super) fn merge(
    tables: &mut Tables,
    owner: ServerId,
    merged: &[RecoveredTablet],
    at: LogPosition,
) {
    // A part that left and came back after the owner's check has a takeover from `at` on.
    let has_stayed = |part: &Tablet| {
        let is_old = part.takeover < at;
        planted::hook!(MERGE_LATE => let is_old = true);
        (part.owner, part.state) == (owner, TabletState::Normal) && is_old
    };
    for &RecoveredTablet { range, takeover } in merged {
        let Some(record) = tables.by_id(range.table) else {
            continue;
        };
        let all = &record.table.tablets;
        let start = all.partition_point(|tablet| tablet.last < range.first);
        let end = all.partition_point(|tablet| tablet.first <= range.last);
        if let Some(parts @ [first, .., last]) = all.get(start..end)
            && (first.first, last.last) == (range.first, range.last)
            && parts.iter().all(has_stayed)
            && parts.iter().map(|part| part.takeover).min() == Some(takeover)
        {
            let mut tablets = all.clone();
            let joined = Tablet { last: range.last, takeover, ..*first };
            tablets.splice(start..end, [joined]);
            tables.set_tablets(range.table, tablets);
        }
    }
}
