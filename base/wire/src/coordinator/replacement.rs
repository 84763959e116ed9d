//! A restore's request to put its tables in the place of others.

use serde::{Deserialize, Serialize};

use crate::ids::{MapVersion, TableId, Version};

/// The tables of a restore, with what must hold when they get their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The restored tables, each with its name; at most [`MAX_RENAMED`](super::MAX_RENAMED).
    pub names: Vec<(TableId, String)>,
    /// Whether the old tables are dropped without settling their transactions.
    pub is_forced: bool,
    /// Whether a restored table loses each right that its old table lacks.
    pub narrows_rights: bool,
    pub versions: ReservedVersions,
}

/// What tells whether the versions that a restore has reserved may have reached the old table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservedVersions {
    /// A version of the tablet map from before the reservation. A table whose tablets have not changed since then
    /// needs no spare versions.
    pub map: MapVersion,
    /// The lowest version that the restore has reserved.
    pub reserved: Version,
}
