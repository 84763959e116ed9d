//! The leader's side of recovery: finds the end of each crashed master's log, plans partitions, and
//! orders replays until all are done.
//!
//! The leader, the backups and the recovery masters can all crash during a recovery. So the coordinators
//! agree by Paxos only on what must not change: the end of the log, which master replays which tablets, and
//! which master serves them. A new leader finds out everything else by asking again.
//!
//! A *partition* is a part of the crashed master's tablets. A *recovery master* is a live master that replays
//! one partition, and each try to do so is an *attempt*.
//!
//! Say that master 3 crashes with 400 MiB of data, and has no standby:
//!
//! ```text
//!  step      module       what happens                                      decision
//!  fence     steps        all backups learn of the crash, and refuse 3
//!  search    search, end  the log ends at byte 1,500 of segment 65
//!  plan      admission    masters 4 and 5 get half each: attempts 1 and 2   PlanRecovery
//!  secure    securing     the backups of segment 65 sync it up to that end
//!  replay    replay       4 has replayed its half, and serves it            PartitionRecovered
//!  reassign  steps        5 crashes, and 6 gets its half: attempt 3         AssignRecovery
//!  replay    replay       6 serves the other half                           PartitionRecovered
//! ```
//!
//! # Invariants
//! 1. The state in this module is not replicated. A new leader rebuilds it from the decisions in the
//!    replicated state.
//! 2. The leader asks backups for their replicas only after the master is *fenced*: all backups from before
//!    the crash know of the crash, and refuse the master's messages. Otherwise a master that still runs could
//!    extend its log after the leader has chosen the end (rules `fence-before-listing` and
//!    `active-head-ends-log`). A backup that enlisted later is asked once it knows of the crash too. It
//!    delays the search by at most [`NEW_BACKUP_TIMEOUT`](crate::limits::NEW_BACKUP_TIMEOUT).
//! 3. A log with a decided end is searched again only when a replay fails. If no backup holds that
//!    end any more, and another end is verified, the plan is abandoned.
//! 4. The numbers of searches and queries in flight are bounded.
//!
//! # Files
//! ```text
//!  a recovery
//!    steps.rs        drives one recovery through the steps above
//!    progress.rs     the leader's state of one recovery
//!    search/         asks the backups for their replicas
//!    end/            finds the end of the log among those replicas
//!    standby.rs      decides whether a standby takes over
//!    admission.rs    waits for enough memory and frames, and proposes the plan
//!    partitions.rs   chooses recovery masters, and divides the tablets
//!    partial/        replays what fits, if the memory is too small for all tablets
//!    securing.rs     copies the chosen end to the backups' disks, if there are several partitions
//!    replay.rs       handles the replies of recovery masters
//!  what recoveries share
//!    view.rs, queries.rs   the view of the cluster, and the requests in flight
//!    budget.rs, frames.rs  the memory and frames that they will take
//!    recording.rs          records the masters' sizes for a later leader
//!    diverged.rs           holds them back after a rescue of the coordinators
//!  for operators
//!    report.rs, text.rs         what `status` shows of recoveries
//!    forecast.rs, capacity.rs   whether the cluster has room to survive a crash
//!    headroom.rs, projection.rs how much more data leaves that room
//! ```

mod admission;
mod budget;
mod capacity;
mod diverged;
mod end;
mod forecast;
mod frames;
mod headroom;
mod partial;
mod partitions;
mod progress;
mod projection;
mod queries;
mod recording;
mod replay;
mod report;
mod search;
mod securing;
mod standby;
mod steps;
mod text;
mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ramkeep_wire::backup::BackupResponse;
use ramkeep_wire::coordinator::{DamagedReplica, Heartbeat, TabletState};
use ramkeep_wire::order::{LastReport, OrderCommand, RecoveryOrder};
use ramkeep_wire::{AttemptId, ClientId, Micros, ServerId};

pub(super) use self::forecast::{shortage_without, shortages};
pub(super) use self::headroom::headroom;
pub(super) use self::partitions::Partitioning;
pub(super) use self::recording::SizeRecorder;
use super::effects::LeaderEffect;
use super::view::LeaderView;
use crate::limits::{MAX_SEARCHES, SHORT_RETRY_DELAY};
use crate::state::{Partition, State};
use budget::Budget;
use progress::{Moments, Obstacle, RecoveryProgress, SearchPhase};
use queries::{Queries, RecoveryRound};
use view::RecoveryView;

