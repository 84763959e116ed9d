//! The steps of one recovery: search for the log's end, plan, and reassign failed partitions.
//!
//! # Invariants
//! 1. A recovery takes no step while one of its commands is undecided.
//! 2. A search begins only when all living backups refuse the crashed master, and the limit of
//!    concurrent searches allows it.
//! 3. A partition is reassigned only if its recovery master crashed, lacked backups or frames for
//!    [`STARVED_WAIT`] while another master has them, or failed although the log is complete. A
//!    failed try is not repeated while a segment is missing or can't be verified.
//! 4. Every ready master gets a turn before a failed master tries again, under a new attempt
//!    number. The delay grows with each full turn since the server list last changed.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::coordinator::{AcceptedLoss, Heartbeat};
use ramkeep_wire::segment::LogKeys;

use super::end::{CrashedLog, FoundEnd, UnprovedEnd};
use super::progress::{RecoveryProgress, SearchPhase};
use super::questions::RecoveryRound;
use super::search::{EndSearch, SearchOutcome};
use super::view::RecoveryView;
use crate::command::Command;
use crate::limits::{ASK_AGAIN, ASK_SOON, AWAY_WAIT, LOOK_AGAIN, STARVED_WAIT};
use crate::state::State;

/// When all masters have failed, this many failure replies start another turn for all.
const TRIES: u32 = 4;

/// That count doubles with each turn, up to this many times.
const MAX_TURNS: u32 = 6;

impl RecoveryProgress {
    /// Advances the recovery as far as possible.
    pub(super) fn advance(
        &mut self,
        master: ServerId,
        report: Option<&Heartbeat>,
        round: &mut RecoveryRound<'_>,
    ) {
        let view = round.view;
        self.restore_takeover(master, round);
        if self.proposed > 0 || view.state.moves().doubts(master) {
            return;
        }
        reassign(self, master, round);
        let record = view.state.recoveries().by_master(master);
        let replays = record.is_some_and(|record| !record.partitions.is_empty());
        self.look_at = replays.then_some(view.now + LOOK_AGAIN);
        // After a reboot the end is found before the last backups are back. One of them may have
        // more, if an old copy of a directory stood in for another.
        let newest = view.backups.keys().next_back().copied();
        if record.is_none() && self.gone.has_rebooted && newest > self.newest_searched {
            self.found = None;
        }
        // After a failed replay, search again: a replica may have been lost since.
        let searches = record.map_or(self.found.is_none(), |_| self.cannot() && !self.checked);
        if (self.down == 0 && !searches) || self.again > view.now || self.proposed > 0 {
            return;
        }
        if let Some(record) = record {
            let end = record.end;
            self.found = Some(FoundEnd { end, bytes: 0 });
        }
        if searches {
            if !self.may_search(master, view, &mut round.room) {
                return;
            }
            if let Some(command) = self.continue_search(master, round) {
                self.proposed += 1;
                round.propose(master, command);
                return;
            }
            reassign(self, master, round);
        }
        if self.down > 0 && self.found.is_some() {
            self.plan(master, report, round);
        }
    }

    /// Starts a search if none runs and one is allowed. Returns whether a search runs.
    fn may_search(&mut self, master: ServerId, view: &RecoveryView<'_>, room: &mut usize) -> bool {
        if !view.is_known_crashed(master) {
            self.phase = SearchPhase::Fencing;
            return false;
        }
        if self.is_searching() {
            return true;
        }
        if *room == 0 {
            self.phase = SearchPhase::Idle;
            self.again = view.now + ASK_SOON;
            return false;
        }
        *room -= 1;
        let search = EndSearch::new(view.now, view.state.master_lease());
        self.phase = SearchPhase::Searching(Box::new(search));
        self.finder.suspects.read_again();
        if self.moments.planned.is_some() {
            // A replay failed, so heads that were read earlier may be damaged now.
            self.finder.read_again();
        }
        true
    }

