//! Restores the indexes. They are made while their tables are empty, so the objects fill them. Where
//! memory is short, the objects have priority over the indexes.

use super::TargetCluster;
use super::staging::StagedTable;
use ramkeep_client::internal::restore_index;
use ramkeep_command_runtime::Failure;
use ramkeep_wire::indexes::SortedBy;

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
            let by = SortedBy::Field { name: index.field.clone(), is_numeric: index.numeric };
            let made = restore_index(table, &index.name, by).await;
            target.explain(wanted.name, made).await?;
        }
    }
    Ok(())
}
