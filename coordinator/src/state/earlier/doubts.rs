//! Replays how an earlier release has settled a rescue without mirrors.
//!
//! Such a rescue could lose decisions on which servers had acted. So its image had *doubts*, and its leader asked the
//! servers what had happened:
//!
//! | doubt | settled by |
//! |---|---|
//! | a move that was copying may have ended | `EndMove` |
//! | whole moves may be lost, which a *search* finds one by one | `MoveFound` |
//! | a standby may have taken over from a master | `AdoptionFound`, or the recovery of that master |
//!
//! Until then, the logs in question were neither recovered nor freed. This build cannot ask those questions, so it
//! refuses to run a state that [still has a doubt](State::has_unsettled_rescue).

use std::collections::BTreeSet;

use ramkeep_wire::coordinator::{Refused, Tablet, TabletState};
use ramkeep_wire::moves::{Move, MoveReport, MoveStage};
use ramkeep_wire::order::LostTablet;
use ramkeep_wire::{LogPosition, MoveId, ServerId};
use serde::{Deserialize, Serialize};

use super::HAS_STANDBYS_FROM;
use crate::command::{Applied, Command, CommandOutcome};
use crate::state::moves::{MovedTables, check_source, merged, with_owner};
use crate::state::{
    Adoption, Changed, Moves, Servers, State, Tables, check_ranges, grant, invalid,
};

/// The moves whose end a rescue may have lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct DoubtedMoves {
    pub(super) ids: BTreeSet<MoveId>,
    /// During the search, the last move that is known. It is a later part of the image.
    #[serde(skip)]
    pub(in crate::state) search: Option<MoveId>,
}

impl DoubtedMoves {
    /// Whether only `EndMove` may end this move.
    pub(in crate::state) fn has(&self, id: MoveId) -> bool {
        self.ids.contains(&id)
    }
}

impl Moves {
    fn doubted(&self) -> impl Iterator<Item = &Move> {
        self.open().filter(|open| self.doubts.has(open.id))
    }

    /// Whether the map may be wrong about what is in this master's log.
    pub(in crate::state) fn doubts(&self, master: ServerId) -> bool {
        self.doubts.search.is_some()
            || self.doubted().any(|open| open.from == master || open.to == master)
    }

    /// Refuses while a move that `these` selects is in doubt, or may yet be found.
    pub(in crate::state) fn check_undoubted(
        &self,
        these: impl Fn(&Move) -> bool,
    ) -> Result<(), Refused> {
        if self.doubts.search.is_some() || self.doubted().any(these) {
            let why = "a move of this table is being settled after a rescue; try again";
            return Err(Refused::Limit(why.into()));
        }
        Ok(())
    }

    /// Puts the next move that a rescue has lost in doubt. `None` ends the search.
    fn continue_search(
        &mut self,
        after: MoveId,
        found: Option<&Move>,
        servers: &Servers,
    ) -> Result<(), Refused> {
        // Each move changes the map for the next, so the previous one must be closed.
        if self.doubts.search != Some(after) || !self.open.is_empty() {
            return Err(Refused::Unknown);
        }
        if let Some(found) = found {
            check_found_move(after, found, servers)?;
            let what = Move { stage: MoveStage::Copying, ranges: merged(&found.ranges), ..*found };
            self.open.insert(found.id, MoveReport { what, is_closed: false, bytes: 0, why: None });
            self.doubts.ids.insert(found.id);
        }
        self.doubts.search = found.map(|found| found.id);
        Ok(())
    }
}

impl State {
    /// Whether a rescue without mirrors has left a doubt.
    pub(crate) fn has_unsettled_rescue(&self) -> bool {
        planted::hook!(OPEN_UNSETTLED_RESCUE => return false);
        self.moves.doubts.search.is_some()
            || self.moves.doubted().next().is_some()
            || self.servers.iter().any(|(id, _)| self.predates_rescue_without_mirrors(id))
    }

    /// Whether a master's log is from before such a rescue, and is not recovered yet. A rescue that has mirrors
    /// begins an era.
    fn predates_rescue_without_mirrors(&self, master: ServerId) -> bool {
        self.recoveries.may_be_forgotten(master)
            && self.lineage.ended.is_empty()
            && self.replicas() > 0
    }

    /// Whether a master may have had a part in a takeover that a rescue has lost.
    pub(in crate::state) fn may_hide_takeover(&self, master: ServerId) -> bool {
        self.version >= HAS_STANDBYS_FROM && self.predates_rescue_without_mirrors(master)
    }

    /// Applies a command that settles a doubt. Returns `None` for any other.
    pub(super) fn settle_doubt(&mut self, command: &Command) -> Option<CommandOutcome> {
        let changed = match *command {
            Command::AdoptionFound { master, by, takeover } => {
                self.adoption_found(master, by, takeover)
            }
            Command::MoveFound { after, ref found } => {
                self.move_found(after, found.as_ref()).map(|()| Changed::Nothing)
            }
            Command::EndMove { id, ref outcome } => {
                let doubted = self.moves.doubted().find(|open| open.id == id)?.clone();
                return Some(self.end_doubted_move(&doubted, outcome));
            }
            _ => return None,
        };
        Some(changed.map(|changed| {
            self.announce(changed);
            Applied::Done
        }))
    }

