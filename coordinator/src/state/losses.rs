//! Losses that operators have accepted (rule `accept-loss-by-name`).
//!
//! # Invariants
//! 1. A loss is accepted only for a crashed master whose log is waited for. Accepting
//!    abandons any earlier plan, so all later attempts replay the same log.
//! 2. A backup that is asserted dead was declared crashed, and no server has returned with its
//!    frames.
//! 3. Accepting the same loss again changes nothing, and abandons no plan.
//! 4. From cluster version 20 on, each loss has a record of its kind and its tables. The record stays as
//!    long as the loss, also if the tables are dropped.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{
    AcceptedLoss, Loss, LossKind, LossRecord, MAX_NAMED_TABLES, Refused,
};
use ramkeep_wire::limits::{MAX_ASSERTED_DEAD, MAX_GIVEN_UP};
use serde::{Deserialize, Serialize};

use super::{Servers, Tables};
use crate::limits::LOSSES_KEPT;

/// The accepted losses, by master. Ids grow, so the oldest come first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Losses {
    by_master: BTreeMap<ServerId, Loss>,
    /// A later part of the image.
    #[serde(skip)]
    pub(super) records: BTreeMap<ServerId, LossRecord>,
}

impl Losses {
    /// The accepted loss of this master's log.
    #[must_use]
    pub fn of(&self, master: ServerId) -> Option<&Loss> {
        self.by_master.get(&master)
    }

    pub fn iter(&self) -> impl Iterator<Item = AcceptedLoss> + '_ {
        self.by_master
            .iter()
            .map(|(master, loss)| AcceptedLoss { master: *master, loss: loss.clone() })
    }

    /// The record of each loss, by master.
    pub fn records(&self) -> impl Iterator<Item = LossRecord> + '_ {
        self.by_master.keys().filter_map(|master| self.record_of(*master))
    }

    pub(super) fn record_of(&self, master: ServerId) -> Option<LossRecord> {
        let accepted = AcceptedLoss { master, loss: self.of(master)?.clone() };
        Some(self.records.get(&master).cloned().unwrap_or_else(|| LossRecord::from(&accepted)))
    }

    /// Records the loss that was just accepted. `earlier` is the record of the same log from before.
    pub(super) fn record(
        &mut self,
        master: ServerId,
        kind: LossKind,
        earlier: Option<LossRecord>,
        tables: &Tables,
    ) {
        let kind = earlier.as_ref().map_or(kind, |earlier| kind.max(earlier.kind));
        // Some tables may have been recovered with the earlier loss, and wait no more. No table begins to wait
        // for a log later, so the earlier record names them all.
        if let Some(earlier) = earlier.filter(|earlier| !earlier.tables.is_empty()) {
            self.records.insert(master, LossRecord { kind, ..earlier });
            return;
        }
        let waiting = tables.lost().filter(|tablet| tablet.owner == master);
        let waiting = waiting.filter_map(|tablet| tables.by_id(tablet.table));
        let names = BTreeSet::from_iter(waiting.map(|record| &record.table.name));
        let record = LossRecord {
            master,
            kind,
            more_tables: names.len().saturating_sub(MAX_NAMED_TABLES) as u32,
            tables: names.into_iter().take(MAX_NAMED_TABLES).cloned().collect(),
        };
        self.records.insert(master, record);
    }

    /// Returns whether the loss is new.
    pub(super) fn accept(
        &mut self,
        accepted: &AcceptedLoss,
        may_hide_takeover: bool,
        servers: &Servers,
        tables: &Tables,
    ) -> Result<bool, Refused> {
        let AcceptedLoss { master, loss } = accepted;
        check_loss(loss)?;
        servers.check_crashed(*master)?;
        if self.of(*master) == Some(loss) {
            return Ok(false);
        }
        let is_waited_for = |master: ServerId| tables.lost().any(|tablet| tablet.owner == master);
        if !is_waited_for(*master) && !may_hide_takeover {
            let what = format!("no tablet waits for the log of server {master}");
            return Err(Refused::Invalid(what));
        }
        let away = servers.away();
        if let Some(there) = loss.dead.iter().find(|server| !away.contains(server)) {
            let what = format!("server {there} is not dead, or its frames are there");
            return Err(Refused::Invalid(what));
        }
        self.by_master.insert(*master, loss.clone());
        // A loss whose recovery still runs must stay, because later attempts depend on it.
        while self.by_master.len() > LOSSES_KEPT {
            let mut known = self.by_master.keys().copied();
            let Some(oldest) = known.find(|master| !is_waited_for(*master)) else {
                break;
            };
            self.by_master.remove(&oldest);
            self.records.remove(&oldest);
        }
        Ok(true)
    }
}

/// The checks of a loss that need no state.
pub(crate) fn check_loss(loss: &Loss) -> Result<(), Refused> {
    let grows = loss.segments.is_sorted_by(|a, b| a < b) && loss.dead.is_sorted_by(|a, b| a < b);
    if !grows || (loss.segments.is_empty() && loss.tail.is_none()) {
        let what = "a loss must name segments or the tail, with sorted and distinct ids";
        return Err(Refused::Invalid(what.into()));
    }
    if loss.segments.len() > MAX_GIVEN_UP || loss.dead.len() > MAX_ASSERTED_DEAD {
        return Err(Refused::Limit(format!(
            "{MAX_GIVEN_UP} segments and {MAX_ASSERTED_DEAD} servers given up"
        )));
    }
    Ok(())
}
