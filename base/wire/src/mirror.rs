//! Mirrors: the copies of the coordinators' journal that servers keep for a rescue
//! (`docs/design/rescue.md`).
//!
//! A mirror is encrypted, because it has the key of every log. So a server knows only the little that
//! this module defines: which bytes follow which, and how far the decisions reach.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{Ballot, ListVersion, ServerId};

/// The most bytes of a mirror in one message.
pub const MAX_MIRROR_PART: usize = 128 << 10;
/// The longest mirror. The largest state of a cluster takes less than a tenth of it.
pub const MAX_MIRROR: usize = 256 << 20;

/// Names a decision of the coordinators. A slot alone is ambiguous, because a rescued group reuses
/// the numbers of the slots that were lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DecisionId {
    /// 0 until the first rescue. Each rescue begins a higher era.
    pub era: u32,
    pub slot: u64,
}

impl fmt::Display for DecisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.era {
            0 => write!(f, "slot {}", self.slot),
            _ => write!(f, "slot {} after a rescue", self.slot),
        }
    }
}

/// The decisions from which a group descends.
///
/// Say that the coordinators reach slot 90, and a rescue finds only the slots up to 50. The new group
/// descends from `(0, 50)`. A server that has acted on `(0, 90)` has *diverged* from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The present era.
    pub era: u32,
    /// The last decision that was kept of each earlier era.
    pub ended: Vec<DecisionId>,
}

impl Lineage {
    /// Whether a rescue has lost this decision.
    #[must_use]
    pub fn has_lost(&self, decision: DecisionId) -> bool {
        let keeps = |last: &DecisionId| last.era == decision.era && decision.slot <= last.slot;
        decision.era != self.era && !self.ended.iter().any(keeps)
    }

    /// Ends the present era after `slot`, and begins the era `next`.
    pub fn begin_era(&mut self, slot: u64, next: u32) {
        self.ended.push(DecisionId { era: self.era, slot });
        self.era = next;
    }
}

/// Names one run of bytes: a snapshot, and the decisions after it. A leader begins another when it
/// is elected, and when the decisions have outgrown the snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MirrorId {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The snapshot's slot.
    pub slot: u64,
}

/// The next bytes of a mirror, from the leader. Without bytes it only asks for the progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorPart {
    pub id: MirrorId,
    /// Where the bytes belong.
    pub offset: u64,
    /// At most [`MAX_MIRROR_PART`].
    pub bytes: Vec<u8>,
    /// The last decided slot, if these are the last bytes that the leader has.
    pub through: Option<u64>,
    /// The last slot on which servers may have acted.
    pub published: u64,
    pub lineage: Lineage,
}

/// A server's answer to a [`MirrorPart`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorProgress {
    /// The bytes that it has of that mirror.
    pub received: u64,
    /// The last decision on its disk.
    pub saved: DecisionId,
}

/// A server's answer to `Kind::MirrorRequest`, whose payload is the offset of the first wanted byte.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorReport {
    /// The server. While it waits for an id, the last owner of its directory.
    pub server: Option<ServerId>,
    /// The version of its server list; 0 while it waits for an id.
    pub list: ListVersion,
    /// The last decision on which it, or an earlier owner of its directory, may have acted.
    pub published: DecisionId,
    /// The masters of which its backup has replicas. `None` without a backup, or if it cannot tell.
    pub logs: Option<BTreeSet<ServerId>>,
    /// At most [`MAX_MIRROR_PART`] bytes of its mirror. A shorter page is the last.
    pub bytes: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lineage_has_lost_what_followed_a_rescue_and_every_foreign_era() {
        let mut lineage = Lineage::default();
        assert!(!lineage.has_lost(DecisionId { era: 0, slot: 90 }));
        lineage.begin_era(50, 1_024);
        let has_lost = |era, slot| lineage.has_lost(DecisionId { era, slot });
        assert!(!has_lost(0, 0) && !has_lost(0, 50) && !has_lost(1_024, 90));
        assert!(has_lost(0, 51) && has_lost(2_048, 1));
    }
}
