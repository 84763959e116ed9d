//! Planned recoveries of crashed masters: the end of each log, and its partitions.
//!
//! # Invariants
//! 1. A log's end is decided before any replay, and all plans of a recovery have the same end
//!    (SAFETY 18). The end changes, for tablets that are still down, only when no backup holds it
//!    any more or an operator accepts a loss.
//! 2. A tablet is `Recovering` exactly while a partition has it. It keeps its crashed owner until a
//!    recovery master has replayed it.
//! 3. Each attempt has a new, higher number. Only the master of a partition's latest attempt can get its
//!    tablets.
//! 4. A partition exists while one of its tablets does. A recovery exists while a tablet waits for
//!    the log.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::{Refused, Tablet, TabletState};
use ramkeep_wire::limits::{MAX_TABLETS, MAX_TABLETS_PER_TABLE};
use ramkeep_wire::order::{LogEnd, LostTablet, TabletGrant};
use ramkeep_wire::{AttemptId, HeldAttempt, LogPosition, ProtocolVersion, ServerId, TableId};
use serde::{Deserialize, Serialize};

use super::tables::{Tables, grant, takeover_of};
use super::{SKIPPED_IDS, State, invalid};
use crate::command::{Applied, CommandOutcome};
use crate::limits::MAX_PLANNED_TABLETS;
use crate::mutants;

/// One recovery master's share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Its recovery master.
    pub by: ServerId,
    /// The number of this attempt.
    pub attempt: u32,
    /// The tablets as planned. Some of their tables may have been dropped since.
    pub tablets: Vec<LostTablet>,
}

/// A planned recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    /// Where the log ends.
    pub end: LogEnd,
    /// The number of attempts so far, over all partitions.
    pub attempts: u32,
    /// The partitions that are not replayed yet.
    pub partitions: Vec<Partition>,
}

impl RecoveryRecord {
    /// Whether there was only one attempt so far, so that one master replays all tablets.
    #[must_use]
    pub fn is_first_attempt(&self) -> bool {
        self.attempts % SKIPPED_IDS == 1
    }

    /// The partition whose last attempt has this number.
    #[must_use]
    pub fn partition(&self, attempt: u32) -> Option<&Partition> {
        self.partitions.iter().find(|part| part.attempt == attempt)
    }
}

/// The planned recoveries, by crashed master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedRecoveries {
    changes: u64,
    by_master: BTreeMap<ServerId, RecoveryRecord>,
    /// The attempt counts of plans that were abandoned or lost in a rescue, so no number is reused.
    tried: BTreeMap<ServerId, u32>,
    /// The plans of which a partition is recovered. They are stored apart, with version 15.
    #[serde(skip)]
    pub(super) partly_recovered: BTreeSet<ServerId>,
}

impl PlannedRecoveries {
    /// A counter that grows with every change.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    pub(super) fn record_change(&mut self) {
        self.changes += 1;
    }

    /// Whether lost coordinators may have planned the recovery of this master.
    pub(crate) fn may_be_forgotten(&self, master: ServerId) -> bool {
        let planned = self.by_master(master).map(|record| &record.attempts);
        planned.or(self.tried.get(&master)).is_some_and(|tried| *tried >= SKIPPED_IDS)
    }

    /// Whether some tablets of this master were recovered with the decided end, and others wait.
    pub(crate) fn is_partly_recovered(&self, master: ServerId) -> bool {
        self.partly_recovered.contains(&master)
    }

    /// The recovery of this master, once it is planned.
    #[must_use]
    pub fn by_master(&self, master: ServerId) -> Option<&RecoveryRecord> {
        self.by_master.get(&master)
    }

    /// Whether `id` is the latest attempt of a partition, and `by` is its recovery master.
    pub(crate) fn is_current(&self, by: ServerId, id: AttemptId) -> bool {
        let record = self.by_master(id.master);
        let part = record.and_then(|record| record.partition(id.attempt));
        part.is_some_and(|part| part.by == by)
    }

    /// All planned recoveries, by master.
    pub fn iter(&self) -> impl Iterator<Item = (ServerId, &RecoveryRecord)> + '_ {
        self.by_master.iter().map(|(id, record)| (*id, record))
    }
}

