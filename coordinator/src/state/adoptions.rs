//! Adoptions: logs that need segments of a crashed master (`docs/design/standbys.md`).
//!
//! # Invariants
//! 1. A crashed master is not recovered while a log needs its segments. So backups keep them, and its
//!    key stays (rule `keep-adopted-until-synced`).
//! 2. A log has one adoption at a time. It ends when its master says so, or is recovered itself.

use std::collections::BTreeMap;

use ramkeep_wire::order::LostTablet;
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{LogPosition, ServerId};
use serde::{Deserialize, Serialize};

use super::Servers;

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

/// The adoptions, by the master whose log needs the segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Adoptions(BTreeMap<ServerId, Adoption>);

impl Adoptions {
    /// The adoptions, each with the master whose log needs the segments.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ServerId, &Adoption)> {
        self.0.iter().map(|(by, adoption)| (*by, adoption))
    }

    /// The log whose segments the log of `by` needs, if any.
    pub(super) fn log_of(&self, by: ServerId, servers: &Servers) -> Option<AdoptedLog> {
        let Adoption { master, tablets, takeover } = self.0.get(&by)?.clone();
        Some(AdoptedLog { master, key: servers.by_id(master)?.key, tablets, takeover })
    }

    /// The crashed master whose segments the log of `by` needs, if any.
    pub(super) fn master_of(&self, by: ServerId) -> Option<ServerId> {
        self.0.get(&by).map(|adoption| adoption.master)
    }

    /// Whether a log needs the segments of this crashed master.
    pub(super) fn is_adopted(&self, master: ServerId) -> bool {
        planted::hook!(ADOPTED_FREED_EARLY => return false);
        self.0.values().any(|adoption| adoption.master == master)
    }

    pub(super) fn begin(&mut self, by: ServerId, adoption: Adoption) {
        self.0.insert(by, adoption);
    }

    /// Returns the crashed master whose segments `by` had adopted, if any.
    pub(super) fn end(&mut self, by: ServerId) -> Option<ServerId> {
        Some(self.0.remove(&by)?.master)
    }
}
