//! Adoptions: logs that need segments of a crashed master (`docs/design/standbys.md`).
//!
//! # Invariants
//! 1. A crashed master is not recovered while a log needs its segments. So backups keep them, and its
//!    key stays (SAFETY 98).
//! 2. A log has one adoption at a time. It ends when its master says so, or is recovered itself.

use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::order::{LostTablet, TabletGrant};
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{LogPosition, ProtocolVersion, ServerId};
use serde::{Deserialize, Serialize};

use super::State;
use super::tables::grant;
use crate::command::{Applied, CommandOutcome};
use crate::mutants;

/// The segments that one log has adopted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// The crashed master that wrote them.
    pub master: ServerId,
    /// The adopted tablets, with that master's takeovers.
    pub tablets: Vec<LostTablet>,
    /// Their takeover in the adopting log.
    pub takeover: LogPosition,
}

impl State {
    /// The adoptions, each with the master whose log needs the segments.
    pub fn adoptions(&self) -> impl Iterator<Item = (ServerId, &Adoption)> {
        self.adoptions.iter().map(|(by, adoption)| (*by, adoption))
    }

    /// The log whose segments the log of `by` needs, if any.
    #[must_use]
    pub fn adopted_by(&self, by: ServerId) -> Option<AdoptedLog> {
        let Adoption { master, tablets, takeover } = self.adoptions.get(&by)?.clone();
        Some(AdoptedLog { master, key: self.servers.by_id(master)?.key, tablets, takeover })
    }

    /// The crashed master whose segments the log of `by` needs, if any.
    #[must_use]
    pub fn adopted_master(&self, by: ServerId) -> Option<ServerId> {
        self.adoptions.get(&by).map(|adoption| adoption.master)
    }

    /// Whether a master may have had a part in a takeover that a rescue has lost (SAFETY 99). A rescue
    /// that had mirrors, and so began an era, loses none.
    pub(crate) fn may_hide_takeover(&self, master: ServerId) -> bool {
        self.recoveries.may_be_forgotten(master)
            && self.lineage.ended.is_empty()
            && self.cluster_version() >= ProtocolVersion::V14
            && self.settings().is_some_and(|settings| settings.replicas > 0)
    }

    /// Whether a log needs the segments of this crashed master.
    pub(super) fn is_adopted(&self, master: ServerId) -> bool {
        self.adoptions.values().any(|adoption| adoption.master == master)
            && !mutants::ADOPTED_FREED_EARLY.is_planted()
    }

    pub(super) fn partition_adopted(
        &mut self,
        master: ServerId,
        attempt: u32,
        by: ServerId,
        taken: &[(TabletGrant, LogPosition)],
    ) -> CommandOutcome {
        let tablets = self.replayed_partition(master, attempt, by, taken)?.tablets.clone();
        let &(_, takeover) = taken.first().ok_or(Refused::Unknown)?;
        let has_another = self.adoptions.contains_key(&by) || self.adoptions.contains_key(&master);
        if has_another && !self.may_hide_takeover(master) {
            return Err(Refused::Invalid("a log needs the segments of one other at most".into()));
        }
        self.begin_adoption(by, Adoption { master, tablets, takeover });
        self.give_replayed(master, by, taken);
        Ok(Applied::Done)
    }

    pub(super) fn adoption_found(
        &mut self,
        master: ServerId,
        by: ServerId,
        takeover: LogPosition,
    ) -> CommandOutcome {
        self.check_crashed(master)?;
        self.check_crashed(by)?;
        let lost = self.tables.lost().filter(|tablet| tablet.owner == master);
        let tablets = Vec::from_iter(
            lost.map(|tablet| LostTablet { range: grant(tablet), takeover: tablet.takeover }),
        );
        let is_freed = self.servers.by_id(by).is_none_or(|standby| standby.recovered);
        if tablets.is_empty() || is_freed || by == master {
            return Err(Refused::Invalid(format!("{master:?} or {by:?} is recovered")));
        }
        self.give_up_plan(master);
        self.give_up_plan(by);
        self.tables.edit(tablets.iter().map(|lost| lost.range.table).collect(), |tablet| {
            if tablet.owner == master {
                tablet.owner = by;
                tablet.takeover = takeover;
            }
        });
        self.begin_adoption(by, Adoption { master, tablets, takeover });
        self.settle_recovery(master);
        self.map_changed();
        Ok(Applied::Done)
    }

    /// Records an adoption, and ends any other of its two masters. No takeover happens while one of
    /// them has an adoption, so a rescue must have lost the end of that one.
    fn begin_adoption(&mut self, by: ServerId, adoption: Adoption) {
        self.end_adoption(adoption.master);
        self.end_adoption(by);
        self.adoptions.insert(by, adoption);
    }

    pub(super) fn adoption_ended(&mut self, master: ServerId, by: ServerId) -> CommandOutcome {
        self.live_server(by)?;
        if self.adopted_master(by) == Some(master) {
            self.end_adoption(by);
        }
        Ok(Applied::Done)
    }

    /// Ends the adoption of `by`, whose log needs no adopted segments any more.
    pub(super) fn end_adoption(&mut self, by: ServerId) {
        if let Some(adoption) = self.adoptions.remove(&by) {
            self.recoveries.record_change();
            self.settle_recovery(adoption.master);
        }
    }
}
