//! Degraded writes: their minimum of backups, and the heads that had fewer than k.
//!
//! # Invariants
//! 1. Once a minimum is set, each short head is remembered until its master's floor has passed it,
//!    also if it has k backups again. Their disks may still lack its writes (rule `record-degraded-head`).

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::copies::check_min_replicas;
use ramkeep_wire::{ListVersion, SegmentId, ServerId};
use serde::{Deserialize, Serialize};

use super::{Changed, Servers, invalid};

/// A head that was recorded with fewer than k backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShortHead {
    /// The size of its smallest set of backups.
    pub(crate) backups: usize,
    /// No backup of its short sets has crashed in this server list, or earlier.
    pub(crate) since: ListVersion,
}

/// The replicated state of degraded writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DegradedWrites {
    /// `None` if it was never set, so that every write has had k backups.
    min_replicas: Option<u8>,
    short_heads: BTreeMap<ServerId, BTreeMap<SegmentId, ShortHead>>,
}

impl DegradedWrites {
    /// Notes a head's new set of backups, in a cluster that wants `replicas`.
    pub(super) fn record(
        &mut self,
        master: ServerId,
        segment: SegmentId,
        head: ShortHead,
        replicas: u8,
    ) {
        if self.min_replicas.is_some() && head.backups < replicas.into() {
            let known = self.short_heads.entry(master).or_default().entry(segment).or_insert(head);
            known.backups = known.backups.min(head.backups);
        }
    }

    pub(super) fn raise_floor(&mut self, master: ServerId, floor: SegmentId) {
        if let Some(heads) = self.short_heads.get_mut(&master) {
            heads.retain(|segment, _| *segment >= floor);
        }
    }

    pub(super) fn forget(&mut self, master: ServerId) {
        self.short_heads.remove(&master);
    }

    /// The fewest backups with which a write is acknowledged.
    pub(super) fn min_replicas(&self, replicas: u8) -> u8 {
        self.min_replicas.unwrap_or(replicas)
    }

    /// The heads from a master's floor on that had fewer than k backups.
    pub(super) fn short_heads(&self, master: ServerId) -> impl Iterator<Item = ShortHead> {
        self.short_heads.get(&master).into_iter().flat_map(|heads| heads.values().copied())
    }

    pub(super) fn set_min_replicas(
        &mut self,
        min_replicas: u8,
        replicas: u8,
        servers: &Servers,
    ) -> Result<Changed, Refused> {
        check_min_replicas(min_replicas, replicas).map_err(invalid)?;
        if min_replicas == self.min_replicas(replicas) {
            return Ok(Changed::Nothing);
        }
        self.min_replicas = Some(min_replicas);
        // A head that has shrunk for reads may take writes from here on.
        for (master, server) in servers.live() {
            for (segment, recorded) in &server.epochs {
                let head = ShortHead { backups: recorded.backups.len(), since: server.enlisted_in };
                self.record(master, *segment, head, replicas);
            }
        }
        // Masters ask for the minimum when their list changes.
        Ok(Changed::List)
    }
}
