//! Admits a replay when there are enough masters, memory and frames, and proposes its plan.
//!
//! A recovery needs space twice: the old replicas are freed only after the new ones exist. Two replays
//! that each get half of the frames they need would both wait for ever. Say that segments have 2 MiB and
//! two copies, and that two masters crash with 160 MiB of data each. With the margin, each replay needs
//! 170 MiB, or (85 + 1) × 2 = 172 frames:
//!
//! ```text
//!  free frames   promised   log A                             log B
//!  300           0          is planned
//!  300           172        is replayed                       waits, because 2 × 172 > 300
//!  about 300     0          is served, and frees its frames   is planned
//! ```
//!
//! # Invariants
//! 1. A plan's needs count against later plans before any heartbeat shows them. A new leader
//!    estimates them from the replies of the recovery masters.
//! 2. Several logs are replayed at once only if there are frames for all their copies. Otherwise
//!    each frees its old replicas before the next begins (rule `reserve-frames-for-recovery`). A stuck
//!    recovery reserves neither frames nor memory.
//! 3. A log is not planned whole while it is known not to fit; `partial/` replays what does. Recovery
//!    masters check their room before they append anything. A partition that did not fit is split again by
//!    its measured size, with a larger margin each time (rule `check-room-before-replay`).

use ramkeep_wire::coordinator::{Heartbeat, Tablet, TabletState};
use ramkeep_wire::copies::COLD_START_WAIT;
use ramkeep_wire::order::Estimate;
use ramkeep_wire::{ServerId, TableId};

use super::budget::{Allotment, PlanNeeds, PlanResources};
use super::partitions::{self, Candidate, LostTable, Share};
use super::progress::{AttemptStatus, Obstacle, RecoveryProgress};
use super::queries::RecoveryRound;
use super::view::RecoveryView;
use crate::command::Command;
use crate::limits::{JOIN_TIMEOUT, RESERVED_TABLETS, SHORT_RETRY_DELAY};
use crate::state::{Partition, grant};

/// The margin is 1 / 2^MARGIN_SHIFT of the size, because hashes split a log only roughly evenly.
const MARGIN_SHIFT: u32 = 4;
/// The margin doubles with each refusal, up to this many times.
const MAX_REFUSALS: u32 = 3;

impl RecoveryProgress {
    /// The remaining needs of this recovery's plan.
    pub(super) fn takes(&self, master: ServerId, view: &RecoveryView<'_>) -> PlanNeeds {
        let record = view.state.recoveries().by_master(master);
        let has_lost_master = |part: &Partition| view.state.live_server(part.by).is_err();
        let is_blocked = self.obstacle.is_some() || self.replay_failed();
        if record.is_some_and(|record| record.partitions.iter().any(has_lost_master))
            && !is_blocked
            && view.are_frames_few()
        {
            // The next master that is ready gets the partition.
            return PlanNeeds::Unknown;
        }
        let Some(record) = record.filter(|_| self.proposed == 0) else {
            // A plan or a reassignment is about to be decided.
            let allotted = self.allotted.clone();
            return allotted.map_or(PlanNeeds::Nothing, PlanNeeds::AtMost);
        };
        planted::hook!(PLANS_OF_OTHERS_ARE_UNKNOWN if self.allotted.is_none() => return PlanNeeds::Unknown);
        let mut all = PlanResources::default();
        // A share with very many tablets has several partitions, and counts once.
        let shares = self.allotted.as_ref().map(|plan| plan.shares.len());
        let is_split = shares.is_some_and(|shares| shares < record.partitions.len());
        for part in record.partitions.iter().filter(|part| self.is_replaying(part, view)) {
            if is_split && all.shares.iter().any(|share| share.by == part.by) {
                continue;
            }
            let Some(share) = self.share(part, record.partitions.len(), view) else {
                return PlanNeeds::Unknown;
            };
            all.frames += view.frames_for(share.bytes, 1);
            all.shares.push(share);
        }
        if all.shares.is_empty() {
            return PlanNeeds::Nothing;
        }
        PlanNeeds::AtMost(all)
    }

    /// Whether a partition is being replayed, as far as is known, or about to be.
    fn is_replaying(&self, part: &Partition, view: &RecoveryView<'_>) -> bool {
        let status = self.replays.get(&part.attempt).map(|replay| &replay.status);
        let asked = view.now < self.since.max(self.reassigned) + JOIN_TIMEOUT;
        view.state.live_server(part.by).is_ok()
            && match status {
                Some(AttemptStatus::Replaying { of, .. }) => {
                    *of > 0 || asked || self.allotted.is_some()
                }
                Some(
                    AttemptStatus::NotReady
                    | AttemptStatus::Failed(_)
                    | AttemptStatus::NoRoom { .. },
                ) => {
                    planted::hook!(STUCK_PLANS_TAKE_FRAMES => return true);
                    false
                }
                Some(AttemptStatus::Nothing) | None => asked || self.allotted.is_some(),
            }
    }

