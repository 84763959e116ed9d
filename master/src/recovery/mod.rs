//! Recoveries on this master: a crashed master's tablets, replayed from what the backups hold.
//!
//! A recovery has two halves, both without IO. [`gather`] decides which replica to fetch from which
//! backup. [`Replayer`] proves and replays segments; it is CPU-bound and needs its own thread. The
//! shell, or the simulator, connects them:
//!
//! ```text
//! order ─► Recoveries ─ poll_ask ─► backups ─ handle_answer ─► Recoveries
//!              │ poll_started                                  ▲   │
//!              ▼                                       outcomes│   │jobs
//!          Replayer ──────────────────── drive ────────────────┴───┘
//! ```
//!
//! # Invariants
//! 1. Only proved segments are replayed. The decided certificate proves the end, and the end's
//!    digest has the certificates of all other segments. In a team, one member proves each.
//! 2. The master reports tablets as recovered only when all segments of the digest are replayed,
//!    the appended entries are durable, and it knows all client leases that had ended when the try
//!    began. So it runs no call that the crashed master would have refused.
//! 3. A try gets its replay when its order is accepted, and the replay ends when the try is removed
//!    untaken. An order ends only lower attempts at the same crashed master. It waits for any other
//!    replay of its tablets, until the coordinators end the obsolete one (SAFETY 36).
//! 4. A [`TryId`] alone identifies a try. A repeated order, even with other contents, neither
//!    restarts the try nor discards its result (SAFETY 25).
//! 5. Memory, requests and recoveries under way are bounded, and so are tries that are remembered.

mod extractor;
pub mod gather;
mod inventory;
mod replayer;
mod team;
mod windows;

use std::collections::{BTreeSet, VecDeque};

use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::coordinator::{DamagedReplica, ServerList, ServerState};
use ramkeep_wire::extract::{ExtractPart, ExtractReply};
use ramkeep_wire::limits::{MAX_DAMAGED_REPORTED, MAX_TRIES_HELD};
use ramkeep_wire::order::{Estimate, OrderReply, RecoveryOrder, TabletGrant};
use ramkeep_wire::{
    ClusterId, EndedClients, EndedRound, HeldTry, LogPosition, Micros, ServerId, TryId,
};

use crate::mutants;
use crate::store::Follower;
use crate::store::tablets::first_overlap;
use crate::store::{FinishedReplay, Replay, ReplayError, ReplayId, Store};
pub use extractor::Extracts;
use gather::Gather;
pub use gather::{AskId, ReplayJob};
use ramkeep_wire::standby::AdoptedLog;
pub use replayer::{Driven, Replayer, ReplayerOutcome};
pub use team::{ExtractName, MAX_EXTRACTS, OFFER_AGAIN};
pub(crate) use windows::ReplayLead;

/// Recoveries that one master works on at a time.
pub const MAX_RECOVERIES: usize = 8;

const _: () = assert!(MAX_RECOVERIES < MAX_TRIES_HELD);

/// Names a recovery of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecoveryId(u64);

/// Names a request of a recovery to a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchId {
    recovery: RecoveryId,
    ask: AskId,
}

/// A request to a backup. The shell always calls [`RecoveryMaster::handle_answer`] afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    /// The backup.
    pub to: ServerId,
    /// Repeated in the answer.
    pub id: FetchId,
    /// The request.
    pub request: BackupRequest,
}

/// What a try starts with, beside its order.
#[derive(Debug, Default)]
pub struct TryInputs {
    /// The size of its partition, if it need not measure.
    pub estimate: Option<Estimate>,
    /// The log whose segments the crashed master had adopted.
    pub adopted: Option<AdoptedLog>,
    /// This server's index of the crashed master's log, if it is to take over.
    pub follower: Option<Follower>,
}

/// What a replayer does next.
#[derive(Debug)]
enum ReplayerTask {
    /// Do this job.
    Job(ReplayJob),
    /// Nothing yet.
    Nothing,
    /// The recovery was given up: it is to be abandoned.
    Ended,
}

#[derive(Debug)]
enum TryState {
    /// Under way.
    Running,
    /// All entries are in the log.
    Finished(FinishedReplay),
    /// The try failed and leaves only dead log entries behind. Holds the reply that says why.
    Failed(OrderReply),
}

#[derive(Debug)]
struct Active {
    id: RecoveryId,
    order: RecoveryOrder,
    gather: Gather,
    replay: ReplayId,
    progress: TryState,
    /// Progress in learning from orders which client leases have ended; `None` once complete.
    untold: Option<EndedRound>,
}

