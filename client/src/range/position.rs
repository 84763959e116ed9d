//! The position from which a range continues, and its text.
//!
//! ```text
//!  base64url( check u32 | index u32 | range u32 | [table u32] | sort key )
//! ```
//! The first three numbers are checksums: of what follows, of the index's name, and of the table's name with the
//! bounds. The last two are 0 in a position that was made from bytes. `check` is inverted if the id of the table
//! is there.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ramkeep_wire::TableId;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::checksum::crc32c;

use crate::error::Error;

/// Checksums that identify the index and the range of a position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RangeOrigin {
    index: u32,
    range: u32,
    /// The checksum of the table's name alone. The text does not have it.
    name: u32,
}

/// The position of an object in a range. Another client can use it too.
///
/// `to_string` gives text that is safe in a URL, and `parse` reads it. A parsed position fits only a range
/// of the same table, index and bounds, in either direction. The text is neither secret nor signed.
///
/// A position that comes straight from a range fits any range of an index with the same name. One that was
/// made from bytes fits all. No other position outlasts a restore of its table.
#[derive(Clone, Debug, Eq)]
pub struct RangePosition {
    sort_key: Vec<u8>,
    origin: RangeOrigin,
    table: Option<TableId>,
    #[cfg_attr(not(feature = "shell"), expect(dead_code))]
    was_parsed: bool,
}

impl RangePosition {
    /// Restores a position from its bytes. In an ordered table they are the key.
    pub fn from_bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self::new(bytes.into(), RangeOrigin::default(), None)
    }

    pub(crate) fn new(sort_key: Vec<u8>, origin: RangeOrigin, table: Option<TableId>) -> Self {
        Self { sort_key, origin, table, was_parsed: false }
    }

    /// The position's sort key.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.sort_key
    }

    #[cfg(feature = "shell")]
    pub(crate) fn fits(&self, range: RangeOrigin) -> bool {
        let RangeOrigin { index, range: bounds, .. } = self.origin;
        self.origin == RangeOrigin::default()
            || (index == range.index && (bounds == range.range || !self.was_parsed))
    }

    /// The id that the table of a range must have, if this position fits that range.
    #[cfg(feature = "shell")]
    pub(crate) fn required_table(&self, range: RangeOrigin) -> Option<TableId> {
        self.table.filter(|_| self.was_parsed || self.origin.name == range.name)
    }
}

#[cfg(feature = "shell")]
impl RangeOrigin {
    pub(crate) fn new(table: &str, request: &ramkeep_wire::data::RangeRequest) -> Self {
        let range = ramkeep_wire::postcards::encode(&(table, &request.lower, &request.upper));
        Self {
            index: crc32c(request.index.as_bytes()),
            range: crc32c(&range).max(1),
            name: crc32c(table.as_bytes()),
        }
    }
}

impl PartialEq for RangePosition {
    fn eq(&self, other: &Self) -> bool {
        self.sort_key == other.sort_key
    }
}

impl fmt::Display for RangePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers =
            [self.origin.index, self.origin.range].into_iter().chain(self.table.map(|id| id.0));
        let mut body = Vec::from_iter(numbers.flat_map(u32::to_le_bytes));
        body.extend_from_slice(&self.sort_key);
        let check = if self.table.is_some() { !crc32c(&body) } else { crc32c(&body) };
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode([&check.to_le_bytes()[..], &body].concat()))
    }
}

impl FromStr for RangePosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| Error::InvalidPosition)?;
        let mut reader = Reader(&bytes);
        let mut number = || reader.u32().map_err(|_| Error::InvalidPosition);
        let check = number()?;
        let origin = RangeOrigin { index: number()?, range: number()?, name: 0 };
        let table = match check ^ crc32c(&bytes[4..]) {
            0 => None,
            u32::MAX => Some(TableId(number()?)),
            _ => return Err(Error::InvalidPosition),
        };
        Ok(Self { sort_key: reader.0.to_vec(), origin, table, was_parsed: true })
    }
}
