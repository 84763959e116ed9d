//! Reserves the versions of the restored tables, and waits until all is on the disks.
//!
//! # Invariants
//! 1. A write after the restore gets a version above all of the snapshot and of the replaced tables.

use std::collections::BTreeSet;

use ramkeep_client::{TableId, Version};
use ramkeep_command_runtime::Failure;

use super::staging::StagedTable;
use super::{TargetCluster, disks};
use crate::versions::MasterVersions;

/// Maximum number of reservations that the replaced tables may overtake.
const MAX_RESERVATIONS: usize = 8;

/// `saved` is the snapshot's safe version, and `scratch` the name for a table that lives for a moment.
pub(super) async fn reserve_and_sync(
    target: &TargetCluster<'_>,
    tables: &[StagedTable<'_>],
    saved: Version,
    scratch: &str,
) -> Result<(), Failure> {
    let Some(StagedTable { table: handle, .. }) = tables.first() else {
        return Ok(());
    };
    let masters =
        MasterVersions { client: &target.client, coordinators: &target.coordinators, handle };
    let staged = tables.iter().map(|staged| staged.table.id()).collect();
    let explain = |failure: Failure| failure.within("cannot reserve versions");
    let of_replaced = async || masters.of_tables(&replaced(target, tables).await?).await;

    let mut highest = masters.of_cluster(scratch).await.map_err(explain)?.max(saved);
    highest = highest.max(of_replaced().await.map_err(explain)?);
    for _ in 0..MAX_RESERVATIONS {
        let first = masters.reserve_above(highest, &staged).await.map_err(explain)?;
        disks::until_synced(target).await?;
        // A recovery or a move during that wait has made a master use the reservation for all its
        // tables, perhaps also for a replaced one.
        highest = of_replaced().await.map_err(explain)?;
        if highest < first {
            return Ok(());
        }
    }
    let text = "the versions of the old tables keep jumping, so the restored tables may repeat some; \
                programs must forget the versions that they hold";
    target.observer.warn("versions_repeat", text);
    Ok(())
}

/// The tables that have the names which the staged ones will get.
async fn replaced(
    target: &TargetCluster<'_>,
    tables: &[StagedTable<'_>],
) -> Result<BTreeSet<TableId>, Failure> {
    let names = BTreeSet::from_iter(tables.iter().map(|staged| staged.wanted.name));
    let map = target.coordinators.tables().await?.into_iter();
    Ok(map.filter(|table| names.contains(&*table.name)).map(|table| table.table).collect())
}
