//! The state that only the leader keeps about one recovery and its attempts.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::Loss;
use ramkeep_wire::order::{Estimate, LogEnd, TabletGrant};
use ramkeep_wire::{EndedRound, ListVersion, Micros, ServerId};

use super::budget::PlanResources;
use super::end::{CrashedBackups, EndFinder, FoundEnd, PowerCut};
use super::partial::PartialRecovery;
use super::search::EndSearch;
use super::securing::EndSecuring;
use crate::limits::{RECOVERY_BACKOFF, REFUSAL_TTL};
use crate::state::State;

/// When a recovery reached each milestone.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moments {
    pub(super) fenced: Option<Micros>,
    pub(super) end: Option<Micros>,
    pub(super) planned: Option<Micros>,
    pub(super) replayed: Option<Micros>,
    pub(super) committed: Option<Micros>,
}

/// A recovery master's latest reply about its attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum AttemptStatus {
    /// No reply has arrived yet.
    #[default]
    Nothing,
    /// The master can't begin yet: its own log is not open on backups, or an obsolete replay has
    /// the tablets.
    NotReady,
    /// The replay is in progress.
    Replaying {
        /// Segments replayed so far.
        done: u32,
        /// The total number of segments; 0 while that is unknown.
        of: u32,
    },
    /// The replay failed for this reason.
    Failed(String),
    /// The partition does not fit the master's memory.
    NoRoom {
        /// Bytes that the partition needs.
        needs: u64,
    },
}

/// The leader's view of one attempt.
#[derive(Debug, Default)]
pub(super) struct AttemptProgress {
    pub(super) status: AttemptStatus,
    pub(super) failures: u32,
    /// How much of the list of ended client leases this leader has sent to the recovery master.
    pub(super) ended_sent: EndedRound,
    /// Since when its recovery master lacks backups, or frames on them.
    pub(super) starved_since: Option<Micros>,
    /// A command about this attempt is undecided.
    pub(super) proposed: bool,
}

impl AttemptProgress {
    pub(super) fn replay_failed(&self) -> bool {
        matches!(self.status, AttemptStatus::Failed(_))
    }
}

/// Where a recovery is in the search for its log's end. A failed replay starts another search.
#[derive(Debug, Default)]
pub(super) enum SearchPhase {
    /// No search runs: it has not begun, has found the end, or waits for a retry.
    #[default]
    Idle,
    /// The search waits until all backups know of the crash, and so refuse the master.
    Fencing,
    /// The leader lists and reads the replicas.
    Searching(Box<EndSearch>),
}

/// Why a recovery does not advance. Each variant has the text for `status`.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// Planning waits for joining masters, or for another recovery.
    Waiting(String),
    /// The cluster lacks a replica, a master or memory. The text stays while the leader retries.
    Stuck(String),
}

