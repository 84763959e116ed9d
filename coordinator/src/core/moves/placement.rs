//! Builds the commands that set a table's *placement*: kept on one master, spreading, or spread
//! (`docs/design/placement.md`).

use ramkeep_wire::moves::MAX_MOVED_RANGES;
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{MoveId, TableId};

use super::fills::{Fills, MasterFill};
use crate::command::{Command, Principal};
use crate::core::view::LeaderView;
use crate::state::State;

/// The command that creates a table. The table begins on one master, unless memory is tight: there might then
/// be no room to spread it later, so it begins spread.
pub(in crate::core) fn creation(view: &LeaderView<'_>, name: String, by: Principal) -> Command {
    let fills = Fills::reported(view);
    // A master that holds an absent master's data is full only until that master returns. So while a master
    // is absent, memory must also be tight in the whole cluster.
    let is_whole = fills.absent.is_empty() && view.state.adoptions().next().is_none();
    let lacks_room =
        fills.staying().any(MasterFill::is_tight) && (is_whole || fills.is_whole_cluster_tight());
    if lacks_room {
        Command::CreateTable { name, by }
    } else {
        Command::CreateOnOneMaster { name, by }
    }
}

/// The command for `table together` or `table spread`.
pub(in crate::core) fn on_request(name: String, is_together: bool, by: Principal) -> Command {
    if is_together {
        Command::SetTogether { name, is_together, by }
    } else {
        Command::SpreadTable { name, by }
    }
}

/// The command that marks the tables of an operator's move as moved by hand, so that the planner does not
/// undo the move.
pub(in crate::core) fn after_manual_move(state: &State, id: MoveId) -> Option<Command> {
    let ranges = &state.moves().open().find(|open| open.id == id)?.ranges;
    let mut tables = Vec::from_iter(ranges.iter().map(|range| range.table));
    tables.dedup();
    let placement = Placement::Spread(SpreadCause::Moved);
    Some(Command::SetPlacement { tables, placement })
}

/// The command by which tables begin or end their spread.
pub(super) fn change(
    state: &State,
    mut tables: Vec<TableId>,
    placement: Placement,
) -> Option<Command> {
    tables.truncate(MAX_MOVED_RANGES);
    let name = &state.table(*tables.first()?)?.table.name;
    if let Placement::Spreading(cause) = placement {
        let others = tables.len() - 1;
        tracing::info!(table = name, others, why = cause.explanation(), "a table spreads");
    }
    Some(Command::SetPlacement { tables, placement })
}
