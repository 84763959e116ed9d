//! Assigns objects to tables: to a single table, or to a few among many empty tables.

use ramkeep_client::{Client, Table, TableId};
use ramkeep_command_runtime::Failure;
use ramkeep_coordinator_client::limits::MAX_MUTATIONS_SENT;
use ramkeep_wire::limits::MAX_TABLE_NAME;
use tokio::task::JoinSet;

use super::access::{ClusterAccess, LOAD_DEADLINE};
use super::state::DataSet;

/// After the first table, one table in this many gets objects.
const FILLED_TABLE_STRIDE: u32 = 10;
/// Objects with neighbouring numbers that are in one table.
const RUN: u64 = 32;
/// Tasks that create tables in parallel, so that the coordinators decide in batches.
const CREATE_TASKS: u32 = 256;

/// The tables that have objects: the first has half of them or all, the others share the rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Spread(Vec<TableId>);

impl Spread {
    /// Creates the tables, and opens those that get objects.
    pub(super) async fn make(
        access: &ClusterAccess,
        client: &Client,
        data: &DataSet,
    ) -> Result<(Self, Vec<Table>), Failure> {
        let tables = data.tables.max(1);
        let mut makers = JoinSet::new();
        let mut maker = client.clone();
        for first in 0..CREATE_TASKS.min(tables) {
            // One client sends only so many changes at a time.
            if (first as usize).is_multiple_of(MAX_MUTATIONS_SENT) {
                maker = access.connect().await?.with_deadline(LOAD_DEADLINE);
            }
            let maker = maker.clone();
            let first_table = data.first_table.clone();
            makers.spawn(async move {
                for number in (first..tables).step_by(CREATE_TASKS as usize) {
                    let name = name(&first_table, number);
                    // Every master needs a part of the first table, so that each fault hits keys.
                    match number {
                        0 => maker.create_spread_table(&name).await?,
                        _ => maker.create_table(&name).await?,
                    };
                }
                Ok::<_, ramkeep_client::Error>(())
            });
        }
        while let Some(made) = makers.join_next().await {
            made??;
        }
        let filled = (0..tables).filter(|number| is_filled(*number));
        let tables = open(client, data, filled).await?;
        Ok((Self(tables.iter().map(Table::id).collect()), tables))
    }

    /// Opens those tables that have objects, as another client.
    pub(super) async fn open(
        &self,
        client: &Client,
        data: &DataSet,
    ) -> Result<Vec<Table>, Failure> {
        let filled = (0..).filter(|number| is_filled(*number));
        open(client, data, filled.take(self.0.len())).await
    }

    /// The ids of the tables that have objects.
    pub(super) fn ids(&self) -> &[TableId] {
        &self.0
    }

    /// The index of the table that has this object.
    pub(super) fn table_index(&self, number: u64) -> usize {
        let others = self.0.len() as u64 - 1;
        let run = number / RUN;
        match others {
            0 => 0,
            _ if run.is_multiple_of(2) => 0,
            _ => 1 + (run / 2 % others) as usize,
        }
    }

    /// The table that has this object.
    pub(super) fn table(&self, number: u64) -> TableId {
        self.0[self.table_index(number)]
    }

    /// Objects in the order of `numbers`, in parts of one table each.
    pub(super) fn parts<'a>(
        &'a self,
        numbers: &'a [u64],
        at_most: usize,
    ) -> impl Iterator<Item = (usize, &'a [u64])> {
        let of_one_table =
            numbers.chunk_by(|number, next| self.table_index(*number) == self.table_index(*next));
        let parts = of_one_table.flat_map(move |part| part.chunks(at_most));
        parts.map(|part| (self.table_index(part[0]), part))
    }
}

async fn open(
    client: &Client,
    data: &DataSet,
    numbers: impl Iterator<Item = u32>,
) -> Result<Vec<Table>, Failure> {
    let mut tables = Vec::new();
    for number in numbers {
        tables.push(client.open_table(&name(&data.first_table, number)).await?);
    }
    Ok(tables)
}

fn is_filled(number: u32) -> bool {
    number == 0 || number % FILLED_TABLE_STRIDE == 1
}

/// All tables but the first have names of the greatest length.
fn name(first_table: &str, number: u32) -> String {
    match number {
        0 => first_table.to_owned(),
        number => format!("{number:0>MAX_TABLE_NAME$}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_table_has_half_and_every_other_one_with_objects_some() {
        let spread = |tables: u32| Spread((0..tables).map(TableId).collect());
        assert!((0..1_000).all(|number| spread(1).table_index(number) == 0));
        let spread = spread(5);
        let mut counts = [0; 5];
        (0..10_000).for_each(|number| counts[spread.table_index(number)] += 1);
        assert!((4_900..5_100).contains(&counts[0]), "{counts:?}");
        assert!(counts.iter().all(|count| *count > 1_000), "{counts:?}");
        let numbers: Vec<u64> = (0..1_000).collect();
        let parts: Vec<_> = spread.parts(&numbers, 20).collect();
        assert!(parts.iter().all(|(_, part)| part.len() <= 20));
        let again: Vec<u64> = parts.iter().flat_map(|(_, part)| part.to_vec()).collect();
        assert_eq!(again, numbers);
    }
}
