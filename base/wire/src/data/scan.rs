//! Scans: the cursor of a request, and the page of objects in its answer.

use std::ops::RangeInclusive;

use super::attributes::{Attributes, COUNTER, TTL};
use super::error::DataError;
use crate::bytes::Reader;
use crate::hash::{KeyHash, Spot};
use crate::ids::Version;
use crate::limits::{MAX_KEY, MAX_SCAN_PAGE, MAX_SCAN_RANGES};

/// The limits of a scan's page. With bounds, a client can request several pages from one master at
/// a time, and small pages on a slow link.
///
/// Before the cursor in an item's value: `end u64 | 0 u16 | bytes u32 | keys u32`. A cursor has the
/// number of its ranges in the place of the 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanBounds {
    /// The last spot that the page may cover. It is not before the cursor's.
    pub end: Spot,
    /// The page's maximum size, unless its first object alone is larger. It is capped at
    /// [`MAX_SCAN_PAGE`].
    pub bytes: u32,
    /// If above 0, the maximum number of keys in the page. The page then has no
    /// [parts](crate::redis_keys::is_part), and only the type prefix of each value.
    pub keys: u32,
}

impl ScanBounds {
    /// The bounds of a request that names none.
    pub const WIDEST: Self = Self { end: Spot(u64::MAX), bytes: MAX_SCAN_PAGE as u32, keys: 0 };

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.end.0.to_le_bytes());
        out.extend_from_slice(&0_u16.to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.extend_from_slice(&self.keys.to_le_bytes());
    }

    /// Divides an item's value into its bounds, if it has any, and its cursor.
    pub fn read(value: &[u8]) -> Result<(Option<Self>, &[u8]), DataError> {
        let mut reader = Reader(value);
        let end = Spot(reader.u64()?);
        // A cursor has its number of ranges here, which is never 0.
        if reader.u16()? != 0 {
            return Ok((None, value));
        }
        let bytes = reader.u32()?;
        let keys = reader.u32()?;
        Ok((Some(Self { end, bytes, keys }), reader.0))
    }
}

/// The position of a scan over some hash ranges, in order of (spot, key).
///
/// As an item's value: `at u64 | ranges u16 | first u64, last u64 of each | key bytes`. An empty
/// key means: from `at` on, inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanCursor<'a> {
    /// 1 to [`MAX_SCAN_RANGES`] ranges, ascending and disjoint.
    pub hashes: Vec<RangeInclusive<KeyHash>>,
    /// The spot at which to continue.
    pub at: Spot,
    /// Continue after this key of that spot.
    pub after: &'a [u8],
}

impl<'a> ScanCursor<'a> {
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.at.0.to_le_bytes());
        out.extend_from_slice(&(self.hashes.len() as u16).to_le_bytes());
        for hash in self.hashes.iter().flat_map(|range| [range.start(), range.end()]) {
            out.extend_from_slice(&hash.0.to_le_bytes());
        }
        out.extend_from_slice(self.after);
    }

    /// Reads a cursor from an item's value.
    pub fn read(value: &'a [u8]) -> Result<Self, DataError> {
        let mut reader = Reader(value);
        let at = Spot(reader.u64()?);
        let ranges = usize::from(reader.u16()?);
        if !(1..=MAX_SCAN_RANGES).contains(&ranges) {
            return Err(DataError::Ranges);
        }
        let mut hashes: Vec<RangeInclusive<KeyHash>> = Vec::with_capacity(ranges);
        for _ in 0..ranges {
            let first = KeyHash(reader.u64()?);
            let last = KeyHash(reader.u64()?);
            if first > last || hashes.last().is_some_and(|before| *before.end() >= first) {
                return Err(DataError::Ranges);
            }
            hashes.push(first..=last);
        }
        if reader.0.len() > MAX_KEY {
            return Err(DataError::Length);
        }
        Ok(Self { hashes, at, after: reader.0 })
    }
}

/// One object in a scan's page. A page is `until u64 | objects until the end`; each object is
/// `version u64 | key_len u16 | value_len u32 | flags u8 | [ttl u64, if flag TTL] | key | value`,
/// in order of (spot, key).
///
/// `until` is the last spot that the page covers. If the last object has that spot, the next page
/// may have more objects of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanObject<'a> {
    pub version: Version,
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Its time to live and kind.
    pub attributes: Attributes,
}

impl<'a> ScanObject<'a> {
    /// Appends the object to a page.
    pub fn write(&self, page: &mut Vec<u8>) {
        page.extend_from_slice(&self.version.0.to_le_bytes());
        page.extend_from_slice(&(self.key.len() as u16).to_le_bytes());
        page.extend_from_slice(&(self.value.len() as u32).to_le_bytes());
        page.push(self.attributes.flags());
        self.attributes.write(page);
        page.extend_from_slice(self.key);
        page.extend_from_slice(self.value);
    }

    /// Reads the next object of a page, after `until`. `Ok(None)` at the page's end.
    pub fn read(reader: &mut Reader<'a>) -> Result<Option<Self>, DataError> {
        if reader.is_empty() {
            return Ok(None);
        }
        let version = Version(reader.u64()?);
        let key_len = usize::from(reader.u16()?);
        let value_len = reader.u32()? as usize;
        let flags = reader.u8()?;
        if flags & !(TTL | COUNTER) != 0 {
            return Err(DataError::Flags(flags));
        }
        Ok(Some(Self {
            version,
            attributes: Attributes::read(flags, reader)?,
            key: reader.take(key_len)?,
            value: reader.take(value_len)?,
        }))
    }
}
