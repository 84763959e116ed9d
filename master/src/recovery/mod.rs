//! Recoveries on this master: a crashed master's tablets, replayed from what the backups hold.
//!
//! The leader's order names some tablets, the end of the log and the key of its certificates. It does
//! not say where the segments are, and any backup may be slow, damaged or dishonest. Keys are spread
//! over the whole log, and a certificate covers a whole segment. So a master that gets a quarter of the
//! tablets of a log of 400 MiB still fetches and verifies all 400 MiB. It appends at most about 100 MiB
//! to its own log.
//!
//! A recovery has two halves, both without IO. [`gather`] decides which replica to fetch from which
//! backup. [`Replayer`] verifies and replays segments; it is CPU-bound and needs its own thread.
//! The shell, or the simulator, connects them:
//!
//! ```text
//!  leader ── handle_order ──► RecoveryMaster ── poll_backup_request ──► backups
//!                               │       ▲    ◄───── handle_answer ─────
//!                          jobs ▼       │ outcomes
//!                            Replayer::drive ── appends ──► this master's log
//! ```
//!
//! The master serves nothing until the coordinators assign the tablets to it. Until then they may give
//! the same tablets to another *attempt*, here or elsewhere.
//!
//! # Invariants
//! 1. Only verified segments are replayed. The end is verified against the decided certificate, and
//!    its digest has the certificates of all other segments.
//! 2. The master reports tablets as recovered only when all segments of the digest are replayed,
//!    the appended entries are durable, and it knows all client leases that had ended when the
//!    attempt began. So it runs no call that the crashed master would have refused.
//! 3. Removing an attempt discards what it has replayed, unless its tablets are served. An order ends
//!    only lower attempts at the same crashed master. It waits for any other replay of its tablets,
//!    until the coordinators end the obsolete one (rule `end-only-own-replay`).
//! 4. An [`AttemptId`] alone identifies an attempt. A repeated order, even with other contents,
//!    neither restarts the attempt nor discards its result (rule `repeated-order-restarts-nothing`).
//! 5. Memory, requests, running recoveries and remembered attempts are all bounded.

pub mod gather;
mod inventory;
mod replayer;
mod windows;

use std::collections::{BTreeSet, VecDeque};

use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::coordinator::{DamagedReplica, ServerList, ServerState};
use ramkeep_wire::limits::{MAX_DAMAGED_REPORTED, MAX_HELD_ATTEMPTS, MAX_RECOVERY_SEGMENTS};
use ramkeep_wire::order::{Estimate, OrderReply, RecoveryOrder, TabletGrant};
use ramkeep_wire::{
    AttemptId, ClusterId, EndedClients, EndedRound, HeldAttempt, LogPosition, Micros, ServerId,
};

use crate::state::first_overlap;
use crate::store::Follower;
use crate::store::{FinishedReplay, Replay, ReplayError, ReplayId, Store};
use gather::{BackupRequestId, Gather, ReplayJob};
use ramkeep_wire::standby::AdoptedLog;
pub use replayer::{Replayer, ReplayerOutcome, ReplayerStatus};

/// Maximum concurrent recoveries on one master.
pub const MAX_RECOVERIES: usize = 8;

const _: () = assert!(MAX_RECOVERIES < MAX_HELD_ATTEMPTS);
const _: () = assert!(MAX_RECOVERY_SEGMENTS / MAX_RECOVERIES >= 3);

/// Identifies a recovery of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecoveryId(u64);

/// Identifies a request of a recovery to a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchId {
    recovery: RecoveryId,
    request_id: BackupRequestId,
}

/// A request to a backup. The shell always calls [`RecoveryMaster::handle_answer`] afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    pub to: ServerId,
    /// The id to pass back with the reply.
    pub id: FetchId,
    pub request: BackupRequest,
}

