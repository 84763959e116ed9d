//! The ids of stream entries in requests.

use std::ops::{Range, RangeInclusive};

use crate::data::{CommandResult, StreamId};

pub(super) const INVALID_ID: &str = "Invalid stream ID specified as stream command argument";
pub(super) const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

fn parse(word: &[u8], sequence: u64) -> Option<StreamId> {
    let text = str::from_utf8(word).ok()?;
    Some(match text.split_once('-') {
        Some((millis, sequence)) => StreamId::new(millis.parse().ok()?, sequence.parse().ok()?),
        None => StreamId::new(text.parse().ok()?, sequence),
    })
}

/// Parses an id. The sequence number is optional.
pub(super) fn exact_id(word: &[u8]) -> CommandResult<StreamId> {
    Ok(parse(word, 0).ok_or(INVALID_ID)?)
}

fn bound(word: &[u8], sequence: u64) -> CommandResult<StreamId> {
    match word {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => Ok(parse(word, sequence).ok_or(INVALID_ID)?),
    }
}

/// The first id of an interval.
pub(super) fn start_id(word: &[u8]) -> CommandResult<StreamId> {
    match word.strip_prefix(b"(") {
        Some(excluded) => {
            Ok(exact_id(excluded)?.next().ok_or("invalid start ID for the interval")?)
        }
        None => bound(word, 0),
    }
}

pub(super) fn interval(start: &[u8], end: &[u8]) -> CommandResult<RangeInclusive<StreamId>> {
    let start = start_id(start)?;
    let Some(excluded) = end.strip_prefix(b"(") else {
        return Ok(start..=bound(end, u64::MAX)?);
    };
    let before = parse(excluded, u64::MAX).ok_or(INVALID_ID)?.0.checked_sub(1);
    Ok(start..=StreamId(before.ok_or("invalid end ID for the interval")?))
}

pub(super) fn ids_after(id: StreamId) -> RangeInclusive<StreamId> {
    // No id follows the highest, and a reversed range is empty.
    id.next().map_or(StreamId::MAX..=StreamId::MIN, |next| next..=StreamId::MAX)
}

/// The first `count` of these ranks, at most.
pub(super) fn first_ranks(ranks: Range<u64>, count: u64) -> Range<u64> {
    ranks.start..ranks.end.min(ranks.start.saturating_add(count))
}
