//! Finds versions that no key of a cluster has had.
//!
//! Nobody knows the last version of a key that is removed, dropped or still being written. But ordinary
//! writes only count up from a multiple of [`VERSION_STEP`], and never cover half a step. So the upper
//! half of each step is free for restored objects, and later writes jump to a higher multiple:
//!
//! ```text
//!  0                           2^40                        2 * 2^40
//!  |-old writes-->       fresh |                           |-writes after the restore-->
//! ```
//!
//! The masters are asked, and told, with *markers*: restored objects that expired in 1970.
//! `master/src/store/engine/versions.rs` explains why the old table does not use the reservation.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::{Tablet, TabletState};
use ramkeep_wire::limits::{MAX_RESTORED_VERSION, VERSION_STEP};
use ramkeep_wire::{TableId, Version};

use super::RestoreHost;

/// Maximum number of times that markers are sent, while tablets keep moving.
const MAX_ROUNDS: usize = 32;
/// How far a fresh version may be below its multiple of [`VERSION_STEP`].
const FRESH_RANGE: u64 = VERSION_STEP / 4;

/// A key that nobody else uses, on a chosen master.
#[derive(Clone, Copy, Debug)]
pub struct ProbeKey {
    pub table: TableId,
    pub key: [u8; 24],
}

/// Asks the masters of a cluster for their versions, and reserves higher ones.
#[derive(Debug)]
pub struct MasterVersions<'a, H>(pub &'a H);

impl<H: RestoreHost> MasterVersions<'_, H> {
    /// The highest version that any master would give a new key. A master that has lost all its
    /// tablets to a drop counts too, so this makes a spread table called `scratch` for a moment.
    pub async fn of_cluster(&self, scratch: &str) -> Result<Version, H::Error> {
        self.on_all_masters(scratch, async |everywhere| self.of_tables(everywhere).await).await
    }

    /// Returns a version above `floor` that no key has had, and that no ordinary write will get.
    pub(super) async fn take_fresh(
        &self,
        floor: Version,
        scratch: &str,
    ) -> Result<Version, H::Error> {
        let take = async |everywhere: &BTreeSet<TableId>| {
            let highest = self.of_tables(everywhere).await?.max(floor);
            // Two restores that run at once find the same multiple, so a random distance keeps them apart.
            let fresh = Version(next_step(highest).0 - 1 - self.0.random()? % FRESH_RANGE);
            // An object raises its master's safe version. If the masters of the restored table are lost,
            // any other master then makes the next restore choose a higher step.
            let keys = self.key_for_each_owner(&self.served_tablets(everywhere).await?)?;
            self.0.try_restore_empty(&keys, fresh).await;
            Ok(fresh)
        };
        self.on_all_masters(scratch, take).await
    }

    /// The highest version that a new key of these tables would get.
    pub(super) async fn of_tables(&self, tables: &BTreeSet<TableId>) -> Result<Version, H::Error> {
        let keys = self.key_for_each_owner(&self.served_tablets(tables).await?)?;
        let mut highest = Version(1);
        for answer in self.0.send_markers(&keys, Version(1)).await {
            highest = highest.max(answer?.unwrap_or_default());
        }
        Ok(highest)
    }

    /// Makes all later writes to these tables jump beyond `highest`. Returns their lowest version.
    pub async fn reserve_above(
        &self,
        highest: Version,
        tables: &BTreeSet<TableId>,
    ) -> Result<Version, H::Error> {
        let first = next_step(highest);
        let mut tablets = self.tablets(tables).await?;
        for _ in 0..MAX_ROUNDS {
            for answer in self.0.send_markers(&self.key_for_each_owner(&tablets)?, first).await {
                answer?.ok_or_else(|| H::error("the table was dropped"))?;
            }
            // A marker follows its key. If that has moved, an owner may have got none.
            let now = self.tablets(tables).await?;
            if now == tablets {
                return Ok(first);
            }
            tablets = now;
        }
        Err(H::error("the tablets keep moving; try again after `ramkeep balance off`"))
    }

    /// Runs `work` on a spread table called `scratch`, which exists only for that time.
    async fn on_all_masters(
        &self,
        scratch: &str,
        work: impl AsyncFnOnce(&BTreeSet<TableId>) -> Result<Version, H::Error>,
    ) -> Result<Version, H::Error> {
        let table = self.0.create_spread_table(scratch).await?;
        let result = work(&BTreeSet::from([table])).await;
        self.0.discard_table(table, scratch).await?;
        result
    }

    async fn tablets(&self, tables: &BTreeSet<TableId>) -> Result<Vec<Tablet>, H::Error> {
        let map = self.0.tables().await?.into_iter();
        let wanted = map.filter(|table| tables.contains(&table.table));
        Ok(wanted.flat_map(|table| table.tablets).collect())
    }

    /// Tablets that are down are left out, because a restore must be able to replace lost data.
    async fn served_tablets(&self, tables: &BTreeSet<TableId>) -> Result<Vec<Tablet>, H::Error> {
        let mut tablets = self.tablets(tables).await?;
        tablets
            .retain(|tablet| matches!(tablet.state, TabletState::Assigning | TabletState::Normal));
        Ok(tablets)
    }

    /// One key for each owner of each table.
    fn key_for_each_owner(&self, tablets: &[Tablet]) -> Result<Vec<ProbeKey>, H::Error> {
        let by_owner = tablets.iter().map(|tablet| ((tablet.table, tablet.owner), tablet));
        BTreeMap::from_iter(by_owner).into_values().map(|tablet| self.unused_key(tablet)).collect()
    }

    /// Random bytes keep the key apart from all others. The counter in front of them searches for a
    /// hash in the tablet.
    fn unused_key(&self, tablet: &Tablet) -> Result<ProbeKey, H::Error> {
        let hasher = self.0.key_hasher();
        let mut key = [0; 24];
        key[8..16].copy_from_slice(&self.0.random()?.to_le_bytes());
        key[16..].copy_from_slice(&self.0.random()?.to_le_bytes());
        for number in 0_u64.. {
            key[..8].copy_from_slice(&number.to_le_bytes());
            if (tablet.first..=tablet.last).contains(&hasher.hash(tablet.table, &key)) {
                break;
            }
        }
        Ok(ProbeKey { table: tablet.table, key })
    }
}

/// The first multiple of [`VERSION_STEP`] that is far above `highest`.
fn next_step(highest: Version) -> Version {
    // Overwrites take a key beyond its master's safe version. Half a step is left for those.
    let above = highest.0.min(MAX_RESTORED_VERSION) + VERSION_STEP / 2;
    Version(above.next_multiple_of(VERSION_STEP).min(MAX_RESTORED_VERSION))
}