impl State {
    /// Skips the numbers of attempts that lost coordinators may have ordered. They may have declared
    /// any master crashed, and a recovery master knows an attempt by its number alone.
    pub(super) fn skip_attempts(&mut self) {
        let PlannedRecoveries { by_master, tried, .. } = &mut self.recoveries;
        let masters = self.servers.iter();
        for (id, _) in masters.filter(|(_, server)| server.roles.master && !server.recovered) {
            let attempts = match by_master.get_mut(&id) {
                Some(record) => &mut record.attempts,
                None => tried.entry(id).or_default(),
            };
            *attempts = attempts.saturating_add(SKIPPED_IDS);
        }
    }

    pub(super) fn plan_recovery(
        &mut self,
        master: ServerId,
        end: &LogEnd,
        parts: &[(Vec<TabletGrant>, ServerId)],
    ) -> CommandOutcome {
        self.check_crashed(master)?;
        let planned = self.recoveries.by_master.get(&master);
        if planned.is_some_and(|record| record.end != *end) {
            return Err(invalid("where this log ends is decided"));
        }
        let given: usize = parts.iter().map(|(grants, _)| grants.len()).sum();
        let full = parts.iter().all(|(grants, _)| !grants.is_empty());
        if !(1..=MAX_PLANNED_TABLETS).contains(&given) || !full {
            return Err(invalid(format!("{given} tablets in a plan")));
        }
        for (_, by) in parts {
            self.check_recovery_master(*by)?;
        }
        let tried = self.recoveries.tried.get(&master).copied().unwrap_or(0);
        let attempts = planned.map_or(tried, |record| record.attempts);
        let Some(last) =
            u32::try_from(parts.len()).ok().and_then(|parts| attempts.checked_add(parts))
        else {
            return Err(Refused::Limit("attempts of a recovery".into()));
        };
        let cut = self.cut_lost(master, parts)?;
        let lost = |&range: &TabletGrant| {
            let takeover = takeover_of(cut.get(&range.table)?, &range)?;
            Some(LostTablet { range, takeover })
        };
        let partitions = parts.iter().zip(attempts + 1..=last);
        let partitions: Vec<_> = partitions
            .map(|((grants, by), attempt)| Partition {
                by: *by,
                attempt,
                tablets: grants.iter().filter_map(lost).collect(),
            })
            .collect();
        for (table, tablets) in cut {
            self.tables.set_tablets(table, tablets);
        }
        let record = self.recoveries.by_master.entry(master);
        let record = record.or_insert_with(|| RecoveryRecord {
            end: *end,
            attempts: 0,
            partitions: Vec::new(),
        });
        record.attempts = last;
        record.partitions.extend(partitions);
        self.recoveries.changes += 1;
        if mutants::FREED_EARLY.is_planted() {
            self.recovered(master);
        }
        self.map_changed();
        Ok(Applied::Done)
    }

    /// The tables with their lost tablets cut as the plan says, if the plan's ranges tile whole
    /// tablets of `master` that are down, and limits allow it.
    fn cut_lost(
        &self,
        master: ServerId,
        parts: &[(Vec<TabletGrant>, ServerId)],
    ) -> Result<BTreeMap<TableId, Vec<Tablet>>, Refused> {
        let mut by_table: BTreeMap<TableId, Vec<TabletGrant>> = BTreeMap::new();
        for grant in parts.iter().flat_map(|(grants, _)| grants) {
            by_table.entry(grant.table).or_default().push(*grant);
        }
        let mut cut = BTreeMap::new();
        let mut added = 0;
        for (table, mut pieces) in by_table {
            let old = match self.tables.by_id(table) {
                Some(record) if record.dropping.is_none() => &record.table.tablets,
                _ => return Err(invalid(format!("{table:?} is gone"))),
            };
            pieces.sort_unstable();
            let new = tile(master, old, &pieces)?;
            if new.len() > MAX_TABLETS_PER_TABLE {
                let limit = format!("{MAX_TABLETS_PER_TABLE} tablets of a table");
                return Err(Refused::Limit(limit));
            }
            added += new.len() - old.len();
            cut.insert(table, new);
        }
        if added > self.tables.room() {
            return Err(Refused::Limit(format!("{MAX_TABLETS} tablets")));
        }
        Ok(cut)
    }

    pub(super) fn check_crashed(&self, master: ServerId) -> Result<(), Refused> {
        match self.servers.by_id(master) {
            Some(found) if found.is_crashed() => Ok(()),
            Some(_) => Err(invalid(format!("{master:?} is not crashed"))),
            None => Err(Refused::Unknown),
        }
    }

