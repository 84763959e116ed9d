//! Keeps a scan or a range on one table, although a restore may replace that.
//!
//! | the stream | after a restore |
//! |---|---|
//! | has returned no object | begins again on the restored table |
//! | has returned an object | ends with `TableNotFound` |
//! | began after a position of the old table | ends with `InvalidPosition` |

use ramkeep_rpc::clock;
use ramkeep_wire::TableId;

use super::Table;
use crate::error::Error;

/// The table that one stream reads.
#[derive(Clone, Debug)]
pub(super) struct TableBinding {
    pub(super) handle: Table,
    pub(super) id: TableId,
    /// The table of the position after which the stream began. Anyone may have written that position, so the
    /// stream only compares it.
    pub(super) of_position: Option<TableId>,
    pub(super) has_returned: bool,
}

impl TableBinding {
    pub(super) fn new(table: &Table) -> Self {
        Self { handle: table.clone(), id: table.id(), of_position: None, has_returned: false }
    }

    /// The table to which the stream's own position belongs.
    pub(super) fn table_of_position(&self) -> TableId {
        self.of_position.unwrap_or(self.id)
    }

    /// Runs `fetch`, unless the position is of another table. Looks for a successor if the table may be gone. An
    /// error goes to [`Self::rebind`].
    pub(super) fn guard<T, F: Future<Output = Result<T, Error>>>(
        &self,
        fetch: F,
    ) -> impl Future<Output = Result<T, Error>> + use<T, F> {
        let shards = self.handle.shards.clone();
        let deadline = clock::now() + self.handle.deadline;
        let Self { id, has_returned, .. } = *self;
        let fits_position = self.table_of_position() == id;
        async move {
            if fits_position {
                match fetch.await {
                    Err(Error::TableNotFound) if !has_returned => {}
                    fetched => return fetched,
                }
            }
            // The client may not have learned yet of the restore from which the position stems.
            shards.find_successor(id, deadline).await?;
            Err(Error::TableNotFound)
        }
    }

    /// Handles the error of a fetch. Succeeds if the stream should begin again, on the table that `id` then names.
    pub(super) fn rebind(&mut self, error: Error) -> Result<(), Error> {
        if error != Error::TableNotFound || self.has_returned {
            return Err(error);
        }
        let current = self.handle.id();
        if self.of_position.is_some_and(|table| table != current) {
            return Err(Error::InvalidPosition);
        }
        (std::mem::replace(&mut self.id, current) != current).ok_or(error)
    }
}