/// All recoveries of one master.
#[derive(Debug)]
pub struct RecoveryMaster {
    cluster: ClusterId,
    last: u64,
    active: Vec<Active>,
    started: VecDeque<(RecoveryId, Replayer)>,
    bad: BTreeSet<DamagedReplica>,
}

impl RecoveryMaster {
    /// Starts without recoveries.
    #[must_use]
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            cluster,
            last: 0,
            active: Vec::new(),
            started: VecDeque::new(),
            bad: BTreeSet::new(),
        }
    }

    /// Starts the order's try, or reports its progress.
    pub fn handle_order(
        &mut self,
        store: &Store,
        order: RecoveryOrder,
        estimate: Option<Estimate>,
        list: &ServerList,
    ) -> OrderReply {
        self.handle_order_with(store, order, list, || TryInputs {
            estimate,
            ..TryInputs::default()
        })
    }

    /// As [`Self::handle_order`]. Calls `inputs` only if the try starts.
    pub fn handle_order_with(
        &mut self,
        store: &Store,
        order: RecoveryOrder,
        list: &ServerList,
        inputs: impl FnOnce() -> TryInputs,
    ) -> OrderReply {
        self.forget_served(store);
        let durable = store.durability().position();
        if let Some(known) = self.active.iter_mut().find(|active| active.is_of(&order)) {
            known.note_ended_clients(&order.ended);
            return known.report(durable);
        }
        if let Some(reply) = served(store, &order) {
            return reply;
        }
        if let Err(reason) = self.check_room_for(store, &order, list) {
            return OrderReply::CannotRecover(reason);
        }
        let others: Vec<_> =
            self.active.extract_if(.., |active| overlaps(&active.order, &order)).collect();
        for lower in others {
            store.end_replay(lower.replay);
        }
        match store.begin_replay(&order.tablets) {
            Ok(replay) => self.start(order, inputs(), replay, list).report(durable),
            Err(ReplayError::InUse) => OrderReply::NotReady,
            Err(error) => OrderReply::CannotRecover(format!("the replay failed: {error}")),
        }
    }

    /// Checks that a new try may begin. Changes nothing on error.
    fn check_room_for(
        &mut self,
        store: &Store,
        order: &RecoveryOrder,
        list: &ServerList,
    ) -> Result<(), String> {
        let same = |active: &&Active| overlaps(&active.order, order);
        let newest = self.active.iter().filter(same).map(|a| a.order.attempt);
        if newest.max().is_some_and(|newest| newest > order.attempt) {
            return Err("a later attempt is under way".into());
        }
        if is_over(list, order.master) {
            return Err(format!("nothing of {:?} is left", order.master));
        }
        let others = self.active.iter().filter(|active| !same(active));
        if others.filter(|active| active.is_running()).count() >= MAX_RECOVERIES {
            return Err(format!("{MAX_RECOVERIES} recoveries are under way here"));
        }
        if self.active.len() >= MAX_TRIES_HELD {
            // Forget the oldest failed try. If its order comes again, it runs as a new try.
            let failed = |active: &Active| matches!(active.progress, TryState::Failed(_));
            let Some(oldest) = self.active.iter().position(failed) else {
                return Err(format!("{MAX_TRIES_HELD} tries wait here to be taken"));
            };
            store.end_replay(self.active.remove(oldest).replay);
        }
        Ok(())
    }

    fn start(
        &mut self,
        order: RecoveryOrder,
        inputs: TryInputs,
        replay: Replay,
        list: &ServerList,
    ) -> &Active {
        self.last += 1;
        let id = RecoveryId(self.last);
        let mut gather = Gather::new(self.cluster, &order);
        gather.adopted = inputs.adopted.as_ref().map(|log| log.master);
        gather.take_list(list);
        let replay_id = replay.id();
        let replayer = Replayer::new(&order, inputs, replay);
        let TryId { master, attempt } = order.id();
        tracing::info!(%master, tablets = order.tablets.len(), attempt, "replay begins");
        self.started.push_back((id, replayer));
        self.active.push_mut(Active {
            id,
            gather,
            replay: replay_id,
            progress: TryState::Running,
            untold: advance_round(EndedRound::default(), &order.ended),
            order,
        })
    }

    /// Where a finished try ends in the log, and its reply for as long as that is not safe.
    #[must_use]
    pub fn finished(&self, id: TryId) -> Option<(LogPosition, OrderReply)> {
        let active = self.active.iter().find(|one| one.order.id() == id)?;
        match &active.progress {
            TryState::Finished(finished) => Some((finished.end, active.report(LogPosition::ZERO))),
            TryState::Running | TryState::Failed(_) => None,
        }
    }

    /// Forgets recoveries whose tablets are all served.
    pub fn forget_served(&mut self, store: &Store) {
        let tablets = store.tablets();
        self.active.retain(|active| {
            let mut ranges = active.order.tablets.iter();
            !ranges.all(|lost| tablets.takeover_of(&lost.range).is_some())
                || active.order.tablets.is_empty()
        });
    }

    /// Applies a new server list.
    pub fn take_list(&mut self, store: &Store, list: &ServerList) {
        // Keep finished tries: their tablets may be assigned to this master but not taken yet.
        let is_needed = |active: &Active| {
            matches!(active.progress, TryState::Finished(_)) || !is_over(list, active.order.master)
        };
        for over in self.active.extract_if(.., |active| !is_needed(active)) {
            store.end_replay(over.replay);
        }
        for active in &mut self.active {
            active.gather.take_list(list);
        }
    }

    /// The next request to send.
    pub fn poll_ask(&mut self, now: Micros) -> Option<FetchRequest> {
        for active in self.active.iter_mut().filter(|active| active.is_running()) {
            match active.gather.poll_ask(now) {
                Ok(Some((to, id, request))) => {
                    let id = FetchId { recovery: active.id, ask: id };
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
            active.gather.handle_answer(now, id.ask, answer);
            note_bad(&mut self.bad, &mut active.gather);
        }
    }

    /// The next payload for another recovery master. The shell always calls
    /// [`RecoveryMaster::handle_part_reply`] afterwards.
    pub fn poll_part(&mut self, now: Micros) -> Option<(RecoveryId, ExtractName, Vec<u8>)> {
        self.active.iter_mut().find_map(|active| {
            let (name, payload) = active.gather.team.poll_part(now)?;
            Some((active.id, name, payload))
        })
    }

    /// Handles the answer to a part of an extract (`None`: no answer).
    pub fn handle_part_reply(
        &mut self,
        now: Micros,
        id: RecoveryId,
        name: ExtractName,
        reply: Option<ExtractReply>,
    ) {
        if let Some(active) = self.active.iter_mut().find(|active| active.id == id) {
            let (to, segment) = name;
            active.gather.team.handle_reply(now, to, segment, reply);
        }
    }

    /// Handles a part of an extract. The connection must have proved that `from` sent it.
    pub fn handle_part(
        &mut self,
        from: ServerId,
        part: &ExtractPart,
        bytes: &[u8],
    ) -> ExtractReply {
        match self.active.iter_mut().find(|one| one.order.id() == part.to) {
            Some(active) => active.gather.team.handle_part(from, part, bytes),
            // The order may be on its way.
            None => ExtractReply::Later,
        }
    }

    /// A recovery that has begun, with the replayer that is to be driven for it.
    pub fn poll_started(&mut self) -> Option<(RecoveryId, Replayer)> {
        self.started.pop_front()
    }

    /// What the replayer of a recovery is to do next.
    fn next_job(&mut self, id: RecoveryId) -> ReplayerTask {
        match self.active.iter_mut().find(|active| active.id == id) {
            None => ReplayerTask::Ended,
            Some(Active { progress: TryState::Failed(_), .. }) => ReplayerTask::Ended,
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
            ReplayerOutcome::NoRoom { needs, room } => {
                active.fail(OrderReply::NoRoom { needs, room });
            }
            ReplayerOutcome::Proved { segment, memory } => gather.handle_proved(segment, memory),
            ReplayerOutcome::Replayed { segment, memory } => {
                gather.handle_replayed(segment, memory);
            }
            ReplayerOutcome::Bad { segment, from } => gather.handle_bad(segment, from),
            ReplayerOutcome::Extracted(segment, extracts) => gather.team.send(segment, extracts),
            ReplayerOutcome::BadExtract(segment, from) => gather.handle_bad_extract(segment, from),
            ReplayerOutcome::Finished(finished) => active.conclude(TryState::Finished(finished)),
            ReplayerOutcome::Failed(why) => active.fail(OrderReply::CannotRecover(why)),
        }
        note_bad(&mut self.bad, &mut active.gather);
    }

    /// The tries that are here, for reports.
    #[must_use]
    pub fn held(&self) -> Vec<HeldTry> {
        self.active.iter().map(Active::held).collect()
    }

    /// Ends the tries that the coordinator no longer wants; their objects are swept. Keeps a try
    /// that has finished since the report, because its tablets may have been assigned meanwhile.
    pub fn end_over(&mut self, store: &Store, over: &[HeldTry]) {
        let is_over = |active: &mut Active| {
            let known = active.held();
            let old = mutants::OLD_VERDICTS_END_TRIES.is_planted();
            let mut said = over.iter();
            said.any(|said| *said == known || (old && said.id == known.id))
        };
        for active in self.active.extract_if(.., is_over) {
            let TryId { master, attempt } = active.order.id();
            tracing::info!(%master, attempt, "the coordinators have ended a recovery attempt");
            store.end_replay(active.replay);
        }
    }

    /// Replicas that were found damaged, for status and reports.
    #[must_use]
    pub fn bad_replicas(&self) -> Vec<DamagedReplica> {
        self.bad.iter().copied().collect()
    }

    /// Whether no recovery needs to be driven.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.active.iter().any(Active::is_running) && self.started.is_empty()
    }
}

