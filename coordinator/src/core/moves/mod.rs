//! Moves tablets between live masters. The *planner* decides which moves should begin, and this file drives each
//! open move to its end (`docs/design/placement.md`, `docs/design/moves.md`). Only the leader runs this code.
//!
//! # Terms
//! A table is cut into tablets by key hash. A move takes *ranges* of key hashes from a *source* to a *target*.
//!
//! - A *kept* table belongs whole on one master, because a client's batch then needs only one message. New
//!   tables are normally kept. An operator can keep several tables *together*, on the same master.
//! - A *spread* table belongs on all masters. A kept table spreads when it is too large or too busy for one
//!   master, or when memory is tight on all masters (`layout/outgrown.rs`), and the planner never undoes
//!   that. It is *spreading* until every master has a part.
//! - A master's *part* of a table is all of the table's tablets that the master owns. The *width* of a part or
//!   a range is its number of key hashes.
//! - A master's *fillable* bytes are the memory that moves could fill if the master were empty.
//! - A master's *share* is what the master should have. Its share of a spread table is in proportion to its
//!   fillable bytes. A part is *even* if it differs from the share by no more than a *tolerance*.
//! - A master's *move budget* is the bytes that one move may add to it at present.
//! - A master is *pressed* if it is the source of a spread, or if a move from it is due while it is too full
//!   to have a move budget itself. Its writers could then fill it before the move has run. A pressed master
//!   slows inserts down, and lets writers wait for memory instead of refusing them.
//! - An *evacuation* takes data off a master that cannot hold it: a master that is being drained, or an
//!   *overfull* standby, which has taken over more of a crashed master's data than fits in its memory.
//!
//! # Where to begin
//! 1. `thresholds.rs` opens with an example that goes from sizes to moves, and has the planner's constants.
//! 2. `Planner::check` in `planner.rs` is the loop: it collects reports, makes a plan, and begins moves.
//! 3. `layout/mod.rs` makes the plan. Its three steps are `parts.rs`, `homes.rs` and `outgrown.rs`.
//! 4. `priorities.rs` chooses among the moves that are due, and `rounds.rs` begins them.
//!
//! The other files each add one input or one special case, and `planner.rs` lists them.
//!
//! # Driving an open move
//! The two masters copy the data between themselves. The leader polls both by repeating an order, and proposes
//! the move's next stage to the coordinators:
//!
//! ```text
//! stage       the leader waits for                                    and then proposes
//! Copying     `Moved` from the target, or `CannotMove` from either    EndMove, which commits or aborts
//! Committed   `Done` from both masters                                CloseMove
//! Aborted     `Done` from both masters                                CloseMove
//! ```

mod absence;
mod departed;
mod evacuation;
mod fills;
mod handback;
mod layout;
mod load;
mod merging;
pub(super) mod placement;
mod planner;
mod priorities;
mod retries;
mod rounds;
mod sizes;
mod thresholds;

use std::collections::BTreeMap;

use ramkeep_wire::moves::{Move, MoveReport, MoveStage};
use ramkeep_wire::order::{OrderCommand, OrderReply};
use ramkeep_wire::{Micros, MoveId, ServerId};

pub(super) use self::fills::master_shares;
pub(super) use self::handback::Handbacks;
pub(super) use self::merging::merged;
pub(super) use self::planner::Planner;
pub(super) use self::sizes::TableSizes;
use super::effects::{LeaderEffect, Origin};
use super::view::LeaderView;
use crate::command::Command;
use crate::limits::{MAX_MOVE_REASON, MOVE_POLL_INTERVAL, ORDER_BACKOFF};
use crate::state::State;

/// The leader's unreplicated state of an open move.
#[derive(Debug)]
struct MoveWatch {
    stage: MoveStage,
    /// When each master is polled next. A master is removed when it has confirmed the move's end, or has
    /// crashed.
    polls: BTreeMap<ServerId, Micros>,
    /// Whether a command for this move awaits its decision. No master is polled meanwhile.
    is_proposing: bool,
    /// The target's last reported progress, for operators.
    bytes: u64,
}

impl MoveWatch {
    fn new(now: Micros, open_move: &Move) -> Self {
        let Move { id, from, to, stage, .. } = *open_move;
        let name = match stage {
            MoveStage::Copying => "copying",
            MoveStage::Committed(_) => "committed",
            MoveStage::Aborted => "aborted",
        };
        tracing::info!(%id, %from, %to, stage = %name, ranges = open_move.ranges.len(), "move");
        Self { stage, polls: [(from, now), (to, now)].into(), is_proposing: false, bytes: 0 }
    }

    /// The masters to poll, each with the time of its next poll.
    fn polls(&self) -> impl Iterator<Item = (ServerId, Micros)> {
        let all = self.polls.iter().map(|(server, at)| (*server, *at));
        all.filter(|_| !self.is_proposing)
    }