    /// The memory that one of `parts` partitions needs, if known. Without this leader's own plan,
    /// the estimate is an equal share of the segments that the recovery master reads.
    fn share(&self, part: &Partition, parts: usize, view: &RecoveryView<'_>) -> Option<Allotment> {
        if let Some(allotted) = &self.allotted {
            let own = allotted.shares.iter().find(|share| share.by == part.by);
            let any = own.or(allotted.shares.first())?;
            return Some(Allotment { by: part.by, ..*any });
        }
        let status = self.replays.get(&part.attempt).map(|replay| &replay.status);
        let Some(AttemptStatus::Replaying { of: of @ 1.., .. }) = status else {
            return None;
        };
        let settings = &view.state.constants()?.settings;
        let bytes = u64::from(*of) * u64::from(settings.segment_size);
        Some(Allotment {
            by: part.by,
            bytes: bytes.div_ceil(parts as u64),
            free_before: view.free_memory(part.by).unwrap_or(0),
        })
    }

    /// About the memory that the log's data takes. A log of unknown size counts as a full master.
    pub(super) fn rough_size(
        &self,
        master: ServerId,
        report: Option<&Heartbeat>,
        view: &RecoveryView<'_>,
    ) -> u64 {
        let size = last_size(master, report, view).map(|size| size.bytes);
        let memory = || view.state.servers().by_id(master).map_or(0, |server| server.memory);
        size.or(self.found.map(|found| found.bytes)).unwrap_or_else(memory)
    }

    /// Plans the tablets that are down, if the log's end is known and it can be replayed now.
    pub(super) fn plan(
        &mut self,
        master: ServerId,
        report: Option<&Heartbeat>,
        round: &mut RecoveryRound<'_>,
    ) {
        let view = round.view;
        let budget = &mut round.budget;
        let Some(found) = self.found.filter(|_| !self.awaits_replays()) else { return };
        if self.is_between_rounds() && view.now < budget.decided_at + view.report_delay() {
            return self.wait(view, "waiting for the masters to report their free memory".into());
        }
        if let Some(why) = self.awaits_claims(master, found.bytes, view) {
            return self.wait(view, why);
        }
        let stats = report.and_then(|report| report.master);
        self.expire_refusals(view.now, view.segment_layout().0);
        let down = down_tablets(master, view);
        let left = self.partial.sizes.as_ref().map(|sizes| sizes.bytes(down.iter().map(grant)));
        let measured = left.or(self.measured);
        let known = measured.or(stats.map(|stats| stats.takes()));
        // If the size is not exact, the recovery masters decide whether there is room.
        let has_shrunk = self.has_shrunk || view.state.losses().of(master).is_some();
        let is_exact = measured.is_some() || !has_shrunk;
        // A leader that was elected after the crash has no heartbeat. A recorded size may be old, and a
        // log's length includes dead entries. So they guide the plan, but are no reason to refuse one.
        let size = last_size(master, report, view);
        let takes = measured.or(size.map(|size| size.bytes)).unwrap_or(found.bytes);
        let objects = size.map_or(0, |size| size.objects);
        let candidates = view.candidates(budget, &self.overstated);
        let part = self.rough_size(master, report, view) as f64 / budget.all_logs.max(1) as f64;
        let idle = partitions::idle_masters(&candidates, part);
        let bytes = self.with_margin(takes, candidates.first().filter(|_| idle == 1));
        // A measured size has the unused ends of segments already.
        let reported = stats.filter(|_| measured.is_none()).unwrap_or_default();
        let standby = self.standby(master, known.map(|it| it + reported.unused), &candidates, view);
        // After a cold start, the first master that is ready would otherwise get all tablets.
        if standby.is_none() && !view.is_joined() && view.now < self.since + JOIN_TIMEOUT {
            return self.wait(view, "waiting for servers that are joining".into());
        }
        if candidates.is_empty() {
            return self.mark_stuck(view.now, master, no_master(view));
        }
        let scatter = || {
            let (candidates, bytes) = view.sparing_indexes(&candidates, bytes, &reported);
            partitions::choose(&candidates, idle, bytes, objects, view.partition_bytes())
        };
        let masters = standby.map_or_else(scatter, |by| vec![Share { by, weight: 1 }]);
        let free: u64 = candidates.iter().map(|candidate| candidate.free).sum();
        if known.is_some() && is_exact && free < takes {
            return self.plan_what_fits(master, &down, takes, &candidates, round);
        }
        let frames = view.frames_for(bytes, masters.len());
        if let Some(why) = self.awaits_frames(master, frames, budget, view) {
            return self.wait(view, why);
        }
        let allotted = allot(bytes, frames, &masters, view);
        // The next recovery in this round must see what this plan takes.
        budget.add(master, PlanNeeds::AtMost(allotted.clone()));
        self.allotted = Some(allotted);
        let whole = size.map(|_| Estimate { bytes, objects });
        self.divide_estimate(whole.filter(|_| !has_shrunk), &masters);
        self.obstacle = None;
        self.measured = None;
        self.partial.shortage = None;
        let whole_limit = partitions::whole_table_limit(&candidates, &masters, bytes);
        self.propose_plan(master, &down, &masters, whole_limit, round);
    }