/// The inputs of an attempt, besides its order.
#[derive(Debug, Default)]
pub struct AttemptInputs {
    /// Estimated size of the partition, which can save the measuring pass.
    pub estimate: Option<Estimate>,
    /// The log whose segments the crashed master had adopted.
    pub adopted: Option<AdoptedLog>,
    /// This server's index of the crashed master's log, if it is to take over.
    pub follower: Option<Follower>,
}

/// A replayer's next task.
#[derive(Debug)]
enum ReplayerTask {
    Job(ReplayJob),
    Nothing,
    /// The attempt has failed or was cancelled.
    Ended,
}

#[derive(Debug)]
enum AttemptState {
    Running,
    /// All entries are in the log.
    Finished(FinishedReplay),
    /// The attempt failed and leaves only dead log entries behind. Holds the reply that says why.
    Failed(OrderReply),
}

#[derive(Debug)]
struct ActiveRecovery {
    id: RecoveryId,
    order: RecoveryOrder,
    gather: Gather,
    replay: ReplayId,
    progress: AttemptState,
    /// Progress in learning from orders which client leases have ended; `None` once complete.
    ended_round: Option<EndedRound>,
}

/// All recoveries of one master.
#[derive(Debug)]
pub struct RecoveryMaster {
    cluster: ClusterId,
    last: u64,
    active: Vec<ActiveRecovery>,
    started: VecDeque<(RecoveryId, Replayer)>,
    damaged: BTreeSet<DamagedReplica>,
}

