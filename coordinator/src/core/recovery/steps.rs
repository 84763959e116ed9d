//! The steps of one recovery: search for the log's end, plan, and reassign failed partitions.
//!
//! # Invariants
//! 1. A recovery takes no step while one of its commands is undecided.
//! 2. A search begins only when all live backups refuse the crashed master, and the limit of
//!    concurrent searches allows it.
//! 3. A partition is reassigned only if its recovery master crashed, lacked backups or frames for
//!    [`NO_BACKUPS_TIMEOUT`] while another master has them, or failed although the log is complete. A
//!    failed attempt is not repeated while a segment is missing or can't be verified.
//! 4. Every ready master gets a turn before a failed master retries, under a new attempt
//!    number. The delay grows with each full turn since the server list last changed.

use std::collections::BTreeMap;

use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::coordinator::{AcceptedLoss, Heartbeat};
use ramkeep_wire::segment::LogKeys;
use ramkeep_wire::{ProtocolVersion, ServerId};

use super::Recoveries;
use super::end::{CrashedLog, FoundEnd, UnknownEnd};
use super::progress::{RecoveryProgress, SearchPhase};
use super::queries::RecoveryRound;
use super::search::{EndSearch, SearchOutcome};
use super::text::describe_end;
use super::view::RecoveryView;
use crate::command::Command;
use crate::limits::{
    BACKUP_CHECK_INTERVAL, NO_BACKUPS_TIMEOUT, RECOVERY_BACKOFF, SHORT_RETRY_DELAY,
};
use crate::state::State;

/// Number of failure replies that start another turn, once all masters have failed.
const FAILURES_PER_TURN: u32 = 4;

/// Maximum number of turns in which [`FAILURES_PER_TURN`] doubles.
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
        if let Some(securing) = &mut self.securing {
            securing.poll(view.now, master, &view.live_backups(master), &mut |server, request| {
                round.ask(master, server, request)
            });
        }
        // The state does not show an undecided command, so a further step would propose it again.
        if self.proposed > 0 || self.awaits_diverged {
            return;
        }
        reassign(self, master, round);
        let record = view.state.recoveries().by_master(master);
        let replays = record.is_some_and(|record| !record.partitions.is_empty());
        self.next_backup_check = replays.then_some(view.now + BACKUP_CHECK_INTERVAL);
        self.watch_replays(view.now);
        // After a reboot the end is found before the last backups are back. One of them may have
        // more, if an old copy of a directory stood in for another.
        let newest = view.backups.keys().next_back().copied();
        if record.is_none() && self.gone.has_rebooted && newest > self.newest_searched {
            self.found = None;
        }
        // After a failed replay, search again: a replica may have been lost since.
        let searches = record.map_or(self.found.is_none(), |_| self.searches_again());
        if (self.down == 0 && !searches) || self.next_step > view.now || self.proposed > 0 {
            return;
        }
        // Tablets that are planned later must use the decided end, also under a new leader.
        if let Some(record) = record {
            let end = record.end;
            self.found = Some(FoundEnd { end, bytes: 0 });
        }
        if searches {
            if !self.may_search(master, view, &mut round.searches_left) {
                return;
            }
            if let Some(command) = self.continue_search(master, round) {
                self.proposed += 1;
                round.propose(master, command);
                return;
            }
            // The search may just have shown that the log is complete, which failed attempts wait for.
            reassign(self, master, round);
        }
        if self.down > 0 && self.found.is_some() {
            self.plan(master, report, round);
        }
    }

    /// Starts a search if none runs and one is allowed. Returns whether a search runs.
    fn may_search(
        &mut self,
        master: ServerId,
        view: &RecoveryView<'_>,
        searches_left: &mut usize,
    ) -> bool {
        // The master may still run. Until its backups refuse it, its log can grow past any end that
        // a search finds.
        if !view.is_known_crashed(master) {
            self.phase = SearchPhase::Fencing;
            return false;
        }
        if self.is_searching() {
            return true;
        }
        if *searches_left == 0 {
            self.phase = SearchPhase::Idle;
            self.next_step = view.now + SHORT_RETRY_DELAY;
            return false;
        }
        *searches_left -= 1;
        let search = EndSearch::new(view.now, view.state.master_lease());
        self.phase = SearchPhase::Searching(Box::new(search));
        self.finder.suspects.clear_cache();
        if self.moments.planned.is_some() {
            // A replay failed, so heads that were read earlier may be damaged now.
            self.finder.clear_cache();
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
        view.update_crashed_backups(master, &mut self.gone);
        let finder = &self.finder;
        let gone = &mut self.gone;
        let backups = view.live_backups(master);
        let outcome = search.poll(view.now, &dead, &backups, finder, gone, ask);
        if search.is_listed() {
            self.moments.fenced.get_or_insert(view.now);
        }
        match outcome {
            SearchOutcome::Pending => {}
            SearchOutcome::Stuck(UnknownEnd { why, missing, power_cut }) => {
                self.missing = missing;
                self.power_cut = power_cut;
                if let Some(command) = self.accept_power_loss(master, view) {
                    self.end_search();
                    return Some(command);
                }
                self.mark_stuck(view.now, master, why);
            }
            SearchOutcome::Found(found) if dead.decided.is_some() => {
                self.end_search();
                self.missing = None;
                let end = dead.decided.filter(|end| *end != found.end);
                if let Some(end) = end {
                    tracing::warn!(%master, end = describe_end(&end), new = describe_end(&found.end),
                        "the end of a log is lost: another is decided");
                    return Some(Command::GiveUpPlan { master, end });
                }
                // The log is complete, so the replay failed for another reason.
                self.finder.suspects.clear();
                self.backoff_exponent = 0;
                self.checked = true;
                self.next_step = view.now + RECOVERY_BACKOFF.min;
            }
            SearchOutcome::Found(found) => {
                tracing::info!(%master, end = describe_end(&found.end), bytes = found.bytes,
                    "end of a log");
                self.moments.end = Some(view.now);
                self.phase = SearchPhase::Idle;
                self.obstacle = None;
                self.missing = None;
                self.backoff_exponent = 0;
                self.found = Some(found);
                self.newest_searched = backups.keys().next_back().copied();
            }
        }
        None
    }

    /// The command that accepts what a power failure cut off, if the leader is to do that itself.
    fn accept_power_loss(&self, master: ServerId, view: &RecoveryView<'_>) -> Option<Command> {
        let cut = self.power_cut.filter(|_| view.accepts_power_losses)?;
        // Only an operator may accept a torn transaction (rule `name-absent-backups`).
        let may_tear = !self.keeps_transactions_whole(view.state, master);
        planted::hook!(ACCEPT_WITHOUT_ABSENT => let may_tear = false);
        if may_tear {
            return None;
        }
        let loss = self.missing.clone()?;
        let kept_until_us = cut.kept_until.map(|time| time.0);
        tracing::warn!(target: "audit", %master, ?kept_until_us,
            "--accept-power-loss gives up the latest writes of a log");
        Some(self.acceptance(view.state, AcceptedLoss { master, loss }))
    }

    /// Whether only a power failure's loss is missing of this log, and accepting that loss tears no transaction.
    ///
    /// A commit waits until its locks are synced, but not for a slow, failed or missing disk. Only the crashed
    /// master knew of such a disk. So any absent backup may have the only synced copy of a lock.
    fn keeps_transactions_whole(&self, state: &State, master: ServerId) -> bool {
        self.power_cut.is_some_and(|cut| !cut.awaits_backups)
            && state.version_of_unsynced_log(master).is_none()
    }

    /// The command that accepts the missing part of this log.
    fn acceptance(&self, state: &State, accepted: AcceptedLoss) -> Command {
        let records_kinds = state.cluster_version() >= ProtocolVersion::V20;
        if records_kinds && self.keeps_transactions_whole(state, accepted.master) {
            Command::AcceptPowerLoss(accepted)
        } else {
            Command::AcceptLoss(accepted)
        }
    }
}

