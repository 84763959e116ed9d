//! The definitions of sorted indexes. The coordinators decide them, and every master knows all.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::TableId;
use crate::limits::{
    MAX_FIELD_DEPTH, MAX_FIELD_NAME, MAX_INDEX_NAME, MAX_INDEXES, MAX_INDEXES_PER_TABLE,
    is_table_name,
};

/// The name of the index that makes a table ordered.
pub const BY_KEY: &str = "";
/// The first byte of the sort key of a text. Those of numbers are lower.
pub const SORTED_TEXT: u8 = 2;
/// Separates the levels in the name of a nested field. A plain dot is part of a top-level field's
/// name. Nesting is not a variant of [`SortedBy`], because released clients must decode every
/// definition.
pub const NESTING: &str = "\x1f";

/// The name of an indexed field as people write it.
#[must_use]
pub fn dotted(field: &str) -> String {
    field.replace(NESTING, ".")
}

/// The sort key of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortedBy {
    Key,
    /// A field of each object's value, which is a JSON object.
    Field {
        name: String,
        /// Whether a string that holds a number counts as that number.
        is_numeric: bool,
    },
}

impl SortedBy {
    /// Whether the field lies in a nested object.
    #[must_use]
    pub fn is_nested(&self) -> bool {
        matches!(self, Self::Field { name, .. } if name.contains(NESTING))
    }

    /// The definition of the top-level field that has the same dotted name.
    #[must_use]
    pub fn flat(&self) -> Self {
        match self {
            Self::Key => Self::Key,
            Self::Field { name, is_numeric } => {
                Self::Field { name: dotted(name), is_numeric: *is_numeric }
            }
        }
    }
}

/// Refuses a name or a definition that no index can have.
///
/// # Errors
/// A message that gives the reason.
pub fn check_index(name: &str, by: Option<&SortedBy>) -> Result<(), String> {
    let fits = |text: &str, max_len| is_table_name(text) && text.len() <= max_len;
    match by {
        // The name of this index is empty, so it must not reach the check of names.
        Some(SortedBy::Key) | None if name == BY_KEY => Ok(()),
        Some(SortedBy::Key) => Err("the index of the keys has no name".to_owned()),
        _ if !fits(name, MAX_INDEX_NAME) => Err(format!(
            "an index's name has 1 to {MAX_INDEX_NAME} bytes, and no control characters"
        )),
        Some(SortedBy::Field { name, .. }) if name.split(NESTING).count() > MAX_FIELD_DEPTH => {
            Err(format!("an indexed field has at most {MAX_FIELD_DEPTH} levels"))
        }
        Some(SortedBy::Field { name, .. }) if !fits(&dotted(name), MAX_FIELD_NAME) => Err(format!(
            "an indexed field's name has 1 to {MAX_FIELD_NAME} bytes, and no control characters"
        )),
        _ => Ok(()),
    }
}

/// The first string above all that begin with `prefix`. `None` if no byte of it is below 255.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let at = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..at], &[prefix[at] + 1]].concat())
}

/// All indexes of a cluster, by table and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexes(BTreeMap<(TableId, String), SortedBy>);

impl Indexes {
    /// The definition of one index.
    #[must_use]
    pub fn get(&self, table: TableId, name: &str) -> Option<&SortedBy> {
        self.0.get(&(table, name.to_owned()))
    }

    /// All indexes, by table and name.
    pub fn iter(&self) -> impl Iterator<Item = (TableId, &str, &SortedBy)> {
        self.0.iter().map(|((table, name), by)| (*table, name.as_str(), by))
    }

    /// The indexes of one table, by name.
    pub fn of(&self, table: TableId) -> impl Iterator<Item = (&str, &SortedBy)> {
        let own = self.iter().filter(move |index| index.0 == table);
        own.map(|(_, name, by)| (name, by))
    }

    /// Adds an index.
    ///
    /// # Errors
    /// The limit that is reached; nothing has changed then.
    pub fn add(&mut self, table: TableId, name: &str, by: SortedBy) -> Result<(), String> {
        if self.0.len() >= MAX_INDEXES {
            return Err(format!("{MAX_INDEXES} indexes and ordered tables"));
        }
        if self.of(table).count() >= MAX_INDEXES_PER_TABLE {
            return Err(format!("{MAX_INDEXES_PER_TABLE} indexes of one table"));
        }
        self.0.insert((table, name.to_owned()), by);
        Ok(())
    }

    /// Keeps the indexes for which `stays` holds. Returns whether there were others.
    pub fn retain(&mut self, stays: impl Fn(TableId, &str) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|(table, name), _| stays(*table, name));
        self.0.len() < before
    }
}