impl Active {
    /// Sets the final state of the try and frees its buffers.
    fn conclude(&mut self, progress: TryState) {
        self.progress = progress;
        self.gather.stop();
    }

    fn fail(&mut self, reply: OrderReply) {
        self.conclude(TryState::Failed(reply));
    }

    fn held(&self) -> HeldTry {
        HeldTry {
            id: self.order.id(),
            takeover: match &self.progress {
                TryState::Finished(finished) => Some(finished.takeover),
                TryState::Running | TryState::Failed(_) => None,
            },
        }
    }

    fn is_running(&self) -> bool {
        matches!(self.progress, TryState::Running)
    }

    /// Whether this is the try that the order names.
    fn is_of(&self, order: &RecoveryOrder) -> bool {
        let failed = matches!(self.progress, TryState::Failed(_));
        self.order.id() == order.id()
            && (self.order == *order || !mutants::RESTART_ON_NEWS.is_planted())
            && (!failed || !mutants::FAILED_TRY_BEGINS_ANEW.is_planted())
    }

    /// Notes a page of ended client leases, which the store has already applied.
    fn note_ended_clients(&mut self, ended: &EndedClients) {
        self.untold = self.untold.and_then(|round| advance_round(round, ended));
    }

    fn report(&self, durable: LogPosition) -> OrderReply {
        let told = self.untold.is_none() || mutants::RECOVERED_BEFORE_TOLD.is_planted();
        match &self.progress {
            TryState::Finished(finished)
                if (finished.end <= durable && told)
                    || mutants::RECOVERED_BEFORE_DURABLE.is_planted() =>
            {
                OrderReply::Recovered(vec![finished.takeover; self.order.tablets.len()])
            }
            TryState::Running | TryState::Finished(_) => {
                let (segments, of, bytes) = self.gather.progress();
                OrderReply::Recovering { segments, of, bytes }
            }
            TryState::Failed(failure) => failure.clone(),
        }
    }
}

/// Advances the round by a page; `None` if that completes it.
fn advance_round(mut round: EndedRound, page: &EndedClients) -> Option<EndedRound> {
    round.took(page);
    (!round.is_complete()).then_some(round)
}

fn note_bad(all: &mut BTreeSet<DamagedReplica>, gather: &mut Gather) {
    for bad in gather.take_bad() {
        if all.len() < MAX_DAMAGED_REPORTED && all.insert(bad) {
            let DamagedReplica { backup, master, segment } = bad;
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

fn overlaps(one: &RecoveryOrder, other: &RecoveryOrder) -> bool {
    let mut ranges: Vec<_> = other.tablets.iter().map(|lost| lost.range).collect();
    ranges.sort_unstable();
    let of_other = |a: &TabletGrant| first_overlap(&ranges, a).is_some();
    one.master == other.master && one.tablets.iter().any(|a| of_other(&a.range))
}

/// Whether the crashed master is fully recovered, so that an order for it is stale.
fn is_over(list: &ServerList, master: ServerId) -> bool {
    let entry = list.servers.iter().find(|entry| entry.server == master);
    entry.is_some_and(|entry| entry.recovered && entry.state == ServerState::Crashed)
}