    /// Adds a margin to what a log `takes`, because hashes split it unevenly. If one master is to get it
    /// `alone`, the margin must not be the reason for a split.
    fn with_margin(&self, takes: u64, alone: Option<&Candidate>) -> u64 {
        let bytes = takes + (takes >> (MARGIN_SHIFT - self.refusals.min(MAX_REFUSALS)));
        let room = alone.map(Candidate::holds).filter(|room| *room >= takes && self.refusals == 0);
        room.map_or(bytes, |room| bytes.min(room))
    }

    /// Gives each master its share of the `whole` size, unless the attempts must measure.
    fn divide_estimate(&mut self, whole: Option<Estimate>, all: &[Share]) {
        let whole = whole.filter(|_| !self.has_failed);
        let part = |share: &Share| {
            let bytes = share.of(whole?.bytes, all);
            let objects = share.of(whole?.objects, all);
            Some((share.by, Estimate { bytes, objects }))
        };
        self.estimates = all.iter().filter_map(part).collect();
    }

    fn wait(&mut self, view: &RecoveryView<'_>, why: String) {
        self.obstacle = Some(Obstacle::Waiting(why));
        self.next_step = view.now + SHORT_RETRY_DELAY;
    }

    /// Proposes the partitions. Kept tables below `whole_limit` bytes are not split.
    fn propose_plan(
        &mut self,
        master: ServerId,
        down: &[Tablet],
        masters: &[Share],
        whole_limit: u64,
        round: &mut RecoveryRound<'_>,
    ) {
        let view = round.view;
        let Some(found) = self.found else { return };
        // Equal parts of each table are the safest guess, once a partition has not fitted.
        let whole_limit = if self.refusals == 0 && !self.has_failed { whole_limit } else { 0 };
        // A leader that was elected after the crash knows no sizes.
        let mean_bytes = found.bytes / down.len().max(1) as u64;
        let lost_table = |table: TableId| LostTable {
            tablets: view.state.table(table).map_or(0, |record| record.table.tablets.len()),
            whole: Some(view.sizes.bytes(table).unwrap_or(mean_bytes))
                .filter(|bytes| *bytes < whole_limit && view.state.is_kept(table)),
        };
        // The last places in the tablet map are for partitions that fit nowhere unless they are
        // split.
        let kept = if self.refusals == 0 { RESERVED_TABLETS } else { 0 };
        let spare_tablets = view.state.tables().spare_tablets().saturating_sub(kept);
        for parts in partitions::plan(down, masters, lost_table, spare_tablets) {
            self.proposed += 1;
            let end = found.end;
            round.propose(master, Command::PlanRecovery { master, end, parts });
        }
    }
}

/// The tablets of `master` that no plan has, sorted by table.
fn down_tablets(master: ServerId, view: &RecoveryView<'_>) -> Vec<Tablet> {
    let own = view.state.tables().lost().filter(|tablet| tablet.owner == master);
    own.filter(|tablet| tablet.state == TabletState::Down).copied().collect()
}

/// The needs of a plan in which these masters share `bytes`.
fn allot(bytes: u64, frames: u64, masters: &[Share], view: &RecoveryView<'_>) -> PlanResources {
    let shares = masters.iter().map(|share| Allotment {
        by: share.by,
        bytes: share.of(bytes, masters),
        free_before: view.free_memory(share.by).unwrap_or(u64::MAX),
    });
    PlanResources { shares: shares.collect(), frames }
}

/// The size of a master's data by its last `report`, or else as it was recorded.
fn last_size(
    master: ServerId,
    report: Option<&Heartbeat>,
    view: &RecoveryView<'_>,
) -> Option<Estimate> {
    let stats = report.and_then(|report| report.master);
    let reported = stats.map(|stats| Estimate { bytes: stats.takes(), objects: stats.objects });
    reported.or_else(|| view.state.master_sizes().of(master))
}

/// Why nothing is replayed while no master is ready.
fn no_master(view: &RecoveryView<'_>) -> String {
    let degrades = view.state.min_replicas().into()..view.state.replicas().into();
    let mut why = "no master is ready to replay".to_owned();
    if degrades.contains(&view.backups.len().saturating_sub(1)) {
        why += &format!(
            "; the masters wait {COLD_START_WAIT:?} for late servers, and then go on with fewer copies"
        );
    }
    why
}
