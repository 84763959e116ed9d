//! Segments that a recovery master could not verify, and the verdicts on their copies.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::{SegmentId, ServerId};

use super::{HeadClaim, HeldReplica, proved};

/// Segments that a recovery master could not verify. A copy of such a segment counts only after
/// the leader has read and verified it. Each search reads the copies again: they may be whole now.
#[derive(Debug, Default)]
pub(in crate::core::recovery) struct Suspects {
    segments: BTreeSet<SegmentId>,
    /// The replicas read in this search, and whether each matched its certificate.
    judged: BTreeMap<(ServerId, SegmentId), (HeadClaim, bool)>,
}

impl Suspects {
    /// A recovery master could prove none of the copies of these.
    pub(in crate::core::recovery) fn add(&mut self, segments: &[SegmentId]) {
        self.segments.extend(segments);
    }

    /// Clears all suspects, after the leader has verified them.
    pub(in crate::core::recovery) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Forgets the verdicts of the previous search.
    pub(in crate::core::recovery) fn read_again(&mut self) {
        self.judged.clear();
    }

    pub(in crate::core::recovery) fn judge(&mut self, held: &HeldReplica, is_sound: bool) {
        let name = (held.by, held.replica.segment);
        self.judged.insert(name, (proved(&held.replica), is_sound));
    }

    /// Whether a replica is trusted. `None`: it must be read first.
    pub(in crate::core::recovery) fn is_sound(&self, held: &HeldReplica) -> Option<bool> {
        let segment = held.replica.segment;
        if !self.segments.contains(&segment) {
            return Some(true);
        }
        let (read, is_sound) = self.judged.get(&(held.by, segment))?;
        (*read == proved(&held.replica)).then_some(*is_sound)
    }

    /// The replicas that failed verification.
    pub(in crate::core::recovery) fn damaged(
        &self,
    ) -> impl Iterator<Item = (ServerId, SegmentId)> + '_ {
        let damaged = self.judged.iter().filter(|(_, (_, is_sound))| !is_sound);
        damaged.map(|(name, _)| *name)
    }
}