/// The leader's state of one recovery.
#[derive(Debug, Default)]
pub(super) struct RecoveryProgress {
    pub(super) since: Micros,
    pub(super) moments: Moments,
    /// Tablets that are not planned.
    pub(super) down: usize,
    /// Tablets that wait for the log, planned or not.
    pub(super) lost: usize,
    pub(super) finder: EndFinder,
    pub(super) gone: CrashedBackups,
    pub(super) phase: SearchPhase,
    pub(super) found: Option<FoundEnd>,
    /// Set while the log has several partitions, of which none is served.
    pub(super) securing: Option<EndSecuring>,
    /// The newest backup that took part in the search for the end.
    pub(super) newest_searched: Option<ServerId>,
    /// Commands proposed and not decided.
    pub(super) proposed: usize,
    pub(super) obstacle: Option<Obstacle>,
    /// Whether a server that a rescue has missed may have more of this log.
    pub(super) awaits_diverged: bool,
    /// The last reason that was logged, without its figures.
    logged_reason: Option<String>,
    /// The loss that an operator would have to accept.
    pub(super) missing: Option<Loss>,
    /// Set if `missing` is only what a power failure cut off.
    pub(super) power_cut: Option<PowerCut>,
    /// Fewer tablets are left than at the crash, so the master's last heartbeat overstates their
    /// size.
    pub(super) has_shrunk: bool,
    /// The measured size of the partitions that were given back for lack of room.
    pub(super) measured: Option<u64>,
    pub(super) partial: PartialRecovery,
    /// How often a partition was given back, and when that happened last.
    pub(super) refusals: u32,
    pub(super) refused: Micros,
    /// By how many bytes each master's report overstated its room.
    pub(super) overstated: BTreeMap<ServerId, u64>,
    /// Since when this log lets others go first, because its copy may not fit in the frames.
    pub(super) yields_since: Option<Micros>,
    /// When a partition was last given to another master.
    pub(super) reassigned: Micros,
    /// The segments that the replays have left, and since when that is so.
    pub(super) segments_left: (u32, Micros),
    /// The needs of the plan, if this leader made it.
    pub(super) allotted: Option<PlanResources>,
    /// The sizes by which the masters of that plan replay without measuring.
    pub(super) estimates: BTreeMap<ServerId, Estimate>,
    /// An attempt has failed or did not fit, so all later ones go without an estimate
    /// (rule `estimate-only-first-attempts`).
    pub(super) has_failed: bool,
    /// The earliest time of the next step.
    pub(super) next_step: Micros,
    /// When to check again that the recovery masters have backups. `None` without replays.
    pub(super) next_backup_check: Option<Micros>,
    /// The number of consecutive times that the recovery was stuck.
    pub(super) backoff_exponent: u32,
    /// A search has found the log complete since the last failed replay.
    pub(super) checked: bool,
    /// The partitions, by the number of their attempt.
    pub(super) replays: BTreeMap<u32, AttemptProgress>,
    /// Turns in which all masters failed, since the server list last changed.
    pub(super) turns: u32,
    members: ListVersion,
    /// The masters that failed to replay a partition, by the partition's first range.
    pub(super) failed: BTreeMap<TabletGrant, BTreeSet<ServerId>>,
}

impl RecoveryProgress {
    /// Stops using estimates. An attempt has failed or did not fit, perhaps because of a low one.
    pub(super) fn distrust_estimates(&mut self) {
        planted::hook!(ESTIMATE_AGAIN => return);
        self.has_failed = true;
        self.estimates.clear();
    }

    pub(super) fn new(now: Micros) -> Self {
        Self { since: now, refused: now, next_step: now, ..Self::default() }
    }

    /// Updates the counts of unplanned tablets (`down`) and of all waiting tablets (`lost`).
    pub(super) fn count(&mut self, down: usize, lost: usize) {
        self.has_shrunk |= lost < self.lost;
        if down < self.down {
            // A table was dropped: what is left may fit.
            self.measured = None;
        }
        self.down = down;
        self.lost = lost;
    }

    pub(super) fn follow(&mut self, now: Micros, master: ServerId, state: &State) {
        // Servers have come or gone, so earlier failures say little about the next attempt.
        if self.members != state.list_version() {
            self.members = state.list_version();
            self.turns = 0;
            self.trust_reports();
        }
        let record = state.recoveries().by_master(master);
        let parts = record.map_or(&[][..], |record| &record.partitions);
        let mut old = std::mem::take(&mut self.replays);
        for part in parts {
            let replay = old.remove(&part.attempt);
            self.replays.insert(part.attempt, replay.unwrap_or_default());
        }
        // A single partition cannot disagree with another about the end. Tablets that are still
        // down will form a further one.
        let is_divided = parts.len() > 1 || self.down > 0;
        let needs_securing = is_divided && !state.recoveries().is_partly_recovered(master);
        planted::hook!(END_UNSECURED => let needs_securing = false);
        let end =
            record.map(|record| record.end).filter(|end| needs_securing && *end != LogEnd::NOTHING);
        if end != self.securing.as_ref().map(|securing| securing.end) {
            self.securing = end.map(EndSecuring::new);
        }
        match record {
            Some(_) if self.moments.planned.is_none() => {
                self.moments.planned = Some(now);
                self.missing = None;
            }
            // The search after a failed replay continues.
            Some(_) if self.replay_failed() || self.searches_again() => return,
            Some(_) => {}
            // The plan was abandoned.
            None if self.moments.planned.take().is_some() => {
                self.found = None;
                self.missing = None;
                self.allotted = None;
                self.partial = PartialRecovery::default();
            }
            None => return,
        }
        self.end_search();
    }

