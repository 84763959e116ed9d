//! Ranges: a request for objects in the order of an index, and the page that answers it.
//!
//! An object's *sort key* is a prefix that the index derives from its value, and then its key. A page
//! is a [`RangeHeader`] in postcard, and then `prefix_len u16 | prefix | object as in a scan` to its
//! end.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::{DataError, ScanObject};
use crate::KeyHash;
use crate::bytes::Reader;

/// Ranges of key hashes, each with its first and its last. They ascend and are disjoint.
pub type HashRanges = Vec<(KeyHash, KeyHash)>;

/// The value of a range item, in postcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeRequest {
    /// The index's name.
    pub index: String,
    /// The lowest key, or the lowest value of the index's field as text.
    pub lower: Bound<Vec<u8>>,
    /// The upper bound, in the same form.
    pub upper: Bound<Vec<u8>>,
    /// Whether the order is descending.
    pub is_reversed: bool,
    /// The page begins after this sort key.
    pub after: Option<Vec<u8>>,
    /// The maximum number of objects.
    pub limit: u32,
    /// The hashes that are wanted. The master owns the first, and answers for all that it owns.
    pub hashes: HashRanges,
}

/// The header of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeHeader {
    /// The wanted hashes that the page does not cover.
    pub others: HashRanges,
    /// The last sort key that the page covers; `None` if it covers all.
    pub until: Option<Vec<u8>>,
}

/// The value of a count item, in postcard. The master counts the objects of the next page of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRequest {
    pub range: RangeRequest,
    /// Whether to leave out the text entries of an index, which sort after its numbers.
    pub wants_only_numbers: bool,
}

/// The answer to a [`CountRequest`], in postcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeCount {
    pub header: RangeHeader,
    /// The wanted hashes that the count covers.
    pub own: HashRanges,
    pub objects: u64,
}

/// One object of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SortedObject<'a> {
    /// Its sort key without its key.
    pub prefix: &'a [u8],
    pub object: ScanObject<'a>,
}

impl<'a> SortedObject<'a> {
    /// Appends the object to a page.
    pub fn write(&self, page: &mut Vec<u8>) {
        page.extend_from_slice(&(self.prefix.len() as u16).to_le_bytes());
        page.extend_from_slice(self.prefix);
        self.object.write(page);
    }

    /// Reads the next object of a page. `Ok(None)` at the page's end.
    pub fn read(reader: &mut Reader<'a>) -> Result<Option<Self>, DataError> {
        if reader.is_empty() {
            return Ok(None);
        }
        let len = reader.u16()?;
        let prefix = reader.take(len.into())?;
        let object = ScanObject::read(reader)?.ok_or(DataError::Short)?;
        Ok(Some(Self { prefix, object }))
    }
}