    fn poll_all_at(&mut self, at: Micros) {
        self.polls.values_mut().for_each(|due| *due = at);
    }
}

/// The leader's state of all open moves.
#[derive(Debug, Default)]
pub(super) struct MoveWork {
    watches: BTreeMap<MoveId, MoveWatch>,
}

impl MoveWork {
    /// When the next poll is due.
    pub(super) fn due(&self) -> Option<Micros> {
        self.watches.values().flat_map(MoveWatch::polls).map(|(_, at)| at).min()
    }

    /// Advances all open moves. Returns the moves that have been closed since the last call.
    pub(super) fn advance(
        &mut self,
        view: &LeaderView<'_>,
        effects: &mut Vec<LeaderEffect>,
    ) -> Vec<MoveId> {
        for open_move in view.state.moves().open() {
            self.advance_move(view, open_move, effects);
        }
        let is_closed =
            |id: &MoveId, _: &mut _| view.state.moves().open().all(|open| open.id != *id);
        self.watches.extract_if(.., is_closed).map(|(id, _)| id).collect()
    }

    fn advance_move(
        &mut self,
        view: &LeaderView<'_>,
        open_move: &Move,
        effects: &mut Vec<LeaderEffect>,
    ) {
        let now = view.now;
        let id = open_move.id;
        let known = self.watches.remove(&id).filter(|watch| watch.stage == open_move.stage);
        let mut watch = known.unwrap_or_else(|| MoveWatch::new(now, open_move));
        watch.polls.retain(|server, _| view.state.live_server(*server).is_ok());
        if watch.polls.is_empty() && !watch.is_proposing {
            watch.is_proposing = true;
            effects.push(LeaderEffect::Propose(Command::CloseMove(id), Origin::Move(id)));
        }
        for (server, _) in Vec::from_iter(watch.polls().filter(|(_, at)| *at <= now)) {
            watch.polls.insert(server, now + ORDER_BACKOFF.min);
            // The source freezes its ranges only while these orders arrive, because only a decision ends a
            // freeze. A leader without a majority cannot decide, so it sends the source no order.
            let may_freeze = server == open_move.from && watch.stage == MoveStage::Copying;
            if !may_freeze || view.has_majority() {
                effects.push(LeaderEffect::Order(server, OrderCommand::Move(open_move.clone())));
            }
        }
        self.watches.insert(id, watch);
    }

    /// Resumes polling after a command for a move was decided or lost.
    pub(super) fn decided(&mut self, now: Micros, id: MoveId) {
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.is_proposing = false;
            watch.poll_all_at(now + MOVE_POLL_INTERVAL);
        }
    }

    /// Handles the reply of a move's source or target. Returns false if the reply is outdated.
    pub(super) fn answered(
        &mut self,
        now: Micros,
        server: ServerId,
        order: &Move,
        reply: OrderReply,
        effects: &mut Vec<LeaderEffect>,
    ) -> bool {
        let id = order.id;
        // A late reply to an order of an earlier stage must not count for this one.
        let watch = self.watches.get_mut(&order.id);
        let Some(watch) = watch.filter(|watch| watch.stage == order.stage && !watch.is_proposing)
        else {
            return false;
        };
        let mut end = |command| {
            watch.is_proposing = true;
            effects.push(LeaderEffect::Propose(command, Origin::Move(id)));
        };
        let is_copying = order.stage == MoveStage::Copying;
        let is_target = server == order.to;
        match reply {
            OrderReply::Done if !is_copying => _ = watch.polls.remove(&server),
            // Poll the target often. When it has copied everything, the ranges stay frozen until the leader
            // learns of that from the next poll.
            OrderReply::Moving(bytes) if is_copying && is_target => {
                watch.bytes = bytes;
                watch.polls.insert(server, now + MOVE_POLL_INTERVAL);
            }
            OrderReply::Moved { takeover, bytes } if is_copying && is_target => {
                let outcome = Ok((takeover, bytes));
                end(Command::EndMove { id, outcome });
            }
            OrderReply::CannotMove(why) if is_copying => {
                // The reason goes into a command, whose size is limited.
                let why = String::from_iter(why.chars().take(MAX_MOVE_REASON));
                end(abort(id, format!("server {server}: {why}")));
            }
            _ => {}
        }
        true
    }

    /// The open and the last closed moves, with their progress.
    pub(super) fn reports(&self, state: &State) -> Vec<MoveReport> {
        let moves = state.moves();
        let mut reports = Vec::from_iter(moves.reports().cloned());
        for report in &mut reports {
            let watch = self.watches.get(&report.what.id);
            report.bytes = report.bytes.max(watch.map_or(0, |watch| watch.bytes));
        }
        reports.sort_by_key(|report| report.what.id);
        reports
    }
}

fn abort(id: MoveId, why: String) -> Command {
    tracing::warn!(%id, why, "aborting a move");
    let outcome = Err(why);
    Command::EndMove { id, outcome }
}