    /// Ends the search, if one runs, and forgets why the recovery was stuck.
    pub(super) fn end_search(&mut self) {
        if self.is_searching() {
            self.phase = SearchPhase::Idle;
        }
        if let Some(Obstacle::Stuck(_)) = self.obstacle {
            self.obstacle = None;
        }
    }

    pub(super) fn is_searching(&self) -> bool {
        matches!(self.phase, SearchPhase::Searching(_))
    }

    /// Records that a partition which `needs` so many bytes did not fit the master `by`.
    pub(super) fn record_refusal(
        &mut self,
        now: Micros,
        by: ServerId,
        needs: u64,
        overstated: Option<u64>,
    ) {
        self.measured = Some(self.measured.unwrap_or(0) + needs);
        self.refusals += 1;
        self.refused = now;
        self.distrust_estimates();
        // Otherwise the next plan would trust the same heartbeat, and fail in the same way.
        self.overstated.extend(overstated.map(|bytes| (by, bytes)));
    }

    /// Forgets the refusals, and relies on heartbeats alone again.
    pub(super) fn trust_reports(&mut self) {
        self.refusals = 0;
        self.overstated.clear();
    }

    /// Forgets refusals that are old. A partial recovery may wait for days, and must not repeat a refused round
    /// meanwhile. So it remembers as much as a master can lose for good, because its log shrinks by whole segments.
    pub(super) fn expire_refusals(&mut self, now: Micros, segment_size: u64) {
        if now < self.refused + REFUSAL_TTL {
            return;
        }
        self.refusals = 0;
        let lasting = if self.partial.sizes.is_some() { segment_size } else { 0 };
        self.overstated.values_mut().for_each(|bytes| *bytes = lasting.min(*bytes));
    }

    /// Whether a recovery master has reported that it can't replay its partition.
    pub(super) fn replay_failed(&self) -> bool {
        self.replays.values().any(AttemptProgress::replay_failed)
    }

    /// Whether a planned recovery needs a search: a replay has failed, or a backup lacks the end.
    pub(super) fn searches_again(&self) -> bool {
        (self.replay_failed() && !self.checked)
            || self.securing.as_ref().is_some_and(EndSecuring::wants_head)
    }

    pub(super) fn due(&self) -> Option<Micros> {
        let poll = self.next_backup_check.filter(|_| self.proposed == 0);
        let securing = self.securing.as_ref().and_then(EndSecuring::due);
        self.step_due().into_iter().chain(poll).chain(securing).min()
    }

    fn step_due(&self) -> Option<Micros> {
        // If a replay failed although the log is complete, no further search is due.
        let searches = self.searches_again() || (self.lost == 0 && self.found.is_none());
        let idle = (self.down == 0 || self.awaits_replays()) && !searches;
        if idle || self.proposed > 0 {
            return None;
        }
        match &self.phase {
            SearchPhase::Idle => Some(self.next_step),
            // Only the backups' confirmations end this wait, not a timer.
            SearchPhase::Fencing => None,
            SearchPhase::Searching(search) => search.due().map(|due| due.max(self.next_step)),
        }
    }

    /// Marks the recovery as stuck. It retries after a growing delay, or when the state changes.
    pub(super) fn mark_stuck(&mut self, now: Micros, master: ServerId, why: String) {
        // Log each reason once, although its numbers keep changing.
        let reason = why.replace(|c: char| c.is_ascii_digit(), "");
        if self.logged_reason.as_ref() != Some(&reason) {
            tracing::warn!(%master, %why, "tablets stay down");
            self.logged_reason = Some(reason);
        }
        self.end_search();
        self.obstacle = Some(Obstacle::Stuck(why));
        self.next_step = now + RECOVERY_BACKOFF.delay(self.backoff_exponent);
        self.backoff_exponent = self.backoff_exponent.saturating_add(1);
    }
}
