//! Decides whether a crashed master's standby takes over, instead of a scattered recovery.
//!
//! # Invariants
//! 1. A standby gets one attempt. After any failure, and after an accepted loss, the log is scattered.
//! 2. A standby that lacks memory takes over only if moves can relieve it at once. Its backups must have
//!    the frames for a copy of the data.

use ramkeep_wire::ServerId;
use ramkeep_wire::standby::{Readiness, moves_can_spread};

use super::budget::{Budget, PlanNeeds, PlanResources};
use super::partitions::Candidate;
use super::progress::RecoveryProgress;
use super::view::RecoveryView;
use crate::limits::JOIN_TIMEOUT;

/// Minimum size of a log for which a new leader waits for the *claims* of standbys: their reports that they
/// could take over. A smaller log is replayed in about the time of the wait.
const MIN_BYTES_TO_AWAIT_STANDBY: u64 = 32 << 20;

impl RecoveryView<'_> {
    /// A master whose claims this leader has not received yet.
    fn unreported_master(&self) -> Option<ServerId> {
        let mut masters =
            self.state.servers().iter().filter(|(_, server)| server.is_ready_master());
        let is_unreported =
            |id| self.detector.is_watched(id) && self.detector.heartbeat(id).is_none();
        masters.find(|(id, _)| is_unreported(*id)).map(|(id, _)| id)
    }

    /// Counts the frames that standbys need for the data that they are copying (rule `reserve-frames-for-recovery`).
    pub(super) fn budget_adoptions(&self, budget: &mut Budget) {
        for (by, progress) in self.standbys.absorbing().filter(|(_, progress)| progress.excess == 0)
        {
            if let Some(master) = self.state.adopted_master(by) {
                let frames = self.frames_for(progress.left, 1);
                budget.add(master, PlanNeeds::AtMost(PlanResources { shares: Vec::new(), frames }));
            }
        }
    }
}

impl RecoveryProgress {
    /// Why a log of `bytes` bytes is not planned before more servers have reported.
    pub(super) fn awaits_claims(
        &self,
        master: ServerId,
        bytes: u64,
        view: &RecoveryView<'_>,
    ) -> Option<String> {
        let may_have_standby = bytes >= MIN_BYTES_TO_AWAIT_STANDBY
            && view.now < self.since + JOIN_TIMEOUT
            && view.standbys.of(view.now, master).is_none();
        let unreported = view.unreported_master().filter(|_| may_have_standby)?;
        Some(format!("waiting to hear whether server {unreported} is its standby"))
    }

    /// The standby that should take over all tablets, whose data takes `bytes` of memory. A leader that was
    /// elected after the crash knows only the size of the log, which may be far larger.
    pub(super) fn standby(
        &self,
        master: ServerId,
        bytes: Option<u64>,
        candidates: &[Candidate],
        view: &RecoveryView<'_>,
    ) -> Option<ServerId> {
        let state = view.state;
        let (standby, readiness) = view.standbys.of(view.now, master)?;
        let copied = self.found?.bytes.min(bytes.unwrap_or(u64::MAX));
        let is_plain = !self.has_failed
            && state.recoveries().by_master(master).is_none()
            && state.losses().of(master).is_none()
            && [master, standby].iter().all(|id| state.adopted_master(*id).is_none())
            && candidates.iter().any(|candidate| {
                candidate.server == standby && candidate.busy == 0 && candidate.copied >= copied
            });
        let has_room = match readiness {
            Readiness::HasRoom => true,
            Readiness::NeedsMoves => {
                let memory = |server| state.live_server(server).map_or(0, |server| server.memory);
                let masters = candidates.iter().map(|master| (master.free, memory(master.server)));
                bytes.is_none_or(|bytes| moves_can_spread(bytes, masters))
            }
        };
        (is_plain && has_room).then_some(standby)
    }
}