/// The leader's state of all recoveries.
#[derive(Debug, Default)]
pub(super) struct Recoveries {
    active: BTreeMap<ServerId, RecoveryProgress>,
    queries: Queries,
    /// The last reports of crashed masters.
    reports: BTreeMap<ServerId, Heartbeat>,
    /// The most recently finished recoveries.
    ended: VecDeque<EndedRecovery>,
    /// When a command of any recovery was last decided.
    decided_at: Micros,
}

/// Maximum number of finished recoveries that `status` shows.
const MAX_ENDED: usize = 16;

#[derive(Debug)]
struct EndedRecovery {
    master: ServerId,
    since: Micros,
    moments: Moments,
}

impl Recoveries {
    /// Resets all recoveries when leadership changes.
    pub(super) fn forget(&mut self) {
        *self = Self { queries: self.queries.cleared(), ..Self::default() };
    }

    /// Starts and ends recoveries to match the replicated state: a master is being recovered while it owns
    /// tablets that are down or recovering. `crashed` has the last heartbeats of newly crashed servers, which
    /// give the size of their data.
    pub(super) fn follow(&mut self, now: Micros, state: &State, crashed: Vec<Heartbeat>) {
        self.reports.extend(crashed.into_iter().map(|report| (report.server, report)));
        let mut counts: BTreeMap<ServerId, (usize, usize)> = BTreeMap::new();
        for some in state.tables().counts() {
            let is_down = some.state == TabletState::Down;
            if is_down || some.state == TabletState::Recovering {
                let (down, lost) = counts.entry(some.owner).or_default();
                *down += if is_down { some.count } else { 0 };
                *lost += some.count;
            }
        }
        let over = |master: &ServerId, _: &mut RecoveryProgress| !counts.contains_key(master);
        for (master, mut progress) in self.active.extract_if(.., over) {
            if self.ended.len() == MAX_ENDED {
                self.ended.pop_front();
            }
            progress.moments.committed = Some(now);
            self.ended.push_back(EndedRecovery {
                master,
                since: progress.since,
                moments: progress.moments,
            });
        }
        self.reports.retain(|master, _| counts.contains_key(master));
        for (master, (down, lost)) in counts {
            let progress = self.active.entry(master).or_insert_with(|| RecoveryProgress::new(now));
            progress.count(down, lost);
            if let Some(Obstacle::Stuck(_)) = progress.obstacle {
                // Retry at once: the state has changed, so the missing backup or master may have joined.
                progress.next_step = progress.next_step.min(now);
            }
            progress.follow(now, master, state);
        }
    }

    /// When the next timed work is due.
    pub(super) fn due(&self) -> Option<Micros> {
        let free = self.active.values().filter(|progress| !progress.awaits_diverged);
        free.filter_map(RecoveryProgress::due).min()
    }

    fn last_report(&self, master: ServerId) -> Option<LastReport> {
        let stats = self.reports.get(&master)?.master?;
        Some(LastReport { reserved: stats.reserved, objects: stats.objects, unused: stats.unused })
    }

    /// The order that tells the recovery master `by` to run an attempt. `None` if the attempt is not current.
    /// The order also carries the next page of the clients whose leases have ended, because the recovery
    /// master must refuse their calls.
    pub(super) fn order(&self, state: &State, by: ServerId, id: AttemptId) -> Option<OrderCommand> {
        let AttemptId { master, attempt } = id;
        let record = state.recoveries().by_master(master)?;
        let part = record.partition(attempt).filter(|part| part.by == by)?;
        let progress = self.active.get(&master);
        let replay = progress.and_then(|progress| progress.replays.get(&attempt));
        let from = replay.map_or(ClientId(0), |replay| replay.ended_sent.wants());
        let order = RecoveryOrder {
            master,
            key: state.servers().by_id(master)?.key,
            end: record.end,
            attempt,
            tablets: part.tablets.clone(),
            given_up: state.losses().of(master).map(|loss| loss.segments.clone()),
            ended: state.clients().ended_from(from),
            last: self.last_report(master),
            unused: 0,
        };
        let estimate = progress.and_then(|progress| progress.estimates.get(&by));
        // Only the first attempt may be a takeover, and only if it has all tablets and no segment was given up,
        // because a standby adopts a log whole or not at all. A recovery master that is not the standby treats
        // `TakeOver` as an ordinary replay.
        let mut counts = state.tables().counts();
        let has_all = counts.all(|some| some.owner != master || some.state != TabletState::Down);
        let takes_over = record.is_first_attempt() && has_all && order.given_up.is_none();
        Some(match (estimate.copied(), state.adopted_by(master)) {
            (estimate, Some(adopted)) => OrderCommand::RecoverWith(order, estimate, adopted),
            (estimate, None) if takes_over => OrderCommand::TakeOver(order, estimate),
            (Some(estimate), None) => OrderCommand::RecoverEstimated(order, estimate),
            (None, None) => OrderCommand::Recover(order),
        })
    }

