//! The metadata of a snapshot: everything but the bytes of its segments.

use std::collections::BTreeSet;

use ramkeep_wire::access::Access;
use ramkeep_wire::coordinator::MappedTable;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::snapshot::LogId;
use ramkeep_wire::{ClusterId, HashSeed, SegmentId, ServerId, TableId};

/// A cluster at one instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    pub cluster: ClusterId,
    /// The seed that maps keys to tablets. It is the only secret here, and every client knows it.
    pub hash_seed: HashSeed,
    /// All tables by id, with the owner and the takeover of each tablet.
    pub tables: Vec<MappedTable>,
    /// Rights, quotas and blocked names.
    pub access: Access,
    /// The indexes of the tables.
    pub indexes: Indexes,
    /// The names of the tables that lie together.
    pub together: BTreeSet<String>,
    /// The tables that are spread on request.
    pub spread: BTreeSet<TableId>,
    /// The owners of the tablets, by id.
    pub masters: Vec<MasterCut>,
}

/// One master's log at the instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterCut {
    pub master: ServerId,
    /// Its segments by id. The last is the head.
    pub segments: Vec<SegmentName>,
}

/// Identifies a prefix of a segment. A log only appends, so equal names mean equal bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentName {
    pub log: LogId,
    pub segment: SegmentId,
    /// Bytes up to the cut.
    pub length: u32,
}

impl Cut {
    /// The segments of all masters.
    pub fn segments(&self) -> impl Iterator<Item = &SegmentName> {
        self.masters.iter().flat_map(|master| &master.segments)
    }
}
