//! The text of a scan's position.
//!
//! ```text
//!  base64url( checksum u32 | the table and the groups, in postcard )
//! ```

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ramkeep_wire::checksum::crc32c;
use ramkeep_wire::data::HashRanges;
use ramkeep_wire::limits::{MAX_KEY, MAX_TABLETS_PER_TABLE};
use ramkeep_wire::{Spot, TableId, postcards};

use super::{ScanPosition, ScannedRanges};
use crate::error::Error;

/// The most ranges of hashes in a group. The tablets of a table change while it is scanned, so it is above their limit.
const MAX_RANGES: usize = 4 * MAX_TABLETS_PER_TABLE;

/// The hashes of a group, its first spot, the key after which it goes on, and its last spot.
type GroupFields = (HashRanges, u64, Vec<u8>, u64);

/// Checks the fields, because anyone can write a text with a valid checksum.
fn group_of(fields: GroupFields) -> Option<ScannedRanges> {
    let (hashes, at, after, end) = fields;
    let is_valid = (1..=MAX_RANGES).contains(&hashes.len())
        && hashes.iter().all(|(first, last)| first <= last)
        && hashes.windows(2).all(|two| two[0].1 < two[1].0)
        && at <= end
        && after.len() <= MAX_KEY;
    let hashes = hashes.into_iter().map(|(first, last)| first..=last).collect();
    is_valid.then(|| ScannedRanges { hashes, at: Spot(at), after: after.into(), end: Spot(end) })
}

fn parse(text: &str) -> Option<ScanPosition> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
    let (check, body) = bytes.split_first_chunk()?;
    (u32::from_le_bytes(*check) == crc32c(body)).then_some(())?;
    let (table, groups): (Option<TableId>, Vec<GroupFields>) = postcards::decode(body).ok()?;
    let groups: Vec<_> = groups.into_iter().map(group_of).collect::<Option<_>>()?;
    (!groups.is_empty()).then(|| ScanPosition { groups, table, ..ScanPosition::default() })
}

impl fmt::Display for ScanPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields_of = |group: &ScannedRanges| -> GroupFields {
            let hashes = group.hashes.iter().map(|range| (*range.start(), *range.end()));
            (hashes.collect(), group.at.0, group.after.to_vec(), group.end.0)
        };
        let body =
            postcards::encode(&(self.table, Vec::from_iter(self.groups.iter().map(fields_of))));
        f.write_str(
            &BASE64_URL_SAFE_NO_PAD.encode([&crc32c(&body).to_le_bytes()[..], &body].concat()),
        )
    }
}

impl FromStr for ScanPosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text).ok_or(Error::InvalidPosition)
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::KeyHash;

    use super::*;

    #[test]
    fn only_the_whole_text_of_a_possible_position_is_read() {
        let mut position = ScanPosition::sample(KeyHash(0), Spot(7));
        let text = position.to_string();
        assert_eq!(text.parse(), Ok(position.clone()));
        assert!((0..text.len()).all(|len| parse(&text[..len]).is_none()));
        position.groups[0].end = Spot(6);
        assert_eq!(parse(&position.to_string()), None);
        position.groups.clear();
        assert_eq!(parse(&position.to_string()), None);
    }
}
