//! Keeps restored tables from repeating the versions of the tables that they succeed.
//!
//! A key is saved at version 1, reaches version 7, and is restored. If its next write got version 2, a
//! program that still holds the earlier version 2 could pass a condition. Nobody knows the last version
//! of a key that is removed, dropped or still being written. So all later writes jump to the next
//! multiple of [`VERSION_STEP`], far above every version that a master has reached.
//!
//! The masters are asked, and told, with *markers*: restored objects that expired in 1970.
//! `master/src/store/engine/versions.rs` explains why the old table does not jump too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use ramkeep_client::internal::run_all;
use ramkeep_client::{
    AnyOperation, Client, Error, NewValue, Outcome, RestoredObject, Table, TableId, Version,
};
use ramkeep_command_runtime::{CoordinatorClient, Failure};
use ramkeep_wire::coordinator::{Tablet, TabletState};
use ramkeep_wire::limits::{MAX_RESTORED_VERSION, VERSION_STEP};

/// Maximum number of times that markers are sent, while tablets keep moving.
const MAX_ROUNDS: usize = 32;

/// Asks the masters of a cluster for their versions, and reserves higher ones.
pub(crate) struct MasterVersions<'a> {
    pub(crate) client: &'a Client,
    pub(crate) coordinators: &'a CoordinatorClient,
    /// Any open table. The markers use its connections.
    pub(crate) handle: &'a Table,
}

impl MasterVersions<'_> {
    /// The highest version that any master would give a new key. A master that has lost all its
    /// tablets to a drop counts too, so this makes a spread table called `scratch` for a moment.
    pub(crate) async fn of_cluster(&self, scratch: &str) -> Result<Version, Failure> {
        let table = self.client.create_spread_table(scratch).await?;
        let highest = self.of_tables(&BTreeSet::from([table.id()])).await;
        self.client.drop_table(scratch).await?;
        highest
    }

    /// The highest version that a new key of these tables would get. Tablets that are down are left
    /// out, because a restore must be able to replace lost data.
    pub(crate) async fn of_tables(&self, tables: &BTreeSet<TableId>) -> Result<Version, Failure> {
        let mut highest = Version(1);
        let mut tablets = self.tablets(tables).await?;
        tablets
            .retain(|tablet| matches!(tablet.state, TabletState::Assigning | TabletState::Normal));
        for answer in self.send_markers(&tablets, Version(1)).await? {
            match answer {
                Ok(Outcome::Written(version)) => highest = highest.max(version),
                Ok(_) | Err(Error::TableNotFound) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(highest)
    }

    /// Makes all later writes to these tables jump beyond `highest`. Returns their lowest version.
    pub(crate) async fn reserve_above(
        &self,
        highest: Version,
        tables: &BTreeSet<TableId>,
    ) -> Result<Version, Failure> {
        // Overwrites take a key beyond its master's safe version. Half a step is left for those.
        let above = highest.0.min(MAX_RESTORED_VERSION) + VERSION_STEP / 2;
        let first = Version(above.next_multiple_of(VERSION_STEP).min(MAX_RESTORED_VERSION));
        let mut tablets = self.tablets(tables).await?;
        for _ in 0..MAX_ROUNDS {
            for answer in self.send_markers(&tablets, first).await? {
                answer?;
            }
            // A marker follows its key. If that has moved, an owner may have got none.
            let now = self.tablets(tables).await?;
            if now == tablets {
                return Ok(first);
            }
            tablets = now;
        }
        Err(Failure::new("the tablets keep moving; try again after `ramkeep balance off`"))
    }

    async fn tablets(&self, tables: &BTreeSet<TableId>) -> Result<Vec<Tablet>, Failure> {
        let map = self.coordinators.tables().await?.into_iter();
        let wanted = map.filter(|table| tables.contains(&table.table));
        Ok(wanted.flat_map(|table| table.tablets).collect())
    }

    /// Sends a marker to each owner of each table.
    async fn send_markers(
        &self,
        tablets: &[Tablet],
        version: Version,
    ) -> Result<Vec<Result<Outcome, Error>>, Failure> {
        let by_owner = tablets.iter().map(|tablet| ((tablet.table, tablet.owner), tablet));
        let mut keys = Vec::new();
        for tablet in BTreeMap::from_iter(by_owner).into_values() {
            keys.push((tablet.table, self.unused_key(tablet)?));
        }
        let object = RestoredObject::new(NewValue::Bytes(b""), version)
            .first_of_its_key()
            .expiring_at(SystemTime::UNIX_EPOCH);
        let marker =
            |at: usize| AnyOperation::Restore { table: keys[at].0, key: &keys[at].1, object };
        Ok(run_all(self.handle, keys.len(), marker).await)
    }

    /// Random bytes keep the key apart from all others. The counter in front of them searches for a
    /// hash in the tablet.
    fn unused_key(&self, tablet: &Tablet) -> Result<[u8; 24], Failure> {
        let hasher = self.client.key_hasher();
        let mut key = [0; 24];
        getrandom::fill(&mut key)?;
        for number in 0_u64.. {
            key[..8].copy_from_slice(&number.to_le_bytes());
            if (tablet.first..=tablet.last).contains(&hasher.hash(tablet.table, &key)) {
                break;
            }
        }
        Ok(key)
    }
}
