//! Planned recoveries of crashed masters: the end of each log, and its partitions.
//!
//! The leader or a recovery master may crash during a recovery, so the plan is part of the replicated
//! state. Here the tablet 0..=99 of a crashed master is split between servers 2 and 3, and 3 fails:
//!
//! ```text
//!                      0..=49                   50..=99
//! PlanRecovery         attempt 1 on server 2    attempt 2 on server 3
//! PartitionRecovered   server 2 owns it
//! AssignRecovery                                attempt 3 on server 4
//! PartitionRecovered                            refused for attempt 2, accepted for attempt 3
//! ```
//!
//! # Invariants
//! 1. A log's end is decided before any replay, and all plans of a recovery have the same end
//!    (rule `plan-before-replay`). The end changes, for tablets that are still down, only when no backup holds it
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
use ramkeep_wire::{AttemptId, HeldAttempt, LogPosition, ServerId, TableId};
use serde::{Deserialize, Serialize};

use super::tables::{Tables, grant, takeover_of};
use super::{Changed, SKIPPED_IDS, Servers, invalid};
use crate::limits::MAX_PLANNED_TABLETS;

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
    /// The plans of which a partition is recovered. They are a later part of the image.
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

    /// Skips the numbers of attempts that lost coordinators may have ordered. They may have declared
    /// any master crashed, and a recovery master knows an attempt by its number alone.
    pub(super) fn skip_attempts(&mut self, servers: &Servers) {
        let PlannedRecoveries { by_master, tried, .. } = self;
        let masters = servers.iter();
        for (id, _) in masters.filter(|(_, server)| server.roles.master && !server.recovered) {
            let attempts = match by_master.get_mut(&id) {
                Some(record) => &mut record.attempts,
                None => tried.entry(id).or_default(),
            };
            *attempts = attempts.saturating_add(SKIPPED_IDS);
        }
    }

    pub(super) fn plan(
        &mut self,
        master: ServerId,
        end: &LogEnd,
        parts: &[(Vec<TabletGrant>, ServerId)],
        servers: &Servers,
        tables: &mut Tables,
    ) -> Result<(), Refused> {
        servers.check_crashed(master)?;
        let planned = self.by_master.get(&master);
        if planned.is_some_and(|record| record.end != *end) {
            return Err(invalid("where this log ends is decided"));
        }
        let given: usize = parts.iter().map(|(grants, _)| grants.len()).sum();
        let full = parts.iter().all(|(grants, _)| !grants.is_empty());
        if !(1..=MAX_PLANNED_TABLETS).contains(&given) || !full {
            return Err(invalid(format!("{given} tablets in a plan")));
        }
        for (_, by) in parts {
            check_recovery_master(*by, servers)?;
        }
        let tried = self.tried.get(&master).copied().unwrap_or(0);
        let attempts = planned.map_or(tried, |record| record.attempts);
        let Some(last) =
            u32::try_from(parts.len()).ok().and_then(|parts| attempts.checked_add(parts))
        else {
            return Err(Refused::Limit("attempts of a recovery".into()));
        };
        let split = split_lost(master, parts, tables)?;
        let lost = |&range: &TabletGrant| {
            let takeover = takeover_of(split.get(&range.table)?, &range)?;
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
        // All checks have passed, so the state may change from here on.
        for (table, tablets) in split {
            tables.set_tablets(table, tablets);
        }
        let record = self.by_master.entry(master);
        let record = record.or_insert_with(|| RecoveryRecord {
            end: *end,
            attempts: 0,
            partitions: Vec::new(),
        });
        record.attempts = last;
        record.partitions.extend(partitions);
        self.changes += 1;
        Ok(())
    }

    pub(super) fn assign(
        &mut self,
        master: ServerId,
        attempt: u32,
        by: ServerId,
        servers: &Servers,
    ) -> Result<Changed, Refused> {
        check_recovery_master(by, servers)?;
        let record = self.by_master.get_mut(&master);
        let record = record.ok_or(Refused::Unknown)?;
        let last = record.attempts.checked_add(1);
        let next = last.ok_or_else(|| Refused::Limit("attempts of a recovery".into()))?;
        let mut parts = record.partitions.iter_mut();
        let Some(part) = parts.find(|part| part.attempt == attempt) else {
            return Err(invalid(format!("attempt {attempt} was abandoned")));
        };
        part.by = by;
        // With a new number, a late report of the abandoned attempt is refused.
        part.attempt = next;
        record.attempts = next;
        self.changes += 1;
        Ok(Changed::Nothing)
    }

    /// The partition that `by` has replayed, if its report is current and complete.
    pub(super) fn replayed_partition(
        &self,
        master: ServerId,
        attempt: u32,
        by: ServerId,
        taken: &[(TabletGrant, LogPosition)],
        servers: &Servers,
    ) -> Result<&Partition, Refused> {
        servers.live_server(by)?;
        let record = self.by_master.get(&master);
        let part = record.and_then(|record| record.partition(attempt));
        let part = part.filter(|part| part.by == by);
        planted::hook!(TAKE_LATE_RECOVERED => let part = part.or(record.and_then(|record| record.partitions.first())));
        let Some(part) = part else {
            return Err(invalid(format!("attempt {attempt} is not server {by}'s, or over")));
        };
        let given = part.tablets.iter().map(|lost| &lost.range);
        let placed = taken.iter().all(|(_, at)| *at != LogPosition::ZERO);
        if !given.eq(taken.iter().map(|(range, _)| range)) || !placed {
            return Err(invalid("these are not the tablets that were given"));
        }
        Ok(part)
    }

    pub(super) fn mark_partly_recovered(&mut self, master: ServerId) {
        self.partly_recovered.insert(master);
    }

    pub(super) fn replace_plan(
        &mut self,
        master: ServerId,
        end: &LogEnd,
        tables: &mut Tables,
    ) -> Result<Changed, Refused> {
        let planned = self.by_master.get(&master);
        let planned = planned.ok_or(Refused::Unknown)?;
        if planned.end != *end {
            return Err(invalid("its plan has another end"));
        }
        Ok(self.give_up_plan(master, tables))
    }

    /// Whether `by` must keep the data of an attempt: the attempt is current, or it gave `by` tablets that
    /// `by` has not taken yet. An unwanted attempt never becomes wanted again, because numbers are not
    /// reused and one replay gives out a tablet only once.
    #[must_use]
    pub fn needs_attempt(&self, by: ServerId, held: &HeldAttempt, tables: &Tables) -> bool {
        planted::hook!(UNWANTED_TRIES_STAY => return true);
        let is_latest = self.is_current(by, held.id);
        let is_given = |takeover: LogPosition| {
            let mut tablets = tables.unsettled_tablets();
            let given = tablets.any(|tablet| {
                (tablet.owner, tablet.takeover) == (by, takeover)
                    && tablet.state == TabletState::Assigning
            });
            planted::hook!(DECIDED_TRIES_ARE_OVER => return false);
            given
        };
        is_latest || held.takeover.is_some_and(is_given)
    }

    /// Marks a partition's tablets as down, so that they are planned again.
    pub(super) fn give_back(
        &mut self,
        master: ServerId,
        attempt: u32,
        tables: &mut Tables,
    ) -> Result<Changed, Refused> {
        let record = self.by_master.get_mut(&master);
        let parts = &mut record.ok_or(Refused::Unknown)?.partitions;
        let Some(at) = parts.iter().position(|part| part.attempt == attempt) else {
            return Err(invalid(format!("attempt {attempt} was abandoned")));
        };
        let part = parts.remove(at);
        let given_back: BTreeSet<_> = part.tablets.iter().map(|lost| lost.range).collect();
        self.changes += 1;
        tables.mark_down(master, |range| given_back.contains(&range));
        Ok(Changed::Map)
    }

    /// Abandons a plan: its unreplayed tablets are down again. This counts as a change even without
    /// a plan, so that the leader searches again.
    pub(super) fn give_up_plan(&mut self, master: ServerId, tables: &mut Tables) -> Changed {
        self.partly_recovered.remove(&master);
        self.changes += 1;
        if let Some(record) = self.by_master.remove(&master) {
            self.tried.insert(master, record.attempts);
            tables.mark_down(master, |_| true);
            return Changed::Map;
        }
        Changed::Nothing
    }

    /// Removes the partitions that no tablet needs. Ends the recovery if no tablet waits for the
    /// log. Returns whether none does.
    pub(super) fn settle(&mut self, master: ServerId, tables: &Tables) -> bool {
        let own = tables.lost().filter(|tablet| tablet.owner == master);
        let mut waits = false;
        let mut recovering = BTreeSet::new();
        for tablet in own {
            waits = true;
            if tablet.state == TabletState::Recovering {
                recovering.insert(grant(tablet));
            }
        }
        if let Some(record) = self.by_master.get_mut(&master) {
            let before = record.partitions.len();
            let needed = |lost: &LostTablet| recovering.contains(&lost.range);
            record.partitions.retain(|part| part.tablets.iter().any(needed));
            if record.partitions.len() != before {
                self.changes += 1;
            }
        }
        if !waits {
            self.tried.remove(&master);
            self.partly_recovered.remove(&master);
            if self.by_master.remove(&master).is_some() {
                self.changes += 1;
            }
        }
        !waits
    }

    pub(super) fn check_invariants(&self, tables: &Tables) {
        let recovering = tables.lost().filter(|lost| lost.state == TabletState::Recovering);
        let mut unplanned = BTreeSet::from_iter(recovering.map(|lost| (lost.owner, grant(lost))));
        for (master, record) in self.iter() {
            let is_awaited = tables.lost().any(|tablet| tablet.owner == master);
            assert!(is_awaited, "no tablet waits for the recovery of {master:?}");
            let mut attempts = BTreeSet::new();
            let mut ranges = BTreeSet::new();
            for part in &record.partitions {
                assert!(part.attempt <= record.attempts, "{part:?} has an attempt of the future");
                assert!(attempts.insert(part.attempt), "{part:?} shares its attempt");
                let mut is_needed = false;
                for lost in &part.tablets {
                    assert!(ranges.insert(lost.range), "{lost:?} is in two partitions");
                    is_needed |= unplanned.remove(&(master, lost.range));
                }
                assert!(is_needed, "{part:?} has no recovering tablet");
            }
        }
        assert!(unplanned.is_empty(), "no partition has the recovering tablets {unplanned:?}");
    }
}

