//! The leader's work for moves: polls their masters, and proposes their ends
//! (`docs/design/moves.md`). `planner.rs` begins those that drain and balance.
//!
//! # Invariants
//! 1. A move's masters hear of it only when every coordinator has. So a rescue from any one of them
//!    knows the move.
//! 2. The master that loses the ranges hears of the end first. So either master alone can tell a
//!    rescue which end is safe (SAFETY 63).

mod by_bytes;
mod by_load;
mod merging;
mod planner;
mod relief;
mod settling;

use std::collections::BTreeMap;

use paxos::Slot;
use ramkeep_wire::moves::{END_UNKNOWN, Move, MoveStage, MovesReport, Recalled};
use ramkeep_wire::order::{OrderCommand, OrderReply};
use ramkeep_wire::{Micros, MoveId, ServerId};

use self::planner::Planner;
use super::{Coordinator, Origin};
use crate::command::Command;
use crate::limits::{MAX_MOVE_REASON, MOVE_ANNOUNCEMENT, MOVE_POLL, RETRY_FIRST};
use crate::mutants;

/// What only the leader knows of an open move.
#[derive(Debug)]
struct MoveWatch {
    stage: MoveStage,
    /// The slot that all coordinators must have, and by when. `None` once they have.
    announces: Option<(Slot, Micros)>,
    /// When each master is ordered next. One that has confirmed the end, or has said what it
    /// recalls, is left out.
    polls: BTreeMap<ServerId, Micros>,
    /// The master that must hear of the end before the other does.
    loser: Option<ServerId>,
    /// What the masters of a move in doubt have said.
    recalled: BTreeMap<ServerId, Recalled>,
    is_proposing: bool,
    bytes: u64,
}

impl MoveWatch {
    fn new(now: Micros, one: &Move, announces: Option<Slot>) -> Self {
        let Move { id, from, to, stage, .. } = *one;
        tracing::info!(%id, %from, %to, ?stage, ranges = one.ranges.len(), "move");
        Self {
            stage,
            announces: announces.map(|slot| (slot, now + MOVE_ANNOUNCEMENT)),
            polls: [(from, now), (to, now)].into(),
            loser: match stage {
                _ if mutants::END_TO_BOTH_AT_ONCE.is_planted() => None,
                MoveStage::Copying => None,
                MoveStage::Committed(_) => Some(from),
                MoveStage::Aborted => Some(to),
            },
            recalled: BTreeMap::new(),
            is_proposing: false,
            bytes: 0,
        }
    }

    /// The masters that may be ordered, and when.
    fn polls(&self) -> impl Iterator<Item = (ServerId, Micros)> {
        let all = self.polls.iter().map(|(server, at)| (*server, *at));
        all.filter(|(server, _)| !self.is_proposing && self.loser.is_none_or(|one| one == *server))
    }

    fn poll_all_at(&mut self, at: Micros) {
        self.polls.values_mut().for_each(|due| *due = at);
    }
}

/// The leader's state of moves.
#[derive(Debug, Default)]
pub(super) struct MoveWork {
    watches: BTreeMap<MoveId, MoveWatch>,
    planner: Planner,
    /// Whether this leader has looked at the moves that it found.
    has_begun: bool,
}

impl Coordinator {
    /// When there is more to do for moves.
    pub(super) fn moves_due(&self) -> Option<Micros> {
        let polls = self.leader.moves.watches.values().flat_map(MoveWatch::polls);
        polls.map(|(_, at)| at).chain(self.plan_due()).min()
    }

    pub(super) fn advance_moves(&mut self) {
        let open: Vec<Move> = self.state.moves().open().cloned().collect();
        let is_closed = |id: &MoveId, _: &mut _| open.iter().all(|one| one.id != *id);
        let closed = self.leader.moves.watches.extract_if(.., is_closed);
        for (id, _) in Vec::from_iter(closed) {
            self.move_closed(id);
        }
        for one in &open {
            self.advance_move(one);
        }
        self.leader.moves.has_begun = true;
        self.plan_moves();
    }

    /// A coordinator that lacks a slot, or may.
    fn coordinator_without(&self, slot: Slot) -> Option<String> {
        let mut members = self.consensus.node().members().into_iter();
        let peer = members.find(|one| one.decided < Some(slot))?.member.id.0;
        Some(format!("coordinator {peer} does not follow: start or replace it, or repair its link"))
    }

