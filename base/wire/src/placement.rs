//! Whether a table lies on one master or on all, and the load by which the leader decides that
//! (`docs/design/placement.md`).

use serde::{Deserialize, Serialize};

use crate::ids::TableId;

/// Where the leader keeps a table. A table without a placement was spread from its creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// On one master, until it is too large or too busy for that.
    OneMaster,
    /// Moves give each master a part.
    Spreading(SpreadCause),
    /// Balancing may split it anywhere. It never returns to one master by itself.
    Spread(SpreadCause),
}

/// Why a table is not kept on one master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpreadCause {
    /// An operator or a program has asked for it.
    Requested,
    Size,
    Load,
    /// It would evict keys on one master while others have room.
    Eviction,
    /// An operator has moved ranges of it.
    Moved,
    /// The cluster is getting too full to spread it later.
    Memory,
}

impl SpreadCause {
    /// The cause in words, for operators.
    #[must_use]
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Requested => "that was requested",
            Self::Size => "it has outgrown one master",
            Self::Load => "it has saturated one master",
            Self::Eviction => "it evicts, and may outgrow one master",
            Self::Moved => "`ramkeep move` has moved a range of it",
            Self::Memory => "the cluster was getting too full to spread it later",
        }
    }
}

/// How far and how fast a master may grow. Only the leader knows enough to say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrowthLimits {
    /// The bytes of log for which backups have room, and which dead entries may fill under heavy writes.
    pub log_room: u64,
    /// Whether inserts must not outrun the moves that are due from this master, because a table is spreading from it
    /// or it is short of memory.
    pub slows_inserts: bool,
    /// Whether it has tables that spread when it gets full, so that writers may wait for that even
    /// while balancing is off.
    pub may_spread: bool,
}

/// How busy a master is, and with which tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterLoad {
    /// The operations since the master started.
    pub operations: u64,
    /// The part of the last second that its busiest worker has spent on requests.
    pub busy_percent: u8,
    /// The tables of its latest sampled operations.
    pub tables: Vec<TableSamples>,
}

impl MasterLoad {
    /// The samples of the tables that `counts` selects.
    pub fn samples(&self, counts: impl Fn(TableId) -> bool) -> u64 {
        self.tables.iter().filter(|of| counts(of.table)).map(|of| u64::from(of.samples)).sum()
    }
}

/// A table's part of a master's sampled operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSamples {
    pub table: TableId,
    pub samples: u16,
    /// The samples of its hottest key.
    pub of_hottest_key: u16,
}