/// The tables with their lost tablets split as the plan says, if the plan's ranges tile whole
/// tablets of `master` that are down, and limits allow it.
fn split_lost(
    master: ServerId,
    parts: &[(Vec<TabletGrant>, ServerId)],
    tables: &Tables,
) -> Result<BTreeMap<TableId, Vec<Tablet>>, Refused> {
    let mut by_table: BTreeMap<TableId, Vec<TabletGrant>> = BTreeMap::new();
    for grant in parts.iter().flat_map(|(grants, _)| grants) {
        by_table.entry(grant.table).or_default().push(*grant);
    }
    let mut split = BTreeMap::new();
    let mut added = 0;
    for (table, mut pieces) in by_table {
        let old = match tables.by_id(table) {
            Some(record) if record.dropping.is_none() => &record.table.tablets,
            _ => return Err(invalid(format!("table {table} is gone"))),
        };
        pieces.sort_unstable();
        let new = tile(master, old, &pieces)?;
        if new.len() > MAX_TABLETS_PER_TABLE {
            let limit = format!("{MAX_TABLETS_PER_TABLE} tablets of a table");
            return Err(Refused::Limit(limit));
        }
        added += new.len() - old.len();
        split.insert(table, new);
    }
    if added > tables.spare_tablets() {
        return Err(Refused::Limit(format!("{MAX_TABLETS} tablets")));
    }
    Ok(split)
}

fn check_recovery_master(by: ServerId, servers: &Servers) -> Result<(), Refused> {
    if servers.live_server(by)?.is_ready_master() {
        Ok(())
    } else {
        Err(invalid(format!("server {by} is no master that is ready")))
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