    /// Advances the search. Returns `GiveUpPlan` if the planned end is lost.
    fn continue_search(
        &mut self,
        master: ServerId,
        round: &mut RecoveryRound<'_>,
    ) -> Option<Command> {
        let SearchPhase::Searching(search) = &mut self.phase else {
            return None;
        };
        let view = round.view;
        let dead = crashed_log(view.state, master)?;
        let adopted = dead.keys.adopted_master();
        let ask = &mut |server, request: BackupRequest| {
            round.ask(master, server, request.with_adopted(adopted))
        };
        view.note_gone(master, &mut self.gone);
        let finder = &self.finder;
        let gone = &mut self.gone;
        let backups = view.living_backups(master);
        let looked = search.look(view.now, &dead, &backups, finder, gone, ask);
        if search.is_listed() {
            self.moments.fenced.get_or_insert(view.now);
        }
        match looked {
            SearchOutcome::Waits => {}
            SearchOutcome::Stuck(UnprovedEnd { why, missing, power_cut }) => {
                self.missing = missing;
                self.power_cut = power_cut;
                if let Some(command) = self.accept_power_loss(master, view) {
                    self.end_search();
                    return Some(command);
                }
                self.stop(view.now, master, why);
            }
            SearchOutcome::Found(found) if dead.decided.is_some() => {
                self.end_search();
                self.missing = None;
                let end = dead.decided.filter(|end| *end != found.end);
                if let Some(end) = end {
                    tracing::warn!(%master, ?end, new = ?found.end, "the end of a log is lost: another is decided");
                    return Some(Command::GiveUpPlan { master, end });
                }
                // The log is complete, so the replay failed for another reason.
                self.finder.suspects.clear();
                self.stops = 0;
                self.checked = true;
                self.again = view.now + ASK_AGAIN;
            }
            SearchOutcome::Found(found) => {
                tracing::info!(%master, end = ?found.end, bytes = found.bytes, "end of a log");
                self.moments.end = Some(view.now);
                self.phase = SearchPhase::Idle;
                self.obstacle = None;
                self.missing = None;
                self.stops = 0;
                self.found = Some(found);
                self.newest_searched = backups.keys().next_back().copied();
            }
        }
        None
    }

    /// The command that accepts what a power failure cut off, if the leader is to do that itself.
    fn accept_power_loss(&self, master: ServerId, view: &RecoveryView<'_>) -> Option<Command> {
        let cut = self.power_cut.filter(|_| view.accepts_power_losses)?;
        if cut.awaits_backups && view.now < self.since + AWAY_WAIT {
            return None;
        }
        let loss = self.missing.clone()?;
        let kept_until_us = cut.kept_until.map(|time| time.0);
        tracing::warn!(target: "audit", %master, ?kept_until_us,
            "--accept-power-loss gives up the latest writes of a log");
        Some(Command::AcceptLoss(AcceptedLoss { master, loss }))
    }
}

/// Reassigns the partitions of recovery masters that crashed, failed or lack backups.
fn reassign(progress: &mut RecoveryProgress, master: ServerId, round: &mut RecoveryRound<'_>) {
    let view = round.view;
    let Some(record) = view.state.recoveries().by_master(master) else {
        return;
    };
    for part in &record.partitions {
        let Some(replay) = progress.replays.get_mut(&part.attempt) else {
            continue;
        };
        let lives = view.state.living(part.by).is_ok();
        let lacks = view.lacks_backups(part.by).filter(|_| lives);
        if let (Some(lacks), None) = (&lacks, replay.starves) {
            tracing::warn!(%master, why = %lacks.text, "a replay waits");
        }
        replay.starves = lacks.map(|_| replay.starves.unwrap_or(view.now));
        let starved = replay.starves.is_some_and(|since| since + STARVED_WAIT <= view.now);
        // After a failure, check the log first: no master can replay a damaged log.
        let is_known = match replay.cannot() {
            true => progress.checked,
            false => !lives || starved,
        };
        if replay.proposed || !is_known || progress.doubt.is_some() {
            continue;
        }
        let first = part.tablets.first().map(|lost| lost.range);
        let failed = first.map(|range| progress.failed.entry(range).or_default());
        let Some(failed) = failed else { continue };
        if lives {
            failed.insert(part.by);
        }
        let mut candidates = view.candidates(&round.budget, &BTreeMap::new());
        if starved {
            candidates.retain(|one| one.copied > 0);
        }
        let mut fresh = candidates.iter().filter(|one| !failed.contains(&one.server));
        let mut next = fresh.next();
        if next.is_none() && (!lives || replay.tries >= TRIES << progress.turns) {
            failed.clear();
            progress.turns = (progress.turns + 1).min(MAX_TURNS);
            let other = candidates.iter().find(|one| one.server != part.by);
            // A lone master tries again under a new number, because a failed try stays failed.
            next = other.or(candidates.first());
        }
        let Some(next) = next else { continue };
        replay.proposed = true;
        progress.proposed += 1;
        let command = Command::AssignRecovery { master, attempt: part.attempt, by: next.server };
        round.propose(master, command);
    }
}

/// The replicated facts about a crashed master's log. `None` for an unknown server.
pub(super) fn crashed_log(state: &State, master: ServerId) -> Option<CrashedLog> {
    let found = state.servers().by_id(master)?;
    let epochs = found.epochs.iter();
    let adopted = state.adopted_master(master);
    let adopted = adopted.and_then(|adopted| Some((adopted, state.servers().by_id(adopted)?.key)));
    Some(CrashedLog {
        cluster: state.constants()?.cluster,
        master,
        keys: LogKeys { own: found.key, adopted },
        replicas: state.settings()?.replicas,
        floor: found.floor,
        epochs: epochs.map(|(id, recorded)| (*id, recorded.epoch)).collect(),
        accepted: state.losses().of(master).cloned(),
        decided: state.recoveries().by_master(master).map(|record| record.end),
    })
}
