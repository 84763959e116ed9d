//! The target of a move: pulls parts from the source, and replays them as a recovery does.
//!
//! # Invariants
//! 1. One window bounds the pulls, and another what is replayed and not durable. So the clients of
//!    both masters wait only behind short queues.
//! 2. The move is reported as done only when all of it is synced (rule `move-commits-only-synced`). It cannot
//!    fail after that, because the commit may be decided.

use std::time::Duration;

use ramkeep_wire::certificate::Claim;
use ramkeep_wire::moves::{Move, MovedDepartures, Pull, PullReply};
use ramkeep_wire::order::{LostTablet, OrderReply, RecoveredTablet, TabletGrant};
use ramkeep_wire::segment::OwnedSegment;
use ramkeep_wire::{
    ClusterId, LogPosition, Micros, MoveId, ReplicationEpoch, SegmentId, SegmentKind, postcards,
};

use super::POLL_INTERVAL;
use super::pace::MovePace;
use super::pulling::{PulledPart, Puller};
use crate::state::ReplayError;
use crate::store::{FinishedReplay, IndexGrowth, Replay, ReplayStep, Store, take_one_by_one};

/// A move fails if one step takes this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The steps of growing the index in one turn. A pause follows each turn, so fewer would mostly wait.
const GROWTH_STEPS: usize = 16;
const MIB: f64 = (1 << 20) as f64;

#[derive(Debug)]
enum TargetStep {
    /// Objects from an earlier ownership are swept.
    Purging,
    /// The index grows for the objects to come, which is cheaper than growing between their inserts.
    GrowingIndex,
    /// The next part has not arrived, or the backups are behind.
    Waiting,
    Replaying {
        part: OwnedSegment,
        at: usize,
        is_last: bool,
    },
    Finishing,
    Finished(FinishedReplay),
    Failed(String),
}

