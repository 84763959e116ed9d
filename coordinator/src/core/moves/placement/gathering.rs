//! Brings each *group* of tables to one master, its *home*. The tables that lie together are one group,
//! and every other kept table is a group of its own.

use ramkeep_wire::TableId;
use ramkeep_wire::moves::MAX_MOVED_RANGES;

use super::kept::{KeptTables, tablets_of};
use crate::command::Command;
use crate::core::moves::by_bytes::MasterFill;
use crate::state::{State, grant};

/// The master that has most of a group's bytes, so that the fewest must move.
pub(super) fn home_of<'a>(
    kept: &KeptTables,
    group: &[TableId],
    fills: &'a [MasterFill],
) -> Option<&'a MasterFill> {
    fills.iter().filter(|master| !master.drains).max_by_key(|master| {
        let is_owner = group.iter().any(|table| kept.is_on(master.server, *table));
        (kept.bytes_on(master.server, group), is_owner, master.stats.room)
    })
}

/// The move that takes one master's ranges of a group to its home.
pub(super) fn next_move(kept: &KeptTables, state: &State, fills: &[MasterFill]) -> Option<Command> {
    kept.groups_to_gather().find_map(|group| {
        let home = home_of(kept, group, fills)?;
        let from = tablets_of(state, group).map(|tablet| tablet.owner).find(|owner| {
            *owner != home.server && kept.bytes_on(*owner, group) < home.headroom()
        })?;
        let leaving = tablets_of(state, group).filter(|tablet| tablet.owner == from);
        let ranges = leaving.map(grant).take(MAX_MOVED_RANGES).collect();
        Some(Command::BeginMove { ranges, from, to: home.server })
    })
}
