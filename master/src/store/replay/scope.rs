//! Selects the entries of a crashed master's log that a replay applies (rule
//! `ignore-entries-before-takeover`).
//!
//! An entry counts if its key is in a replayed tablet, and it lies at or after that tablet's *takeover
//! position*: the end of the log when the crashed master began to receive the tablet. Say that a tablet moves
//! from M to N, `x` is removed on N, and the tablet moves back. M's log may still have `x` from the first
//! time, without a tombstone. That entry lies before the new takeover position, so a recovery of M ignores
//! it.

use ramkeep_wire::order::{LostTablet, TabletGrant};
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, TableId};

use crate::state::{ReplayError, Tablets};

/// The tablets of a replay, with their takeover positions in the logs that are replayed.
#[derive(Debug)]
pub(super) struct Scope {
    /// The replayed tablets, with their takeover positions in the crashed master's log.
    pub(super) tablets: Tablets,
    /// Set if the crashed master was a standby in the middle of an adoption. Has the adopted tablets with
    /// their takeover positions in the adopted log, and the position in its own log at which it took them
    /// over.
    adopted: Option<(Tablets, LogPosition)>,
}

impl Scope {
    pub(super) fn new(hasher: KeyHasher, lost: &[LostTablet]) -> Result<Self, ReplayError> {
        Ok(Self { tablets: tablets_of(hasher, lost)?, adopted: None })
    }

    pub(super) fn ranges(&self) -> Vec<TabletGrant> {
        self.tablets.iter().map(|tablet| tablet.range).collect()
    }

    /// Registers a log whose segments the crashed master had adopted.
    pub(super) fn add_adopted(&mut self, log: &AdoptedLog) -> Result<(), ReplayError> {
        self.adopted = Some((tablets_of(*self.tablets.hasher(), &log.tablets)?, log.takeover));
        Ok(())
    }

    /// Whether the entry of a key at this position counts. `None` if the key is not replayed here.
    #[inline]
    pub(super) fn counts(&self, table: TableId, hash: KeyHash, at: LogPosition) -> Option<bool> {
        let tablet = self.tablets.tablet_of(table, hash)?;
        planted::hook!(ADOPTED_IGNORES_TAKEOVER => return Some(at >= tablet.takeover));
        if !at.segment().is_adopted() {
            return Some(at >= tablet.takeover);
        }
        let original = LogPosition::new(at.segment().original(), at.offset());
        Some(self.adopted.as_ref().is_some_and(|(earlier, takeover)| {
            *takeover == tablet.takeover
                && earlier.tablet_of(table, hash).is_some_and(|tablet| original >= tablet.takeover)
        }))
    }
}

fn tablets_of(hasher: KeyHasher, lost: &[LostTablet]) -> Result<Tablets, ReplayError> {
    let mut tablets = Tablets::new(hasher);
    for tablet in lost {
        tablets.take(tablet.range, tablet.takeover).map_err(|_| ReplayError::Ranges)?;
    }
    if tablets.iter().count() == lost.len() { Ok(tablets) } else { Err(ReplayError::Ranges) }
}
