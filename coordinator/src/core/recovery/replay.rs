//! Handles the replies of recovery masters.
//!
//! # Invariants
//! 1. A partition that does not fit its recovery master is given back, and planned again when
//!    there is room.

use ramkeep_wire::order::{OrderReply, RecoveryOrder};
use ramkeep_wire::{SegmentId, ServerId, TryId};

use super::progress::TryStatus;
use crate::command::Command;
use crate::core::duties::Duty;
use crate::core::{Coordinator, Origin};
use crate::limits::ASK_AGAIN;

impl Coordinator {
    /// Handles a recovery master's reply.
    pub(crate) fn recover_answered(
        &mut self,
        server: ServerId,
        recovery: &RecoveryOrder,
        reply: OrderReply,
    ) {
        let TryId { master, attempt } = recovery.id();
        if !self.state.recoveries().is_current(server, recovery.id()) {
            // The reply is for an abandoned try.
            return;
        }
        let Some(progress) = self.recoveries.active.get_mut(&master) else {
            return;
        };
        let Some(replay) = progress.replays.get_mut(&attempt) else {
            return;
        };
        if reply != OrderReply::NotReady {
            replay.told.took(&recovery.ended);
        }
        let is_adopted = matches!(reply, OrderReply::Adopted(_));
        match reply {
            OrderReply::Recovering { segments, of, .. } => {
                replay.said = TryStatus::Replays { done: segments, of };
            }
            OrderReply::NotReady => replay.said = TryStatus::NotReady,
            OrderReply::Recovered(at) | OrderReply::Adopted(at)
                if at.len() == recovery.tablets.len() =>
            {
                if replay.proposed {
                    return;
                }
                replay.proposed = true;
                progress.proposed += 1;
                tracing::info!(%server, %master, attempt, is_adopted, "a partition is recovered");
                progress.moments.replayed = Some(self.now);
                let ranges = recovery.tablets.iter().map(|lost| lost.range);
                let taken = ranges.zip(at).collect();
                let command = match is_adopted {
                    true => Command::PartitionAdopted { master, attempt, by: server, taken },
                    false => Command::PartitionRecovered { master, attempt, by: server, taken },
                };
                self.propose(&command, Origin::Recovery(master));
            }
            OrderReply::CannotRecover(why) => self.cannot(server, recovery.id(), why, &[]),
            OrderReply::NoRoom { .. } if replay.proposed => {}
            // The recovery master has appended nothing. Its tablets are planned again.
            OrderReply::NoRoom { needs, room } => {
                tracing::warn!(%server, %master, needs, room, "a partition does not fit");
                replay.proposed = true;
                replay.said = TryStatus::NoRoom { needs };
                progress.measured = Some(progress.measured.unwrap_or(0) + needs);
                progress.refusals += 1;
                progress.distrust_estimates();
                progress.refused = self.now;
                let watch = self.leader.watches.get(&server);
                if let Some(stats) = watch.and_then(|watch| watch.heartbeat.as_ref()?.master) {
                    let less = stats.room.saturating_sub(room);
                    progress.less.insert(server, less);
                }
                progress.proposed += 1;
                let command = Command::GiveBackPartition { master, attempt };
                self.propose(&command, Origin::Recovery(master));
            }
            OrderReply::CannotProve { segments, why } => {
                self.cannot(server, recovery.id(), why, &segments);
            }
            reply => tracing::warn!(%server, ?reply, "reply does not fit its order"),
        }
    }

    /// Handles a failed replay. `unproved` are the segments that the master could not verify, if
    /// any.
    fn cannot(&mut self, server: ServerId, id: TryId, why: String, unproved: &[SegmentId]) {
        let TryId { master, attempt } = id;
        let progress = self.recoveries.active.get_mut(&master);
        let Some(progress) = progress else { return };
        let Some(replay) = progress.replays.get_mut(&attempt) else {
            return;
        };
        replay.tries += 1;
        if !replay.cannot() {
            tracing::warn!(%server, %master, %why, "a partition can't be replayed");
            progress.finder.suspects.add(unproved);
            progress.checked = false;
        }
        replay.said = TryStatus::Cannot(why);
        progress.distrust_estimates();
        let duty = Duty::Recover(id);
        self.leader.duties.put_off(server, duty, self.now + ASK_AGAIN);
        self.dirty = true;
    }
}