impl RecoveryMaster {
    #[must_use]
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            cluster,
            last: 0,
            active: Vec::new(),
            started: VecDeque::new(),
            damaged: BTreeSet::new(),
        }
    }

    /// Starts the order's attempt, or reports its progress.
    pub fn handle_order(
        &mut self,
        store: &Store,
        order: RecoveryOrder,
        estimate: Option<Estimate>,
        list: &ServerList,
    ) -> OrderReply {
        self.handle_order_with(store, order, list, || AttemptInputs {
            estimate,
            ..AttemptInputs::default()
        })
    }

    /// As [`Self::handle_order`]. Calls `inputs` only if the attempt starts.
    pub fn handle_order_with(
        &mut self,
        store: &Store,
        order: RecoveryOrder,
        list: &ServerList,
        inputs: impl FnOnce() -> AttemptInputs,
    ) -> OrderReply {
        self.forget_served(store);
        let durable = store.durability().position();
        // The leader polls by repeating its order, so most orders name an attempt that exists.
        if let Some(known) = self.active.iter_mut().find(|active| active.is_of(&order)) {
            known.record_ended_clients(&order.ended);
            return known.report(durable);
        }
        // A late repetition finds no attempt, because its tablets are served. It must not replay
        // them again.
        if let Some(reply) = served(store, &order) {
            return reply;
        }
        if let Err(reason) = self.check_can_start(store, &order, list) {
            return OrderReply::CannotRecover(reason);
        }
        // These are lower attempts. They must end first, because a range has one replay at a time.
        let others: Vec<_> =
            self.active.extract_if(.., |active| overlaps(&active.order, &order)).collect();
        for lower in others {
            store.end_replay(lower.replay);
        }
        match store.begin_replay(&order.tablets) {
            Ok(replay) => self.start(order, inputs(), replay, list).report(durable),
            // The other replay may be the one that counts. Only the coordinators know (rule `end-only-own-replay`).
            Err(ReplayError::InUse) => OrderReply::NotReady,
            Err(error) => OrderReply::CannotRecover(format!("the replay failed: {error}")),
        }
    }

    /// Checks that a new attempt may begin. Changes nothing on error.
    fn check_can_start(
        &mut self,
        store: &Store,
        order: &RecoveryOrder,
        list: &ServerList,
    ) -> Result<(), String> {
        let same = |active: &&ActiveRecovery| overlaps(&active.order, order);
        let newest = self.active.iter().filter(same).map(|a| a.order.attempt);
        if newest.max().is_some_and(|newest| newest > order.attempt) {
            return Err("a later attempt is under way".into());
        }
        if is_over(list, order.master) {
            return Err(format!("server {} is recovered already", order.master));
        }
        let others = self.active.iter().filter(|active| !same(active));
        if others.filter(|active| active.is_running()).count() >= MAX_RECOVERIES {
            return Err(format!("{MAX_RECOVERIES} recoveries are under way here"));
        }
        if self.active.len() >= MAX_HELD_ATTEMPTS {
            // Forget the oldest failed attempt. If its order comes again, it runs as a new attempt.
            let failed =
                |active: &ActiveRecovery| matches!(active.progress, AttemptState::Failed(_));
            let Some(oldest) = self.active.iter().position(failed) else {
                return Err(format!("{MAX_HELD_ATTEMPTS} attempts are held here already"));
            };
            store.end_replay(self.active.remove(oldest).replay);
        }
        Ok(())
    }

    fn start(
        &mut self,
        order: RecoveryOrder,
        inputs: AttemptInputs,
        replay: Replay,
        list: &ServerList,
    ) -> &ActiveRecovery {
        self.last += 1;
        let id = RecoveryId(self.last);
        let mut gather = Gather::new(self.cluster, &order);
        gather.adopted = inputs.adopted.as_ref().map(|log| log.master);
        gather.take_list(list);
        let replay_id = replay.id();
        let replayer = Replayer::new(&order, inputs, replay);
        let AttemptId { master, attempt } = order.id();
        tracing::info!(%master, tablets = order.tablets.len(), attempt, "replay begins");
        self.started.push_back((id, replayer));
        self.active.push_mut(ActiveRecovery {
            id,
            gather,
            replay: replay_id,
            progress: AttemptState::Running,
            ended_round: advance_round(EndedRound::default(), &order.ended),
            order,
        })
    }

    /// The log position at which a finished attempt ends, and the reply to send until that is
    /// synced.
    #[must_use]
    pub fn finished(&self, id: AttemptId) -> Option<(LogPosition, OrderReply)> {
        let active = self.active.iter().find(|active| active.order.id() == id)?;
        match &active.progress {
            AttemptState::Finished(finished) => {
                Some((finished.end, active.report(LogPosition::ZERO)))
            }
            AttemptState::Running | AttemptState::Failed(_) => None,
        }
    }

    /// Forgets recoveries whose tablets are all served.
    pub fn forget_served(&mut self, store: &Store) {
        let tablets = store.tablets();
        self.active.retain(|active| {
            let mut ranges = active.order.tablets.iter();
            !ranges.all(|lost| tablets.takeover_of(&lost.range).is_some())
                // `all` is true of no tablets, but such an attempt has served nothing.
                || active.order.tablets.is_empty()
        });
    }

    /// Applies a new server list.
    pub fn take_list(&mut self, store: &Store, list: &ServerList) {
        // Keep finished attempts: their tablets may be assigned to this master but not taken yet.
        let is_needed = |active: &ActiveRecovery| {
            matches!(active.progress, AttemptState::Finished(_))
                || !is_over(list, active.order.master)
        };
        for over in self.active.extract_if(.., |active| !is_needed(active)) {
            store.end_replay(over.replay);
        }
        for active in &mut self.active {
            active.gather.take_list(list);
        }
    }

    /// The next request to send.
    pub fn poll_backup_request(&mut self, now: Micros) -> Option<FetchRequest> {
        let running = self.active.iter().filter(|active| active.is_running()).count();
        for active in self.active.iter_mut().filter(|active| active.is_running()) {
            // Its replayer holds the end and one other segment.
            active.gather.limit_fetches(MAX_RECOVERY_SEGMENTS / running - 2);
            match active.gather.poll_backup_request(now) {
                Ok(Some((to, id, request))) => {
                    let id = FetchId { recovery: active.id, request_id: id };
                    return Some(FetchRequest { to, id, request });
                }
                Ok(None) => {}
                Err(reason) => active.fail(reason),
            }
        }
        None
    }

    /// Handles a backup's answer and its payload (`None`: no answer).
    pub fn handle_answer(
        &mut self,
        now: Micros,
        id: FetchId,
        answer: Option<(BackupResponse, &[u8])>,
    ) {
        if let Some(active) = self.active.iter_mut().find(|active| active.id == id.recovery) {
            active.gather.handle_answer(now, id.request_id, answer);
            record_damaged(&mut self.damaged, &mut active.gather);
        }
    }

    /// A recovery that has begun, with the replayer that is to be driven for it.
    pub fn poll_started(&mut self) -> Option<(RecoveryId, Replayer)> {
        self.started.pop_front()
    }

    fn next_job(&mut self, id: RecoveryId) -> ReplayerTask {
        match self.active.iter_mut().find(|active| active.id == id) {
            None => ReplayerTask::Ended,
            Some(ActiveRecovery { progress: AttemptState::Failed(_), .. }) => ReplayerTask::Ended,
            Some(active) => {
                active.gather.next_job().map_or(ReplayerTask::Nothing, ReplayerTask::Job)
            }
        }
    }

    /// Handles the result of a replayer's job.
    pub fn handle_outcome(&mut self, id: RecoveryId, outcome: ReplayerOutcome) {
        let Some(active) = self.active.iter_mut().find(|active| active.id == id) else {
            return;
        };
        let gather = &mut active.gather;
        match outcome {
            ReplayerOutcome::Digest { items, admitted } => {
                tracing::info!(segments = items.len(), admitted, "the end is proved");
                if let Err(why) = gather.handle_digest(items, admitted) {
                    active.fail(OrderReply::CannotRecover(why));
                }
            }
            ReplayerOutcome::Admitted => gather.handle_admitted(),
            ReplayerOutcome::MeasureAgain => gather.verify_again(),
            ReplayerOutcome::NoRoom { needs, room } => {
                active.fail(OrderReply::NoRoom { needs, room });
            }
            ReplayerOutcome::Verified { segment, memory } => {
                gather.handle_verified(segment, memory);
            }
            ReplayerOutcome::Replayed { segment, memory } => {
                gather.handle_replayed(segment, memory);
            }
            ReplayerOutcome::Bad { segment, from } => gather.handle_damaged(segment, from),
            ReplayerOutcome::Finished(finished) => {
                active.conclude(AttemptState::Finished(finished));
            }
            ReplayerOutcome::Failed(why) => active.fail(OrderReply::CannotRecover(why)),
        }
        record_damaged(&mut self.damaged, &mut active.gather);
    }

    /// The attempts that this master holds, for heartbeats.
    #[must_use]
    pub fn held(&self) -> Vec<HeldAttempt> {
        self.active.iter().map(ActiveRecovery::held).collect()
    }

    /// Ends the attempts that the coordinator no longer wants; their objects are swept. Keeps an
    /// attempt that has finished since the report, because its tablets may have been assigned
    /// meanwhile.
    pub fn end_obsolete(&mut self, store: &Store, over: &[HeldAttempt]) {
        let is_over = |active: &mut ActiveRecovery| {
            let known = active.held();
            planted::hook!(OLD_VERDICTS_END_TRIES => return over.iter().any(|reported| reported.id == known.id));
            over.contains(&known)
        };
        for active in self.active.extract_if(.., is_over) {
            let AttemptId { master, attempt } = active.order.id();
            tracing::info!(%master, attempt, "the coordinators have ended a recovery attempt");
            store.end_replay(active.replay);
        }
    }

    /// Replicas that were found damaged, for status and reports.
    #[must_use]
    pub fn damaged_replicas(&self) -> Vec<DamagedReplica> {
        self.damaged.iter().copied().collect()
    }

    /// Whether no recovery needs to be driven.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.active.iter().any(ActiveRecovery::is_running) && self.started.is_empty()
    }
}