    /// Advances every recovery as far as possible.
    pub(super) fn advance(&mut self, view: &LeaderView<'_>) -> Vec<LeaderEffect> {
        if self.active.is_empty() {
            return Vec::new();
        }
        self.hold_for_diverged(view);
        let view = &RecoveryView::new(view);
        let searches = self.active.values().filter(|recovery| recovery.is_searching());
        let searches_left = MAX_SEARCHES.checked_sub(searches.count());
        let searches_left = searches_left.expect("no search begins beyond the limit");
        // Heartbeats do not show yet what running replays will take. Without this sum, two
        // recoveries could both plan with the same free memory.
        let mut budget = Budget { decided_at: self.decided_at, ..Budget::default() };
        for (master, progress) in &self.active {
            let planned = view.state.recoveries().by_master(*master).is_some();
            if planned || progress.proposed > 0 {
                budget.add(*master, progress.takes(*master, view));
            }
        }
        view.budget_adoptions(&mut budget);
        let size = |(master, progress): (&ServerId, &RecoveryProgress)| {
            progress.rough_size(*master, self.reports.get(master), view)
        };
        budget.all_logs = self.active.iter().map(size).fold(0, u64::saturating_add);
        self.queries.remove_crashed(view);
        let mut round = RecoveryRound {
            view,
            queries: &mut self.queries,
            searches_left,
            budget,
            effects: Vec::new(),
        };
        for (master, progress) in &mut self.active {
            progress.give_back_rest(*master, &mut round);
            progress.advance(*master, self.reports.get(master), &mut round);
        }
        round.effects
    }

    /// Passes a backup's answer to the search that asked, if that still runs. Returns the replicas
    /// that the search has found damaged.
    pub(super) fn backup_answered(
        &mut self,
        now: Micros,
        state: &State,
        server: ServerId,
        token: u64,
        answer: Option<(BackupResponse, Vec<u8>)>,
    ) -> Option<Vec<DamagedReplica>> {
        let master = self.queries.answered(token)?;
        let progress = self.active.get_mut(&master)?;
        let response = answer.as_ref().map(|(response, _)| response);
        if progress
            .securing
            .as_mut()
            .is_some_and(|securing| securing.answered(now, server, token, response))
        {
            return Some(Vec::new());
        }
        let dead = steps::crashed_log(state, master)?;
        let SearchPhase::Searching(search) = &mut progress.phase else { return None };
        search.answered(now, &dead, &mut progress.finder, server, token, answer);
        // `securing` may be waiting for the bytes of the last head, to copy them to a backup that lacks them.
        // If the search ran only to fetch those bytes, it ends here.
        if let Some(head) = progress.finder.decided_head.take()
            && let Some(securing) = &mut progress.securing
        {
            securing.offer_head(now, head);
            if !progress.searches_again() {
                progress.end_search();
            }
        }
        let damaged = progress.finder.quarantined();
        Some(damaged.map(|(backup, segment)| DamagedReplica { backup, master, segment }).collect())
    }

    /// Resumes a recovery after its command was decided or lost. Returns whether it is active.
    pub(super) fn decided(&mut self, now: Micros, master: ServerId, refused: bool) -> bool {
        self.decided_at = now;
        let Some(progress) = self.active.get_mut(&master) else { return false };
        // The count may be 0 already: the command may date from an earlier leadership, and each new
        // leadership starts with a new `RecoveryProgress`.
        progress.proposed = progress.proposed.saturating_sub(1);
        // Without a delay, the same command would be proposed and refused in a busy loop.
        if refused {
            progress.next_step = now + SHORT_RETRY_DELAY;
        }
        if progress.proposed == 0 {
            progress.replays.values_mut().for_each(|replay| replay.proposed = false);
        }
        true
    }
}

/// The current attempts with their recovery masters. A master replays one partition of a log at a
/// time.
pub(super) fn in_progress(state: &State) -> Vec<(ServerId, AttemptId)> {
    let mut all = Vec::new();
    for (master, record) in state.recoveries().iter() {
        let mut busy = BTreeSet::new();
        let mut parts: Vec<_> = record.partitions.iter().collect();
        parts.sort_unstable_by_key(|part| part.attempt);
        parts.retain(|part| state.live_server(part.by).is_ok() && busy.insert(part.by));
        for &Partition { by, attempt, .. } in parts {
            all.push((by, AttemptId { master, attempt }));
        }
    }
    all
}
