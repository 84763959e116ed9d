//! The target of a move: pulls parts from the source, and replays them as a recovery does.
//!
//! # Invariants
//! 1. One part is under way or replayed at a time, and at most [`PARTS_AHEAD`] are not durable. So
//!    the clients of both masters wait for little more than one part.
//! 2. The move is reported as done only when all of it is synced (SAFETY 57). It cannot fail after
//!    that, because the commit may be decided.

use std::collections::VecDeque;
use std::time::Duration;

use ramkeep_wire::certificate::Claim;
use ramkeep_wire::moves::{Move, Pull, PullReply};
use ramkeep_wire::order::{LostTablet, OrderReply, RecoveredTablet, TabletGrant};
use ramkeep_wire::segment::ProvedSegment;
use ramkeep_wire::{
    ClusterId, LogPosition, Micros, MoveId, ReplicationEpoch, SegmentId, SegmentKind, postcards,
};

use crate::mutants;
use crate::store::{FinishedReplay, Replay, ReplayError, ReplayStep, Store, take_one_by_one};

/// Parts that may be replayed and not durable.
const PARTS_AHEAD: usize = 8;
/// The pause when the source has nothing, or the log takes nothing.
const PAUSE: Duration = Duration::from_millis(1);
/// A move fails if one step takes this long.
const MAX_STALL: Duration = Duration::from_secs(10);
const MIB: f64 = (1 << 20) as f64;

#[derive(Debug)]
enum TargetStep {
    /// Objects from an earlier ownership are swept.
    Purging,
    /// The next part is to be asked for.
    Due,
    /// It was asked for.
    Pulling,
    Replaying {
        part: ProvedSegment,
        at: usize,
        is_last: bool,
    },
    Finishing,
    Finished(FinishedReplay),
    Failed(String),
}

/// The target's side of a move.
#[derive(Debug)]
pub(crate) struct Target {
    replay: Replay,
    /// Stands for the segment that parts are replayed as.
    claim: Claim,
    step: TargetStep,
    next: u64,
    bytes: u64,
    /// Where the last parts end in the log.
    ends: VecDeque<LogPosition>,
    /// Where the log stood when the source had first caught up with its writers.
    walked: Option<LogPosition>,
    /// When the last part came that brought the end nearer.
    progressed: Option<Micros>,
    resume_at: Micros,
    /// Whether the source drains. Only then may sorted indexes give way to the move.
    pub(crate) is_drain: bool,
}

impl Target {
    pub(super) fn begin(
        store: &Store,
        cluster: ClusterId,
        order: &Move,
    ) -> Result<Self, OrderReply> {
        let takeover = LogPosition::ZERO;
        let ranges = order.ranges.iter().map(|&range| LostTablet { range, takeover });
        let replay = match store.begin_replay(&Vec::from_iter(ranges)) {
            Ok(replay) => replay,
            // A recovery that is over has not ended here yet.
            Err(ReplayError::InUse) => return Err(OrderReply::NotReady),
            Err(error) => return Err(OrderReply::CannotMove(error.to_string())),
        };
        let claim = Claim {
            cluster,
            master: order.from,
            segment: SegmentId(1),
            kind: SegmentKind::Survivor,
            epoch: ReplicationEpoch(0),
            length: 0,
            closed: true,
        };
        Ok(Self {
            replay,
            claim,
            step: TargetStep::Purging,
            next: 0,
            bytes: 0,
            ends: VecDeque::new(),
            walked: None,
            progressed: None,
            resume_at: Micros(0),
            is_drain: false,
        })
    }

    pub(super) fn report(&self, is_synced: impl FnOnce(LogPosition) -> bool) -> OrderReply {
        let bytes = self.bytes;
        match &self.step {
            &TargetStep::Finished(FinishedReplay { takeover, end }) => {
                match is_synced(end) || mutants::MOVED_BEFORE_DURABLE.is_planted() {
                    true => OrderReply::Moved { takeover, bytes },
                    false => OrderReply::Moving(bytes),
                }
            }
            TargetStep::Failed(why) => OrderReply::CannotMove(why.clone()),
            _ => OrderReply::Moving(bytes),
        }
    }

    /// Serves the ranges, except those of tables that were dropped since the commit.
    pub(super) fn take(self, store: &Store, ranges: &[TabletGrant], takeover: LogPosition) {
        let all = Vec::from_iter(ranges.iter().map(|&range| RecoveredTablet { range, takeover }));
        let take = |some: &[RecoveredTablet]| store.take_recovered(some);
        if take(&all).is_err() {
            take_one_by_one(&all, take, |why| {
                tracing::info!(%why, "a range that has moved here is not served");
            });
        }
        self.abandon(store);
    }

    /// Ends the replay. What it still has is swept.
    pub(super) fn abandon(self, store: &Store) {
        store.end_replay(self.replay.id());
    }

    /// Gives up, unless all has arrived.
    pub(crate) fn fail(&mut self, store: &Store, why: String) {
        if !matches!(self.step, TargetStep::Finished(_) | TargetStep::Failed(_)) {
            store.end_replay(self.replay.id());
            self.step = TargetStep::Failed(why);
        }
    }

