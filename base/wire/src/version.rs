//! Protocol versions: what a build speaks, and what a cluster may use (`docs/design/upgrades.md`).
//!
//! A build speaks its own version and that of the latest release. Lower versions occur only in stored data,
//! which `coordinator/src/state/earlier/` reads.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The latest release, whose version is [`ProtocolVersion::OLDEST`].
pub const LATEST_RELEASE: &str = "0.1.7";

/// A set of messages and stored formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProtocolVersion(pub u16);

impl ProtocolVersion {
    /// Adds drops that settle transactions, the record of accepted losses, long members of Redis collections, and
    /// planned logs.
    pub const V20: Self = Self(20);

    /// The oldest version that this build speaks.
    pub const OLDEST: Self = Self(19);
    /// The newest version that this build speaks.
    pub const NEWEST: Self = Self::V20;
}

/// What every peer and every running cluster has at least.
impl Default for ProtocolVersion {
    fn default() -> Self {
        Self::OLDEST
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What to do about a cluster that runs below [`ProtocolVersion::OLDEST`].
#[must_use]
pub fn upgrade_step() -> String {
    format!(
        "Upgrade the cluster to ramkeep {LATEST_RELEASE} and run `ramkeep upgrade finish` with that release, or stop \
         all its processes and start ramkeep {} on the same directories",
        env!("CARGO_PKG_VERSION")
    )
}
