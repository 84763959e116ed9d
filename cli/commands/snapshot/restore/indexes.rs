//! Restores the indexes. They are made while their tables are empty, so the objects fill them. Where
//! memory is short, a master lets them give way to the objects.

use super::TargetCluster;
use super::staging::StagedTable;
use ramkeep_cli_support::Failure;

pub(super) async fn restore(
    target: &TargetCluster<'_>,
    tables: &[StagedTable<'_>],
) -> Result<(), Failure> {
    for StagedTable { wanted, table } in tables {
        if wanted.saved.ordered {
            let ordered = target.client.create_ordered_table(table.name()).await;
            target.explain(wanted.name, ordered).await?;
        }
        for index in &wanted.saved.indexes {
            let made = match index.numeric {
                true => table.create_numeric_index(&index.name, &index.field).await,
                false => table.create_index(&index.name, &index.field).await,
            };
            target.explain(wanted.name, made).await?;
        }
    }
    Ok(())
}
