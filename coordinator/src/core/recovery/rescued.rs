//! Finds a takeover that a rescue of the coordinators has lost, if the standby has crashed too
//! (SAFETY 99). A standby that lives reports its takeover itself.
//!
//! Say that master 3 crashed, standby 4 took over and acknowledged writes, and the rescued state has
//! neither event. A replay of 3's log would serve old values. The only evidence is a mark in 4's digest:
//!
//! ```text
//!  the rescued map:   tablet ──► log of 3
//!  the backups:                  log of 3 ◄── mark ── log of 4, with the newer writes
//! ```
//!
//! # Invariants
//! 1. A master from before a rescue is *in doubt* until it reports to this leader. Its log is not
//!    replayed before the last digests of all other crashed masters are read.
//! 2. Meanwhile no such log is freed unread, even if the map gives it no tablet.
//! 3. A log whose digest has the mark of a takeover gets the tablets of the master in doubt.
//!
//! # The mark of a takeover
//! Only a rescue below cluster version 16 can lose a takeover. The standby's digests have the mark,
//! with the master's id, from its first answer until that master's replicas are freed.
//!
//! A log whose end is missing holds up the others, until it returns or an operator accepts its
//! loss.

use ramkeep_wire::coordinator::Loss;
use ramkeep_wire::standby::TakeoverMark;
use ramkeep_wire::{LogPosition, ServerId};

use super::Recoveries;
use super::progress::RecoveryProgress;
use super::queries::RecoveryRound;
use super::view::RecoveryView;
use crate::command::Command;
use crate::core::view::LeaderView;
use crate::state::State;

/// The crashed masters whose logs are read for a mark, whether they have tablets or not.
pub(super) fn possible_standbys(state: &State) -> impl Iterator<Item = ServerId> {
    let unfenced =
        state.servers().iter().filter(|(_, server)| server.is_crashed() && !server.fenced);
    unfenced.map(|(id, _)| id).filter(|id| {
        planted::hook!(RESCUE_FREES_UNREAD => return false);
        state.may_hide_takeover(*id)
    })
}

impl RecoveryProgress {
    /// Whether the last digest of the log is known, although other segments may be missing. A log that
    /// the lost coordinators have freed counts too: too few backups are away to have all its copies.
    fn is_examined(&self, state: &State) -> bool {
        let replicas = usize::from(state.min_replicas());
        let is_freed =
            |loss: &Loss| loss.tail == Some(LogPosition::ZERO) && loss.dead.len() < replicas;
        self.found.is_some()
            || self.moments.planned.is_some()
            || self.missing.as_ref().is_some_and(|loss| loss.tail.is_none() || is_freed(loss))
    }
}

impl Recoveries {
    /// Records which replays must wait.
    pub(super) fn review_doubts(&mut self, view: &RecoveryView<'_>) {
        let rescued = self.active.keys().copied().filter(|id| view.state.may_hide_takeover(*id));
        for master in Vec::from_iter(rescued) {
            let doubt = self.doubt_about(master, view);
            self.active.entry(master).and_modify(|progress| progress.doubt = doubt);
        }
    }

    fn doubt_about(&self, master: ServerId, view: &RecoveryView<'_>) -> Option<RescueDoubt> {
        planted::hook!(RESCUE_FORGETS_ADOPTION => return None);
        // Any live master may be the standby that serves these tablets.
        if let Some(unreported) = view.unreported_master() {
            return Some(RescueDoubt::Unreported(unreported));
        }
        let mark = self.active.get(&master)?.finder.mark;
        if let Some(mark) = mark.filter(|mark| self.is_in_doubt(mark.master, view.state)) {
            return Some(RescueDoubt::TookOver(mark));
        }
        if !self.is_in_doubt(master, view.state) || view.serving_standby(master).is_some() {
            return None;
        }
        let (other, _) = self.active.iter().find(|(id, other)| {
            let is_marked = other.finder.mark.is_some_and(|mark| mark.master == master);
            **id != master
                && view.state.may_hide_takeover(**id)
                && (is_marked || !other.is_examined(view.state))
        })?;
        Some(RescueDoubt::Unread(*other))
    }

    /// Whether a crashed master must not count as fenced yet. Without tablets, that would free its log.
    pub(in crate::core) fn may_need_log_of(&self, view: &LeaderView<'_>, server: ServerId) -> bool {
        let Some(progress) = self.active.get(&server).filter(|progress| progress.lost == 0) else {
            return false;
        };
        let is_in_doubt = |master: &ServerId| self.is_in_doubt(*master, view.state);
        self.doubt_about(server, &RecoveryView::new(view)).is_some()
            || (!progress.is_examined(view.state) && self.active.keys().any(is_in_doubt))
    }

    /// Whether a crashed master's tablets may be in another log.
    fn is_in_doubt(&self, master: ServerId, state: &State) -> bool {
        state.may_hide_takeover(master)
            && self.active.get(&master).is_some_and(|progress| progress.lost > 0)
            && !self.reports.contains_key(&master)
    }
}

/// Why a log is not replayed yet after a rescue.
#[derive(Clone, Copy, Debug)]
pub(super) enum RescueDoubt {
    /// This master has neither reported nor been declared crashed.
    Unreported(ServerId),
    /// The log of this crashed master may have the tablets.
    Unread(ServerId),
    /// The log has further tablets.
    TookOver(TakeoverMark),
}

impl RescueDoubt {
    /// The text for `status`.
    pub(super) fn text(self) -> String {
        match self {
            Self::Unreported(other) => {
                format!("after a rescue, waiting to hear whether server {other} is its standby")
            }
            Self::Unread(other) => {
                format!(
                    "after a rescue, waiting for the log of server {other}, which may have taken over; \
                     if that is stuck, bring its backups back or accept its loss"
                )
            }
            Self::TookOver(TakeoverMark { master, .. }) => {
                format!("after a rescue, the log also gets the tablets of server {master}")
            }
        }
    }
}

impl RecoveryProgress {
    /// Proposes the takeover that this log has shown, if any. The end is then searched again, with the
    /// adopted segments.
    pub(super) fn restore_takeover(&mut self, by: ServerId, round: &mut RecoveryRound<'_>) {
        if let Some(RescueDoubt::TookOver(TakeoverMark { master, takeover })) = self.doubt
            && self.proposed == 0
            && !round.view.state.moves().doubts(master)
        {
            tracing::warn!(%master, %by, "the rescue has lost a takeover; it is restored");
            self.end_search();
            self.found = None;
            self.missing = None;
            self.proposed += 1;
            round.propose(by, Command::AdoptionFound { master, by, takeover });
        }
    }
}
