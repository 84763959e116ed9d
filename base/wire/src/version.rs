//! Protocol versions: what a build speaks, and what a cluster may use (`docs/design/upgrades.md`).

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of messages and stored formats. Each version has all of the one before it, unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProtocolVersion(pub u16);

impl ProtocolVersion {
    /// The first version that later ones work with.
    pub const V12: Self = Self(12);
    /// Adds the cluster version, process reports, restore writes, transactions, sorted indexes, and
    /// operations that set, keep or renew a time to live.
    pub const V13: Self = Self(13);
    /// Adds what keeps transactions and collections whole through power failures, restores and
    /// full memory, and the reports of failing links.
    /// A transaction of one key can commit without a lock, and masters have standbys.
    pub const V14: Self = Self(14);
    /// Adds the claims by which fronts share the removal of unused collections, degraded writes,
    /// moves that need only a majority of coordinators, commits in one phase, fast commits, tables that
    /// lie together, expiring hash fields and keyspace notifications.
    pub const V15: Self = Self(15);
    /// Adds what a rescue asks of the servers, field deadlines that follow the servers' clocks, and
    /// quotas whose shares follow the data.
    pub const V16: Self = Self(16);
    /// Adds tables that begin on one master, and the reports of load by which they spread.
    pub const V17: Self = Self(17);
    /// Adds the forecast of a stop, the stop that discards data, and the leader's knowledge of lost directories.
    pub const V18: Self = Self(18);
    /// Adds the masters' accounts of their memory.
    pub const V19: Self = Self(19);

    /// The oldest version that this build speaks.
    pub const OLDEST: Self = Self::V12;
    /// The newest version that this build speaks.
    pub const NEWEST: Self = Self::V19;

    /// The version that the header of a hello or welcome names in its correlation.
    #[must_use]
    pub fn from_correlation(correlation: u64) -> Self {
        Self(u16::try_from(correlation).unwrap_or(u16::MAX)).max(Self::V12)
    }

    /// The correlation that names this version. Version 12 has 0 there.
    #[must_use]
    pub fn to_correlation(self) -> u64 {
        if self > Self::V12 { self.0.into() } else { 0 }
    }
}

/// The version of a peer or a cluster that has named none.
impl Default for ProtocolVersion {
    fn default() -> Self {
        Self::V12
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