    fn check_recovery_master(&self, by: ServerId) -> Result<(), Refused> {
        if self.live_server(by)?.is_ready_master() {
            Ok(())
        } else {
            Err(invalid(format!("{by:?} is no master that is ready")))
        }
    }

    pub(super) fn assign_recovery(
        &mut self,
        master: ServerId,
        attempt: u32,
        by: ServerId,
    ) -> CommandOutcome {
        self.check_recovery_master(by)?;
        let record = self.recoveries.by_master.get_mut(&master);
        let record = record.ok_or(Refused::Unknown)?;
        let last = record.attempts.checked_add(1);
        let next = last.ok_or_else(|| Refused::Limit("attempts of a recovery".into()))?;
        let mut parts = record.partitions.iter_mut();
        let Some(part) = parts.find(|part| part.attempt == attempt) else {
            return Err(invalid(format!("attempt {attempt} was abandoned")));
        };
        part.by = by;
        part.attempt = next;
        record.attempts = next;
        self.recoveries.changes += 1;
        Ok(Applied::Done)
    }

    /// The partition that `by` has replayed, if its report is current and complete.
    pub(super) fn replayed_partition(
        &self,
        master: ServerId,
        attempt: u32,
        by: ServerId,
        taken: &[(TabletGrant, LogPosition)],
    ) -> Result<&Partition, Refused> {
        self.live_server(by)?;
        let record = self.recoveries.by_master.get(&master);
        let part = record.and_then(|record| record.partition(attempt));
        let part = part.filter(|part| part.by == by);
        let late = record.filter(|_| mutants::TAKE_LATE_RECOVERED.is_planted());
        let part = part.or_else(|| late.and_then(|record| record.partitions.first()));
        let Some(part) = part else {
            return Err(invalid(format!("attempt {attempt} is not {by:?}'s, or over")));
        };
        let given = part.tablets.iter().map(|lost| &lost.range);
        let placed = taken.iter().all(|(_, at)| *at != LogPosition::ZERO);
        if !given.eq(taken.iter().map(|(range, _)| range)) || !placed {
            return Err(invalid("these are not the tablets that were given"));
        }
        Ok(part)
    }

    pub(super) fn partition_recovered(
        &mut self,
        master: ServerId,
        attempt: u32,
        by: ServerId,
        taken: &[(TabletGrant, LogPosition)],
    ) -> CommandOutcome {
        self.replayed_partition(master, attempt, by, taken)?;
        self.give_replayed(master, by, taken);
        Ok(Applied::Done)
    }

    /// Gives the tablets of a replayed partition to their recovery master.
    pub(super) fn give_replayed(
        &mut self,
        master: ServerId,
        by: ServerId,
        taken: &[(TabletGrant, LogPosition)],
    ) {
        let taken: BTreeMap<_, _> = taken.iter().copied().collect();
        self.tables.replayed(master, by, &taken);
        if self.version >= ProtocolVersion::V15 {
            self.recoveries.partly_recovered.insert(master);
        }
        self.settle_recovery(master);
        self.map_changed();
    }

    pub(super) fn replace_plan(&mut self, master: ServerId, end: &LogEnd) -> CommandOutcome {
        let planned = self.recoveries.by_master.get(&master);
        let planned = planned.ok_or(Refused::Unknown)?;
        if planned.end != *end {
            return Err(invalid("its plan has another end"));
        }
        self.give_up_plan(master);
        Ok(Applied::Done)
    }

    /// Whether `by` must keep the data of an attempt: the attempt is current, or it gave `by` tablets that
    /// `by` has not taken yet. An unwanted attempt never becomes wanted again, because numbers are not
    /// reused and one replay gives out a tablet only once.
    #[must_use]
    pub fn needs_attempt(&self, by: ServerId, held: &HeldAttempt) -> bool {
        let is_latest = self.recoveries.is_current(by, held.id);
        let is_given = |takeover: LogPosition| {
            let mut tablets = self.tables.unsettled_tablets();
            let given = tablets.any(|tablet| {
                (tablet.owner, tablet.takeover) == (by, takeover)
                    && tablet.state == TabletState::Assigning
            });
            given && !mutants::DECIDED_TRIES_ARE_OVER.is_planted()
        };
        is_latest
            || held.takeover.is_some_and(is_given)
            || mutants::UNWANTED_TRIES_STAY.is_planted()
    }

