//! The decisions of a restore about versions, which `ramkeep-transfer` and the simulator share.
//!
//! | module | decides |
//! |---|---|
//! | `history` | whether a name may have had another table, and whether the cluster is in use |
//! | `plan` | which versions the restored objects get |
//! | `masters` | which versions are unused, by asking the masters |

mod history;
mod masters;
mod plan;

use ramkeep_wire::coordinator::MappedTable;
use ramkeep_wire::{KeyHasher, MapVersion, TableId, Version};

pub use self::history::TableHistory;
pub use self::masters::{MasterVersions, ProbeKey};
pub use self::plan::{PlannedTable, VersionPlan};

/// The cluster, as these decisions see it.
#[expect(async_fn_in_trait, reason = "a restore stays on one thread")]
pub trait RestoreHost {
    type Error;

    /// The error with this text.
    fn error(text: &str) -> Self::Error;

    fn random(&self) -> Result<u64, Self::Error>;

    fn key_hasher(&self) -> KeyHasher;

    /// The tables, with every change that was decided before this call.
    async fn tables(&self) -> Result<Vec<MappedTable>, Self::Error>;

    /// A version of the tablet map that includes no change from after this call.
    async fn map_version(&self) -> Result<MapVersion, Self::Error>;

    /// The table that has replaced `table`, directly or through others.
    async fn successor(&self, table: TableId) -> Result<Option<TableId>, Self::Error>;

    async fn create_spread_table(&self, name: &str) -> Result<TableId, Self::Error>;

    /// Drops a table that has had no transactions, even if some of its tablets are down.
    async fn discard_table(&self, table: TableId, name: &str) -> Result<(), Self::Error>;

    /// Sends a marker with `version` for each key. Each answer has the version that a new key of the
    /// table would get, or `None` if the table is gone.
    async fn send_markers(
        &self,
        keys: &[ProbeKey],
        version: Version,
    ) -> Vec<Result<Option<Version>, Self::Error>>;

    /// Restores an empty object with `version` under each key, as far as the masters take them.
    async fn try_restore_empty(&self, keys: &[ProbeKey], version: Version);
}