    fn end_doubted_move(
        &mut self,
        doubted: &Move,
        outcome: &Result<(LogPosition, u64), String>,
    ) -> CommandOutcome {
        let Self { moves, servers, tables, .. } = self;
        let is_found = moves.doubts.search.is_some();
        let state =
            servers.live_server(doubted.to).map_or(TabletState::Down, |_| TabletState::Normal);
        moves.doubts.ids.remove(&doubted.id);
        let committed = moves.end_with(doubted.id, outcome, tables, |what, takeover, tables| {
            tablets_after_lost_commit(what, takeover, state, is_found, tables)
        })?;
        self.announce(committed);
        // The doubt has held back the recoveries of both masters.
        self.settle_recovery(doubted.from);
        self.settle_recovery(doubted.to);
        Ok(Applied::Done)
    }

    /// Puts a move that the rescue has lost in doubt, or ends the search.
    fn move_found(&mut self, after: MoveId, found: Option<&Move>) -> Result<(), Refused> {
        self.moves.continue_search(after, found, &self.servers)?;
        let Some(found) = found else {
            // The log of a server that is not fenced yet may still hide a takeover.
            let fenced = self.servers.iter().filter(|(_, server)| server.fenced);
            for server in Vec::from_iter(fenced.map(|(id, _)| id)) {
                self.settle_recovery(server);
            }
            return Ok(());
        };
        // A plan names tablets that the move may split.
        let is_moved = |lost: &&Tablet| {
            let mut ranges = found.ranges.iter().filter(|range| range.table == lost.table);
            ranges.any(|range| range.first <= lost.last && lost.first <= range.last)
        };
        for master in
            BTreeSet::from_iter(self.tables.lost().filter(is_moved).map(|lost| lost.owner))
        {
            self.give_up_plan(master);
        }
        // The target may come to own tablets, so it must be listed as ready or as crashed.
        if self.servers.by_id(found.to).is_some() {
            // A crashed target stays as it is.
            let _ = self.server_ready(found.to);
        } else {
            self.servers.list_unknown(found.to, self.list_version);
            self.crash(found.to);
        }
        Ok(())
    }

    fn adoption_found(
        &mut self,
        master: ServerId,
        by: ServerId,
        takeover: LogPosition,
    ) -> Result<Changed, Refused> {
        self.servers.check_crashed(master)?;
        self.servers.check_crashed(by)?;
        let lost = self.tables.lost().filter(|tablet| tablet.owner == master);
        let tablets = Vec::from_iter(
            lost.map(|tablet| LostTablet { range: grant(tablet), takeover: tablet.takeover }),
        );
        let is_freed = self.servers.by_id(by).is_none_or(|standby| standby.recovered);
        if tablets.is_empty() || is_freed || by == master {
            return Err(Refused::Invalid(format!("server {master} or server {by} is recovered")));
        }
        self.give_up_plan(master);
        self.give_up_plan(by);
        self.tables.edit(tablets.iter().map(|lost| lost.range.table).collect(), |tablet| {
            if tablet.owner == master {
                tablet.owner = by;
                tablet.takeover = takeover;
            }
        });
        self.begin_adoption(by, Adoption { master, tablets, takeover });
        self.settle_recovery(master);
        Ok(Changed::Map)
    }
}

/// The tablets after a commit that a rescue has lost. The commit has happened, whatever has become of the masters
/// and the limits. If the search has found the move, the rescue may also have lost its table, or the recovery that
/// gave the ranges to its source.
fn tablets_after_lost_commit(
    what: &Move,
    takeover: LogPosition,
    state: TabletState,
    is_found: bool,
    tables: &Tables,
) -> Result<MovedTables, Refused> {
    let mut after = Vec::new();
    for ranges in what.ranges.chunk_by(|range, other| range.table == other.table) {
        let record = tables.by_id(ranges[0].table);
        if is_found && record.is_none_or(|record| record.dropping.is_some()) {
            continue;
        }
        let table = &record.ok_or(Refused::NoSuchTable)?.table;
        if !is_found {
            check_source(what.from, ranges, table)?;
        }
        after.push((table.table, with_owner(&table.tablets, ranges, what.to, takeover, state)));
    }
    Ok(after)
}

/// Checks that lost coordinators can have begun the move that a master has reported.
fn check_found_move(after: MoveId, found: &Move, servers: &Servers) -> Result<(), Refused> {
    check_ranges(&found.ranges)?;
    let target = servers.by_id(found.to);
    let is_possible = after < found.id
        && found.from != found.to
        && servers.was_issued(found.to)
        && target.is_none_or(|target| target.roles.master && !target.recovered);
    if is_possible {
        Ok(())
    } else {
        Err(invalid(format!("move {} cannot have happened", found.id)))
    }
}