    /// Marks a partition's tablets as down, so that they are planned again.
    pub(super) fn give_back(&mut self, master: ServerId, attempt: u32) -> CommandOutcome {
        let record = self.recoveries.by_master.get_mut(&master);
        let parts = &mut record.ok_or(Refused::Unknown)?.partitions;
        let Some(at) = parts.iter().position(|part| part.attempt == attempt) else {
            return Err(invalid(format!("attempt {attempt} was abandoned")));
        };
        let part = parts.remove(at);
        let given_back: BTreeSet<_> = part.tablets.iter().map(|lost| lost.range).collect();
        self.recoveries.changes += 1;
        self.tables.mark_down(master, |range| given_back.contains(&range));
        self.map_changed();
        Ok(Applied::Done)
    }

    /// Abandons a plan: its unreplayed tablets are down again. This counts as a change even without
    /// a plan, so that the leader searches again.
    pub(super) fn give_up_plan(&mut self, master: ServerId) {
        self.recoveries.partly_recovered.remove(&master);
        self.recoveries.changes += 1;
        if let Some(record) = self.recoveries.by_master.remove(&master) {
            self.recoveries.tried.insert(master, record.attempts);
            self.tables.mark_down(master, |_| true);
            self.map_changed();
        }
    }

    /// Removes the partitions that no tablet needs. Ends the recovery if no tablet waits for the
    /// log.
    pub(super) fn settle_recovery(&mut self, master: ServerId) {
        if self.check_crashed(master).is_err() || self.moves.doubts(master) {
            return;
        }
        let own = self.tables.lost().filter(|tablet| tablet.owner == master);
        let mut waits = false;
        let mut recovering = BTreeSet::new();
        for tablet in own {
            waits = true;
            if tablet.state == TabletState::Recovering {
                recovering.insert(grant(tablet));
            }
        }
        if let Some(record) = self.recoveries.by_master.get_mut(&master) {
            let before = record.partitions.len();
            let needed = |lost: &LostTablet| recovering.contains(&lost.range);
            record.partitions.retain(|part| part.tablets.iter().any(needed));
            if record.partitions.len() != before {
                self.recoveries.changes += 1;
            }
        }
        if !waits {
            self.recoveries.tried.remove(&master);
            self.recoveries.partly_recovered.remove(&master);
            if self.recoveries.by_master.remove(&master).is_some() {
                self.recoveries.changes += 1;
            }
            self.end_adoption(master);
            if !self.is_adopted(master) {
                self.recovered(master);
            }
        }
    }
}

impl Tables {
    /// Gives the replayed tablets that still exist to their recovery master.
    fn replayed(
        &mut self,
        master: ServerId,
        by: ServerId,
        taken: &BTreeMap<TabletGrant, LogPosition>,
    ) {
        let tables: BTreeSet<_> = taken.keys().map(|range| range.table).collect();
        self.edit(tables, |tablet| {
            let waits = tablet.owner == master && tablet.state == TabletState::Recovering;
            if let Some(position) = taken.get(&grant(tablet)).filter(|_| waits) {
                tablet.owner = by;
                tablet.takeover = *position;
                tablet.state = TabletState::Assigning;
            }
        });
    }
}

/// Returns `old`, with the tablets that `pieces` cover replaced by the pieces, as `Recovering`.
fn tile(master: ServerId, old: &[Tablet], pieces: &[TabletGrant]) -> Result<Vec<Tablet>, Refused> {
    let mut new = Vec::with_capacity(old.len() + pieces.len());
    let mut pieces = pieces.iter().peekable();
    for tablet in old {
        let mut next = Some(tablet.first);
        let begins = |piece: &&TabletGrant| piece.first == tablet.first;
        if pieces.peek().is_some_and(begins) {
            if tablet.owner != master || tablet.state != TabletState::Down {
                return Err(invalid("a tablet of the plan is not down"));
            }
            while let Some(first) = next {
                let fits = |piece: &&TabletGrant| {
                    piece.first == first && (first..=tablet.last).contains(&piece.last)
                };
                let piece = pieces.next_if(fits);
                let piece = piece.ok_or_else(|| invalid("the plan leaves a gap in a tablet"))?;
                new.push(Tablet {
                    first,
                    last: piece.last,
                    state: TabletState::Recovering,
                    ..*tablet
                });
                let more = piece.last < tablet.last;
                next = more.then(|| ramkeep_wire::KeyHash(piece.last.0 + 1));
            }
        } else {
            new.push(*tablet);
        }
    }
    match pieces.next() {
        None => Ok(new),
        Some(_) => Err(invalid("the plan's ranges are not those of tablets")),
    }
}