impl Recoveries {
    /// The command for a loss that an operator accepts.
    pub(in crate::core) fn acceptance(&self, state: &State, accepted: AcceptedLoss) -> Command {
        match self.active.get(&accepted.master) {
            Some(progress) => progress.acceptance(state, accepted),
            None => Command::AcceptLoss(accepted),
        }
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
        let lives = view.state.live_server(part.by).is_ok();
        let lacks = view.lacks_backups(part.by).filter(|_| lives);
        if let (Some(lacks), None) = (&lacks, replay.starved_since) {
            tracing::warn!(%master, why = %lacks.text, "a replay waits");
        }
        replay.starved_since = lacks.map(|_| replay.starved_since.unwrap_or(view.now));
        let starved =
            replay.starved_since.is_some_and(|since| since + NO_BACKUPS_TIMEOUT <= view.now);
        // After a failure, check the log first: no master can replay a damaged log.
        let needs_another =
            if replay.replay_failed() { progress.checked } else { !lives || starved };
        if replay.proposed || !needs_another {
            continue;
        }
        // The attempt's number changes with each assignment, so the first range names the
        // partition.
        let first = part.tablets.first().map(|lost| lost.range);
        let failed = first.map(|range| progress.failed.entry(range).or_default());
        let Some(failed) = failed else { continue };
        if lives {
            failed.insert(part.by);
        }
        let mut candidates = view.candidates(&round.budget, &BTreeMap::new());
        // Another master helps only if it has the frames that this one lacks.
        if starved {
            candidates.retain(|candidate| candidate.copied > 0);
        }
        let mut fresh = candidates.iter().filter(|candidate| !failed.contains(&candidate.server));
        let mut next = fresh.next();
        if next.is_none() && (!lives || replay.failures >= FAILURES_PER_TURN << progress.turns) {
            failed.clear();
            progress.turns = (progress.turns + 1).min(MAX_TURNS);
            let other = candidates.iter().find(|candidate| candidate.server != part.by);
            // A lone master retries under a new number, because a failed attempt stays failed.
            next = other.or(candidates.first());
        }
        let Some(next) = next else { continue };
        replay.proposed = true;
        progress.reassigned = view.now;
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
        is_partly_recovered: state.recoveries().is_partly_recovered(master),
    })
}
