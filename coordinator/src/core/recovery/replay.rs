//! Handles the replies of recovery masters.
//!
//! # Invariants
//! 1. A partition that does not fit its recovery master is given back, and planned again when
//!    there is room.

use ramkeep_wire::order::{OrderReply, RecoveryOrder};
use ramkeep_wire::{AttemptId, Micros, SegmentId, ServerId};

use super::Recoveries;
use super::progress::AttemptStatus;
use crate::command::Command;
use crate::core::detector::FailureDetector;
use crate::core::effects::{LeaderEffect, Origin};

impl Recoveries {
    /// Handles a recovery master's reply about a current attempt. Returns whether the replay failed.
    pub(in crate::core) fn replay_answered(
        &mut self,
        now: Micros,
        detector: &FailureDetector,
        server: ServerId,
        recovery: &RecoveryOrder,
        reply: OrderReply,
        effects: &mut Vec<LeaderEffect>,
    ) -> bool {
        let AttemptId { master, attempt } = recovery.id();
        let Some(progress) = self.active.get_mut(&master) else { return false };
        let Some(replay) = progress.replays.get_mut(&attempt) else { return false };
        // A master that is not ready has begun no attempt, so it needs this page again.
        if reply != OrderReply::NotReady {
            replay.ended_sent.took(&recovery.ended);
        }
        let is_adopted = matches!(reply, OrderReply::Adopted(_));
        match reply {
            OrderReply::Recovering { segments, of, .. } => {
                replay.status = AttemptStatus::Replaying { done: segments, of };
            }
            OrderReply::NotReady => replay.status = AttemptStatus::NotReady,
            OrderReply::Recovered(at) | OrderReply::Adopted(at)
                if at.len() == recovery.tablets.len() =>
            {
                // The order is repeated, so this reply comes again once the end is secured
                // (rule `one-end-for-all-partitions`).
                if replay.proposed
                    || progress.securing.as_ref().is_some_and(|securing| !securing.is_done())
                {
                    return false;
                }
                replay.proposed = true;
                progress.proposed += 1;
                tracing::info!(%server, %master, attempt, is_adopted, "a partition is recovered");
                progress.moments.replayed = Some(now);
                let ranges = recovery.tablets.iter().map(|lost| lost.range);
                let taken = ranges.zip(at).collect();
                let command = if is_adopted {
                    Command::PartitionAdopted { master, attempt, by: server, taken }
                } else {
                    Command::PartitionRecovered { master, attempt, by: server, taken }
                };
                effects.push(LeaderEffect::Propose(command, Origin::Recovery(master)));
            }
            OrderReply::CannotRecover(why) => {
                self.replay_failed(server, recovery.id(), why, &[]);
                return true;
            }
            OrderReply::NoRoom { .. } if replay.proposed => {}
            // The recovery master has appended nothing. Its tablets are planned again.
            OrderReply::NoRoom { needs, room } => {
                tracing::warn!(%server, %master, needs, room, "a partition does not fit");
                replay.proposed = true;
                replay.status = AttemptStatus::NoRoom { needs };
                let stats = detector.heartbeat(server).and_then(|report| report.master);
                let overstated = stats.map(|stats| stats.room.saturating_sub(room));
                progress.record_refusal(now, server, needs, overstated);
                if let Some(sizes) = &mut progress.partial.sizes {
                    let ranges = Vec::from_iter(recovery.tablets.iter().map(|lost| lost.range));
                    sizes.correct(&ranges, needs);
                }
                progress.proposed += 1;
                let command = Command::GiveBackPartition { master, attempt };
                effects.push(LeaderEffect::Propose(command, Origin::Recovery(master)));
            }
            OrderReply::CannotProve { segments, why } => {
                self.replay_failed(server, recovery.id(), why, &segments);
                return true;
            }
            reply => tracing::warn!(%server, ?reply, "reply does not fit its order"),
        }
        false
    }

    /// Handles a failed replay. `to_verify` are the segments that the master could not verify, if
    /// any.
    fn replay_failed(
        &mut self,
        server: ServerId,
        id: AttemptId,
        why: String,
        to_verify: &[SegmentId],
    ) {
        let AttemptId { master, attempt } = id;
        let progress = self.active.get_mut(&master);
        let Some(progress) = progress else { return };
        let Some(replay) = progress.replays.get_mut(&attempt) else {
            return;
        };
        replay.failures += 1;
        // A failed attempt gives the same reply to every order. Only the first starts a search.
        if !replay.replay_failed() {
            tracing::warn!(%server, %master, %why, "a partition can't be replayed");
            progress.finder.suspects.add(to_verify);
            progress.checked = false;
        }
        replay.status = AttemptStatus::Failed(why);
        progress.distrust_estimates();
    }
}
