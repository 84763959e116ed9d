//! Segments that a recovery master could not verify, and the verdicts on their copies.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::{SegmentId, ServerId};

use super::{HeadClaim, HeldReplica, head_claim};

/// Segments that a recovery master could not verify. A replica of such a segment counts only after the leader
/// has read and verified it. Each search reads the replicas again, because the damage may have been
/// temporary.
#[derive(Debug, Default)]
pub(in crate::core::recovery) struct Suspects {
    segments: BTreeSet<SegmentId>,
    /// The replicas read in this search, and whether each matched its certificate.
    verdicts: BTreeMap<(ServerId, SegmentId), (HeadClaim, bool)>,
}

impl Suspects {
    /// Adds segments of which a recovery master could verify no copy.
    pub(in crate::core::recovery) fn add(&mut self, segments: &[SegmentId]) {
        self.segments.extend(segments);
    }

    /// Clears all suspects, after the leader has verified them.
    pub(in crate::core::recovery) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Forgets the verdicts of the previous search.
    pub(in crate::core::recovery) fn clear_cache(&mut self) {
        self.verdicts.clear();
    }

    pub(in crate::core::recovery) fn record_verdict(
        &mut self,
        held: &HeldReplica,
        is_intact: bool,
    ) {
        let name = (held.by, held.replica.segment);
        self.verdicts.insert(name, (head_claim(&held.replica), is_intact));
    }

    /// Whether a replica is trusted. `None`: it must be read first.
    pub(in crate::core::recovery) fn is_intact(&self, held: &HeldReplica) -> Option<bool> {
        let segment = held.replica.segment;
        if !self.segments.contains(&segment) {
            return Some(true);
        }
        let (read, is_intact) = self.verdicts.get(&(held.by, segment))?;
        (*read == head_claim(&held.replica)).then_some(*is_intact)
    }

    /// The replicas that failed verification.
    pub(in crate::core::recovery) fn damaged(
        &self,
    ) -> impl Iterator<Item = (ServerId, SegmentId)> + '_ {
        let damaged = self.verdicts.iter().filter(|(_, (_, is_intact))| !is_intact);
        damaged.map(|(name, _)| *name)
    }
}