impl ActiveRecovery {
    /// Sets the final state of the attempt and frees its buffers.
    fn conclude(&mut self, progress: AttemptState) {
        self.progress = progress;
        self.gather.stop();
    }

    fn fail(&mut self, reply: OrderReply) {
        self.conclude(AttemptState::Failed(reply));
    }

    fn held(&self) -> HeldAttempt {
        HeldAttempt {
            id: self.order.id(),
            takeover: match &self.progress {
                AttemptState::Finished(finished) => Some(finished.takeover),
                AttemptState::Running | AttemptState::Failed(_) => None,
            },
        }
    }

    fn is_running(&self) -> bool {
        matches!(self.progress, AttemptState::Running)
    }

    /// Whether this is the attempt that the order names.
    fn is_of(&self, order: &RecoveryOrder) -> bool {
        planted::hook!(RESTART_ON_NEWS => return self.order == *order);
        planted::hook!(FAILED_TRY_BEGINS_ANEW if matches!(self.progress, AttemptState::Failed(_)) => return false);
        self.order.id() == order.id()
    }

    /// Records a page of ended client leases, which the store has already applied.
    fn record_ended_clients(&mut self, ended: &EndedClients) {
        self.ended_round = self.ended_round.and_then(|round| advance_round(round, ended));
    }

