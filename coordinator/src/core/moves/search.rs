//! Asks the masters for the moves that a rescue has lost (SAFETY 63).
//!
//! # Invariants
//! 1. The next move is proposed only when every live master has answered, so none is skipped.
//!
//! # After a rescue
//! Below cluster version 16, a rescue may lose the decision that ended a move, so the new leader
//! asks both masters. The move is committed if either master was notified of the commit. If only
//! the target answers, the move is also committed if the target has everything and received no
//! decision.
//!
//! At version 15, moves need only a majority of coordinators, so a rescue may lose whole moves.
//! Each master remembers its last 16,384. The new leader asks all live masters for the next move
//! that it does not know, settles it as above, and repeats that. Until none is left, no log is
//! recovered or freed.
//!
//! # Limits
//! - If a rescue below version 16 loses a commit and both masters stop before they are asked, the
//!   ranges are recovered from the source's outdated log. `coordinator rescue` warns of that.
//!   Restore a snapshot then.

use std::collections::BTreeMap;

use ramkeep_wire::moves::Move;
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{Micros, MoveId, ServerId};

use crate::command::Command;
use crate::core::effects::{LeaderEffect, Origin};
use crate::core::view::LeaderView;
use crate::limits::ORDER_BACKOFF;
use crate::state::{State, check_found_move};

/// The leader's current round of the search.
#[derive(Debug, Default)]
pub(in crate::core) struct MoveSearch {
    /// The move whose successor is wanted. `None` while there is no round.
    after: Option<MoveId>,
    answers: BTreeMap<ServerId, Option<Move>>,
    /// When the orders, or the proposal, are repeated.
    retry_at: Micros,
}

impl MoveSearch {
    pub(in crate::core) fn due(&self) -> Option<Micros> {
        self.after.map(|_| self.retry_at)
    }

    pub(in crate::core) fn advance(
        &mut self,
        view: &LeaderView<'_>,
        effects: &mut Vec<LeaderEffect>,
    ) {
        let moves = view.state.moves();
        let after = moves.searches_after().filter(|_| moves.open().next().is_none());
        if after != self.after {
            *self = Self { after, ..Self::default() };
        }
        let Some(after) = after.filter(|_| self.retry_at <= view.now) else { return };
        self.retry_at = view.now + ORDER_BACKOFF.min;
        let silent = Vec::from_iter(self.silent(view.state));
        if silent.is_empty() {
            // A later move may pass on the ranges of an earlier one, so the earliest comes first.
            let found = self.answers.values().flatten().min_by_key(|found| found.id).cloned();
            effects.push(LeaderEffect::Propose(Command::MoveFound { after, found }, Origin::Own));
        }
        effects.extend(
            silent
                .into_iter()
                .map(|master| LeaderEffect::Order(master, OrderCommand::NextMove(after))),
        );
    }

    /// Records a master's answer. Returns whether it completes the round.
    pub(in crate::core) fn answered(
        &mut self,
        state: &State,
        master: ServerId,
        after: MoveId,
        found: Option<Move>,
    ) -> bool {
        let found = found.filter(|found| {
            [found.from, found.to].contains(&master)
                && check_found_move(after, found, state.servers()).is_ok()
        });
        let is_complete = self.after == Some(after)
            && self.answers.insert(master, found).is_none()
            && self.silent(state).next().is_none();
        if is_complete {
            self.retry_at = Micros(0);
        }
        is_complete
    }

    fn silent(&self, state: &State) -> impl Iterator<Item = ServerId> {
        let live = state.servers().live().filter(|(_, server)| server.roles.master);
        live.map(|(id, _)| id).filter(|id| !self.answers.contains_key(id))
    }
}
