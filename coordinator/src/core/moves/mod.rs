//! The leader's work for moves: polls their masters, and proposes their ends
//! (`docs/design/moves.md`). `planner.rs` begins those that drain and balance.
//!
//! The masters copy the data between themselves. This is the leader's part of a move from 1 to 2:
//!
//! ```text
//! stage       orders go to      it waits for                      and then proposes
//! Copying     1 and 2           `Moved` from 2, or `CannotMove`   EndMove
//! Committed   1 first, then 2   `Done` from both                  CloseMove
//! Aborted     2 first, then 1   `Done` from both                  CloseMove
//! ```
//!
//! # Invariants
//! 1. A rescue finds every move of a live master. From cluster version 15 on, it asks them
//!    (`search.rs`). Below that, masters learn of a move only after every coordinator has.
//! 2. The master that loses the ranges is notified of the end first. So either master alone can
//!    tell a rescue which end is safe (SAFETY 63).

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
mod search;
mod sizes;

use std::collections::BTreeMap;

use paxos::Slot;
use ramkeep_wire::moves::{END_UNKNOWN, Move, MoveReport, MoveStage, Recalled};
use ramkeep_wire::order::{OrderCommand, OrderReply};
use ramkeep_wire::{Micros, MoveId, ServerId};

pub(super) use self::handback::Handbacks;
pub(super) use self::merging::merged;
pub(super) use self::planner::Planner;
pub(super) use self::search::MoveSearch;
pub(super) use self::sizes::{TableSizes, weighs_memory};
use super::effects::{LeaderEffect, Origin};
use super::view::LeaderView;
use crate::command::Command;
use crate::limits::{MAX_MOVE_REASON, MOVE_ANNOUNCE_TIMEOUT, MOVE_POLL_INTERVAL, ORDER_BACKOFF};
use crate::state::State;

/// The leader's unreplicated state of an open move.
#[derive(Debug)]
struct MoveWatch {
    stage: MoveStage,
    /// The slot that all coordinators must have, and by when. `None` once they have.
    announces: Option<(Slot, Micros)>,
    /// When each master is ordered next. One that has confirmed the end, or has said what it
    /// recalls, is left out.
    polls: BTreeMap<ServerId, Micros>,
    /// The master that loses the ranges. It must be notified of the end first.
    loser: Option<ServerId>,
    /// The reports of the masters of a move in doubt.
    recalled: BTreeMap<ServerId, Recalled>,
    is_proposing: bool,
    bytes: u64,
}

impl MoveWatch {
    fn new(now: Micros, open_move: &Move, announces: Option<Slot>) -> Self {
        let Move { id, from, to, stage, .. } = *open_move;
        let name = match stage {
            MoveStage::Copying => "copying",
            MoveStage::Committed(_) => "committed",
            MoveStage::Aborted => "aborted",
        };
        tracing::info!(%id, %from, %to, stage = %name, ranges = open_move.ranges.len(), "move");
        let mut loser = match stage {
            MoveStage::Copying => None,
            MoveStage::Committed(_) => Some(from),
            MoveStage::Aborted => Some(to),
        };
        planted::hook!(END_TO_BOTH_AT_ONCE => loser = None);
        Self {
            stage,
            announces: announces.map(|slot| (slot, now + MOVE_ANNOUNCE_TIMEOUT)),
            polls: [(from, now), (to, now)].into(),
            loser,
            recalled: BTreeMap::new(),
            is_proposing: false,
            bytes: 0,
        }
    }

    /// The masters that may be ordered, and when.
    fn polls(&self) -> impl Iterator<Item = (ServerId, Micros)> {
        let all = self.polls.iter().map(|(server, at)| (*server, *at));
        all.filter(|(server, _)| {
            !self.is_proposing && self.loser.is_none_or(|loser| loser == *server)
        })
    }

    fn poll_all_at(&mut self, at: Micros) {
        self.polls.values_mut().for_each(|due| *due = at);
    }
}