    fn advance_move(&mut self, one: &Move) {
        let now = self.now;
        let id = one.id;
        let is_doubted = self.state.moves().doubted().any(|other| other.id == id);
        let known = self.leader.moves.watches.remove(&id);
        let mut watch = known.filter(|watch| watch.stage == one.stage).unwrap_or_else(|| {
            let is_new = one.stage == MoveStage::Copying && !is_doubted;
            MoveWatch::new(now, one, is_new.then(|| self.consensus.node().decided()))
        });
        watch.polls.retain(|server, _| self.state.living(*server).is_ok());
        watch.loser.take_if(|loser| !watch.polls.contains_key(loser));
        let lagging = watch
            .announces
            .and_then(|(slot, until)| Some((self.coordinator_without(slot)?, until)));
        let end = match lagging {
            _ if watch.is_proposing => None,
            // Its ranges may be frozen, so it cannot wait for the former leader to follow again.
            _ if watch.announces.is_some() && !self.leader.moves.has_begun => {
                Some(abort(id, "another coordinator has become the leader".to_owned()))
            }
            Some((why, until)) if until <= now => Some(abort(id, why)),
            Some(_) => {
                watch.poll_all_at(now + MOVE_POLL);
                None
            }
            None if !watch.polls.is_empty() => {
                watch.announces = None;
                None
            }
            None if is_doubted => Some(settle(one, &watch.recalled)),
            None => Some(Command::CloseMove(id)),
        };
        let due = watch.polls().filter(|(_, at)| end.is_none() && *at <= now);
        for (server, _) in Vec::from_iter(due) {
            watch.polls.insert(server, now + RETRY_FIRST);
            match is_doubted {
                true => self.order(server, OrderCommand::Recall(id)),
                false => self.order(server, OrderCommand::Move(one.clone())),
            }
        }
        self.leader.moves.watches.insert(id, watch);
        if let Some(end) = end {
            self.propose_for_move(id, &end);
        }
    }

    fn propose_for_move(&mut self, id: MoveId, command: &Command) {
        if let Some(watch) = self.leader.moves.watches.get_mut(&id) {
            watch.is_proposing = true;
            self.propose(command, Origin::Move(id));
        }
    }

    /// A command for a move was decided or lost.
    pub(super) fn move_decided(&mut self, id: MoveId) {
        if let Some(watch) = self.leader.moves.watches.get_mut(&id) {
            watch.is_proposing = false;
            watch.poll_all_at(self.now + MOVE_POLL);
        }
    }

    /// One of a move's masters has answered.
    pub(super) fn move_answered(&mut self, server: ServerId, order: &Move, reply: OrderReply) {
        let id = order.id;
        let watch = self.leader.moves.watches.get_mut(&order.id);
        let Some(watch) = watch.filter(|one| one.stage == order.stage && !one.is_proposing) else {
            return;
        };
        self.dirty = true;
        let is_copying = order.stage == MoveStage::Copying;
        let is_target = server == order.to;
        match reply {
            OrderReply::Done if !is_copying => _ = watch.polls.remove(&server),
            OrderReply::Moving(_) if !is_copying => watch.loser = None,
            // The ranges are frozen from the target's last part until it is asked again.
            OrderReply::Moving(bytes) if is_target => {
                watch.bytes = bytes;
                watch.polls.insert(server, self.now + MOVE_POLL);
            }
            OrderReply::Moved { takeover, bytes } if is_copying && is_target => {
                let outcome = Ok((takeover, bytes));
                self.propose_for_move(id, &Command::EndMove { id, outcome });
            }
            OrderReply::CannotMove(why) if is_copying => {
                let why = String::from_iter(why.chars().take(MAX_MOVE_REASON));
                self.propose_for_move(id, &abort(id, format!("server {server}: {why}")));
            }
            _ => {}
        }
    }

    /// A master has said what it knows of a move in doubt.
    pub(super) fn move_recalled(&mut self, server: ServerId, id: MoveId, recalled: Recalled) {
        let watch = self.leader.moves.watches.get_mut(&id);
        if let Some(watch) = watch.filter(|one| one.stage == MoveStage::Copying) {
            watch.polls.remove(&server);
            watch.recalled.insert(server, recalled);
            self.dirty = true;
        }
    }

    pub(super) fn moves_report(&self) -> MovesReport {
        let moves = self.state.moves();
        let mut reports = Vec::from_iter(moves.reports().cloned());
        for report in &mut reports {
            let watch = self.leader.moves.watches.get(&report.what.id);
            report.bytes = report.bytes.max(watch.map_or(0, |watch| watch.bytes));
        }
        reports.sort_by_key(|one| one.what.id);
        self.report_plans(reports)
    }
}

/// The end of a move in doubt, by what its living masters recall (invariant 2).
fn settle(one: &Move, recalled: &BTreeMap<ServerId, Recalled>) -> Command {
    let id = one.id;
    match (recalled.get(&one.from), recalled.get(&one.to)) {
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
