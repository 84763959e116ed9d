//! Adoptions: logs that need segments of a crashed master (`docs/design/standbys.md`).
//!
//! # Invariants
//! 1. A crashed master is not recovered while a log needs its segments. So backups keep them, and its
//!    key stays (SAFETY 98).
//! 2. A log has one adoption at a time. It ends when its master says so, or is recovered itself.

use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::order::{LostTablet, TabletGrant};
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{LogPosition, ServerId};
use serde::{Deserialize, Serialize};

use super::State;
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
        let record = self.recoveries.by_master(master);
        let part = record.and_then(|record| record.partition(attempt));
        let (Some(part), Some(&(_, takeover))) = (part, taken.first()) else {
            return Err(Refused::Invalid(format!("try {attempt} is over")));
        };
        if self.adoptions.contains_key(&by) || self.adoptions.contains_key(&master) {
            return Err(Refused::Invalid("a log needs the segments of one other at most".into()));
        }
        self.adoptions.insert(by, Adoption { master, tablets: part.tablets.clone(), takeover });
        let outcome = self.partition_recovered(master, attempt, by, taken);
        if outcome.is_err() {
            self.adoptions.remove(&by);
        }
        outcome
    }

    pub(super) fn adoption_ended(&mut self, master: ServerId, by: ServerId) -> CommandOutcome {
        self.living(by)?;
        if self.adopted_master(by) == Some(master) {
            self.end_adoption(by);
        }
        Ok(Applied::Done)
    }

    /// The log of `by` needs no adopted segments any more.
    pub(super) fn end_adoption(&mut self, by: ServerId) {
        if let Some(adoption) = self.adoptions.remove(&by) {
            self.recoveries.note_change();
            self.settle_recovery(adoption.master);
        }
    }
}