    /// When there is more to do that no reply brings.
    pub(crate) fn next_timeout(&self) -> Option<Micros> {
        match self.step {
            TargetStep::Pulling | TargetStep::Finished(_) | TargetStep::Failed(_) => None,
            _ => Some(self.resume_at),
        }
    }

    /// The pull that is due.
    pub(crate) fn poll_pull(
        &mut self,
        now: Micros,
        store: &Store,
        id: MoveId,
        is_synced: impl FnOnce(LogPosition) -> bool,
    ) -> Option<Pull> {
        if !matches!(self.step, TargetStep::Due) || now < self.resume_at {
            return None;
        }
        let durable = store.durability().position();
        self.ends.retain(|end| *end > durable);
        if self.ends.len() >= PARTS_AHEAD {
            self.resume_at = now + PAUSE;
            return None;
        }
        self.step = TargetStep::Pulling;
        let part = self.next;
        let is_ready = self.walked.is_some_and(is_synced);
        Some(Pull { id, part, is_ready })
    }

    /// Takes the answer to the last pull; `None` if it was lost.
    pub(crate) fn handle_reply(&mut self, now: Micros, store: &Store, payload: Option<&[u8]>) {
        if !matches!(self.step, TargetStep::Pulling) {
            return;
        }
        self.step = TargetStep::Due;
        let taken = match payload.map(postcards::decode_front) {
            None | Some(Ok((PullReply::Later, _))) => {
                self.resume_at = now + PAUSE;
                Ok(())
            }
            Some(Ok((reply, entries))) => self.take_part(now, store, &reply, entries),
            Some(Err(error)) => Err(format!("a part is malformed: {error}")),
        };
        taken.unwrap_or_else(|why| self.fail(store, why));
    }

    fn take_part(
        &mut self,
        now: Micros,
        store: &Store,
        reply: &PullReply,
        entries: &[u8],
    ) -> Result<(), String> {
        self.next += 1;
        self.bytes += entries.len() as u64;
        match reply {
            &PullReply::Size { bytes, objects } => {
                let admitted = self.replay.admit_move(store, bytes, objects, self.is_drain);
                admitted.map_err(|error| match error {
                    ReplayError::NoRoom { needs, room } => {
                        let [needs, room] = [needs, room].map(|bytes| bytes as f64 / MIB);
                        format!(
                            "it has no room: {room:.1} MiB are free, and {needs:.1} are needed with the \
                             margin for its clients; add a server"
                        )
                    }
                    other => other.to_string(),
                })?;
            }
            PullReply::Following if self.walked.is_none() => {
                self.walked = Some(store.writer().log().appended_position());
            }
            // It follows the writers while its disks catch up.
            PullReply::Following if entries.is_empty() => self.resume_at = now + PAUSE,
            PullReply::Ended(page) => store.clients_ended(page),
            _ => {}
        }
        if *reply != PullReply::Following {
            self.progressed = Some(now);
        }
        let part = ProvedSegment::from_extract(self.claim, entries.to_vec());
        let part = part.map_err(|error| format!("the source has a corrupt object: {error}"))?;
        let is_last = *reply == PullReply::Last;
        self.step = TargetStep::Replaying { part, at: 0, is_last };
        Ok(())
    }

    /// Does the work that is due. Returns whether the log may have grown.
    pub(crate) fn drive(&mut self, now: Micros, store: &Store) -> bool {
        if now.since(*self.progressed.get_or_insert(now)) >= MAX_STALL {
            let awaited = match self.step {
                TargetStep::Purging => "the sweep of old objects",
                _ if self.walked.is_some() => "its backups' disks, or the source's writers",
                TargetStep::Pulling => "the source",
                _ => "the source, its own backups or its cleaner",
            };
            self.fail(store, format!("it has waited {MAX_STALL:?} for {awaited}"));
        }
        let has_work = matches!(self.step, TargetStep::Replaying { .. } | TargetStep::Finishing);
        if now < self.resume_at || !(has_work || matches!(self.step, TargetStep::Purging)) {
            return false;
        }
        match self.advance(store) {
            Ok(true) => {}
            Ok(false) => self.resume_at = now + PAUSE,
            Err(error) => self.fail(store, error.to_string()),
        }
        has_work
    }

    /// Goes on until a part is needed. Returns false if it must pause first, also to let its worker
    /// do other work.
    fn advance(&mut self, store: &Store) -> Result<bool, ReplayError> {
        let budget = store.writer().budget();
        loop {
            self.step = match &mut self.step {
                TargetStep::Purging if self.replay.purge(store)? => return Ok(false),
                TargetStep::Purging => TargetStep::Due,
                TargetStep::Replaying { part, at, is_last } => {
                    match self.replay.step(store, &part.segment(), *at)? {
                        ReplayStep::At(next) => {
                            *at = next;
                            if store.writer().has_spent(budget) {
                                return Ok(false);
                            }
                            continue;
                        }
                        ReplayStep::Wait(_) => return Ok(false),
                        ReplayStep::Done if *is_last => TargetStep::Finishing,
                        ReplayStep::Done => {
                            self.ends.push_back(store.writer().log().appended_position());
                            TargetStep::Due
                        }
                    }
                }
                TargetStep::Finishing => match self.replay.finish(store)? {
                    Some(finished) => TargetStep::Finished(finished),
                    None => return Ok(false),
                },
                _ => return Ok(true),
            };
        }
    }
}