/// The leader's state of all open moves.
#[derive(Debug, Default)]
pub(super) struct MoveWork {
    watches: BTreeMap<MoveId, MoveWatch>,
    /// Whether this leader has processed the moves that it inherited.
    has_begun: bool,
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
        self.has_begun = true;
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
        let is_doubted = view.state.moves().doubted().any(|other| other.id == id);
        let known = self.watches.remove(&id);
        let mut watch = known.filter(|watch| watch.stage == open_move.stage).unwrap_or_else(|| {
            let is_new = open_move.stage == MoveStage::Copying && !is_doubted;
            MoveWatch::new(now, open_move, is_new.then(|| view.node.decided()))
        });
        watch.polls.retain(|server, _| view.state.live_server(*server).is_ok());
        // Once the loser has confirmed the end or has crashed, the other master may hear of it.
        watch.loser.take_if(|loser| !watch.polls.contains_key(loser));
        let lagging = watch
            .announces
            .and_then(|(slot, until)| Some((view.coordinator_without(slot)?, until)));
        let end = match lagging {
            _ if watch.is_proposing => None,
            // Its ranges may be frozen, so it cannot wait for the former leader to follow again.
            _ if watch.announces.is_some() && !self.has_begun => {
                Some(abort(id, "another coordinator has become the leader".to_owned()))
            }
            Some((why, until)) if until <= now => Some(abort(id, why)),
            Some(_) => {
                watch.poll_all_at(now + MOVE_POLL_INTERVAL);
                None
            }
            None if !watch.polls.is_empty() => {
                watch.announces = None;
                None
            }
            None if is_doubted => Some(settle(open_move, &watch.recalled)),
            None => Some(Command::CloseMove(id)),
        };
        let due = watch.polls().filter(|(_, at)| end.is_none() && *at <= now);
        for (server, _) in Vec::from_iter(due) {
            watch.polls.insert(server, now + ORDER_BACKOFF.min);
            // The source takes each such order for a promise that its freeze will end soon.
            let may_freeze = server == open_move.from && watch.stage == MoveStage::Copying;
            if may_freeze && !is_doubted && !view.has_majority() {
                continue;
            }
            let order = if is_doubted {
                OrderCommand::Recall(id)
            } else {
                OrderCommand::Move(open_move.clone())
            };
            effects.push(LeaderEffect::Order(server, order));
        }
        watch.is_proposing |= end.is_some();
        effects.extend(end.map(|end| LeaderEffect::Propose(end, Origin::Move(id))));
        self.watches.insert(id, watch);
    }

    /// Resumes polling after a command for a move was decided or lost.
    pub(super) fn decided(&mut self, now: Micros, id: MoveId) {
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.is_proposing = false;
            watch.poll_all_at(now + MOVE_POLL_INTERVAL);
        }
    }

    /// Handles the reply of one of a move's masters. Returns whether the reply is current.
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
            OrderReply::Moving(_) if !is_copying => watch.loser = None,
            // The ranges are frozen from the target's last part until it is asked again.
            OrderReply::Moving(bytes) if is_target => {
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

    /// Records a master's report of a move in doubt. Returns whether the report is current.
    pub(super) fn recalled(&mut self, server: ServerId, id: MoveId, recalled: Recalled) -> bool {
        let watch = self.watches.get_mut(&id).filter(|watch| watch.stage == MoveStage::Copying);
        let Some(watch) = watch else { return false };
        watch.polls.remove(&server);
        watch.recalled.insert(server, recalled);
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

/// The end of a move in doubt, by what its live masters recall (invariant 2).
fn settle(doubted: &Move, recalled: &BTreeMap<ServerId, Recalled>) -> Command {
    let id = doubted.id;
    match (recalled.get(&doubted.from), recalled.get(&doubted.to)) {
        (Some(Recalled::Committed(takeover)), _)
        | (_, Some(Recalled::Committed(takeover)))
        // The source may have swept the ranges, and cannot have served them again.
        | (None, Some(Recalled::Copied(takeover))) => {
            let outcome = Ok((*takeover, 0));
            Command::EndMove { id, outcome }
        }
        (None, None) => abort(id, END_UNKNOWN.to_owned()),
        _ => abort(id, "the coordinators were rescued".to_owned()),
    }
}

fn abort(id: MoveId, why: String) -> Command {
    tracing::warn!(%id, why, "aborting a move");
    let outcome = Err(why);
    Command::EndMove { id, outcome }
}
