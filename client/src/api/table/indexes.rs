//! Making, listing and dropping the indexes of a table.

use ramkeep_rpc::clock;
use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::indexes::{BY_KEY, Indexes, NESTING, SortedBy, check_index, dotted};
use ramkeep_wire::limits::MAX_FIELD_DEPTH;

use super::Table;
use crate::api::Client;
use crate::error::Error;
use crate::runtime::call::ask;

/// An index of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexInfo {
    /// The index's name.
    pub name: String,
    /// The field of the values that it sorts by.
    pub field: String,
    /// Whether it was made by [`Table::create_numeric_index`].
    pub is_numeric: bool,
    /// Whether the dots in `field` lead into nested objects.
    pub is_nested: bool,
}

impl Client {
    /// Creates an *ordered* table, which supports [`Table::range`] and [`Table::prefix`]. If the table
    /// exists, it becomes ordered. Its masters then sort it while they keep serving, and ranges wait until
    /// they have finished.
    ///
    /// # Errors
    /// As [`Client::create_table`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the table may still be created, with or without its order.
    pub async fn create_ordered_table(&self, name: &str) -> Result<Table, Error> {
        let table = self.create_table(name).await?;
        table.set_index(BY_KEY, Some(SortedBy::Key)).await?;
        Ok(table)
    }
}

impl Table {
    /// Creates an index for [`Table::find`] and [`Table::find_range`], unless the same index exists. The
    /// index covers the values that are JSON objects, and sorts them by their `field`. Each write updates the
    /// object and the index together. The masters build the index while they keep serving, and a `find` waits
    /// until they have finished.
    ///
    /// The field `b.c` means the field `c` of the nested object `b`, unless the value has a top-level field
    /// named `b.c`. An existing index whose [`IndexInfo::is_nested`] is false looks only at top-level fields.
    ///
    /// Numbers sort first, in numeric order. Strings, `true` and `false` follow, sorted by the bytes of their
    /// text. A bound that is given as text, such as `"10"`, is always compared with those texts. If it is the
    /// text of a number, it is also compared with the numbers. The index leaves out objects whose field is
    /// missing or has another type.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`], [`Error::LimitReached`], [`Error::Denied`] without the right to
    /// administer the table, and those of any request.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the index may still be made.
    pub async fn create_index(&self, name: &str, field: &str) -> Result<(), Error> {
        self.index_field(name, field, false).await
    }

    /// Like [`Table::create_index`], but a string that holds a number counts as that number, and bounds
    /// that are numbers match only numbers.
    ///
    /// # Errors
    /// As [`Table::create_index`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the index may still be made.
    pub async fn create_numeric_index(&self, name: &str, field: &str) -> Result<(), Error> {
        self.index_field(name, field, true).await
    }

    /// Drops an index. The objects stay.
    ///
    /// # Errors
    /// [`Error::IndexNotFound`], and those of [`Table::create_index`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the index may still be dropped.
    pub async fn drop_index(&self, name: &str) -> Result<(), Error> {
        match name {
            BY_KEY => Err(Error::IndexNotFound),
            _ => self.set_index(name, None).await,
        }
    }

    /// The table's indexes, sorted by name.
    ///
    /// # Errors
    /// Those of any request.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn indexes(&self) -> Result<Vec<IndexInfo>, Error> {
        let info = |(name, by): (&str, &SortedBy)| match by {
            SortedBy::Key => None,
            SortedBy::Field { name: field, is_numeric } => Some(IndexInfo {
                name: name.to_owned(),
                field: dotted(field),
                is_nested: by.is_nested(),
                is_numeric: *is_numeric,
            }),
        };
        Ok(self.all_indexes().await?.of(self.id()).filter_map(info).collect())
    }

    /// Whether the table is ordered, and so supports [`Table::range`].
    ///
    /// # Errors
    /// Those of any request.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn is_ordered(&self) -> Result<bool, Error> {
        Ok(self.all_indexes().await?.get(self.id(), BY_KEY).is_some())
    }

    async fn all_indexes(&self) -> Result<Indexes, Error> {
        // The list has no entry for a table that was replaced, so no error would reveal that.
        self.shards.find_successor(self.id(), clock::now() + self.deadline).await?;
        match ask(&self.shard, Request::Indexes, self.deadline).await? {
            Answer::Indexes(all) => Ok(all),
            _ => Err(Error::unexpected("the list of indexes")),
        }
    }

    async fn index_field(&self, name: &str, field: &str, is_numeric: bool) -> Result<(), Error> {
        let by =
            SortedBy::Field { name: field.replacen('.', NESTING, MAX_FIELD_DEPTH - 1), is_numeric };
        self.set_index(name, Some(by)).await
    }

    pub(in crate::api) async fn set_index(
        &self,
        name: &str,
        by: Option<SortedBy>,
    ) -> Result<(), Error> {
        check_index(name, by.as_ref()).map_err(Error::InvalidIndex)?;
        let deadline = clock::now() + self.deadline;
        loop {
            let table = self.id();
            let request =
                Request::SetIndex { table, name: name.to_owned(), by: by.clone(), once: None };
            match ask(&self.shard, request, deadline.since(clock::now())).await {
                Err(Error::TableNotFound) => self.shards.follow_restore(table, deadline).await?,
                answer => return answer.map(drop),
            }
        }
    }
}