    fn report(&self, durable: LogPosition) -> OrderReply {
        let knows_ended = self.ended_round.is_none();
        planted::hook!(RECOVERED_BEFORE_TOLD => let knows_ended = true);
        let is_safe = |end| {
            planted::hook!(RECOVERED_BEFORE_DURABLE => return true);
            end <= durable && knows_ended
        };
        match &self.progress {
            // After this reply the old replicas can be freed, so the new ones must exist.
            AttemptState::Finished(finished) if is_safe(finished.end) => {
                OrderReply::Recovered(vec![finished.takeover; self.order.tablets.len()])
            }
            AttemptState::Running | AttemptState::Finished(_) => {
                let (segments, of, bytes) = self.gather.progress();
                OrderReply::Recovering { segments, of, bytes }
            }
            AttemptState::Failed(failure) => failure.clone(),
        }
    }
}

/// Advances the round by a page; `None` if that completes it.
fn advance_round(mut round: EndedRound, page: &EndedClients) -> Option<EndedRound> {
    round.took(page);
    (!round.is_complete()).then_some(round)
}

fn record_damaged(all: &mut BTreeSet<DamagedReplica>, gather: &mut Gather) {
    for damaged in gather.take_damaged() {
        if all.len() < MAX_DAMAGED_REPORTED && all.insert(damaged) {
            let DamagedReplica { backup, master, segment } = damaged;
            tracing::warn!(%backup, %master, %segment, "a replica is damaged; another is used");
        }
    }
}

/// The reply to an order whose tablets are all served here already.
fn served(store: &Store, order: &RecoveryOrder) -> Option<OrderReply> {
    let tablets = store.tablets();
    let positions: Option<Vec<_>> =
        order.tablets.iter().map(|lost| tablets.takeover_of(&lost.range)).collect();
    positions.filter(|all| !all.is_empty()).map(OrderReply::Recovered)
}

fn overlaps(order: &RecoveryOrder, other: &RecoveryOrder) -> bool {
    let mut ranges: Vec<_> = other.tablets.iter().map(|lost| lost.range).collect();
    ranges.sort_unstable();
    let of_other = |a: &TabletGrant| first_overlap(&ranges, a).is_some();
    order.master == other.master && order.tablets.iter().any(|a| of_other(&a.range))
}

/// Whether the crashed master is fully recovered, so that an order for it is stale.
fn is_over(list: &ServerList, master: ServerId) -> bool {
    let entry = list.servers.iter().find(|entry| entry.server == master);
    entry.is_some_and(|entry| entry.recovered && entry.state == ServerState::Crashed)
}