#[derive(Debug)]
pub(crate) struct Target {
    replay: Replay,
    /// A placeholder claim, under which parts are replayed as segments.
    claim: Claim,
    step: TargetStep,
    puller: Puller,
    pace: MovePace,
    /// Bytes of the parts that are replayed.
    bytes: u64,
    /// Where the log stood when the source had first caught up with its writers.
    walked: Option<LogPosition>,
    /// Arrival time of the last part that made progress.
    progressed: Option<Micros>,
    resume_at: Micros,
    next_check: Micros,
    /// The departures of the ranges. They are the source's until the commit.
    departures: Vec<MovedDepartures>,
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
            puller: Puller::new(),
            pace: MovePace::new(),
            bytes: 0,
            walked: None,
            progressed: None,
            resume_at: Micros(0),
            next_check: Micros(0),
            departures: Vec::new(),
            is_drain: false,
        })
    }

    pub(super) fn report(&self, is_synced: impl FnOnce(LogPosition) -> bool) -> OrderReply {
        let bytes = self.bytes;
        match &self.step {
            &TargetStep::Finished(FinishedReplay { takeover, end }) => {
                planted::hook!(MOVED_BEFORE_DURABLE => return OrderReply::Moved { takeover, bytes });
                if is_synced(end) {
                    OrderReply::Moved { takeover, bytes }
                } else {
                    OrderReply::Moving(bytes)
                }
            }
            TargetStep::Failed(why) => OrderReply::CannotMove(why.clone()),
            _ => OrderReply::Moving(bytes),
        }
    }

    /// Serves the ranges, except those of tables that were dropped since the commit.
    pub(super) fn take(mut self, store: &Store, ranges: &[TabletGrant], takeover: LogPosition) {
        planted::hook!(COMMIT_DROPS_DEPARTURES => self.departures = Default::default());
        store.keep_departures(std::mem::take(&mut self.departures));
        let all = Vec::from_iter(ranges.iter().map(|&range| RecoveredTablet { range, takeover }));
        let take = |some: &[RecoveredTablet]| store.take_recovered(some);
        if take(&all).is_err() {
            take_one_by_one(&all, take, |why| {
                tracing::info!(%why, "a range that has moved here is not served");
            });
        }
        self.abandon(store);
    }

    /// Ends the replay. Objects that were not taken over are swept.
    pub(super) fn abandon(self, store: &Store) {
        store.pause_departures(false);
        store.end_replay(self.replay.id());
    }

    /// Fails the move, unless it has already ended.
    pub(crate) fn fail(&mut self, store: &Store, why: String) {
        if !self.is_over() {
            store.end_replay(self.replay.id());
            self.step = TargetStep::Failed(why);
        }
    }

    fn is_over(&self) -> bool {
        matches!(self.step, TargetStep::Finished(_) | TargetStep::Failed(_))
    }

    /// When [`Self::drive`] is next due, even without a reply.
    pub(crate) fn next_timeout(&self) -> Option<Micros> {
        (!self.is_over()).then_some(self.next_check)
    }

    pub(crate) fn set_shares_cores(&mut self, shares_cores: bool) {
        self.puller.shares_cores = shares_cores;
    }

    pub(crate) fn is_pull_due(&self, now: Micros) -> bool {
        matches!(self.step, TargetStep::Waiting | TargetStep::Replaying { .. })
            && self.puller.is_due(now, self.pace.reserve())
    }

    /// The pull that is due.
    pub(crate) fn poll_pull(
        &mut self,
        now: Micros,
        id: MoveId,
        is_synced: impl FnOnce(LogPosition) -> bool,
    ) -> Option<Pull> {
        if !self.is_pull_due(now) {
            return None;
        }
        let is_ready = self.walked.is_some_and(is_synced);
        let pull = self.puller.pull(now, id, self.pace.largest_part());
        Some(Pull { is_ready, ..pull })
    }

    /// Handles the reply to the pull of part `number` (`None`: no reply).
    pub(crate) fn handle_reply(
        &mut self,
        now: Micros,
        store: &Store,
        number: u64,
        payload: Option<&[u8]>,
    ) {
        let part = match payload.map(postcards::decode_front) {
            None | Some(Ok((PullReply::Later, _))) => None,
            Some(Ok((reply, entries))) => Some(PulledPart { reply, entries: entries.to_vec() }),
            Some(Err(error)) => return self.fail(store, format!("a part is malformed: {error}")),
        };
        self.puller.handle_answer(now, number, part);
    }

    /// Does the work that is due. Returns whether the log may have grown.
    pub(crate) fn drive(&mut self, now: Micros, store: &Store) -> bool {
        if self.is_over() {
            return false;
        }
        // The server's timer fires at whole milliseconds.
        self.next_check = Micros((now.0 + 1).next_multiple_of(POLL_INTERVAL.as_micros() as u64));
        self.pace.handle_durable(now, store.durability().position());
        if now.since(*self.progressed.get_or_insert(now)) >= STALL_TIMEOUT {
            self.fail(store, format!("it has waited {STALL_TIMEOUT:?} for {}", self.awaited()));
            return false;
        }
        let allowance = self.pace.allowance(now, self.puller.is_near());
        let may_begin = allowance > 0 && self.puller.has_part();
        if now < self.resume_at || (matches!(self.step, TargetStep::Waiting) && !may_begin) {
            return false;
        }
        // After the walk, the source's writers may wait for the rest.
        if self.walked.is_none() && store.are_replays_paused(now) {
            return false;
        }
        let start = store.writer().log().appended_position();
        let before = self.bytes;
        match self.advance(now, store, before + allowance as u64) {
            Ok(true) => {}
            Ok(false) => self.resume_at = now + POLL_INTERVAL,
            Err(error) => self.fail(store, error.to_string()),
        }
        let end = store.writer().log().appended_position();
        if end > start && self.bytes > before {
            self.pace.replayed(now, (self.bytes - before) as usize, end);
        }
        true
    }

    fn awaited(&self) -> &'static str {
        match self.step {
            TargetStep::Purging => "the sweep of old objects",
            _ if self.walked.is_some() => "its backups' disks, the source's writers, or a leader",
            TargetStep::Waiting if !self.puller.has_part() => "the source",
            _ => "its own backups or its cleaner",
        }
    }

    /// Replays until a part is needed, or `until` bytes of the move are done. Returns false if it
    /// must wait first, or yield its worker.
    fn advance(&mut self, now: Micros, store: &Store, until: u64) -> Result<bool, ReplayError> {
        let budget = store.writer().budget();
        loop {
            self.step = match &mut self.step {
                TargetStep::Purging if self.replay.purge(store)? => return Ok(false),
                TargetStep::Purging => TargetStep::Waiting,
                TargetStep::GrowingIndex => {
                    self.progressed = Some(now);
                    for _ in 1..GROWTH_STEPS {
                        self.replay.grow_index(store)?;
                    }
                    match self.replay.grow_index(store)? {
                        IndexGrowth::Worked => return Ok(false),
                        IndexGrowth::Waits | IndexGrowth::Done => TargetStep::Waiting,
                    }
                }
                TargetStep::Waiting if self.bytes < until && self.puller.has_part() => {
                    if store.writer().has_spent(budget) {
                        return Ok(false);
                    }
                    self.begin_part(now, store).unwrap_or_else(|why| self.fail(store, why));
                    continue;
                }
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
                        ReplayStep::Done => {
                            self.bytes += part.segment().contents().len() as u64;
                            if *is_last { TargetStep::Finishing } else { TargetStep::Waiting }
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

    /// Begins to replay the next part, if it has arrived.
    fn begin_part(&mut self, now: Micros, store: &Store) -> Result<(), String> {
        let Some(PulledPart { reply, entries }) = self.puller.pop() else {
            return Ok(());
        };
        match &reply {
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
                self.replay.expect(store, objects.objects);
                self.step = TargetStep::GrowingIndex;
                return Ok(());
            }
            PullReply::Following if self.walked.is_none() => {
                self.walked = Some(store.writer().log().appended_position());
            }
            PullReply::Ended(page) => store.clients_ended(page),
            PullReply::Departures(page) => self.departures.push(page.clone()),
            PullReply::Last => store.pause_departures(true),
            _ => {}
        }
        if reply != PullReply::Following {
            self.progressed = Some(now);
        }
        let part = OwnedSegment::from_extract(self.claim, entries);
        let part = part.map_err(|error| format!("the source has a corrupt object: {error}"))?;
        let is_last = reply == PullReply::Last;
        self.step = TargetStep::Replaying { part, at: 0, is_last };
        Ok(())
    }
}
